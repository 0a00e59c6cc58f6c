//! How a follower shows that it could lead, without disturbing the leader.
//!
//! It rehearses an election: an fsync, followed by a pre-vote. Voters that hear the leader reject that, which still proves a round trip.
//! If enough members respond in time, the follower claims leadership, and the leader decides.

use std::collections::BTreeSet;
use std::time::Instant;

use crate::engine::{Engine, fingerprint, millis};
use crate::health::HealthFault;
use crate::message::signal::Signal;
use crate::types::{Term, TypeConfig};

/// Why a follower rehearses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(in crate::engine) enum Purpose {
    /// It outranks the leader, and has passed its probation.
    Priority,
    /// The leader has invited it to take over.
    Lead,
    /// The leader has invited it to show that the other voters, with a full one among them, could do without the leader. It is a
    /// witness or lags, so it cannot simply take over.
    Bridge,
}

#[derive(Clone, Debug)]
pub(in crate::engine) struct Rehearsal<C: TypeConfig> {
    id: u64,
    purpose: Purpose,
    deadline: Instant,
    responders: BTreeSet<C::NodeId>,
}

fingerprint!(Rehearsal<C> { value: id, purpose; deadline: deadline; node_set: responders });

impl<C: TypeConfig> Engine<C> {
    /// Handles a transfer request from this node's own leader. Earlier releases ignore one.
    pub(in crate::engine) fn on_invitation(&mut self, now: Instant, target: Option<C::NodeId>) {
        let purpose = if target == Some(self.id) { Purpose::Lead } else { Purpose::Bridge };
        let health = self.own_health(now);
        let is_sick = health.fault.is_some_and(HealthFault::delays_clients)
            && !health.is_only_outpaced(self.config.tuning.write_stall_timeout_ms)
            || purpose == Purpose::Lead && (self.is_disk_full || self.clock.is_ahead());
        if self.is_electable(now) && !is_sick {
            self.rehearse(now, purpose);
        }
    }

    /// Rewrites the hard state first, because an idle node would not otherwise notice a stalled disk.
    pub(super) fn rehearse(&mut self, now: Instant, purpose: Purpose) {
        let (id, last, membership) = (self.next_id(), self.log.last(), self.log.membership());
        // Learners count towards the zones.
        let counts =
            |id: &C::NodeId| *id != self.id && (membership.is_voter(*id) || 1 < membership.commit_zones());
        let members: Vec<_> = membership.nodes().keys().copied().filter(counts).collect();
        self.writes.stage_hard_state();
        for member in members {
            self.send_after(self.writes.of_hard_state(), member, Signal::Rehearsal { id, last }.into());
        }
        // A real election may time out this soon, and would leave the group without a leader.
        let deadline = now + millis(self.config.election_timeout_ms);
        self.rehearsal = Some(Box::new(Rehearsal { id, purpose, deadline, responders: [self.id].into() }));
    }

    /// Whether this node accepts no entries, and so must not count towards a claimant's quorum or zones. A leader never pauses appends.
    #[cold]
    pub(in crate::engine) fn ignores_rehearsals(&mut self, now: Instant) -> bool {
        self.is_disk_stalled(now) || self.as_leader().is_none() && self.pauses_appends(now)
    }

    /// Counts a response, unless its sender is in a later term and so would not elect this node. That term is not adopted either, because
    /// it would depose a working leader.
    pub(in crate::engine) fn on_rehearsal_response(
        &mut self,
        now: Instant,
        from: C::NodeId,
        term: Term,
        id: u64,
    ) {
        let (leader, membership) = (self.leader(), self.log.membership());
        let is_awaited = |it: &&mut Rehearsal<C>| it.id == id && now < it.deadline && term <= self.term;
        let Some((rehearsal, leader)) = self.rehearsal.as_deref_mut().filter(is_awaited).zip(leader) else {
            return;
        };
        let purpose = rehearsal.purpose;
        rehearsal.responders.extend((purpose != Purpose::Bridge || from != leader).then_some(from));
        let responds = |id| rehearsal.responders.contains(&id);
        let has_state = membership.full_voters().any(responds);
        if membership.is_quorum(responds) && membership.spans_commit_zones(responds) && has_state {
            self.rehearsal = None;
            self.send(
                leader,
                Signal::Claim { id, preferred: (purpose == Purpose::Priority).then_some(self.id) }.into(),
            );
        }
    }
}
