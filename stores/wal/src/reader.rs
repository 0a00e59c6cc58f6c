//! Reads entries on a dedicated thread, concurrently with the writer.

use std::future::Future;
use std::io;
use std::marker::PhantomData;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use openconsensus::{
    CodecError, Entries, Entry, EntryCodec, Index, MaybeSend, MembershipAt, Payload, RaftLogReader,
    TypeConfig,
};
use openconsensus_store_common::worker::{Call, Handle, Work};
use openconsensus_store_common::{invalid_data, with_context};

use crate::disk::DiskFile;
use crate::frame::{FRAME_HEADER_BYTES, FrameBody, Kind};
use crate::index::{RUN_BYTES, Run};
use crate::queue::lock;
use crate::records::Record;
use crate::segment::{BlockReader, Segment};
use crate::shared::{Group, Shared};

/// The maximum read size.
const BLOCK_BYTES_MAX: u64 = 1 << 20;
/// The maximum number of runs per chunk.
const RUNS_MAX: usize = 64;
/// A lower bound on how much an entry's size, as counted against `bytes_max`, exceeds the size of its record.
const OVERHEAD_BYTES: u64 = 48 - 13;

/// Reads a [`WalLog`](crate::WalLog) concurrently with its writer. Clones are cheap and share one thread.
///
/// A wrong checksum fails with [`InvalidData`](io::ErrorKind::InvalidData), and an intact entry that the
/// codec cannot decode with [`Unsupported`](io::ErrorKind::Unsupported). The polling task decodes the
/// entries.
pub struct WalReader<C: TypeConfig, K: EntryCodec<C>> {
    handle: Handle<ReadWorker>,
    group: Arc<Group>,
    // `fn() -> _` keeps the reader `Send` and `Sync` for any `C` and `K`.
    types: PhantomData<fn() -> (C, K)>,
}

impl<C: TypeConfig, K: EntryCodec<C>> WalReader<C, K> {
    pub(crate) fn new(handle: Handle<ReadWorker>, group: Arc<Group>) -> Self {
        Self { handle, group, types: PhantomData }
    }

    fn chunk(&self, range: Range<Index>, bytes_max: u64, truncations: Option<u64>) -> Call<Chunk> {
        let group = self.group.clone();
        self.handle.read(move |worker| worker.read(&group, range, bytes_max, truncations))
    }

    async fn entries(&self, range: Range<Index>, bytes_max: u64) -> io::Result<Entries<C>> {
        'retry: loop {
            let mut parts: Vec<Entries<C>> = Vec::new();
            let (mut next, mut bytes, mut truncations) = (range.start, 0, None);
            loop {
                let chunk = self.chunk(next..range.end, bytes_max.saturating_sub(bytes), truncations).await?;
                if chunk.is_stale {
                    // The earlier chunks may hold entries that have since been removed. Do not mix them with
                    // newer ones.
                    continue 'retry;
                }
                truncations = Some(chunk.truncations);
                let entries =
                    Entries::decode::<K>(next, chunk.records).map_err(CodecError::into_unsupported)?;
                next += entries.len() as u64;
                bytes += entries.size_bytes();
                let is_last = chunk.is_last || entries.is_empty();
                parts.push(entries);
                // The read thread underestimates entry sizes, so one chunk usually reaches `bytes_max`.
                if is_last || bytes_max <= bytes {
                    return Ok(Entries::concat(parts).limit_bytes(bytes_max));
                }
            }
        }
    }
}

impl<C: TypeConfig, K: EntryCodec<C>> WalReader<C, K> {
    /// Reads only the entries that the index lists as memberships.
    async fn read_memberships(&self, range: Range<Index>) -> io::Result<Option<Vec<MembershipAt<C>>>> {
        'retry: loop {
            let (range, group) = (range.clone(), self.group.clone());
            let indexes = self.handle.read(move |_| Ok(memberships(&group, &range))).await?;
            let mut memberships = Vec::with_capacity(indexes.len());
            for index in indexes {
                let entries = self.entries(index..index + 1, 0).await?;
                let Some(Entry { log_id, payload: Payload::Membership(membership), .. }) =
                    entries.iter().next()
                else {
                    // The entry was truncated or purged after the lookup.
                    continue 'retry;
                };
                memberships.push(MembershipAt { log_id: *log_id, membership: membership.clone() });
            }
            return Ok(Some(memberships));
        }
    }
}

