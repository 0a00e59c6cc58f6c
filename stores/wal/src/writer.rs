//! The one that writes: gathers what waits into one write, writes and syncs it, says that it is done.

pub(crate) mod relocate;

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use openconsensus::{EncodedEntries, Index, LogId};

use crate::format::HEADER_BYTES;
use crate::frame::{
    BODY_BYTES_MAX, Cursors, ENTRIES_HEAD_BYTES, HEAD_BYTES, Hard, Head, Kind, PAGE_BYTES, begin_body,
    entries_head, padded, purge_body,
};
use crate::index::{GroupState, Needed, Place};
use crate::options::WalOptions;
use crate::write_buffer::Parts;
use crate::queue::{Failure, Progress, lock};
use crate::records::{Rest, Span, Summary};
use crate::replay::{check_purge, check_truncate};
use crate::scan::End;
use crate::segment::Segment;
use crate::shared::{Call, Group, Request, Shared};
use crate::segment_pool::Stock;
use crate::writer::relocate::Leaving;

/// How much a mark takes, with what fills up the page before it. Everything else leaves so much of a segment free.
const MARK_BYTES_MAX: u64 = PAGE_BYTES + 2 * HEAD_BYTES as u64;

/// Buffers keep the capacity for this many calls. A burst, such as an election in every group, does not pin more.
const KEPT_CALLS_MAX: usize = 1024;

/// Why a call is not carried out.
enum Refusal {
    /// The contract of the trait forbids it. That is the affair of its group.
    Misuse(String),
    /// Nobody knows what is on the disk: nothing more is written.
    Broken(io::Error),
}

impl From<io::Error> for Refusal {
    fn from(error: io::Error) -> Self {
        Self::Broken(error)
    }
}

/// Appends to the log. Owned by one thread.
///
/// Invariant: everything before `end` of `active` and in the segments before it is synced, and `synced` is the number of the
/// last frame there. What is staged stands behind `end`, in one piece.
pub(crate) struct Writer {
    shared: Arc<Shared>,
    stock: Arc<Stock>,
    active: Arc<Segment>,
    end: u64,
    next_sequence: u64,
    synced: u64,
    /// What the last frame is.
    last_kind: Kind,
    /// A write or a sync has begun that has not succeeded: nobody knows what is behind `end`.
    is_in_doubt: bool,
    staged: Staged,
    needed: Needed,
    /// How much was written since entries were last moved.
    unmoved_bytes: u64,
    leaving: Leaving,
    group_bytes_max: u64,
    frame_bytes_max: u64,
}

/// What will be written and synced at once, and what is true then.
#[derive(Default)]
struct Staged {
    parts: Parts,
    changes: Vec<(Arc<Group>, Change)>,
    done: Vec<(Arc<Progress>, u64)>,
    /// The last entry of each group that is staged.
    last: HashMap<u64, LogId>,
}

/// What becomes of a group when a frame is durable.
enum Change {
    HardState(Hard),
    Append { place: Place, entries: Summary, commit: Index },
    Relocate { place: Place, entries: Summary },
    Truncate { from: Index },
    Purge { upto: LogId },
    Remove,
}

/// A frame that is to be written.
struct Frame<'a> {
    kind: Kind,
    group: u64,
    body: &'a [u8],
    records: Span<'a>,
}

impl Writer {
    /// Goes on behind the last of the segments, all of which is synced up to `end`.
    pub(crate) fn new(
        shared: Arc<Shared>,
        stock: Arc<Stock>,
        needed: Needed,
        end: &End,
        options: &WalOptions,
    ) -> Self {
        let active = lock(&shared.segments).back().expect("a log has a segment").clone();
        Self {
            shared,
            stock,
            active,
            end: end.offset,
            // What is left of writes that were cut off has smaller numbers, so that it never follows anything.
            next_sequence: end.next,
            synced: end.last,
            // Behind a write that was cut off there is to be another mark, from which on nothing is torn.
            last_kind: if end.is_torn { Kind::Unknown } else { end.last_kind },
            is_in_doubt: false,
            staged: Staged::default(),
            needed,
            unmoved_bytes: 0,
            leaving: Leaving::default(),
            group_bytes_max: options.group_bytes_max,
            frame_bytes_max: options.frame_bytes_max,
        }
    }

