//! How a follower shows that it could lead, without disturbing the leader.
//!
//! A leader cannot see the links between its followers. Suppose that node 2 of five has the highest priority,
//! but reaches only the leader. A transfer to it would depose a working leader, and node 2 would then lose
//! the election.
//!
//! So it first runs a *trial election*, which changes no term: an fsync, followed by a round trip to the
//! other members. If enough of them respond in time, it becomes a *claimant*: it asks for leadership, and the
//! leader decides.

use std::collections::BTreeSet;
use std::time::Instant;

use crate::config::ValidConfig;
use crate::engine::{fingerprint, millis};
use crate::monitoring::health::HealthFault;
use crate::types::{Term, TypeConfig};

use super::{Action, NodeView, Policy, PolicySignal};

/// Why a follower runs a trial election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Purpose {
    /// It outranks the leader, and has passed its probation.
    Priority,
    /// The leader has invited it to take over.
    Lead,
    /// The leader has invited it to show that the other voters, with a full one among them, could elect a
    /// successor. It is a witness or lags, so it cannot simply take over.
    ShowQuorum,
}

#[derive(Clone, Debug)]
pub(super) struct TrialElection<C: TypeConfig> {
    id: u64,
    purpose: Purpose,
    deadline: Instant,
    responders: BTreeSet<C::NodeId>,
}

fingerprint!(TrialElection<C> { value: id, purpose; deadline: deadline; node_set: responders });

impl<C: TypeConfig> Policy<C> {
    /// Handles an invitation from the leader of this electable node.
    pub(in crate::engine) fn on_invitation(
        &mut self,
        node: &NodeView<'_, C>,
        is_to_lead: bool,
    ) -> Option<Action<C>> {
        let purpose = if is_to_lead { Purpose::Lead } else { Purpose::ShowQuorum };
        let health = self.own_health(node);
        let is_sick = health.fault.is_some_and(HealthFault::delays_clients)
            && !health.is_only_outpaced(node.config.tuning.write_stall_timeout_ms)
            || purpose == Purpose::Lead && (self.is_disk_full || node.has_diverged);
        (!is_sick).then(|| self.start_trial(node, purpose))
    }

    pub(super) fn start_trial(&mut self, node: &NodeView<'_, C>, purpose: Purpose) -> Action<C> {
        let (id, membership) = (node.next_id, node.log.membership());
        // Learners count towards the zones.
        let counts =
            |id: &C::NodeId| *id != node.id && (membership.is_voter(*id) || 1 < membership.commit_zones());
        let members = membership.nodes().keys().copied().filter(counts).collect();
        // A real election may time out this soon, and would leave the group without a leader.
        let deadline = node.now + millis(node.config.election_timeout_ms);
        self.trial = Some(Box::new(TrialElection { id, purpose, deadline, responders: [node.id].into() }));
        Action::StartTrial(members)
    }

    /// Restarts the deadline of an invited voter's trial election after its fsync. The leader is stuck, and
    /// with pre-vote a real election succeeds on disks of any speed.
    #[cold]
    pub(in crate::engine) fn on_hard_state_saved(&mut self, now: Instant, config: &ValidConfig) {
        if let Some(trial) =
            self.trial.as_mut().filter(|it| it.purpose != Purpose::Priority && config.tuning.pre_vote)
        {
            trial.deadline = now + millis(config.election_timeout_ms);
        }
    }

    /// Counts a response, without adopting a later term, which would depose a working leader. A sender in a
    /// later term would reject the first vote request, so a trial for priority ignores it. An invited trial
    /// counts it, or a stuck leader that cannot hear that sender would stay for good.
    pub(in crate::engine) fn on_trial_response(
        &mut self,
        node: &NodeView<'_, C>,
        from: C::NodeId,
        term: Term,
        id: u64,
    ) -> Option<Action<C>> {
        let (leader, membership) = (node.leader(), node.log.membership());
        let is_awaited = |it: &&mut TrialElection<C>| {
            it.id == id && node.now < it.deadline && (term <= node.term || it.purpose != Purpose::Priority)
        };
        let (trial, leader) = self.trial.as_deref_mut().filter(is_awaited).zip(leader)?;
        let purpose = trial.purpose;
        trial.responders.insert(from);
        let responds = |id| trial.responders.contains(&id);
        // The leader would not vote for a shorter log, but as a follower it would still serve its zone.
        let would_vote = |id| responds(id) && (purpose != Purpose::ShowQuorum || id != leader);
        let has_state = membership.full_voters().any(would_vote);
        (membership.is_quorum(would_vote) && membership.spans_commit_zones(responds) && has_state).then(
            || {
                self.trial = None;
                Action::Signal(leader, PolicySignal::Claim { is_by_priority: purpose == Purpose::Priority })
            },
        )
    }
}
