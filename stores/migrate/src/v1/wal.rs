//! Replays a write-ahead log. Format 1 has one group, and its frames are numbered without gaps.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use openconsensus::{Index, LogId, Term};
use openconsensus_store_common::{About, OpenError, invalid_data};
use openconsensus_wal::disk::{Disk, ReadOnly};

use super::segment::{Frame, HEADER_BYTES, Owner, Segment};
use super::{Fields, Record, Visit};
use crate::error::{At, ensure};

const BEGIN: u8 = 1;
const HARD_STATE: u8 = 2;
const ENTRIES: u8 = 3;
const TRUNCATE: u8 = 4;
const PURGE: u8 = 5;
const OPENED: u8 = 6;
const CLOSED: u8 = 7;

/// A locked log that has been replayed.
pub(crate) struct Wal {
    dir: PathBuf,
    pub(crate) owner: Owner,
    pub(crate) replay: Replay,
    /// The configured size of the newest segment.
    pub(crate) segment_bytes: u64,
    _lock: Option<File>,
}

/// The effect of all frames so far.
#[derive(Default)]
pub(crate) struct Replay {
    pub(crate) term: Term,
    pub(crate) vote: Option<Vec<u8>>,
    saved_commit: Index,
    commit_hint: Index,
    pub(crate) purged: LogId,
    last: Index,
    extents: Vec<Extent>,
    /// The sequence number of the next frame; 0 before the first.
    next: u64,
    /// The segment and offset at which the frames end.
    end: (u64, usize),
}

/// An entries frame, and those of its entries that were not truncated.
struct Extent {
    segment: u64,
    offset: usize,
    indexes: Range<Index>,
}

fn segment_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:020}.segment"))
}

impl Wal {
    pub(crate) fn open(dir: &Path) -> Result<Self, OpenError> {
        let disk = ReadOnly::new(dir);
        let lock = disk.lock().map_err(|error| match error.kind() {
            io::ErrorKind::ResourceBusy => OpenError::Locked { file: dir.into() },
            _ => About(dir).io(error),
        })?;
        let number =
            |name: &String| name.strip_suffix(".segment").filter(|digits| digits.len() == 20)?.parse().ok();
        let mut numbers: Vec<u64> = disk.list().at(dir)?.iter().filter_map(number).collect();
        numbers.sort_unstable();
        for &[number, next] in numbers.array_windows() {
            ensure(number + 1 == next, "the file is missing").at(&segment_path(dir, number + 1))?;
        }
        let (mut owner, mut replay, mut segment_bytes) = (None, Replay::default(), 0);
        for number in numbers {
            let path = segment_path(dir, number);
            let segment = Segment::read(&path, number)?;
            let is_ours = *owner.get_or_insert_with(|| segment.owner.clone()) == segment.owner;
            ensure(is_ours, "it belongs to another log than the previous segment").at(&path)?;
            segment_bytes = segment.configured_bytes;
            let offset = replay.segment(number, &segment).at(&path)?;
            // A crash tears only the last write. A later write proves that this one was fsynced, so it is
            // corrupt.
            if segment.proves_synced(offset, replay.next) {
                let (number, offset) = replay.end;
                let what = format!("the frame after offset {offset} was synced and cannot be read");
                return Err(About(&segment_path(dir, number)).damaged(what));
            }
        }
        let owner = owner.ok_or_else(|| About(dir).foreign("it has no log segments"))?;
        replay.extents.retain(|extent| replay.purged.index + 1 < extent.indexes.end);
        Ok(Self { dir: dir.into(), owner, replay, segment_bytes, _lock: lock })
    }

    /// The last entry. Fails if the oldest segment that is still needed is missing.
    pub(crate) fn last(&self) -> io::Result<LogId> {
        let Replay { purged, last, ref extents, .. } = self.replay;
        let first = extents.first().map_or(last + 1, |extent| extent.indexes.start);
        ensure(first <= purged.index + 1, "its oldest segment is missing")?;
        let mut last = purged;
        self.visit_extents(&extents[extents.len().saturating_sub(1)..], &mut |record| {
            last = record.log_id;
            Ok(())
        })?;
        Ok(last)
    }