    /// Whether the log ends with a mark.
    pub(crate) fn is_marked(&self) -> bool {
        self.last_kind.is_mark()
    }

    /// Whether all that was written is known to be on the disk.
    pub(crate) fn is_sound(&self) -> bool {
        !self.is_in_doubt
    }

    /// Says in the log that all before is synced, in another page than that of which it says so.
    ///
    /// It never needs another segment: everything else leaves room for it.
    pub(crate) fn mark(&mut self, kind: Kind) -> io::Result<()> {
        self.flush()?;
        if self.last_kind == kind {
            return Ok(());
        }
        let mut fill_bytes = self.end.next_multiple_of(PAGE_BYTES) - self.end;
        if self.is_marked() {
            // It has a page of its own already.
            fill_bytes = 0;
        } else if 0 < fill_bytes && fill_bytes < HEAD_BYTES as u64 {
            fill_bytes += PAGE_BYTES;
        }
        if self.active.file.len_bytes()? < self.end + fill_bytes + HEAD_BYTES as u64 {
            // Many writes in a row were cut off right behind a mark. Nothing depends on one more.
            self.last_kind = kind;
            return Ok(());
        }
        if 0 < fill_bytes {
            let body = vec![0; fill_bytes as usize - HEAD_BYTES];
            self.put(
                &Frame { kind: Kind::Fill, group: 0, body: &body, records: Span::EMPTY },
                body.len() as u64,
            );
        }
        self.put(&Frame { kind, group: 0, body: &[], records: Span::EMPTY }, 0);
        self.flush()
    }

    /// Carries out calls in order; each is answered as soon as it is durable. An error is the last thing it does.
    pub(crate) fn carry_out(&mut self, requests: &mut Vec<Request>) -> io::Result<()> {
        for Request { group, progress, call, what } in requests.drain(..) {
            if progress.has_failed() {
                continue;
            }
            let done = match what {
                Call::HardState(hard) => self.save_hard_state(&group, hard),
                Call::Append { first, records, commit } => self.append(&group, first, &records, commit),
                Call::Truncate { from } => self.truncate(&group, from),
                Call::Purge { upto } => self.purge(&group, upto),
                Call::Remove => self.remove(&group),
                Call::Settle => Ok(()),
            };
            match done {
                Ok(()) => self.staged.done.push((progress, call)),
                Err(Refusal::Broken(error)) => return Err(error),
                Err(Refusal::Misuse(what)) => {
                    tracing::error!(name: "wal.refused", group = group.id, %what, "a group may not write any more");
                    let what = format!("{}: {what}", self.shared.name);
                    progress.fail(Failure::new(io::ErrorKind::InvalidInput, what));
                }
            }
        }
        requests.shrink_to(KEPT_CALLS_MAX);
        self.flush()
    }

    /// Segments that nobody needs any more go.
    pub(crate) fn drop_segments(&mut self) {
        let oldest = self.needed.oldest().unwrap_or(self.active.id.number);
        let mut segments = lock(&self.shared.segments);
        let count = segments.partition_point(|segment| segment.id.number < oldest);
        let dropped: Vec<_> = segments.drain(..count).collect();
        drop(segments);
        if !dropped.is_empty() {
            self.stock.drop_segments(dropped);
        }
    }

    fn save_hard_state(&mut self, group: &Arc<Group>, hard: Hard) -> Result<(), Refusal> {
        let mut body = Vec::new();
        hard.put(&mut body);
        self.stage(&Frame { kind: Kind::HardState, group: group.id, body: &body, records: Span::EMPTY })?;
        self.staged.changes.push((group.clone(), Change::HardState(hard)));
        Ok(())
    }

    fn append(
        &mut self,
        group: &Arc<Group>,
        first: LogId,
        records: &EncodedEntries,
        commit: Index,
    ) -> Result<(), Refusal> {
        GroupState::check_append(self.last_of(group), first).map_err(Refusal::Misuse)?;
        self.stage_entries(group, Kind::Entries, first.index, records.parts(), commit)
    }

