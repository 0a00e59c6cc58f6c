//! Group commit: stages pending requests, writes them with one write and one fsync, then updates the index
//! and completes them.

pub(crate) mod relocate;

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use openconsensus::wire::EncodedEntries;
use openconsensus::{Index, LogId};

use crate::disk::DiskFile;
use crate::format::SEGMENT_HEADER_BYTES;
use crate::frame::{
    BODY_BYTES_MAX, ENTRIES_PREFIX_BYTES, FRAME_HEADER_BYTES, FrameHeader, GroupMeta, Kind, PAGE_BYTES,
    RawHardState, begin_body, entries_prefix, padded, purge_body,
};
use crate::index::{GroupState, LiveBytes, Location};
use crate::options::WalOptions;
use crate::queue::{Failure, Progress, lock};
use crate::records::{RecordSplitter, Span, Summary};
use crate::replay::{check_purge, check_truncate};
use crate::scan::End;
use crate::seal;
use crate::segment::{OpenSegment, Segment};
use crate::segment_pool::{Fill, SegmentPool};
use crate::shared::{Call, Group, Request, Shared};
use crate::write_buffer::WriteBuffer;
use crate::writer::relocate::{FullSegments, Relocation};

/// The maximum size of a mark and its padding. Other writes leave this much free in a segment.
const MARK_BYTES_MAX: u64 = PAGE_BYTES + 2 * FRAME_HEADER_BYTES as u64;

/// Above this average size, a write's data costs more than the metadata of an unwritten segment.
const LARGE_WRITE_BYTES: u64 = 128 << 10;

/// Buffers keep the capacity for this many calls. A burst, such as an election in every group, does not pin
/// more.
const RETAINED_CALLS_MAX: usize = 1024;

/// Why a request failed.
enum WriteError {
    /// The request violates the `RaftLogStorage` contract. Only its group fails.
    Invalid(String),
    /// An I/O error, which stops the whole log.
    Io(io::Error),
}

impl From<io::Error> for WriteError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

/// Appends to the log. Owned by one thread.
///
/// Invariant: all earlier segments and `active` up to `end` are fsynced, and `synced` is the sequence number
/// of the last frame in that range. Staged frames will be written contiguously at `end`.
pub(crate) struct Writer {
    shared: Arc<Shared>,
    pool: Arc<SegmentPool>,
    active: Arc<Segment>,
    /// The file of `active`.
    file: Arc<dyn DiskFile>,
    end: u64,
    /// This writer's writes to `active`.
    written: Written,
    /// The previous segment and the end of its frames, until the first write to `active` is durable.
    unsealed: Option<(OpenSegment, u64)>,
    next_sequence: u64,
    synced: u64,
    /// The kind of the last staged or written frame.
    last_kind: Kind,
    /// Set from the start of a write until its fsync succeeds. While it is set, the bytes after `end` are
    /// unknown.
    is_in_doubt: bool,
    staged: Staged,
    live_bytes: LiveBytes,
    full: FullSegments,
    /// The bytes written since the last relocation step.
    bytes_since_relocation: u64,
    relocation: Relocation,
    group_bytes_max: u64,
    frame_bytes_max: u64,
}

#[derive(Default)]
struct Written {
    writes: u64,
    bytes: u64,
}

/// The next group commit.
#[derive(Default)]
struct Staged {
    buffer: WriteBuffer,
    changes: Vec<(Arc<Group>, Change)>,
    done: Vec<(Arc<Progress>, u64)>,
    /// The last log id of each group whose entries the staged frames change.
    last: HashMap<u64, LogId>,
}

/// An index update, applied once its frame is durable.
enum Change {
    HardState(RawHardState),
    Append { location: Location, entries: Summary, commit: Index },
    Relocate { location: Location, entries: Summary },
    Truncate { from: Index },
    Purge { upto: LogId },
    Remove,
}

/// A frame to stage. Its body on disk is `body` followed by `records`.
struct Frame<'a> {
    kind: Kind,
    group: u64,
    body: &'a [u8],
    records: Span<'a>,
}

