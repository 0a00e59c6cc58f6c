//! Tells overload from a sick leader, so that leadership settles when every leader is slow.
//!
//! Under overload, the leader's backlog is the whole write queue of its clients, and a follower that is only slightly faster has none.
//! The next leader then fares no better. So a node that replaces a slow leader and is slow itself tolerates twice the delay the next
//! time that it replaces one, until it tolerates what that queue can cause. After a healthy leader, and once the overload has
//! ended, it tolerates only the stall timeout.

use std::time::{Duration, Instant};

use crate::engine::fingerprint::{Fingerprint, Fingerprinted, fingerprint};
use crate::engine::{Engine, Role, millis};
use crate::health::HealthFault;
use crate::types::{Term, TypeConfig};

/// The tolerated delay doubles at most this many times: by default from 5 to 320 seconds.
const DOUBLINGS_MAX: u32 = 6;

/// For how many stall timeouts a node keeps its doublings. Two successors may each tolerate the longest delay meanwhile.
const MEMORY_TIMEOUTS: u32 = 2 << DOUBLINGS_MAX;

/// For how many stall timeouts after the latest sign of overload a leader still suspects it.
const SUSPICION_TIMEOUTS: u32 = 4;

/// For how many maximum election timeouts a node reports [`HealthFault::CommitSlow`]. That covers the election of its successor.
const COMMIT_SLOW_TIMEOUTS: u64 = 10;

/// See [`Engine::trial_timeout`]. In maximum election timeouts.
const TRIAL_TIMEOUTS: u64 = 4;

/// How a leader came to lead.
#[derive(Clone, Debug)]
pub(in crate::engine) struct Succession<C: TypeConfig> {
    /// The leader that transferred leadership to it.
    predecessor: Option<C::NodeId>,
    elected_at: Instant,
    /// If it has replaced a slow leader: its election, or the latest time at which it tolerated a delay.
    overloaded_at: Option<Instant>,
}

impl<C: TypeConfig> Fingerprinted<C> for Succession<C> {
    fn fingerprint(&self, to: &mut Fingerprint<'_, C>) {
        // The remainder only decides when to give up leadership, which is safe at any time.
        to.value(self.is_by_transfer());
    }
}

impl<C: TypeConfig> Succession<C> {
    pub(in crate::engine) fn new(now: Instant, predecessor: Option<C::NodeId>) -> Self {
        Self { predecessor, elected_at: now, overloaded_at: None }
    }

    pub(in crate::engine) fn is_by_transfer(&self) -> bool {
        self.predecessor.is_some()
    }

    /// Handles the first health report of `peer` in this term.
    pub(super) fn on_first_report(&mut self, peer: C::NodeId, fault: Option<HealthFault>) {
        // A leader that commits slowly steps down at once, so an ordinary election may follow.
        let has_led = self.predecessor == Some(peer) || fault == Some(HealthFault::CommitSlow);
        if has_led && fault.is_some_and(HealthFault::delays_clients) {
            self.overloaded_at.get_or_insert(self.elected_at);
        }
    }
}

/// The latest term in which this node was too slow as leader.
#[derive(Clone, Copy, Debug)]
pub(in crate::engine) struct SlowLeadership {
    term: Term,
    fault: HealthFault,
    at: Instant,
    doublings: u32,
}

fingerprint!(SlowLeadership { value: term, fault, doublings; past: at });

impl<C: TypeConfig> Engine<C> {
    /// How long this leader may delay its writes, if overload could be the cause.
    pub(in crate::engine) fn tolerated_delay(&self, now: Instant) -> Duration {
        let doublings = if self.suspects_overload(now) { self.doublings(now) } else { 0 };
        self.config.stall_timeout() * (1 << doublings)
    }

    /// Whether this leader stays despite `delay`. A delay that only overload excuses renews that suspicion.
    pub(in crate::engine) fn tolerates(&mut self, now: Instant, delay: Duration) -> bool {
        let is_tolerated = delay < self.tolerated_delay(now);
        if is_tolerated
            && self.config.stall_timeout() <= delay
            && let Role::Leader(leader) = &mut self.role
        {
            leader.succession.overloaded_at = Some(now);
        }
        is_tolerated
    }

    /// A shorter limit on the time to commit, for a leader that has just replaced a slow one while a third could do better.
    ///
    /// Nothing shows a fault of its outgoing links before it leads. Clients have already waited for the stall timeout by then.
    pub(in crate::engine) fn trial_timeout(&mut self, now: Instant) -> Option<Duration> {
        if !self.suspects_overload(now) || 0 < self.doublings(now) {
            return None;
        }
        let (leader, cx) = self.leading()?;
        let (stall_timeout, timeout) =
            (cx.config.stall_timeout(), millis(TRIAL_TIMEOUTS * cx.config.election_timeout_ms_max()));
        (now < leader.succession.elected_at + stall_timeout && leader.has_quorum_elsewhere(&cx, now))
            .then(|| timeout.min(stall_timeout))
    }

    /// Records that this leader gives up leadership because of `fault`. Repeated attempts in one term count once.
    pub(in crate::engine) fn note_slow_leadership(&mut self, now: Instant, fault: HealthFault) {
        let doublings = (self.doublings(now) + u32::from(self.suspects_overload(now))).min(DOUBLINGS_MAX);
        self.slow_leadership = Some(Box::new(SlowLeadership { term: self.term, fault, at: now, doublings }));
    }

    pub(in crate::engine) fn has_committed_slowly(&self, now: Instant) -> bool {
        self.slow_leadership.as_ref().is_some_and(|slow| {
            slow.fault == HealthFault::CommitSlow
                && now < slow.at + millis(COMMIT_SLOW_TIMEOUTS * self.config.election_timeout_ms_max())
        })
    }

    /// Whether this leader has seen a recent sign of overload, and has not yet decided to give up leadership too.
    fn suspects_overload(&self, now: Instant) -> bool {
        let overloaded_at = self.as_leader().and_then(|leader| leader.succession.overloaded_at);
        overloaded_at.is_some_and(|at| now < at + self.config.stall_timeout() * SUSPICION_TIMEOUTS)
            && self.slow_leadership.as_ref().is_none_or(|slow| slow.term < self.term)
    }

    fn doublings(&self, now: Instant) -> u32 {
        let memory = self.config.stall_timeout() * MEMORY_TIMEOUTS;
        self.slow_leadership.as_ref().filter(|slow| now < slow.at + memory).map_or(0, |slow| slow.doublings)
    }
}