impl<C: TypeConfig, K: EntryCodec<C>> RaftLogReader<C> for WalReader<C, K> {
    fn read(
        &mut self,
        range: Range<Index>,
        bytes_max: u64,
    ) -> impl Future<Output = io::Result<Entries<C>>> + MaybeSend {
        self.entries(range, bytes_max)
    }

    fn memberships(
        &mut self,
        range: Range<Index>,
    ) -> impl Future<Output = io::Result<Option<Vec<MembershipAt<C>>>>> + MaybeSend {
        self.read_memberships(range)
    }
}

impl<C: TypeConfig, K: EntryCodec<C>> Clone for WalReader<C, K> {
    fn clone(&self) -> Self {
        Self::new(self.handle.clone(), self.group.clone())
    }
}

impl<C: TypeConfig, K: EntryCodec<C>> std::fmt::Debug for WalReader<C, K> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WalReader").finish_non_exhaustive()
    }
}

/// The state of the read thread.
pub(crate) struct ReadWorker {
    shared: Arc<Shared>,
    /// A read buffer, reused between requests.
    buffer: Vec<u8>,
}

impl ReadWorker {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Self { shared, buffer: Vec::new() }
    }
}

impl Work for ReadWorker {}

/// The records of consecutive entries: one step of a read.
#[derive(Debug, Default)]
struct Chunk {
    records: Bytes,
    /// No more entries of the requested range exist.
    is_last: bool,
    /// A truncation or purge invalidated the previous chunks. `records` is empty.
    is_stale: bool,
    truncations: u64,
}

/// A consistent view of the index for one chunk.
struct Plan {
    /// The requested range, clamped to the live entries.
    range: Range<Index>,
    /// The runs that hold a prefix of `range`. Holding their segments keeps them from being recycled.
    runs: Vec<(Run, Arc<Segment>)>,
    truncations: u64,
}

impl ReadWorker {
    /// Reads records of `range` until they exceed `bytes_max`, and at least one if the first entry is live.
    ///
    /// `truncations` is the count reported with the previous chunk. If it has changed, the result is stale.
    fn read(
        &mut self,
        group: &Group,
        range: Range<Index>,
        bytes_max: u64,
        truncations: Option<u64>,
    ) -> io::Result<Chunk> {
        let Some(plan) = self.plan(group, range.clone()) else {
            return Ok(Chunk { is_last: true, is_stale: truncations.is_some(), ..Chunk::default() });
        };
        if truncations.is_some_and(|truncations| truncations != plan.truncations) {
            return Ok(Chunk { is_stale: true, ..Chunk::default() });
        }
        let mut records = Records::new(plan.range.start, bytes_max);
        for (run, segment) in plan.runs {
            let run = Run { end: run.end.min(plan.range.end), ..run };
            let file = self.shared.files.open(&segment);
            if file.is_err() && self.shared.segment(segment.id.number).is_none() {
                // The entries have been purged, truncated or relocated since the plan was made.
                return self.read(group, range, bytes_max, truncations);
            }
            file.and_then(|file| read_run(group.id, &run, &segment, &*file, &mut records, &mut self.buffer))
                .map_err(|error| with_context(segment.name(), error))?;
            if records.is_full() || records.next == plan.range.end {
                break;
            }
        }
        Ok(Chunk {
            is_last: records.next == plan.range.end,
            records: records.bytes.into(),
            is_stale: false,
            truncations: plan.truncations,
        })
    }

    /// Returns `None` if the first entry of `range` is not live.
    fn plan(&self, group: &Group, range: Range<Index>) -> Option<Plan> {
        // The writer drops a segment only after no run refers to it. So while this lock is held, the segment
        // of each run exists.
        let state = lock(&group.state);
        let live = state.live();
        if range.is_empty() || !live.contains(&range.start) {
            return None;
        }
        let range = range.start..range.end.min(live.end);
        let runs = state.runs_from(range.start, RUNS_MAX).into_iter();
        let runs = runs.take_while(|run| run.first < range.end).map(|run| {
            let segment = self.shared.segment(run.location.segment).expect("a live segment is in use");
            (run, segment)
        });
        Some(Plan { runs: runs.collect(), range, truncations: state.truncations() })
    }
}

