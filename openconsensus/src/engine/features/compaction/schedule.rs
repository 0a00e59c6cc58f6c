//! When to compact the log. Each pass records when it next has work, so that the writes until then skip it.

use std::time::Instant;

use crate::config::SnapshotPolicy;
use crate::engine::timer::{Rng, Timer};
use crate::engine::{Engine, millis};
use crate::types::{Index, TypeConfig};

/// Encoding a state can take far longer than appending as many bytes, so that a node under heavy load would
/// build most of the time. After a build of 2 s, a proportional snapshot therefore waits for this many times
/// 2 s, or for a log of this many times its size, as far as the disk has spare space.
pub(super) const PAUSE_FACTOR: u32 = 6;

/// How often a node flushes a state whose flush is cheap. A longer interval would only lengthen its log.
const CHEAP_FLUSH_BYTES: u64 = 16 << 20;

/// An applied index and a size of the whole log, either of which is enough.
#[derive(Clone, Copy, Debug)]
pub(super) struct Threshold {
    applied: Index,
    log_bytes: u64,
}

impl Threshold {
    pub(super) const REACHED: Self = Self { applied: 0, log_bytes: 0 };
    const NEVER: Self = Self { applied: Index::MAX, log_bytes: u64::MAX };
}

impl<C: TypeConfig> Engine<C> {
    /// Tells the engine that a flush of its state costs next to nothing.
    pub(crate) fn flush_often(&mut self) {
        self.compaction.flushes_often = true;
    }

    /// Whether writes may have given [`compact`](Self::compact) work. It runs after all other inputs anyway.
    #[inline]
    pub(in crate::engine) fn may_compact(&self) -> bool {
        let Threshold { applied, log_bytes } = self.compaction.next_work;
        applied <= self.log().applied().index || log_bytes <= self.log().sizes().all()
    }

    /// Purges the entries that are no longer needed, and removes or builds a snapshot if that is due.
    pub(in crate::engine) fn compact(&mut self, now: Instant) {
        let retains_entries = self.purge(now);
        let expires = self.remove_expired_snapshot(now);
        self.compaction.next_work = Threshold::NEVER;
        self.compaction.retention.is_limit_in_use = retains_entries || self.snapshots().building.is_some();
        let due = self.schedule_build(now);
        if self.takes_build_turn(now, due.is_some_and(|due| due <= now)) {
            self.start_build(now);
            self.timers.stop(Timer::Snapshot);
        } else {
            let review = if retains_entries { self.next_retention_review(now) } else { None };
            let due = due.filter(|due| now < *due);
            self.timers.set_or_stop(Timer::Snapshot, due.into_iter().chain(expires).chain(review).min());
        }
        let purged = self.log().purged().index;
        let is_expiring = self.snapshots().is_expiring(purged);
        // Any acknowledgement or completed write may end these.
        if retains_entries || is_expiring && expires.is_none() || self.has_only_log() {
            self.compaction.next_work = Threshold::REACHED;
        }
    }

    /// When the next automatic snapshot or flush is due, unless further writes make that earlier.
    fn schedule_build(&mut self, now: Instant) -> Option<Instant> {
        if self.snapshots().building.is_some() || self.snapshots().installing.is_some() {
            return None;
        }
        let due = if self.needs_flush_for_removal() { now } else { self.check_triggers(now)? };
        Some(self.snapshots().retry_at().map_or(due, |not_before| due.max(not_before)))
    }

