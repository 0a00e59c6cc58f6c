//! Election priority: when a leader transfers leadership to a voter with a higher
//! [`TypeConfig::election_priority`].
//!
//! A preferred voter can look healthy and still fail as leader. Suppose that it crashes whenever it has led
//! for ten seconds. If it took over after each restart, each crash would interrupt the writes.
//!
//! So elections ignore priorities. Afterwards, a voter that outranks the leader waits through a [`probation`]
//! and requests a transfer. The voter asks, because only it can test whether it reaches a quorum. It forgets
//! its failures when it crashes, so every node records which voters have lost leadership, and as leader
//! ignores their requests for a back-off period.
//!
//! A granted request is an ordinary transfer, so safety does not depend on priorities.

mod probation;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::config::ValidConfig;
use crate::engine::{fingerprint, millis};
use crate::monitoring::health::{PeerStatus, PriorityWait};
use crate::types::{Membership, TypeConfig};

use super::{Action, NodeView, Policy};

use probation::Probation;
pub(super) use probation::probation_period;

/// The first back-off, in maximum election timeouts.
const BACKOFF_TIMEOUTS: u64 = 100;

/// The back-off doubles at most this many times: by default from 30 seconds to 16 minutes.
const DOUBLINGS_MAX: u32 = 5;

/// The state of a node that has a priority, or has seen a leader with one.
#[derive(Clone, Debug)]
pub(super) struct Priorities<C: TypeConfig> {
    /// The latest known leader, or the voter whose request this leader is granting.
    incumbent: C::NodeId,
    since: Instant,
    backoffs: BTreeMap<C::NodeId, Backoff>,
    probation: Option<Probation>,
}

/// The period in which a voter may not take leadership by priority.
#[derive(Clone, Copy, Debug)]
struct Backoff {
    until: Instant,
    doublings: u32,
}

fingerprint!(Priorities<C> { node: incumbent; past: since; by_node: backoffs; parts: probation });
fingerprint!(Backoff { value: doublings; deadline: until });

/// The priority of `id`, or 0 if it is a witness or no member.
pub(in crate::engine) fn priority_in<C: TypeConfig>(
    config: &ValidConfig,
    membership: &Membership<C>,
    id: C::NodeId,
) -> u32 {
    membership
        .node(id)
        .filter(|_| !membership.is_witness(id))
        .map_or(0, |node| config.unstable.priority_of(node).unwrap_or_else(|| C::election_priority(id, node)))
}

pub(super) fn backoff_period(config: &ValidConfig, doublings: u32) -> Duration {
    millis((BACKOFF_TIMEOUTS * config.election_timeout_ms_max()) << doublings)
}

impl<C: TypeConfig> Priorities<C> {
    /// Starts the back-off of the incumbent, which has lost leadership, and returns its length.
    fn back_off(&mut self, config: &ValidConfig, now: Instant) -> Duration {
        let was_stable = self.since + backoff_period(config, DOUBLINGS_MAX) <= now;
        let doublings = match self.backoffs.get(&self.incumbent).filter(|_| !was_stable) {
            None => 0,
            // It won an ordinary election during its back-off. A burst of those counts as one failure.
            Some(last) if now < last.until => last.doublings,
            Some(last) => (last.doublings + 1).min(DOUBLINGS_MAX),
        };
        let period = backoff_period(config, doublings);
        self.backoffs.insert(self.incumbent, Backoff { until: now + period, doublings });
        period
    }
}

impl<C: TypeConfig> NodeView<'_, C> {
    fn priority(&self, id: C::NodeId) -> u32 {
        priority_in(self.config, self.log.membership(), id)
    }

    /// Whether `id` votes, also after any joint consensus, and has a higher priority than `other`.
    fn outranks(&self, id: C::NodeId, other: C::NodeId) -> bool {
        self.priority(other) < self.priority(id) && self.log.membership().voters().contains(&id)
    }
}

impl<C: TypeConfig> Policy<C> {
    pub(in crate::engine) fn has_priorities(&self) -> bool {
        self.priorities.is_some()
    }

