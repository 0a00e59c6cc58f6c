//! Election priority: the initial state of its models, and the rule for when a leader may yield.

use openconsensus::Message;
use openconsensus::wire::Body;
use openconsensus_internal_tests::engines::Priorities;

use crate::envelope::{Envelope, Packet};
use crate::state::{Event, Rule, State};
use crate::system::System;

impl System {
    /// Each voter that outranks the leader passes its probation. The requests are left in flight.
    pub(crate) fn pass_probations(&self, state: &mut State, leader: u64) {
        let is_request = |envelope: &Envelope| {
            matches!(envelope.packet, Packet::Message(Message { body: Body::LeadershipClaim { .. }, .. }))
        };
        let now = state.node(leader).now;
        self.pass_time(state);
        if self.config.tuning.check_quorum {
            // The leader would step down, and only the followers' clocks time a probation.
            state.node_mut(leader).now = now;
        }
        self.settle(state);
        let mut requests = Vec::new();
        for _ in 0..3 {
            if requests.is_empty() {
                self.heartbeat(state, leader);
                requests = self.settle_except(state, is_request);
            }
        }
        assert!(!requests.is_empty(), "no voter has requested leadership: {state}");
        state.in_flight.extend(requests);
    }

    /// Without an operator's order, a leader that remains a voter yields only to a higher priority, outside
    /// any membership change, and never abandons one transfer for another.
    pub(crate) fn check_yield(&self, state: &mut State, id: u64, was_transferring: bool) {
        let node = state.node(id);
        let metrics = node.engine.metrics(node.now);
        let (at, Some(target)) = (&metrics.membership, metrics.transfer_to) else { return };
        let is_committed = at.log_id.index <= metrics.committed;
        if is_committed && !at.membership.is_voter(id) {
            return;
        }
        state.note(Event::Yielded);
        // A witness yields to any voter, also during a membership change.
        if self.witness == Some(id) || state.left.orders < self.budget.orders {
            return;
        }
        let outranks = at.membership.is_voter(target) && Priorities::of(id) < Priorities::of(target);
        if !outranks || !is_committed || at.membership.is_joint() || was_transferring {
            state.violate(Rule::YieldsToPriority, || {
                format!("leader {id} yields to node {target} in {} at {}", at.membership, at.log_id)
            });
        }
    }
}