    /// When the log needs one. Records the threshold at which that may change.
    fn check_triggers(&mut self, now: Instant) -> Option<Instant> {
        let (config, snapshots, sizes) = (self.config(), self.snapshots(), self.log().sizes());
        let (last, applied) = (snapshots.last.index.max(snapshots.requested), self.log().applied().index);
        if applied <= last || self.has_only_log() {
            self.compaction.next_work.applied = last + 1;
            return None;
        }
        let (purged, bytes) = (self.log().purged().index, sizes.between(last, applied));
        // A random jitter keeps nodes that apply the same entries from building all at once.
        let percent = Rng::new(self.compaction.seed ^ snapshots.last.index)
            .between(0, config.tuning.snapshot_jitter_percent + 1);
        let jittered = |limit: u64| limit - limit / 100 * percent - limit % 100 * percent / 100;
        let trigger = |limit: Option<u64>| limit.map_or(u64::MAX, |limit| jittered(limit).max(1));
        // The size that the entries must also have, once a trigger has fired.
        let bytes_min = match config.snapshot_policy {
            // A snapshot then costs no more than the writes since the previous one (thesis 5.1.2), unless the
            // disk lacks room for them. The cost of a flush does not grow with the state.
            SnapshotPolicy::Proportional if !snapshots.is_on_demand() => {
                jittered(snapshots.size_bytes.min(self.retention_limits().required))
            }
            SnapshotPolicy::Proportional | SnapshotPolicy::Fixed => 0,
        };
        let mut next_index = last.saturating_add(trigger(config.snapshot_after_entries));
        let is_cheap = self.compaction.flushes_often && snapshots.is_on_demand();
        let mut next_bytes = trigger(
            self.interval_bytes().map(|bytes| if is_cheap { bytes.min(CHEAP_FLUSH_BYTES) } else { bytes }),
        );
        let has_fired = next_index <= applied || next_bytes <= bytes;
        if next_bytes <= bytes {
            next_bytes = bytes_min;
        }
        if next_index <= applied {
            (next_index, next_bytes) = (Index::MAX, next_bytes.min(bytes_min));
        }
        let by_time = config.tuning.snapshot_after_ms.map(|ms| snapshots.since + millis(trigger(Some(ms))));
        let pause_end = snapshots.since + PAUSE_FACTOR * snapshots.latest_build;
        let pauses = next_bytes <= bytes && now < pause_end;
        if pauses {
            let spare = self.retention_limits().spare.min(self.compaction.log_bytes_max);
            next_bytes = bytes_min.saturating_mul(PAUSE_FACTOR.into()).min(spare);
        }
        let log_bytes = sizes.between(purged, last).saturating_add(next_bytes);
        let is_automatic =
            config.snapshot_after_entries.or(config.snapshot_after_bytes).is_some() || by_time.is_some();
        if last < self.compaction.released && is_automatic {
            next_index = next_index.min(self.compaction.released);
        }
        self.compaction.retention.is_limit_in_use |= has_fired;
        // If the log is purged beyond any readable snapshot, a new peer could not catch up.
        if next_bytes <= bytes || next_index <= applied || last < purged {
            return Some(now);
        }
        self.compaction.next_work = Threshold { applied: next_index, log_bytes };
        by_time.into_iter().chain(pauses.then_some(pause_end)).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, Tuning};
    use crate::engine::{Effects, Input, Recovered, RequestId, SnapshotEffect};
    use crate::testing::U64;
    use crate::{AppliedState, ApplyBatch, ClusterId, SnapshotMeta};

    /// Makes 1,000 writes on a single voter, one in each millisecond without a build. Returns the number of
    /// snapshots, and of writes that leave work once applied.
    fn run(config: Config, state_bytes: Option<u64>, build_time: std::time::Duration) -> (u64, u64) {
        let (mut now, request) = (Instant::now(), RequestId(0));
        let mut engine = Engine::<U64>::new(config.validate().unwrap(), Recovered::fresh(1), now).unwrap();
        let (mut state, mut builds, mut unsteady) = (AppliedState::default(), 0, 0);
        let initialize = Input::Initialize { request, cluster: ClusterId::new(7), nodes: [(1, ())].into() };
        let writes = (0..1000).map(|command| Input::Write { request, commands: vec![command].into() });
        for input in
            [Input::EndStartWait { at: now }, initialize, Input::ForceCampaign].into_iter().chain(writes)
        {
            now += millis(1);
            if engine.next_deadline().is_some_and(|deadline| deadline <= now) {
                engine.step(now, Input::Timeout);
            }
            engine.step(now, input);
            while engine.has_effects() {
                let mut effects = Effects::default();
                engine.collect_effects(now, &mut effects);
                if let Some(write) = effects.write {
                    engine.step(now, Input::Persisted { write: write.id });
                }
                if let Some(apply) = effects.apply {
                    state = ApplyBatch::new(&state, apply.entries).applied_state().clone();
                    engine.step(now, Input::Applied { last: state.last_applied });
                    unsteady += u64::from(engine.has_effects());
                }
                if let [SnapshotEffect::Build { id }] = effects.snapshots[..] {
                    now += build_time;
                    engine
                        .step(now, Input::SnapshotBuilt { id, meta: SnapshotMeta::of(&state, state_bytes) });
                    builds += 1;
                }
            }
        }
        (builds, unsteady)
    }

    #[test]
    fn slow_builds_are_further_apart_until_the_log_is_several_times_the_state() {
        let tuning = Tuning { snapshot_jitter_percent: 0, ..Tuning::default() };
        let config = Config { snapshot_after_entries: Some(10), tuning, ..Config::default() };
        // After the first build, the state is as large as 50 entries.
        let builds = |build_ms| run(config.clone(), Some(50 * 56), millis(build_ms)).0;
        assert_eq!([0, 5, 20, 1000].map(builds), [20, 20, 9, 4]);
    }

    #[test]
    fn writes_between_snapshots_cause_no_compaction_whatever_the_settings() {
        // An entry counts as 56 bytes.
        for (snapshot_after_entries, snapshot_after_bytes, snapshot_after_ms, expected) in [
            (None, None, None, 0),
            (None, None, Some(3_600_000), 0),
            (Some(300), None, None, 3),
            (None, Some(300 * 56), None, 3),
        ] {
            let tuning = Tuning {
                log_keep_bytes: 1000,
                snapshot_jitter_percent: 0,
                snapshot_after_ms,
                ..Tuning::default()
            };
            let config = Config { snapshot_after_entries, snapshot_after_bytes, tuning, ..Config::default() };
            let (builds, unsteady) = run(config, None, millis(0));
            assert!(builds == expected && unsteady < 15, "{builds} of {expected} builds, {unsteady} writes");
        }
    }
}
