//! Relocation: copies the live entries of the oldest segment to the end of the log, so that the segment can
//! be removed.
//!
//! Segments are removed oldest first. Without relocation, a group that retains 1 MiB in segment 1, for a
//! follower that is down for a week, would pin everything that a thousand other groups write and purge in
//! that week.

use std::collections::VecDeque;
use std::io;
use std::ops::Bound;
use std::sync::Arc;

use super::{WriteError, Writer};
use crate::disk::DiskFile;
use crate::frame::Kind;
use crate::queue::lock;
use crate::reader::{Records, read_run};
use crate::segment::Segment;
use crate::shared::Group;
use crate::space;

/// Relocation runs only while the log exceeds this multiple of its live size.
const SPACE_AMPLIFICATION_MAX: u64 = 3;
/// The multiple for a log that comes close to its share of the disk.
const TIGHT_SPACE_AMPLIFICATION_MAX: u64 = 2;
/// Such a log copies this many times as fast as its callers write, because it keeps growing while it moves
/// segments that are all live.
const TIGHT_PACE: u64 = 4;
/// The log must also have more than this many full segments. Most entries are purged soon, so copying them
/// earlier is wasted.
const SEGMENTS_MIN: usize = 3;
/// The minimum budget of one relocation step.
const STEP_BYTES_MIN: u64 = 256 << 10;

/// The progress of relocation in the oldest segment.
#[derive(Default)]
pub(crate) struct Relocation {
    segment: u64,
    /// The groups up to and including this id have no live entries left in the segment.
    last_done_group: Option<u64>,
    /// A read failed, so the segment stays until its entries are purged.
    is_stuck: bool,
    /// The segment that was active when relocation began to wait for a spare.
    waits_since: Option<u64>,
}

/// The segments in use before the active one.
#[derive(Default)]
pub(crate) struct FullSegments {
    /// Where the frames of each end, oldest first. A recovered segment counts as filled.
    ends: VecDeque<u64>,
    written_bytes: u64,
    bytes: u64,
}

impl FullSegments {
    pub(super) fn push(&mut self, newest: &Segment, end: u64) {
        self.ends.push_back(end);
        self.written_bytes += end;
        self.bytes += newest.bytes;
    }

    pub(super) fn pop(&mut self, oldest: &Segment) {
        self.written_bytes -= self.ends.pop_front().expect("the active segment is never released");
        self.bytes -= oldest.bytes;
    }
}

impl Writer {
    /// Runs one relocation step if the log is too large, and returns whether it did.
    ///
    /// A step copies about as many bytes as were written since the previous one. Relocation therefore keeps
    /// up with any write rate, and delays each request only briefly. The copies are fsynced before the index
    /// points at them, and so before the old segment is released.
    pub(crate) fn relocate_step(&mut self) -> io::Result<bool> {
        let written = std::mem::take(&mut self.bytes_since_relocation);
        let Some(segment) = self.segment_to_relocate() else { return Ok(false) };
        let mut budget = (written * if self.is_tight() { TIGHT_PACE } else { 1 }).max(STEP_BYTES_MIN);
        let mut next = Some(segment);
        while let Some(segment) = next.take() {
            let number = segment.id.number;
            self.relocate_segment(&segment, &mut budget)?;
            // The pool recycles no segment that is still referred to.
            drop(segment);
            if 0 < budget && self.is_tight() {
                self.release_segments();
                next = self.segment_to_relocate().filter(|oldest| oldest.id.number != number);
            }
        }
        // Relocated bytes do not add to the next budget.
        self.bytes_since_relocation = 0;
        Ok(true)
    }

    fn relocate_segment(&mut self, segment: &Segment, budget: &mut u64) -> io::Result<()> {
        if self.relocation.segment != segment.id.number {
            self.relocation = Relocation { segment: segment.id.number, ..Relocation::default() };
        }
        while 0 < *budget
            && let Some(group) = self.next_group_to_relocate()
            && self.relocate_group(&group, segment, budget)?
        {}
        self.flush()
    }

    /// The oldest segment, if it should be relocated.
    fn segment_to_relocate(&self) -> Option<Arc<Segment>> {
        let (full, live) = (&self.full, self.live_bytes.bytes());
        // Large entries can leave half of each segment unwritten, and their copies would do the same.
        let is_half_dead = TIGHT_SPACE_AMPLIFICATION_MAX * live < full.written_bytes + self.end;
        let is_too_large = SEGMENTS_MIN < full.ends.len()
            && (SPACE_AMPLIFICATION_MAX * live < full.bytes || is_half_dead && self.is_tight());
        let oldest = is_too_large.then(|| lock(&self.shared.segments).front().cloned())??;
        let is_stuck = self.relocation.is_stuck && self.relocation.segment == oldest.id.number;
        (!is_stuck).then_some(oldest)
    }

    fn is_tight(&self) -> bool {
        space::is_tight(self.full.bytes + self.active.bytes, self.pool.available_bytes())
    }

    /// Relocation uses space before it frees any. Without a spare segment the disk may be full, so it leaves
    /// the space to callers. But if writes take each spare as soon as it is ready, the log would grow without
    /// bound. So after waiting for a whole segment, the writer prepares a spare itself. Callers wait for
    /// that, as they already do for each new segment. A log that comes close to its share cannot wait that
    /// long.
    fn has_space_to_relocate(&mut self) -> bool {
        let active = self.active.id.number;
        let since = self.relocation.waits_since.unwrap_or(active);
        while (since < active || self.is_tight()) && !self.pool.has_spare() && self.pool.run_once() {}
        let has_spare = self.pool.has_spare();
        self.relocation.waits_since = (!has_spare).then_some(since);
        has_spare
    }

    fn next_group_to_relocate(&self) -> Option<Arc<Group>> {
        let from = self.relocation.last_done_group.map_or(Bound::Unbounded, Bound::Excluded);
        lock(&self.shared.groups).range((from, Bound::Unbounded)).next().map(|(_, group)| group.clone())
    }

    /// Stages up to about `budget` bytes of the live entries of `group` in `segment`. Returns whether
    /// relocation can continue.
    fn relocate_group(
        &mut self,
        group: &Arc<Group>,
        segment: &Segment,
        budget: &mut u64,
    ) -> io::Result<bool> {
        let mut next = 0;
        while 0 < *budget {
            if !self.has_space_to_relocate() {
                return Ok(false);
            }
            let run = lock(&group.state).run_in(segment.id.number, next);
            let Some(run) = run else {
                self.relocation.last_done_group = Some(group.id);
                return Ok(true);
            };
            let first = next.max(run.first);
            let mut records = Records::new(first, run.location.bytes);
            let read = |file: Arc<dyn DiskFile>| {
                read_run(group.id, &run, segment, &*file, &mut records, &mut Vec::new())
            };
            if let Err(error) = self.shared.files.open(segment).and_then(read) {
                tracing::error!(
                    name: "wal.segment.unreadable", segment = segment.id.number, group = group.id, %error,
                    "cannot relocate the entries of an old segment"
                );
                self.relocation.is_stuck = true;
                return Ok(false);
            }
            *budget = budget.saturating_sub(records.bytes.len() as u64);
            next = records.next;
            match self.stage_entries(group, Kind::Relocated, first, &[records.bytes.into()], 0) {
                Ok(()) => {}
                Err(WriteError::Io(error)) => return Err(error),
                Err(WriteError::Invalid(what)) => unreachable!("stored entries are valid: {what}"),
            }
        }
        Ok(true)
    }
}
