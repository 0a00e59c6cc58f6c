//! How a voter that outranks its leader verifies its own health before it requests leadership.
//!
//! It must follow the leader for a whole period, and apply each announced commit index within an election timeout. It then
//! runs a [trial election](crate::engine::policy::trial_election). Any failure starts the period again.
//!
//! A command may take long on every node. So a leader whose own entries wait reports that delay, which extends the
//! time that the voter may take.
//!
//! Without writes, a slow state machine would pass the next period. So a late apply also starts a back-off, which a prompt one ends.
//!
//! The leader's heartbeats drive all this. A quiesced follower gets none, so it wakes when its period ends.

use std::time::{Duration, Instant};

use crate::engine::policy::trial_election::Purpose;
use crate::engine::policy::{Action, NodeView, Policy, PolicySignal, Sample};
use crate::engine::{Rng, fingerprint, millis};
use crate::message::signal::Report;
use crate::types::{Index, TypeConfig};

use super::backoff_period;

/// The period of the voter with the highest priority, in maximum election timeouts.
const PERIOD_TIMEOUTS: u64 = 10;

#[derive(Clone, Debug)]
pub(super) struct Probation {
    ends: Instant,
    /// The announced commit index that the state machine must reach next, and the deadline for that.
    commit: Index,
    apply_by: Instant,
    record: ApplyRecord,
}

/// What a probation passes on to the next one under the same leader.
#[derive(Clone, Copy, Debug)]
struct ApplyRecord {
    /// The leader's commit index when this node began to follow it. Catching up to there may be slow on a healthy node.
    backlog_end: Index,
    /// Set while the latest entry after those was applied late.
    backoff_end: Option<Instant>,
    /// When the [`allowance`](Self::allowance) reaches zero.
    excused_until: Option<Instant>,
}

fingerprint!(Probation { value: commit; deadline: ends, apply_by; part: record });
fingerprint!(ApplyRecord { deadline: backoff_end; nothing: backlog_end, excused_until });

impl<C: TypeConfig> Policy<C> {
    /// Handles a heartbeat or quiesce request from `leader` that carries this commit index.
    pub(in crate::engine) fn advance_probation(
        &mut self,
        node: &NodeView<'_, C>,
        leader: C::NodeId,
        commit: Index,
        may_campaign: bool,
    ) -> Option<Action<C>> {
        let current = self.priorities.as_mut()?.probation.take();
        if !node.outranks(node.id, leader) {
            return None;
        }
        let first = ApplyRecord { backlog_end: commit, backoff_end: None, excused_until: None };
        let record = current.as_ref().map_or(first, |it| it.record);
        let is_fit = may_campaign && !node.clock.is_ahead() && !self.is_disk_full;
        let continued = current.filter(|_| is_fit).and_then(|probation| probation.continued(node, commit));
        let has_passed = continued.as_ref().is_some_and(|(_, has_passed)| *has_passed);
        let probation = match continued {
            Some((probation, false)) => probation,
            Some((_, true)) | None => self.new_probation(node, commit, record),
        };
        self.priorities.as_mut()?.probation = Some(probation);
        has_passed.then(|| self.start_trial(node, Purpose::Priority))
    }

    /// Restarts the probation after a late apply, and after the first prompt one that follows. A quiesced follower cannot leave that to
    /// the next heartbeat, which may be much later.
    pub(in crate::engine) fn check_probation_sample(
        &mut self,
        node: &NodeView<'_, C>,
        sample: Sample,
    ) -> Option<Action<C>> {
        let mut record = self.priorities.as_ref()?.probation.as_ref()?.record;
        let is_late = millis(node.config.election_timeout_ms) + record.allowance(node.now) <= sample.delay;
        if !is_late && record.backoff_end.is_none() {
            return None;
        }
        record.backoff_end =
            (is_late && record.backlog_end < sample.index).then(|| node.now + backoff_period(node.config, 0));
        let probation = self.new_probation(node, node.log.committed(), record);
        let ends = probation.ends;
        self.priorities.as_mut()?.probation = Some(probation);
        node.is_quiesced.then_some(Action::WakeBy(ends))
    }

