//! Stops a node for a conflict of histories, such as a sole voter that runs on an old copy of its stores.
//!
//! A sole voter is in every quorum of its membership, and of any that can follow it without its
//! acknowledgement. So it has stored every entry that its cluster has committed. If a leader of that cluster
//! names a committed entry that it lacks, it has lost data. An uncommitted entry proves nothing: it may be
//! that of a leader which has just removed itself.
//!
//! A removed node proves nothing either, because it may be the old copy. A member tells it of its removal,
//! which is such an entry.
//!
//! A copy that has served may have used the cluster's terms again, so that a member cannot tell its entries
//! from the real ones. So a node that starts as the only voter leads a peer only after that peer has
//! responded to a [query](crate::message::QUERY) with the index of its membership. A peer that has committed
//! a later membership responds only with the news of a removal.

use std::time::Instant;

use crate::engine::Engine;
use crate::engine::protocol::membership::former::may_have_forgotten;
use crate::engine::protocol::membership::join::identity_request;
use crate::error::{Fatal, history_conflict};
use crate::message::{AppendResult, Body, Message, QUERY, Quiesce};
use crate::types::{ClusterId, LogId, Term, TypeConfig};

impl<C: TypeConfig> Engine<C> {
    /// Replaces the leader's messages to unconfirmed peers by queries.
    #[cold]
    pub(super) fn ask_unconfirmed_peers(&mut self) {
        let (is_sole_voter, at) = (self.is_sole_voter(), self.log.membership_at());
        self.unconfirmed_peers.retain(|id| is_sole_voter && at.membership.is_member(*id));
        for (peer, message) in &mut self.effects.messages {
            if self.unconfirmed_peers.contains(peer) && message.body.rules().is_from_leader() {
                message.body = identity_request(QUERY | at.log_id.index);
            }
        }
    }

    /// Whether `request_id` is that of a query from a node of `cluster` whose membership this node has seen
    /// replaced.
    pub(super) fn is_query_of_old_copy(&self, request_id: u64, cluster: ClusterId) -> bool {
        let committed = self.log.committed_membership();
        cluster == committed.membership.cluster()
            && request_id.checked_sub(QUERY).is_some_and(|index| 0 < index && index < committed.log_id.index)
    }

    /// Whether the committed membership has removed `leader`, which then learns that. A leader that removes
    /// itself may finish its term.
    ///
    /// The id may have returned with another store while this node lagged. A message does not name its
    /// sender's store, so this node asks.
    #[inline(always)]
    pub(super) fn ignores_removed_leader(&mut self, leader: C::NodeId, term: Term) -> bool {
        let is_followed = term == self.term && self.leader() == Some(leader);
        !is_followed && self.ignores_new_leader(leader, term)
    }

    #[cold]
    fn ignores_new_leader(&mut self, leader: C::NodeId, term: Term) -> bool {
        if self.log.membership().is_member(leader) {
            return false;
        }
        let committed = &self.log.committed_membership().membership;
        let Some(store) = committed.store(leader).filter(|_| !committed.is_member(leader)) else {
            return false;
        };
        let has_returned = self.returned_leader.as_deref().is_some_and(|it| it.0 == leader && it.1 != store);
        if has_returned || !committed.names(self.id, self.store) {
            return false;
        }
        self.notify_if_removed(leader, None);
        let stale = Body::AppendResponse { result: AppendResult::StaleTerm };
        self.send(leader, if term < self.term { stale } else { identity_request(QUERY) });
        true
    }

    /// The entry by which `message`, in whatever term, proves that this sole voter has lost data.
    #[inline(always)]
    pub(super) fn missed_entry(&self, from: C::NodeId, message: &Message<C>) -> Option<LogId> {
        if self.log.membership().voters().len() != 1 {
            return None;
        }
        self.missed_entry_of_one_voter(from, message)
    }

    #[inline(never)]
    fn missed_entry_of_one_voter(&self, from: C::NodeId, message: &Message<C>) -> Option<LogId> {
        let committed = match &message.body {
            Body::Heartbeat { commit, .. } | Body::Commit { commit } => *commit,
            Body::Removed { membership, .. } if self.log.membership_at().log_id.index < membership.index => {
                return self.is_sole_voter().then_some(*membership);
            }
            Body::Removed { membership, .. } => *membership,
            Body::Quiesce(Quiesce::Request { last, .. }) => *last,
            // A follower stops for this too.
            Body::Append { prev, .. }
                if self.term <= message.term && self.log.contradicts_committed(*prev) =>
            {
                *prev
            }
            Body::Append { prev, entries, commit } => {
                let named = std::iter::once(*prev).chain(entries.iter().map(|entry| entry.log_id));
                named.take_while(|id| id.index <= *commit).last()?
            }
            _ => return None,
        };
        // The copy and the real leader may have the same term, and so give different entries the same log id.
        let membership = self.log.membership();
        let is_stranger = || {
            membership.store(from).is_none()
                && !membership.is_member(from)
                && !self.store.is_none()
                && !may_have_forgotten(&self.config, membership, from)
        };
        // A sole voter that has been contradicted follows no leader, whatever ids that one names.
        let is_rivals = self.as_leader().map_or(self.contradicted_at.is_some(), |own| {
            self.term <= committed.term || own.term_start() <= committed.index || is_stranger()
        });
        let is_missed = is_rivals || self.log.lacks(committed) || self.log.contradicts_committed(committed);
        (is_missed && self.is_sole_voter()).then_some(committed)
    }

    /// A copy that has not served is like any store that has lost writes, and may be replaced. One that has
    /// may hold the only copy of acknowledged writes, so it stops, and leaves the choice to the operator.
    #[cold]
    pub(super) fn on_missed_entry(&mut self, now: Instant, leader: C::NodeId, missed: LogId) {
        self.mark_dirty();
        self.step_down(now);
        let has_served = 0 < self.counters.elections_won || self.contradicted_at.is_some();
        if !has_served && !self.log.contradicts_committed(missed) {
            return self.disown_store(leader, missed);
        }
        self.stop_for_conflict(now, missed, history_conflict(missed));
    }

    #[cold]
    pub(super) fn stop_for_conflict(&mut self, now: Instant, named: LogId, details: String) {
        self.contradicted_at = Some(named);
        self.stop_when_saved(now, Fatal::HistoryConflict(details));
    }

    /// Stops once the hard state is durable. It has the commit index, so that a restarted node cannot let a
    /// leader overwrite those entries.
    pub(super) fn stop_when_saved(&mut self, now: Instant, reason: Fatal) {
        self.mark_dirty();
        self.step_down(now);
        self.conflict = Some(Box::new(reason));
        self.writes.stage_hard_state();
    }

    /// Records that the leader has this node's committed entries after all, such as when its majority has its
    /// data back.
    #[inline]
    pub(super) fn end_contradiction(&mut self) {
        if self.contradicted_at.is_some() {
            self.contradicted_at = None;
            self.mark_dirty();
            self.writes.stage_hard_state();
        }
    }

    /// The conflict of histories for which this node stops.
    pub(crate) fn conflict(&self) -> Option<&Fatal> {
        self.conflict.as_deref()
    }

    /// Panics once a conflict is durable. Until then, the node neither campaigns nor handles messages.
    #[inline]
    pub(super) fn stop_if_in_conflict(&self) {
        if let Some(details) = &self.conflict
            && self.writes.is_done(self.writes.of_hard_state())
        {
            panic!("{details}");
        }
    }
}