fn memberships(group: &Group, range: &Range<Index>) -> Vec<Index> {
    let state = lock(&group.state);
    let live = state.live();
    state.memberships(&(range.start.max(live.start)..range.end.min(live.end)))
}

/// Accumulates the records of consecutive entries, up to a size limit.
pub(crate) struct Records {
    /// The index of the next entry to read.
    pub(crate) next: Index,
    pub(crate) bytes: Vec<u8>,
    /// A lower bound on the size of the entries read so far.
    counted: u64,
    bytes_max: u64,
}

impl Records {
    pub(crate) fn new(next: Index, bytes_max: u64) -> Self {
        Self { next, bytes: Vec::new(), counted: 0, bytes_max }
    }

    fn is_full(&self) -> bool {
        self.bytes_max < self.counted
    }

    /// Appends the entries in `self.next..end` from the `records` of one frame, which start at index `first`.
    fn take(&mut self, mut first: Index, records: &[u8], end: Index) -> io::Result<()> {
        let (mut at, mut from) = (0, 0);
        while at < records.len() && first < end && !self.is_full() {
            let record = Record::parse(&records[at..]);
            let record =
                record.ok_or_else(|| invalid_data(format!("the record of entry {first} is malformed")))?;
            at += record.bytes;
            if first < self.next {
                from = at;
            } else {
                self.next += 1;
                self.counted += record.bytes as u64 + OVERHEAD_BYTES;
            }
            first += 1;
        }
        self.bytes.extend_from_slice(&records[from..at.max(from)]);
        Ok(())
    }
}

/// Reads the entries of `run` from `records.next` on, until the run ends or `records` is full.
pub(crate) fn read_run(
    group: u64,
    run: &Run,
    segment: &Segment,
    file: &dyn DiskFile,
    records: &mut Records,
    buffer: &mut Vec<u8>,
) -> io::Result<()> {
    let block_bytes = records.bytes_max.saturating_add(RUN_BYTES / 2).clamp(RUN_BYTES / 2, BLOCK_BYTES_MAX);
    let memory = std::mem::take(buffer);
    let mut reader = BlockReader::growing(file, block_bytes as usize, memory)?;
    let mut offset = run.location.offset;
    while records.next < run.end && !records.is_full() {
        let Some(header) = reader.header(offset, segment.id)? else { return Err(corrupt_frame(offset)) };
        let body_from = FRAME_HEADER_BYTES as u64 + offset;
        let next_offset = offset + header.padded();
        if matches!(header.kind, Kind::Entries | Kind::Relocated) && header.group == group {
            let fields = reader.at(body_from, 24)?;
            let field = |at: usize| fields.get(at..at + 8).and_then(|bytes| bytes.try_into().ok());
            let (Some(first), Some(counts)) = (field(0), field(16)) else {
                return Err(corrupt_frame(offset));
            };
            let count = u64::from_le_bytes(counts) as u32;
            // Skip earlier frames without verifying their bodies. If corruption makes this skip the wanted
            // frame, the read still fails: it reaches a later entry or the end of the frames.
            if records.next < u64::from_le_bytes(first).saturating_add(u64::from(count)) {
                let frame = reader.frame(offset, segment.id)?;
                let decoded = frame.and_then(|(header, body)| FrameBody::decode(header.kind, body));
                let Some(FrameBody::Entries { first, records: found, .. }) = decoded else {
                    return Err(corrupt_frame(offset));
                };
                if records.next < first {
                    return Err(corrupt_frame(offset));
                }
                records.take(first, found, run.end)?;
            }
        }
        offset = next_offset;
    }
    *buffer = reader.into_buffer();
    // Do not retain a buffer that grew for one large entry.
    buffer.truncate(BLOCK_BYTES_MAX as usize);
    buffer.shrink_to(BLOCK_BYTES_MAX as usize);
    Ok(())
}

fn corrupt_frame(offset: u64) -> io::Error {
    invalid_data(format!("the frame at offset {offset} is corrupt"))
}