    /// Tells the voters that outrank this leader of its apply delay, unless that is too short to matter.
    pub(in crate::engine) fn report_leader_delay(&self, node: &NodeView<'_, C>) -> Option<Action<C>> {
        if self.apply_delay.current(node.now) < millis(node.config.election_timeout_ms) / 4 {
            return None;
        }
        let voters = node.peers()?.voters().into_iter();
        let preferred = voters.filter(|(id, peer)| peer.is_reachable() && node.outranks(*id, node.id));
        let preferred = Vec::from_iter(preferred.map(|(id, _)| id));
        let report = Report { health: self.own_health(node), ..Report::default() };
        (!preferred.is_empty()).then_some(Action::Broadcast(preferred, PolicySignal::Report(report)))
    }

    /// Handles that report. The limit keeps one long stall from excusing a slow voter for hours.
    pub(in crate::engine) fn on_leader_report(&mut self, node: &NodeView<'_, C>, report: Report) {
        let delay = millis(report.health.apply_delay_ms).min(node.config.stall_timeout());
        if let Some(probation) = self.priorities.as_mut().and_then(|state| state.probation.as_mut()) {
            probation.record.excuse(node.now, delay);
        }
    }

    /// Called when this node loses its leader.
    pub(in crate::engine::policy) fn cancel_probation(&mut self) {
        if let Some(state) = &mut self.priorities {
            state.probation = None;
        }
    }

    /// When this follower needs heartbeats again. It does not quiesce after that time.
    pub(in crate::engine) fn probation_end(&self) -> Option<Instant> {
        Some(self.priorities.as_ref()?.probation.as_ref()?.ends)
    }

    /// The period is longer for each voter that outranks this one, so that leadership moves once and not rank by rank. Jitter spreads
    /// the groups of a host. It has its own generator, which leaves election timeouts as they are without priorities.
    fn new_probation(&self, node: &NodeView<'_, C>, commit: Index, record: ApplyRecord) -> Probation {
        let timeout_ms = node.config.election_timeout_ms_max();
        let period_ms = PERIOD_TIMEOUTS * timeout_ms;
        let voters = node.log.membership().voters().iter();
        let rank = voters.filter(|voter| node.outranks(**voter, node.id)).count() as u64;
        let jitter_ms = Rng::new(node.process ^ node.term).between(0, period_ms / 2);
        let earliest = node.now + millis(period_ms * (1 + rank));
        let backoff_end = self.backoff_end(node.id).max(record.backoff_end);
        let ends = backoff_end.map_or(earliest, |end| end.max(earliest)) + millis(jitter_ms);
        Probation { ends, commit, apply_by: node.now + millis(timeout_ms), record }
    }
}

impl ApplyRecord {
    fn excuse(&mut self, now: Instant, leader_delay: Duration) {
        self.excused_until = self.excused_until.max(Some(now + 3 * leader_delay));
    }

    /// The extra time for an apply. It starts at 1.5 times the leader's delay, which is less than a slow node takes.
    /// It then fades, but outlasts the same command on a voter that is a third slower.
    fn allowance(&self, now: Instant) -> Duration {
        self.excused_until.map_or(Duration::ZERO, |until| until.saturating_duration_since(now) / 2)
    }
}

impl Probation {
    /// The probation after a heartbeat with this commit index, and whether it has passed. `None` if it has failed.
    fn continued<C: TypeConfig>(mut self, node: &NodeView<'_, C>, commit: Index) -> Option<(Self, bool)> {
        if node.log.applied().index < self.commit {
            return (node.now < self.apply_by + self.record.allowance(node.now)).then_some((self, false));
        }
        (self.commit, self.apply_by) = (commit, node.now + millis(node.config.election_timeout_ms_max()));
        let has_passed = self.ends <= node.now;
        Some((self, has_passed))
    }
}