impl Writer {
    /// Resumes at `end` of the last segment's `file`, up to which recovery has made the log durable.
    pub(crate) fn new(
        shared: Arc<Shared>,
        pool: Arc<SegmentPool>,
        file: Arc<dyn DiskFile>,
        live_bytes: LiveBytes,
        end: &End,
        options: &WalOptions,
    ) -> Self {
        let active = lock(&shared.segments).back().expect("a log has a segment").clone();
        let mut full = FullSegments::default();
        for older in lock(&shared.segments).iter().filter(|segment| segment.id != active.id) {
            full.push(older, older.bytes);
        }
        Self {
            shared,
            pool,
            active,
            file,
            end: end.offset,
            written: Written::default(),
            unsealed: None,
            // Leftover frames of torn writes have lower sequence numbers, so replay never accepts one after a
            // new frame.
            next_sequence: end.next,
            synced: end.last,
            // Force a new mark after a torn write, so that the next recovery does not report it again.
            last_kind: if end.is_torn { Kind::Unknown } else { end.last_kind },
            is_in_doubt: false,
            staged: Staged::default(),
            live_bytes,
            full,
            bytes_since_relocation: 0,
            relocation: Relocation::default(),
            group_bytes_max: options.group_bytes_max,
            frame_bytes_max: options.frame_bytes_max,
        }
    }

    /// Whether the log ends with a mark.
    pub(crate) fn is_marked(&self) -> bool {
        self.last_kind.is_mark()
    }

    /// Whether no write or fsync has failed, so that it is safe to append.
    pub(crate) fn is_healthy(&self) -> bool {
        !self.is_in_doubt
    }

    /// Appends a mark, whose `synced` field proves that all earlier writes are durable. The mark starts a new
    /// page, so that losing the page of the last write does not also lose the proof.
    ///
    /// Never allocates a segment, because other writes reserve [`MARK_BYTES_MAX`].
    pub(crate) fn mark(&mut self, kind: Kind) -> io::Result<()> {
        self.flush()?;
        if self.last_kind == kind {
            return Ok(());
        }
        let mut fill_bytes = self.end.next_multiple_of(PAGE_BYTES) - self.end;
        if self.is_marked() {
            // The previous mark already started a new page.
            fill_bytes = 0;
        } else if 0 < fill_bytes && fill_bytes < FRAME_HEADER_BYTES as u64 {
            fill_bytes += PAGE_BYTES;
        }
        if self.file.len_bytes()? < self.end + fill_bytes + FRAME_HEADER_BYTES as u64 {
            // Torn writes and the marks after them have used up the reserve. Skipping this mark loses no
            // data.
            self.last_kind = kind;
            return Ok(());
        }
        if 0 < fill_bytes {
            let body = vec![0; fill_bytes as usize - FRAME_HEADER_BYTES];
            self.push_frame(
                &Frame { kind: Kind::Fill, group: 0, body: &body, records: Span::EMPTY },
                body.len() as u64,
            );
        }
        self.push_frame(&Frame { kind, group: 0, body: &[], records: Span::EMPTY }, 0);
        self.flush()
    }

    /// Executes `requests` in order, and completes each once it is durable. After an error, the caller must
    /// submit no more.
    pub(crate) fn execute(&mut self, requests: &mut Vec<Request>) -> io::Result<()> {
        for Request { group, progress, call, what } in requests.drain(..) {
            if progress.has_failed() {
                continue;
            }
            let done = match what {
                Call::HardState(hard_state) => self.save_hard_state(&group, hard_state),
                Call::Append { first, records, commit } => self.append(&group, first, &records, commit),
                Call::Truncate { from } => self.truncate(&group, from),
                Call::Purge { upto } => self.purge(&group, upto),
                Call::Remove => self.remove(&group),
                Call::Barrier => Ok(()),
            };
            match done {
                Ok(()) => self.staged.done.push((progress, call)),
                Err(WriteError::Io(error)) => return Err(error),
                Err(WriteError::Invalid(what)) => {
                    tracing::error!(name: "wal.refused", group = group.id, %what, "rejected an invalid write; the group accepts no more");
                    let what = format!("{}: {what}", self.shared.name);
                    progress.fail(Failure::new(io::ErrorKind::InvalidInput, what));
                }
            }
        }
        requests.shrink_to(RETAINED_CALLS_MAX);
        self.flush()
    }

