//! How a voter that outranks its leader verifies its own health before it requests leadership.
//!
//! It must follow the leader for a whole period, and apply each announced commit index within an election timeout. It then
//! [rehearses](crate::engine::election::rehearsal) an election. Any failure starts the period again.
//!
//! Without writes, a slow state machine would pass the next period. So a late apply also starts a back-off, which a prompt one ends.
//!
//! The leader's heartbeats drive all this. A quiesced follower gets none, so it wakes when its period ends.

use std::time::Instant;

use crate::engine::election::rehearsal::Purpose;
use crate::engine::health::apply_delay::Sample;
use crate::engine::timer::Timer;
use crate::engine::{Engine, Rng, fingerprint, millis};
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
}

fingerprint!(Probation { value: commit; deadline: ends, apply_by; part: record });
fingerprint!(ApplyRecord { deadline: backoff_end; nothing: backlog_end });

impl<C: TypeConfig> Engine<C> {
    /// Handles a heartbeat or quiesce request from `leader` that carries this commit index.
    pub(in crate::engine) fn advance_probation(&mut self, now: Instant, leader: C::NodeId, commit: Index) {
        self.note_incumbent(now, leader);
        let Some(state) = &mut self.priorities else { return };
        let current = state.probation.take();
        if !self.outranks(self.id, leader) {
            return;
        }
        let record =
            current.as_ref().map_or(ApplyRecord { backlog_end: commit, backoff_end: None }, |it| it.record);
        let continued = current.and_then(|probation| self.continue_probation(now, commit, probation));
        let probation = continued.unwrap_or_else(|| self.new_probation(now, commit, record));
        if let Some(state) = &mut self.priorities {
            state.probation = Some(probation);
        }
    }

    /// Restarts the probation after a late apply, and after the first prompt one that follows. A quiesced follower cannot leave that to
    /// the next heartbeat, which may be much later.
    pub(in crate::engine) fn check_probation_sample(&mut self, now: Instant, sample: Sample) {
        let probation = self.priorities.as_ref().and_then(|state| state.probation.as_ref());
        let Some(mut record) = probation.map(|probation| probation.record) else { return };
        let is_late = millis(self.config.election_timeout_ms) <= sample.delay;
        if !is_late && record.backoff_end.is_none() {
            return;
        }
        record.backoff_end =
            (is_late && record.backlog_end < sample.index).then(|| now + backoff_period(&self.config, 0));
        let probation = self.new_probation(now, self.log.committed(), record);
        if self.is_resting() {
            self.timers.set_earlier(Timer::Election, probation.ends);
        }
        if let Some(state) = &mut self.priorities {
            state.probation = Some(probation);
        }
    }

    /// Called when this node loses its leader.
    pub(in crate::engine) fn cancel_probation(&mut self) {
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
    fn new_probation(&self, now: Instant, commit: Index, record: ApplyRecord) -> Probation {
        let timeout_ms = self.config.election_timeout_ms_max();
        let period_ms = PERIOD_TIMEOUTS * timeout_ms;
        let voters = self.log.membership().voters().iter();
        let rank = voters.filter(|voter| self.outranks(**voter, self.id)).count() as u64;
        let jitter_ms = Rng::new(self.process ^ self.term).between(0, period_ms / 2);
        let earliest = now + millis(period_ms * (1 + rank));
        let backoff_end = self.backoff_end(self.id).max(record.backoff_end);
        let ends = backoff_end.map_or(earliest, |end| end.max(earliest)) + millis(jitter_ms);
        Probation { ends, commit, apply_by: now + millis(timeout_ms), record }
    }

    /// Returns `None` once the probation has failed, or has ended with a rehearsal.
    fn continue_probation(
        &mut self,
        now: Instant,
        commit: Index,
        mut probation: Probation,
    ) -> Option<Probation> {
        if self.elections_paused || !self.is_electable(now) || self.clock.is_ahead() || self.is_disk_full {
            return None;
        }
        if self.log.applied().index < probation.commit {
            return (now < probation.apply_by).then_some(probation);
        }
        (probation.commit, probation.apply_by) =
            (commit, now + millis(self.config.election_timeout_ms_max()));
        if probation.ends <= now {
            self.rehearse(now, Purpose::Priority);
            return None;
        }
        Some(probation)
    }
}
