//! Entries that are needed for long must not keep all that was written after them: they are written once more, at the end.
//!
//! Example: a thousand groups write and purge, and one has 1 MiB of entries for a follower that is away for a week. They are in
//! segment 1. Without this, all segments since then would stay.

use std::io;
use std::ops::Bound;
use std::sync::Arc;

use super::{Refusal, Writer};
use crate::frame::Kind;
use crate::queue::lock;
use crate::reader::{Records, read_run};
use crate::segment::Segment;
use crate::shared::Group;

/// Entries are moved when the log is longer than so many times what is needed of it...
const LENGTH_MAX: u64 = 3;
/// ...and than so many segments: most entries are purged soon, and to move them would be in vain.
const SEGMENTS_MIN: u64 = 3;
/// How much is moved after a write, at least, if there is so much.
const MOVED_BYTES_MIN: u64 = 256 << 10;

/// How far the oldest segment has been left.
#[derive(Default)]
pub(crate) struct Leaving {
    segment: u64,
    /// Nothing is needed there of the groups up to this one.
    upto: Option<u64>,
    /// Something there cannot be read: it stays.
    is_stuck: bool,
}

impl Writer {
    /// Moves entries out of the oldest segment if the log is too long: about as much as was written since the last time. So the
    /// log becomes shorter however much is written, and nobody waits for long. Returns whether something was moved.
    pub(crate) fn move_entries(&mut self) -> io::Result<bool> {
        let mut budget = std::mem::take(&mut self.unmoved_bytes).max(MOVED_BYTES_MIN);
        let Some(segment) = self.segment_to_leave() else { return Ok(false) };
        if self.leaving.segment != segment.id.number {
            self.leaving = Leaving { segment: segment.id.number, ..Leaving::default() };
        }
        while 0 < budget
            && let Some(group) = self.next_to_leave()
            && self.move_group(&group, &segment, &mut budget)?
        {}
        self.flush()?;
        // What was moved just now has not been written since.
        self.unmoved_bytes = 0;
        Ok(true)
    }

    /// The oldest segment, if what is needed of it should stand elsewhere.
    fn segment_to_leave(&self) -> Option<Arc<Segment>> {
        let segments = lock(&self.shared.segments);
        let full = segments.len() as u64 - 1;
        let is_long = SEGMENTS_MIN < full && LENGTH_MAX * self.needed.bytes() < full * self.active.bytes;
        let oldest = segments.front()?;
        let is_stuck = self.leaving.is_stuck && self.leaving.segment == oldest.id.number;
        (is_long && !is_stuck).then(|| oldest.clone())
    }

    fn next_to_leave(&self) -> Option<Arc<Group>> {
        let from = self.leaving.upto.map_or(Bound::Unbounded, Bound::Excluded);
        lock(&self.shared.groups).range((from, Bound::Unbounded)).next().map(|(_, group)| group.clone())
    }

    /// Stages what is needed of a group in `segment`, up to about `budget` bytes. Returns whether more can be moved.
    fn move_group(&mut self, group: &Arc<Group>, segment: &Segment, budget: &mut u64) -> io::Result<bool> {
        let mut next = 0;
        while 0 < *budget {
            // To move entries gives room in the end, but takes some first: on a full disk that is for those who write.
            if !self.stock.has_ready() {
                return Ok(false);
            }
            let run = lock(&group.state).run_in(segment.id.number, next);
            let Some(run) = run else {
                self.leaving.upto = Some(group.id);
                return Ok(true);
            };
            let first = next.max(run.first);
            let mut records = Records::from(first, run.place.bytes);
            if let Err(error) = read_run(group.id, &run, segment, &mut records, &mut Vec::new()) {
                tracing::error!(
                    name: "wal.segment.unreadable", segment = segment.id.number, group = group.id, %error,
                    "an old segment cannot be left"
                );
                self.leaving.is_stuck = true;
                return Ok(false);
            }
            *budget = budget.saturating_sub(records.bytes.len() as u64);
            next = records.next;
            match self.stage_entries(group, Kind::Moved, first, &[records.bytes.into()], 0) {
                Ok(()) => {}
                Err(Refusal::Broken(error)) => return Err(error),
                Err(Refusal::Misuse(what)) => unreachable!("they were written before: {what}"),
            }
        }
        Ok(true)
    }
}
