//! Tracks a state machine that works off a backlog, as after a join, a restart or a partition.
//!
//! Such a node may receive the log in a second, and need a minute to apply it. If it became leader meanwhile,
//! writes would stop for that minute. So its leader should neither promote it nor transfer leadership to it
//! yet, and the node should not report the backlog as a fault. Both wait only while the backlog shrinks:
//! under a load that keeps every state machine busy, it never does.

use std::time::{Duration, Instant};

use crate::config::ValidConfig;
use crate::monitoring::health::NodeHealth;
use crate::types::Index;

/// A backlog counts as shrinking if it falls by at least a tenth of the entries that are applied meanwhile.
/// So a wait for it takes at most ten times as long as the backlog alone would.
const GAIN_DIVISOR: u64 = 10;

/// In maximum election timeouts.
const PATIENCE_TIMEOUTS: u64 = 3;

/// So few unapplied entries are no backlog: a peer that is merely slow has them after each write.
pub(in crate::engine) const FEW_ENTRIES: u64 = 4;

/// For how long a promotion or a transfer waits for a node to catch up, before it is rejected. The caller may
/// have seen that node serve a read, while it has yet to apply the later writes and to report that. A
/// forwarded request must not time out meanwhile.
pub(crate) fn patience(config: &ValidConfig) -> Duration {
    crate::engine::millis(
        (PATIENCE_TIMEOUTS * config.election_timeout_ms_max()).min(config.tuning.read_timeout_ms / 2),
    )
}

#[derive(Clone, Copy, Debug)]
pub(in crate::engine) struct CatchUp {
    /// The last entry of the backlog at its start.
    end: Index,
    /// The start of the current measurement, and the applied index and its goal at that time.
    since: Instant,
    applied: Index,
    goal: Index,
    /// The applied index at the latest check.
    latest: Index,
    is_gaining: bool,
}

/// What a leader compares a peer's health report with.
pub(in crate::engine) struct Baseline {
    /// The leader's own applied index.
    pub(in crate::engine) applied: Index,
    /// See [`ApplyDelay::limit_for_peers`](super::policy::ApplyDelay::limit_for_peers).
    pub(in crate::engine) delay_max: Duration,
    /// The peer may have just received many entries at once. Their delay is then still short, however long
    /// they will take.
    pub(in crate::engine) may_be_new: bool,
}

impl CatchUp {
    pub(in crate::engine) fn new(now: Instant, applied: Index, goal: Index) -> Self {
        Self { end: goal, since: now, applied, goal, latest: applied, is_gaining: true }
    }

    /// The catch-up of a peer after it has reported `health`. `None` if its state is current.
    pub(in crate::engine) fn of_peer(
        current: Option<Self>,
        now: Instant,
        config: &ValidConfig,
        health: NodeHealth,
        leader: &Baseline,
    ) -> Option<Self> {
        let (applied, delay) = (health.applied.unwrap_or(0), crate::engine::millis(health.apply_delay_ms));
        if leader.applied.saturating_sub(applied) <= FEW_ENTRIES {
            return None;
        }
        if leader.may_be_new {
            return Some(Self::new(now, applied, leader.applied));
        }
        match current {
            // Twice the limit, so that a peer near it does not lose its status between a wait and the
            // promotion.
            None => (2 * leader.delay_max <= delay).then(|| Self::new(now, applied, leader.applied)),
            Some(it) if it.has_reached_end(applied) && delay < leader.delay_max => None,
            Some(it) => {
                // It has applied what it had missed, so a short measurement shows whether the remaining delay
                // is its usual one.
                let is_settling = it.is_gaining && it.has_reached_end(applied);
                let period =
                    if is_settling { config.stall_timeout().min(2 * delay) } else { config.stall_timeout() };
                Some(it.measured(now, period, applied, leader.applied))
            }
        }
    }

    pub(in crate::engine) fn has_reached_end(&self, applied: Index) -> bool {
        self.end <= applied
    }

    /// Whether the backlog shrank in the latest measurement, or none has ended yet.
    pub(in crate::engine) fn is_gaining(&self) -> bool {
        self.is_gaining
    }

    /// A measurement ends with the first progress after its `period`, because a call of `apply` counts only
    /// when it returns.
    #[must_use]
    pub(in crate::engine) fn measured(
        self,
        now: Instant,
        period: Duration,
        applied: Index,
        goal: Index,
    ) -> Self {
        if applied <= self.latest || now < self.since + period {
            return Self { latest: self.latest.max(applied), ..self };
        }
        let (done, added) = (applied - self.applied, goal.saturating_sub(self.goal));
        Self {
            since: now,
            applied,
            goal,
            latest: applied,
            is_gaining: added < done - done / GAIN_DIVISOR,
            ..self
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::start;

    /// Ten entries are committed per second.
    fn is_gaining_after(applied_by_second: &[Index]) -> bool {
        let (start, period) = (start(), Duration::from_secs(5));
        let check = |catch_up: CatchUp, (second, applied): (u64, &Index)| {
            catch_up.measured(start + Duration::from_secs(second), period, *applied, 1000 + 10 * second)
        };
        (1..).zip(applied_by_second).fold(CatchUp::new(start, 0, 1000), check).is_gaining()
    }

    #[test]
    fn backlog_shrinks_only_if_the_state_machine_is_clearly_faster_than_the_load() {
        assert!(is_gaining_after(&[12, 24, 36, 48, 60]));
        assert!(!is_gaining_after(&[10, 21, 31, 42, 52]));
    }

    #[test]
    fn report_of_an_impossible_index_begins_no_catch_up() {
        let config = crate::Config::default().validate().unwrap();
        let health = NodeHealth { applied: Some(Index::MAX), ..NodeHealth::default() };
        let leader = Baseline { applied: 100, delay_max: Duration::ZERO, may_be_new: true };
        assert!(CatchUp::of_peer(None, start(), &config, health, &leader).is_none());
    }

    #[test]
    fn long_call_is_judged_only_when_it_returns() {
        assert!(is_gaining_after(&[5, 5, 5, 5, 5, 5, 5]));
        assert!(!is_gaining_after(&[5, 5, 5, 5, 5, 5, 5, 70]));
    }
}
