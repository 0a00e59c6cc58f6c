//! How long a voter that outranks its leader waits before it requests leadership.
//!
//! Suppose that the preferred voter crashes a second after each start. If it took over at once, each crash
//! would cause an election. So it must first follow the leader without interruption for a whole period, its
//! *probation*. It then runs a [trial election](crate::engine::features::policy::trial_election), and the
//! next period begins. The leader also checks, by the voter's health reports, that it applies entries in
//! time.
//!
//! The leader's heartbeats drive all this. A quiesced follower gets none, so it wakes when its period ends.

use std::time::{Duration, Instant};

use crate::config::ValidConfig;
use crate::engine::features::policy::trial_election::Purpose;
use crate::engine::features::policy::{Action, NodeView, Policy};
use crate::engine::{Rng, fingerprint, millis};
use crate::types::{Index, TypeConfig};

/// The period of the voter with the highest priority, in maximum election timeouts.
const PERIOD_TIMEOUTS: u64 = 10;

#[derive(Clone, Copy, Debug)]
pub(super) struct Probation {
    ends: Instant,
    /// The leader's commit index at that time. Only once it is applied does a report show how long that took.
    commit: Index,
}

fingerprint!(Probation { value: commit; deadline: ends });

pub(in crate::engine::features::policy) fn probation_period(config: &ValidConfig) -> Duration {
    millis(PERIOD_TIMEOUTS * config.election_timeout_ms_max())
}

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
        // Only the entries after a catch-up show how fast it applies.
        let is_late = self.catch_up.is_some_and(|it| it.is_gaining()) || self.delay_fault(node).is_some();
        let is_fit = may_campaign && !self.is_disk_full && !is_late;
        let (probation, has_passed) = match current.filter(|_| is_fit) {
            Some(it) if node.now < it.ends => (Probation { commit, ..it }, false),
            Some(it) if node.log.applied().index < it.commit => (it, false),
            ended => (Probation { ends: self.next_probation_end(node), commit }, ended.is_some()),
        };
        self.priorities.as_mut()?.probation = Some(probation);
        has_passed.then(|| self.start_trial(node, Purpose::Priority))
    }

    /// Called when this node loses its leader.
    pub(in crate::engine::features::policy) fn cancel_probation(&mut self) {
        self.priorities.iter_mut().for_each(|state| state.probation = None);
    }

    /// When this follower needs heartbeats again. It does not quiesce after that time.
    pub(in crate::engine) fn probation_end(&self) -> Option<Instant> {
        Some(self.priorities.as_ref()?.probation?.ends)
    }

    /// The period is longer for each voter that outranks this one, so that leadership moves once and not rank
    /// by rank. Jitter spreads the groups of a host. It has its own generator, which leaves election timeouts
    /// as they are without priorities.
    fn next_probation_end(&self, node: &NodeView<'_, C>) -> Instant {
        let period_ms = probation_period(node.config).as_millis() as u64;
        let voters = node.log.membership().voters().iter();
        let rank = voters.filter(|voter| node.outranks(**voter, node.id)).count() as u64;
        let jitter_ms = Rng::new(node.process ^ node.term).between(0, period_ms / 2);
        let earliest = node.now + millis(period_ms * (1 + rank));
        self.backoff_end(node.id).map_or(earliest, |end| end.max(earliest)) + millis(jitter_ms)
    }
}