    /// Passes the segments before the oldest live entry to the pool. Never releases the active segment.
    pub(crate) fn release_segments(&mut self) {
        let oldest = self.live_bytes.oldest().unwrap_or(self.active.id.number);
        let mut segments = lock(&self.shared.segments);
        let count = segments.partition_point(|segment| segment.id.number < oldest);
        let dropped: Vec<_> = segments.drain(..count).collect();
        drop(segments);
        if !dropped.is_empty() {
            dropped.iter().for_each(|segment| self.full.pop(segment));
            self.pool.release_segments(dropped);
        }
    }

    fn save_hard_state(&mut self, group: &Arc<Group>, hard_state: RawHardState) -> Result<(), WriteError> {
        let mut body = Vec::new();
        hard_state.encode(&mut body);
        self.stage(&Frame { kind: Kind::HardState, group: group.id, body: &body, records: Span::EMPTY })?;
        self.staged.changes.push((group.clone(), Change::HardState(hard_state)));
        Ok(())
    }

    fn append(
        &mut self,
        group: &Arc<Group>,
        first: LogId,
        records: &EncodedEntries,
        commit: Index,
    ) -> Result<(), WriteError> {
        GroupState::check_append(self.last_of(group), first).map_err(WriteError::Invalid)?;
        self.stage_entries(group, Kind::Entries, first.index, records.parts(), commit)
    }

    /// Stages the entries from `first` on, split into frames of at most `frame_bytes_max`.
    fn stage_entries(
        &mut self,
        group: &Arc<Group>,
        kind: Kind,
        first: Index,
        records: &[Bytes],
        commit: Index,
    ) -> Result<(), WriteError> {
        let mut next = first;
        let mut splitter = RecordSplitter::new(records);
        let records_bytes_max = self.frame_bytes_max.saturating_sub(ENTRIES_PREFIX_BYTES as u64);
        while let Some((records, entries)) =
            splitter.take(next, records_bytes_max).map_err(WriteError::Invalid)?
        {
            let body = entries_prefix(next, commit, entries.count);
            let location = self.stage(&Frame { kind, group: group.id, body: &body, records })?;
            next = entries.last().index + 1;
            let change = if kind == Kind::Relocated {
                Change::Relocate { location, entries }
            } else {
                self.staged.last.insert(group.id, entries.last());
                Change::Append { location, entries, commit }
            };
            self.staged.changes.push((group.clone(), change));
        }
        Ok(())
    }

    fn truncate(&mut self, group: &Arc<Group>, from: Index) -> Result<(), WriteError> {
        self.flush_group(group)?;
        let (purged, last) = {
            let state = lock(&group.state);
            (state.meta().purged, state.meta().last)
        };
        if last.index < from {
            return Ok(());
        }
        check_truncate(purged, last, from).map_err(WriteError::Invalid)?;
        self.stage(&Frame {
            kind: Kind::Truncate,
            group: group.id,
            body: &from.to_le_bytes(),
            records: Span::EMPTY,
        })?;
        self.staged.changes.push((group.clone(), Change::Truncate { from }));
        let term = lock(&group.state).term_at(from - 1);
        self.staged.last.insert(group.id, LogId::new(term, from - 1));
        Ok(())
    }

    fn purge(&mut self, group: &Arc<Group>, upto: LogId) -> Result<(), WriteError> {
        self.flush_group(group)?;
        let last = {
            let state = lock(&group.state);
            if upto.index <= state.meta().purged.index {
                return Ok(());
            }
            check_purge(&state, upto).map_err(WriteError::Invalid)?;
            state.meta().last
        };
        self.stage(&Frame {
            kind: Kind::Purge,
            group: group.id,
            body: &purge_body(upto),
            records: Span::EMPTY,
        })?;
        self.staged.changes.push((group.clone(), Change::Purge { upto }));
        self.staged.last.insert(group.id, if last.index <= upto.index { upto } else { last });
        Ok(())
    }

    fn remove(&mut self, group: &Arc<Group>) -> Result<(), WriteError> {
        // Flush first: a group that looks empty may have a staged hard state.
        self.flush()?;
        if !lock(&group.state).is_empty() {
            self.stage(&Frame { kind: Kind::Removed, group: group.id, body: &[], records: Span::EMPTY })?;
            self.staged.changes.push((group.clone(), Change::Remove));
            self.staged.last.insert(group.id, LogId::ZERO);
        }
        Ok(())
    }

