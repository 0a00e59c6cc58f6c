//! Decides when to build a snapshot, and how much of the log to purge. [`Engine::purge_to`] checks that a
//! purge is safe.

mod needed;
mod retention;
mod schedule;
mod shared_disk;
mod small_disk;

use std::time::Instant;

use crate::engine::{Engine, fingerprint};
use crate::types::{Index, TypeConfig};

use needed::Needed;
pub(crate) use retention::Retained;
use retention::Retention;
use schedule::Threshold;
use shared_disk::BuildTurn;

/// While entries are retained for a lagging peer, each purge removes at least this many entries.
const PURGE_ENTRIES_MIN: Index = 1024;

#[derive(Clone, Debug)]
pub(in crate::engine) struct Compaction<C: TypeConfig> {
    /// Seeds the jitter of the snapshot thresholds.
    seed: u64,
    retention: Retention,
    needed: Needed<C>,
    /// Until the log reaches this, writes cause no compaction.
    next_work: Threshold,
    /// The host needs the space of the entries up to here, whatever the settings retain.
    released: Index,
    build_turn: BuildTurn,
    /// What the disk of a single node has room for, besides the retained log.
    log_bytes_max: u64,
    flushes_often: bool,
}

// Only the built-in driver sets or reads `hold`, `released`, `build_turn`, `log_bytes_max` and
// `flushes_often`. `needed` only delays a purge, and `next_work` follows from the log.
fingerprint! { Compaction<C> {
    value: seed;
    nothing: retention, needed, next_work, released, build_turn, log_bytes_max, flushes_often
} }

impl<C: TypeConfig> Compaction<C> {
    pub(in crate::engine) fn new(seed: u64, now: Instant) -> Self {
        Self {
            seed,
            retention: Retention::default(),
            needed: Needed::new(now),
            next_work: Threshold::REACHED,
            released: 0,
            build_turn: BuildTurn::Always,
            log_bytes_max: u64::MAX,
            flushes_often: false,
        }
    }
}

impl<C: TypeConfig> Engine<C> {
    /// Purges the log up to the snapshot, except for the entries retained for lagging peers.
    ///
    /// The limits of the retained log win over a transfer in progress. The peer then needs another snapshot.
    /// Returns whether entries remain that a later call may purge.
    fn purge(&mut self, now: Instant) -> bool {
        self.compaction.retention.for_peers = Retained::default();
        let (of_live_peers, needed) = self.update_needed(now);
        let (purged, wanted) = (self.log().purged().index, self.unkept());
        if wanted <= purged || self.snapshots().installing.is_some() {
            return false;
        }
        // A leader has already given up the absent members whose entries exceed the spare space.
        let limits = self.retention_limits();
        let bytes_max = if self.as_leader().is_some() { limits.required } else { limits.spare };
        let bound = self.retention_bound(now, wanted, bytes_max);
        let upto = wanted.min(needed.max(bound)).min(self.log().applied().index);
        // Each purge costs a write, so do not purge for every entry that a lagging peer acknowledges.
        let is_worthwhile = upto == wanted || purged < bound || purged + PURGE_ENTRIES_MIN <= upto;
        if purged < upto
            && is_worthwhile
            && let Some(upto) = self.log().log_id_at(upto)
        {
            self.purge_to(upto);
            self.report_purge(now);
        }
        let (sizes, purged) = (self.log().sizes(), self.log().purged().index);
        let split = of_live_peers.min(wanted).max(purged);
        self.compaction.retention.for_peers =
            Retained { required: sizes.between(split, wanted), spare: sizes.between(purged, split) };
        purged < wanted
    }

    /// The last entry that `log_keep_entries`, `log_keep_bytes` and the host do not keep.
    pub(in crate::engine) fn unkept(&self) -> Index {
        let snapshot = self.snapshots().last.index;
        let by_entries =
            snapshot.saturating_sub(self.kept_entries()).max(self.compaction.released.min(snapshot));
        by_entries.max(self.log().sizes().start_of(self.kept_bytes(), snapshot))
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::*;
    use crate::engine::{Input, Recovered, ValidConfig};
    use crate::testing::{U64, start};
    use crate::types::{Entry, HardState, LogId, Membership, Payload};

    #[test]
    fn protocol_rejects_the_purge_of_an_applied_entry_that_no_snapshot_covers() {
        let now = start();
        let last = LogId::new(1, 1);
        let log = vec![Entry::new(last, Payload::Membership(Membership::of_voters([(1, ())].into())))].into();
        let hard_state = HardState { term: 1, commit: 1, ..HardState::default() };
        let recovered = Recovered { hard_state, ..Recovered::empty(1, 1) }.with_log(LogId::ZERO, &log);
        let mut engine = Engine::<U64>::new(ValidConfig::default(), recovered, now).unwrap();
        assert!(engine.take_effects(now).apply.is_some());
        engine.step(now, Input::Applied { last });
        let panic = catch_unwind(AssertUnwindSafe(|| engine.purge_to(last))).unwrap_err();
        assert!(panic.downcast_ref::<String>().is_some_and(|text| text.starts_with("cannot purge up to")));
        assert_eq!(engine.purged(), LogId::ZERO);
    }
}
