//! Compaction on a host, whose groups share a disk: the host says how much log to release, and when a
//! snapshot may be built.
//!
//! With the limits of a single node each, a thousand groups could fill that disk, or all build a snapshot at
//! once.

use std::time::{Duration, Instant};

use crate::engine::Engine;
use crate::message::LARGE_SNAPSHOT_BYTES;
use crate::types::TypeConfig;

/// About the time to build a snapshot of [`LARGE_SNAPSHOT_BYTES`].
const LONG_BUILD: Duration = Duration::from_secs(1);

/// Whether an automatic build may begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BuildTurn {
    /// No host limits builds.
    Always,
    NotDue,
    Awaited,
    Granted,
}

impl<C: TypeConfig> Engine<C> {
    /// The size of the whole log.
    #[inline]
    pub(crate) fn log_bytes(&self) -> u64 {
        self.log().sizes().all()
    }

    /// The part of the log that [`release_log`](Self::release_log) could release. The retained log has its
    /// own limit.
    pub(crate) fn releasable_bytes(&self) -> u64 {
        self.log().sizes().between(self.unkept().max(self.compaction.released), self.log().last().index)
    }

    /// What the next automatic snapshot will write, as far as the latest one shows. A flush counts as
    /// nothing.
    pub(crate) fn build_cost_bytes(&self) -> u64 {
        if self.snapshots().is_on_demand() { 0 } else { self.snapshots().size_bytes }
    }

    /// The size of the latest snapshot, or 0 if that is unknown.
    pub(crate) fn snapshot_bytes(&self) -> u64 {
        self.snapshots().size_bytes
    }

    /// Whether the log that the host wants released needs another snapshot.
    pub(crate) fn disk_needs_build(&self) -> bool {
        self.snapshots().last.index < self.compaction.released
    }

    /// Whether the latest snapshot is large. Without a size, that goes by the time of its build, or else by
    /// whether the log allows a large state.
    pub(crate) fn may_build_for_long(&self) -> bool {
        match self.snapshot_bytes() {
            0 if 0 < self.counters.snapshots_built => LONG_BUILD < self.snapshots().latest_build,
            0 => 0 < self.log().purged().index || LARGE_SNAPSHOT_BYTES < self.log_bytes(),
            bytes => LARGE_SNAPSHOT_BYTES < bytes,
        }
    }

    /// Retains only the latest `keep_bytes` of the present log, and builds a snapshot if the purge needs one.
    pub(crate) fn release_log(&mut self, keep_bytes: u64) {
        let upto = self.log().sizes().start_of(keep_bytes, self.log().last().index);
        self.compaction.released = self.compaction.released.max(upto);
        self.mark_dirty();
    }

    /// Makes each automatic build wait for [`grant_build`](Self::grant_build).
    pub(crate) fn ration_builds(&mut self) {
        self.compaction.build_turn = BuildTurn::NotDue;
    }

    #[inline]
    pub(crate) fn awaits_build_turn(&self) -> bool {
        self.compaction.build_turn == BuildTurn::Awaited
    }

    pub(crate) fn grant_build(&mut self) {
        self.compaction.build_turn = BuildTurn::Granted;
        self.mark_dirty();
    }

    #[inline]
    pub(in crate::engine) fn has_build_turn(&self) -> bool {
        matches!(self.compaction.build_turn, BuildTurn::Always | BuildTurn::Granted)
    }

    /// Whether the next build goes before those that only compact a log: a new peer waits for it, or no other
    /// snapshot can catch a peer up.
    pub(crate) fn peer_awaits_build(&self, now: Instant) -> bool {
        self.lacks_first_snapshot(now) || self.snapshots().last.index < self.log().purged().index
    }

    /// Whether a build that `is_due` may begin. Otherwise it asks for a turn, as it does for an empty peer. A
    /// flush needs none, because the groups of one database share it.
    pub(super) fn takes_build_turn(&mut self, now: Instant, is_due: bool) -> bool {
        if self.compaction.build_turn == BuildTurn::Always {
            return is_due;
        }
        let waits = is_due && !self.snapshots().is_on_demand() && !self.has_build_turn();
        let is_idle = self.snapshots().building.is_none() && self.snapshots().installing.is_none();
        let is_awaited = waits || is_idle && self.lacks_first_snapshot(now);
        self.compaction.build_turn = if is_awaited { BuildTurn::Awaited } else { BuildTurn::NotDue };
        is_due && !waits
    }
}