    pub(crate) fn visit(&self, visit: Visit<'_>) -> io::Result<()> {
        self.visit_extents(&self.replay.extents, visit)
    }

    fn visit_extents(&self, extents: &[Extent], visit: Visit<'_>) -> io::Result<()> {
        for extents in extents.chunk_by(|a, b| a.segment == b.segment) {
            let number = extents[0].segment;
            let segment = Segment::read(&segment_path(&self.dir, number), number)?;
            for Extent { offset, indexes, .. } in extents {
                let frame = segment.frame(*offset).ok_or_else(|| invalid_data("a frame changed on disk"))?;
                let mut records = Fields(frame.body);
                records.bytes(24)?;
                for index in indexes.clone() {
                    let length = records.u32()?;
                    let mut record = Fields(records.bytes(length as usize)?);
                    let (kind, term) = (record.bytes(1)?[0], record.u64()?);
                    if self.replay.purged.index < index {
                        visit(Record { log_id: LogId::new(term, index), kind, payload: record.0 })?;
                    }
                }
            }
        }
        Ok(())
    }
}

impl Replay {
    pub(crate) fn commit(&self) -> Index {
        self.saved_commit.max(self.commit_hint)
    }

    /// Replays consecutive frames, and returns the offset after them.
    fn segment(&mut self, number: u64, segment: &Segment) -> io::Result<usize> {
        let mut offset = HEADER_BYTES;
        while let Some(frame) =
            segment.frame(offset).filter(|frame| self.next == 0 || frame.sequence == self.next)
        {
            ensure(
                (frame.kind == BEGIN) == (offset == HEADER_BYTES),
                "a begin frame is missing or misplaced",
            )?;
            self.frame(&frame, number, offset)?;
            offset = frame.end;
            (self.next, self.end) = (frame.sequence + 1, (number, offset));
        }
        ensure(self.next != 0, "its first frame cannot be read")?;
        Ok(offset)
    }

    fn frame(&mut self, frame: &Frame<'_>, segment: u64, offset: usize) -> io::Result<()> {
        let mut body = Fields(frame.body);
        match frame.kind {
            // The `Begin` frames of later segments only repeat the replayed state.
            BEGIN if self.next == 0 => {
                let (_previous_end, groups) = (body.u64()?, body.u64()?);
                if groups != 0 {
                    ensure(groups == 1 && body.u64()? == 0, "it has more than one group")?;
                    (self.purged, self.last, self.commit_hint) =
                        (body.log_id()?, body.log_id()?.index, body.u64()?);
                    self.hard_state(body)?;
                }
            }
            HARD_STATE => self.hard_state(body)?,
            ENTRIES => {
                let (first, commit, count) = (body.u64()?, body.u64()?, body.u32()?);
                ensure(first == self.last + 1, "its entries have a gap")?;
                self.last += u64::from(count);
                self.commit_hint = self.commit_hint.max(commit);
                self.extents.push(Extent { segment, offset, indexes: first..self.last + 1 });
            }
            TRUNCATE => {
                let from = body.u64()?;
                ensure(self.purged.index < from && from <= self.last, "a truncation is out of range")?;
                self.last = from - 1;
                self.extents.truncate(self.extents.partition_point(|extent| extent.indexes.start < from));
                if let Some(extent) = self.extents.last_mut() {
                    extent.indexes.end = extent.indexes.end.min(from);
                }
            }
            PURGE => {
                self.purged = body.log_id()?;
                self.last = self.last.max(self.purged.index);
            }
            BEGIN | OPENED | CLOSED => {}
            kind => return Err(invalid_data(format!("format 1 has no frame of kind {kind}"))),
        }
        Ok(())
    }

    fn hard_state(&mut self, mut body: Fields<'_>) -> io::Result<()> {
        (self.term, self.saved_commit) = (body.u64()?, body.u64()?);
        let (has_vote, length) = (body.u32()?, body.u32()?);
        let vote = body.bytes(length as usize)?;
        self.vote = (has_vote == 1).then(|| vote.to_vec());
        Ok(())
    }
}