    /// Flushes if the entries of `group` have staged changes, because the index reflects only durable frames.
    /// Staged frames of other groups do not force a flush.
    fn flush_group(&mut self, group: &Group) -> io::Result<()> {
        if self.staged.last.contains_key(&group.id) { self.flush() } else { Ok(()) }
    }

    /// The last log id of a group, including staged changes.
    fn last_of(&self, group: &Group) -> LogId {
        let staged = self.staged.last.get(&group.id).copied();
        staged.unwrap_or_else(|| lock(&group.state).meta().last)
    }

    /// Stages a frame, and returns its future location.
    fn stage(&mut self, frame: &Frame<'_>) -> Result<Location, WriteError> {
        let record_bytes = frame.records.bytes as u64;
        let body_bytes = frame.body.len() as u64 + record_bytes;
        if BODY_BYTES_MAX < body_bytes {
            let what = format!("an entry of {record_bytes} bytes is too large for the log");
            return Err(WriteError::Invalid(what));
        }
        self.reserve(padded(body_bytes))?;
        let offset = self.push_frame(frame, body_bytes);
        if self.active.bytes < self.end + self.staged.buffer.bytes() + MARK_BYTES_MAX {
            // The frame alone (almost) fills a new segment. Extend the file, to reserve space for a mark.
            self.staged.buffer.pad_with_zeros(MARK_BYTES_MAX);
        }
        Ok(Location { segment: self.active.id.number, offset, bytes: padded(body_bytes) })
    }

    fn push_frame(&mut self, frame: &Frame<'_>, body_bytes: u64) -> u64 {
        let offset = self.end + self.staged.buffer.bytes();
        let mut body_crc = crc32fast::Hasher::new();
        body_crc.update(frame.body);
        for (part, range) in frame.records.pieces() {
            body_crc.update(&part[range]);
        }
        let header = FrameHeader {
            body_crc: body_crc.finalize(),
            body_bytes: body_bytes as u32,
            sequence: self.next_sequence,
            synced: self.synced,
            group: frame.group,
            kind: frame.kind,
        };
        self.last_kind = frame.kind;
        self.next_sequence += 1;
        self.staged.buffer.copy(&header.encode(self.active.id));
        self.staged.buffer.copy(frame.body);
        for (part, range) in frame.records.pieces() {
            self.staged.buffer.share(part, range);
        }
        let unpadded = FRAME_HEADER_BYTES as u64 + body_bytes;
        self.staged.buffer.copy(&[0; 8][..(header.padded() - unpadded) as usize]);
        offset
    }

    /// Makes space for a frame of `bytes`: flushes if the group commit is full, and starts a new segment if
    /// the active one is.
    fn reserve(&mut self, bytes: u64) -> io::Result<()> {
        if 0 < self.staged.buffer.bytes() && self.group_bytes_max < self.staged.buffer.bytes() + bytes {
            self.flush()?;
        }
        if self.end + self.staged.buffer.bytes() + bytes + MARK_BYTES_MAX <= self.active.bytes {
            return Ok(());
        }
        self.flush()?;
        // The frame goes into the new segment even if it does not fit. It then extends the file, and no other
        // data follows it there.
        self.begin_segment()
    }

    /// Switches to the next segment and stages its `Begin` frame. That frame repeats the metadata of every
    /// group, so older segments can be removed without being read. Nothing may be staged, so that a write
    /// never spans segments.
    fn begin_segment(&mut self) -> io::Result<()> {
        let Written { writes, bytes } = std::mem::take(&mut self.written);
        let fill = if LARGE_WRITE_BYTES * writes < bytes { Fill::Reserve } else { Fill::Write };
        let OpenSegment { segment, file } = self.pool.take(fill)?;
        let body = begin_body(self.end, &self.meta());
        self.shared.files.insert(&segment, file.clone());
        lock(&self.shared.segments).push_back(segment.clone());
        let previous = OpenSegment { segment: self.active.clone(), file: self.file.clone() };
        self.unsealed = Some((previous, self.end));
        self.full.push(&self.active, self.end);
        (self.active, self.file) = (segment, file);
        self.end = SEGMENT_HEADER_BYTES as u64;
        self.push_frame(
            &Frame { kind: Kind::Begin, group: 0, body: &body, records: Span::EMPTY },
            body.len() as u64,
        );
        Ok(())
    }