    /// Stages entries from `first` on, in as many frames as it takes.
    fn stage_entries(
        &mut self,
        group: &Arc<Group>,
        kind: Kind,
        first: Index,
        records: &[Bytes],
        commit: Index,
    ) -> Result<(), Refusal> {
        let mut next = first;
        let mut rest = Rest::new(records);
        let records_bytes_max = self.frame_bytes_max.saturating_sub(ENTRIES_HEAD_BYTES as u64);
        while let Some((records, entries)) = rest.take(next, records_bytes_max).map_err(Refusal::Misuse)? {
            let body = entries_head(next, commit, entries.count);
            let place = self.stage(&Frame { kind, group: group.id, body: &body, records })?;
            next = entries.last().index + 1;
            let change = if kind == Kind::Moved {
                Change::Relocate { place, entries }
            } else {
                self.staged.last.insert(group.id, entries.last());
                Change::Append { place, entries, commit }
            };
            self.staged.changes.push((group.clone(), change));
        }
        Ok(())
    }

    fn truncate(&mut self, group: &Arc<Group>, from: Index) -> Result<(), Refusal> {
        self.settle(group)?;
        let (purged, last) = {
            let state = lock(&group.state);
            (state.cursors().purged, state.cursors().last)
        };
        if last.index < from {
            return Ok(());
        }
        check_truncate(purged, last, from).map_err(Refusal::Misuse)?;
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

    fn purge(&mut self, group: &Arc<Group>, upto: LogId) -> Result<(), Refusal> {
        self.settle(group)?;
        let last = {
            let state = lock(&group.state);
            if upto.index <= state.cursors().purged.index {
                return Ok(());
            }
            check_purge(&state, upto).map_err(Refusal::Misuse)?;
            state.cursors().last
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

    fn remove(&mut self, group: &Arc<Group>) -> Result<(), Refusal> {
        // A hard state may be staged, of a group of which nothing is stored yet.
        self.flush()?;
        if !lock(&group.state).is_empty() {
            self.stage(&Frame { kind: Kind::Removed, group: group.id, body: &[], records: Span::EMPTY })?;
            self.staged.changes.push((group.clone(), Change::Remove));
            self.staged.last.insert(group.id, LogId::ZERO);
        }
        Ok(())
    }

    /// Writes what is staged of the entries of a group: where they are is known of those only that are written. What is staged of
    /// other groups need not be written for that.
    fn settle(&mut self, group: &Group) -> io::Result<()> {
        if self.staged.last.contains_key(&group.id) { self.flush() } else { Ok(()) }
    }

    /// The last entry of a group, with what is staged.
    fn last_of(&self, group: &Group) -> LogId {
        let staged = self.staged.last.get(&group.id).copied();
        staged.unwrap_or_else(|| lock(&group.state).cursors().last)
    }

    /// Adds a frame to what will be written, and returns where it will be.
    fn stage(&mut self, frame: &Frame<'_>) -> Result<Place, Refusal> {
        let record_bytes = frame.records.bytes as u64;
        let body_bytes = frame.body.len() as u64 + record_bytes;
        if BODY_BYTES_MAX < body_bytes {
            let what = format!("an entry of {record_bytes} bytes is too large for the log");
            return Err(Refusal::Misuse(what));
        }
        self.make_room(padded(body_bytes))?;
        let offset = self.put(frame, body_bytes);
        if self.active.bytes < self.end + self.staged.parts.bytes() {
            // What is longer than a segment makes it longer, and leaves room for a mark, too.
            self.staged.parts.leave_room(MARK_BYTES_MAX);
        }
        Ok(Place { segment: self.active.id.number, offset, bytes: padded(body_bytes) })
    }

    fn put(&mut self, frame: &Frame<'_>, body_bytes: u64) -> u64 {
        let offset = self.end + self.staged.parts.bytes();
        let mut body_sum = crc32fast::Hasher::new();
        body_sum.update(frame.body);
        for (part, range) in frame.records.pieces() {
            body_sum.update(&part[range]);
        }
        let head = Head {
            body_sum: body_sum.finalize(),
            body_bytes: body_bytes as u32,
            sequence: self.next_sequence,
            synced: self.synced,
            group: frame.group,
            kind: frame.kind,
        };
        self.last_kind = frame.kind;
        self.next_sequence += 1;
        self.staged.parts.copy(&head.encode(self.active.id));
        self.staged.parts.copy(frame.body);
        for (part, range) in frame.records.pieces() {
            self.staged.parts.share(part, range);
        }
        let unpadded = HEAD_BYTES as u64 + body_bytes;
        self.staged.parts.copy(&[0; 8][..(head.padded() - unpadded) as usize]);
        offset
    }

    /// Makes sure that `bytes` more can be staged in the active segment.
    fn make_room(&mut self, bytes: u64) -> io::Result<()> {
        if 0 < self.staged.parts.bytes() && self.group_bytes_max < self.staged.parts.bytes() + bytes {
            self.flush()?;
        }
        if self.end + self.staged.parts.bytes() + bytes + MARK_BYTES_MAX <= self.active.bytes {
            return Ok(());
        }
        self.flush()?;
        // It goes there even if it does not fit: what is larger than a segment makes one longer, and is alone in it.
        self.begin_segment()
    }

    /// Goes on in the next segment, which begins with all that the older ones have said and is still true: they can then
    /// be dropped without being read.
    fn begin_segment(&mut self) -> io::Result<()> {
        let segment = self.stock.take()?;
        let body = begin_body(self.end, &self.cursors());
        lock(&self.shared.segments).push_back(segment.clone());
        self.active = segment;
        self.end = HEADER_BYTES as u64;
        self.put(
            &Frame { kind: Kind::Begin, group: 0, body: &body, records: Span::EMPTY },
            body.len() as u64,
        );
        Ok(())
    }

    /// What is stored of each group but its entries.
    fn cursors(&self) -> Vec<(u64, Cursors)> {
        let mut groups = lock(&self.shared.groups);
        // Nobody else has those that only the map knows, and nobody can get them now.
        groups.retain(|_, group| 1 < Arc::strong_count(group) || !lock(&group.state).is_empty());
        let cursors = groups.values().map(|group| (group.id, lock(&group.state).cursors().clone()));
        cursors.filter(|(_, cursors)| *cursors != Cursors::default()).collect()
    }

    /// Writes and syncs what is staged, and answers the calls that are complete with it.
    fn flush(&mut self) -> io::Result<()> {
        if 0 < self.staged.parts.bytes() {
            let named = |error: io::Error| {
                let name = self.active.name();
                io::Error::new(error.kind(), format!("{name}, at offset {}: {error}", self.end))
            };
            let slices = self.staged.parts.slices();
            self.is_in_doubt = true;
            self.active.file.write_at(self.end, &slices).map_err(named)?;
            self.active.file.sync_data().map_err(named)?;
            self.is_in_doubt = false;
            self.end += self.staged.parts.bytes();
            self.unmoved_bytes += self.staged.parts.bytes();
            self.synced = self.next_sequence - 1;
        }
        for (group, change) in self.staged.changes.drain(..) {
            let mut state = lock(&group.state);
            match change {
                Change::HardState(hard) => state.set_hard(hard),
                Change::Append { place, entries, commit } => {
                    state.append(place, &entries, commit, &mut self.needed);
                }
                Change::Relocate { place, entries } => state.relocate(place, &entries, &mut self.needed),
                Change::Truncate { from } => state.truncate(from, &mut self.needed),
                Change::Purge { upto } => state.purge(upto, &mut self.needed),
                Change::Remove => state.clear(&mut self.needed),
            }
        }
        for (progress, call) in self.staged.done.drain(..) {
            progress.complete(call);
        }
        self.staged.parts.clear();
        self.staged.last.clear();
        self.staged.last.shrink_to(KEPT_CALLS_MAX);
        self.staged.changes.shrink_to(KEPT_CALLS_MAX);
        self.staged.done.shrink_to(KEPT_CALLS_MAX);
        Ok(())
    }
}