    fn backoff_end(&self, id: C::NodeId) -> Option<Instant> {
        Some(self.priorities.as_ref()?.backoffs.get(&id)?.until)
    }

    /// Records the leader. Its predecessor backs off, unless it has granted the request of a higher priority.
    pub(in crate::engine) fn note_incumbent(&mut self, node: &NodeView<'_, C>, leader: C::NodeId) {
        let Some(previous) = self.priorities.as_ref().map(|state| state.incumbent) else {
            if 0 < node.priority(leader) || 0 < node.priority(node.id) {
                let backoffs = BTreeMap::new();
                let state = Priorities { incumbent: leader, since: node.now, backoffs, probation: None };
                self.priorities = Some(Box::new(state));
            }
            return;
        };
        if previous == leader {
            return;
        }
        let has_failed = 0 < node.priority(previous) && !node.outranks(leader, previous);
        let Some(state) = &mut self.priorities else { return };
        state.backoffs.retain(|id, _| node.log.membership().is_member(*id));
        if has_failed {
            let backoff_ms = state.back_off(node.config, node.now).as_millis() as u64;
            tracing::info!(
                name: "raft.priority.backoff", node = %node.id, voter = %previous, backoff_ms,
                "a voter with a priority lost leadership or failed to take it; it may ask again after a back-off"
            );
        }
        (state.incumbent, state.since) = (leader, node.now);
    }

    /// Records that this node leads. If it had granted a request, that transfer has failed.
    pub(in crate::engine) fn note_own_leadership(&mut self, node: &NodeView<'_, C>) {
        if node.as_leader().is_some_and(|leader| leader.transfer.is_none()) {
            self.note_incumbent(node, node.id);
        }
    }

    /// Handles the request of a voter that has passed its probation. A rejection needs no response: the voter
    /// asks again after another probation. `may_change` says whether this leader could start a membership
    /// change.
    pub(in crate::engine) fn on_priority_request(
        &mut self,
        node: &NodeView<'_, C>,
        from: C::NodeId,
        may_change: bool,
    ) -> Option<Action<C>> {
        self.note_own_leadership(node);
        if !node.outranks(from, node.id) || !may_change || self.reason_to_reject(node, from).is_some() {
            return None;
        }
        self.transfer_by_priority(node, from).inspect(|_| self.note_incumbent(node, from))
    }

    /// What the peer `id` waits for, if it outranks this leader.
    pub(super) fn priority_wait(
        &self,
        node: &NodeView<'_, C>,
        id: C::NodeId,
        peer: &PeerStatus,
    ) -> Option<PriorityWait> {
        if peer.priority == 0 || !node.outranks(id, node.id) {
            None
        } else if !peer.is_fit() || !peer.is_healthy() {
            Some(PriorityWait::Unhealthy)
        } else if peer.has_paused_elections {
            Some(PriorityWait::Paused)
        } else {
            self.reason_to_reject(node, id).or(Some(PriorityWait::Probation))
        }
    }

    /// Why this leader would reject a request from `voter`. It must not disturb a
    /// membership change, a snapshot for a peer, or reads in a zone outage.
    fn reason_to_reject(&self, node: &NodeView<'_, C>, voter: C::NodeId) -> Option<PriorityWait> {
        let view = node.peers()?;
        let is_backing_off = self.backoff_end(voter).is_some_and(|end| node.now < end);
        let is_changing =
            !view.leader.deferred_changes.is_empty() || !node.log.membership().goal().is_empty();
        // The claimant may have left because it could not build that snapshot.
        let is_sending = view.snapshot_receivers().any(|peer| !peer.is_stranded());
        let applies_late = view.leader.peers.get(&voter)?.report.is_some_and(|it| node.now < it.late_until);
        if is_backing_off {
            Some(PriorityWait::Backoff)
        } else if applies_late {
            Some(PriorityWait::Probation)
        } else {
            (is_changing || is_sending || view.zone_shortage().is_some()).then_some(PriorityWait::LeaderBusy)
        }
    }
}