    fn seal_previous(&mut self) -> io::Result<()> {
        let Some((OpenSegment { segment, file }, end)) = self.unsealed.take() else { return Ok(()) };
        seal::write(&*file, segment.id, end).map_err(|error| {
            io::Error::new(error.kind(), format!("{}, at offset {end}: {error}", segment.name()))
        })?;
        // Unconditional: a spare can be lost before the pool has it, and so before any check covers it.
        self.check_segments(Some(&*file))
    }

    /// Fails unless a restart would find every segment. A write to a deleted file succeeds, and so does its
    /// fsync.
    pub(crate) fn check_files(&self) -> io::Result<()> {
        if self.shared.files.disk().may_have_changed() { self.check_segments(None) } else { Ok(()) }
    }

    /// A copy may take the place of an older segment, unless it is that of `sealed`, which has just been
    /// written to.
    fn check_segments(&self, mut sealed: Option<&dyn DiskFile>) -> io::Result<()> {
        let disk = self.shared.files.disk();
        let segments = lock(&self.shared.segments).clone();
        let mut check = || {
            disk.check_segment(&self.active, Some(&*self.file))?;
            segments.iter().rev().skip(1).try_for_each(|older| disk.check_segment(older, sealed.take()))?;
            self.pool
                .spares()
                .iter()
                .try_for_each(|spare| disk.check_segment(&spare.segment, Some(&*spare.file)))
        };
        check().inspect_err(|error| {
            self.shared.report_loss(&io::Error::new(error.kind(), format!("{}: {error}", self.shared.name)));
        })
    }

    /// The metadata of every group that has stored data.
    fn meta(&self) -> Vec<(u64, GroupMeta)> {
        let mut groups = lock(&self.shared.groups);
        // Forget empty groups that only the map refers to. The lock prevents a concurrent open from getting
        // them.
        groups.retain(|_, group| 1 < Arc::strong_count(group) || !lock(&group.state).is_empty());
        let meta = groups.values().map(|group| (group.id, lock(&group.state).meta().clone()));
        meta.filter(|(_, meta)| *meta != GroupMeta::default()).collect()
    }

    /// Writes and fsyncs the staged frames. Only then does it update the index and complete the staged calls,
    /// so neither readers nor callers see data that is not durable.
    fn flush(&mut self) -> io::Result<()> {
        if 0 < self.staged.buffer.bytes() {
            let with_context = |error: io::Error| {
                let name = self.active.name();
                io::Error::new(error.kind(), format!("{name}, at offset {}: {error}", self.end))
            };
            let slices = self.staged.buffer.slices();
            self.is_in_doubt = true;
            self.file.write_at(self.end, &slices).map_err(with_context)?;
            self.file.sync_data().map_err(with_context)?;
            self.seal_previous()?;
            self.check_files()?;
            self.is_in_doubt = false;
            self.end += self.staged.buffer.bytes();
            self.written.writes += 1;
            self.written.bytes += self.staged.buffer.bytes();
            self.bytes_since_relocation += self.staged.buffer.bytes();
            self.synced = self.next_sequence - 1;
        }
        for (group, change) in self.staged.changes.drain(..) {
            let mut state = lock(&group.state);
            match change {
                Change::HardState(hard_state) => state.set_hard_state(hard_state),
                Change::Append { location, entries, commit } => {
                    state.append(location, &entries, commit, &mut self.live_bytes);
                }
                Change::Relocate { location, entries } => {
                    state.relocate(location, &entries, &mut self.live_bytes)
                }
                Change::Truncate { from } => state.truncate(from, &mut self.live_bytes),
                Change::Purge { upto } => state.purge(upto, &mut self.live_bytes),
                Change::Remove => state.clear(&mut self.live_bytes),
            }
        }
        for (progress, call) in self.staged.done.drain(..) {
            progress.complete(call);
        }
        self.staged.buffer.clear();
        self.staged.last.clear();
        self.staged.last.shrink_to(RETAINED_CALLS_MAX);
        self.staged.changes.shrink_to(RETAINED_CALLS_MAX);
        self.staged.done.shrink_to(RETAINED_CALLS_MAX);
        Ok(())
    }
}
