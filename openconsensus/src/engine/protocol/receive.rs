//! The entry point for messages from peers: validation, the rules for terms, and dispatch.

use std::time::Instant;

use crate::engine::{Engine, Role};
use crate::message::signal::Signal;
use crate::message::{AppendResult, Body, Message, Redacted, Rest};
use crate::types::TypeConfig;

use super::leader::Requester;
use super::membership::NO_CAMPAIGN;

impl<C: TypeConfig> Engine<C> {
    /// Validates a message, applies the rules for terms, and dispatches it to its handler.
    #[inline(always)]
    pub(super) fn on_message(&mut self, now: Instant, from: C::NodeId, message: Message<C>) {
        if from == self.id || self.contradicted_at.is_some() {
            return;
        }
        if !message.is_possible(self.term) {
            return self.reject_impossible(now, from, message.recipient, &Redacted(&message));
        }
        match message.body {
            Body::IdentityRequest { .. } | Body::IdentityResponse { .. } => {
                return self.on_identity_message(now, from, &message);
            }
            ref body if !self.accepts(now, message.recipient, body.is_from_leader_or_candidate()) => {
                return self.reject_misaddressed(now, from, &message);
            }
            _ => {}
        }
        if let Some(missed) = self.missed_entry(&message) {
            return self.on_missed_entry(now, from, missed);
        }
        if self.contradicts_role(from, &message) {
            return self.reject_impossible(now, from, message.recipient, &Redacted(&message));
        }
        let signal = Signal::of(&message.body);
        match signal {
            Some(Signal::TrialVote { .. }) if self.ignores_trial(now, from) => return,
            Some(Signal::TrialVoteResponse { id }) => {
                return self.on_trial_response(now, from, message.term, id);
            }
            Some(Signal::AdditionDiscarded { last }) => return self.on_discarded(last),
            _ => {}
        }
        // Vote requests have their own rules for terms: a node that cannot reach a healthy leader must not depose it.
        if let Body::VoteRequest { kind, campaign, last } = message.body {
            return self.on_vote_request(now, from, message.term, kind, campaign, last);
        }
        // A removal notice ignores terms: the removed node's term may be far ahead of the cluster's.
        if let Body::Removed { campaign, membership } = message.body {
            return self.on_removed(now, from, campaign, membership);
        }
        // A learner never campaigns, so this is the only occasion to notify it of its removal.
        if let Body::Rest(Rest::REMOVAL_QUERY) = message.body {
            self.notify_if_removed(from, NO_CAMPAIGN);
        }
        if message.term < self.term {
            return self.on_stale_message(from, &message);
        }
        if self.term < message.term {
            if !self.may_raise_term(from, &message.body) {
                return;
            }
            self.become_follower(now, message.term);
        }
        if let Body::Append { entries, .. } = &message.body
            && entries.has_memberships()
        {
            // A steady follower skips the step that usually does this.
            self.note_former_members(now);
            if self.rejects_entries(now, from, message.recipient, message.term, entries) {
                return;
            }
        }
        match signal {
            Some(signal) => self.on_signal(now, from, signal),
            None => self.on_current_message(now, from, message.body),
        }
    }

    /// Any node handles these, whatever the sender's cluster and term.
    fn on_identity_message(&mut self, now: Instant, from: C::NodeId, message: &Message<C>) {
        let recipient = message.recipient;
        match (Signal::of(&message.body), &message.body) {
            (Some(Signal::SupportProbe { id }), _) => {
                self.on_identity_request(now, from, id, recipient, true)
            }
            (Some(Signal::SupportLacking { id, who }), _) => {
                self.on_identity_response(now, from, id, who, recipient, false)
            }
            (_, Body::IdentityRequest { question }) => {
                self.on_identity_request(now, from, *question, recipient, false)
            }
            (_, Body::IdentityResponse { question, who }) => {
                self.on_identity_response(now, from, *question, *who, recipient, true)
            }
            _ => {}
        }
    }

    fn on_signal(&mut self, now: Instant, from: C::NodeId, signal: Signal<C>) {
        match signal {
            Signal::Report(report) => self.on_health_report(now, from, report),
            Signal::SpeedRequest { needs_fixed_time } => self.on_speed_request(now, from, needs_fixed_time),
            Signal::Speed(speed) => self.policy.on_speed(from, speed),
            Signal::Retired => {}
            Signal::TransferNotice(answer) => self.on_transfer_notice(now, from, &answer),
            Signal::WriteRejected { number, error } => self.on_write_rejected(number, *error),
            Signal::Claim { preferred: Some(_), .. } => {
                let Some((leader, cx)) = self.leading() else { return };
                let may_change = leader.may_change(&cx, None).is_ok() && self.joining.is_none();
                self.on_priority_request(now, from, may_change);
            }
            Signal::Claim { preferred: None, .. } => self.reconsider(now, Some(from)),
            // These are the driver's, or ignore terms.
            Signal::ComparisonPoll
            | Signal::AdditionDiscarded { .. }
            | Signal::SupportProbe { .. }
            | Signal::SupportLacking { .. }
            | Signal::TrialVote { .. }
            | Signal::TrialVoteResponse { .. } => {}
        }
    }

    /// Whether a message of the current term contradicts what this node knows of the leader. Either it acknowledges
    /// entries that this leader never had, or a non-member claims to lead while another leader is known.
    fn contradicts_role(&self, from: C::NodeId, message: &Message<C>) -> bool {
        if message.term != self.term {
            return false;
        }
        match (&self.role, &message.body) {
            (Role::Leader(_), Body::AppendResponse { result: AppendResult::Matched { matched } }) => {
                self.log.last().index < *matched
            }
            (
                _,
                Body::Append { .. }
                | Body::Heartbeat { .. }
                | Body::Commit { .. }
                | Body::Rest(Rest::Offered { .. }),
            ) => self.leader().is_some_and(|leader| leader != from) && !self.log.membership().is_member(from),
            _ => false,
        }
    }

    /// Whether this node adopts the later term of a message. It always does from a leader, which has won an election.
    /// For other messages the sender must be a member, so that a removed node cannot depose the leader.
    fn may_raise_term(&self, from: C::NodeId, body: &Body<C>) -> bool {
        match body {
            Body::Append { .. }
            | Body::Heartbeat { .. }
            | Body::Commit { .. }
            | Body::TimeoutNow
            | Body::Rest(Rest::Offered { .. }) => true,
            Body::VoteRequest { .. }
            | Body::VoteResponse { .. }
            | Body::AppendResponse { .. }
            | Body::HeartbeatResponse { .. }
            | Body::ReadRequest { .. }
            | Body::ReadResponse { .. }
            | Body::WriteRequest { .. }
            | Body::WriteResponse { .. }
            | Body::ChangeRequest { .. }
            | Body::ChangeResponse { .. }
            | Body::TimeoutNowDeclined
            | Body::TransferRequest { .. }
            | Body::TransferResponse { .. }
            | Body::Rest(_) => self.log.membership().is_member(from),
            Body::Removed { .. }
            | Body::IdentityRequest { .. }
            | Body::IdentityResponse { .. }
            | Body::Compare(_) => false,
        }
    }

    /// Tells a deposed leader of the later term, or it might never step down (Raft paper, 5.1). Drops other stale
    /// messages.
    fn on_stale_message(&mut self, from: C::NodeId, message: &Message<C>) {
        match message.body {
            Body::Append { .. } | Body::Heartbeat { .. } | Body::Rest(Rest::Offered { .. }) => {
                self.send(from, Body::AppendResponse { result: AppendResult::StaleTerm });
            }
            Body::VoteRequest { .. }
            | Body::VoteResponse { .. }
            | Body::AppendResponse { .. }
            | Body::HeartbeatResponse { .. }
            | Body::Commit { .. }
            | Body::ReadRequest { .. }
            | Body::ReadResponse { .. }
            | Body::WriteRequest { .. }
            | Body::WriteResponse { .. }
            | Body::ChangeRequest { .. }
            | Body::ChangeResponse { .. }
            | Body::TimeoutNow
            | Body::TimeoutNowDeclined
            | Body::TransferRequest { .. }
            | Body::TransferResponse { .. }
            | Body::IdentityRequest { .. }
            | Body::IdentityResponse { .. }
            | Body::Removed { .. }
            | Body::Rest(_)
            | Body::Compare(_) => {}
        }
    }

    #[inline(always)]
    fn on_current_message(&mut self, now: Instant, from: C::NodeId, body: Body<C>) {
        match body {
            Body::VoteRequest { .. }
            | Body::Removed { .. }
            | Body::IdentityRequest { .. }
            | Body::IdentityResponse { .. }
            | Body::Compare(_) => {}
            Body::VoteResponse { kind, campaign, granted } => {
                self.on_vote_response(now, from, kind, campaign, granted);
            }
            Body::Append { prev, entries, commit } => self.on_append(now, from, prev, entries, commit),
            Body::Heartbeat { round, commit, matched } => {
                self.on_heartbeat(now, from, round, commit, matched);
            }
            Body::Commit { commit } => self.on_commit(now, from, commit),
            Body::AppendResponse { result } => {
                if let Some((leader, mut cx)) = self.leading() {
                    leader.on_append_response(&mut cx, now, from, result);
                }
            }
            Body::HeartbeatResponse { round, promise_ms, election_timeout_ms } => {
                if let Some((leader, cx)) = self.leading() {
                    leader.on_heartbeat_response(&cx, from, round, promise_ms, election_timeout_ms);
                } else {
                    self.on_late_heartbeat_response(now);
                }
                self.note_awake(now, from, round);
                self.schedule_tick(now);
            }
            Body::ReadRequest { read, by_lease } => self.on_read_request(now, from, read, by_lease),
            Body::ReadResponse { read, index } => self.on_read_response(read, index),
            Body::WriteRequest { process, number, condition, commands } => {
                self.on_write_request(now, from, process, number, condition, commands);
            }
            Body::WriteResponse { number, answer } => self.on_write_response(now, number, answer),
            Body::ChangeRequest { process, number, change, expected } => {
                if self.is_new_request(from, process, number) {
                    self.request_change(now, Requester::Peer { peer: from, id: number }, *change, expected);
                }
            }
            Body::ChangeResponse { number, answer } => self.on_change_response(number, answer),
            Body::TimeoutNow => self.on_timeout_now(now, from),
            Body::TimeoutNowDeclined => self.on_timeout_now_declined(now, from),
            Body::TransferRequest { target, .. } if self.leader() == Some(from) => {
                self.on_invitation(now, target)
            }
            Body::TransferRequest { transfer, target } => {
                if let Some((leader, mut cx)) = self.leading() {
                    leader.on_transfer_request(&mut cx, now, from, transfer, target);
                }
            }
            Body::TransferResponse { transfer, answer } => self.on_transfer_response(from, transfer, answer),
            Body::Rest(message) => self.on_quiesce_message(now, from, message),
        }
    }

    fn on_quiesce_message(&mut self, now: Instant, from: C::NodeId, message: Rest) {
        match message {
            Rest::Offered { round, last } => self.on_quiesce_request(now, from, round, last),
            Rest::Begun { round, last } => {
                if let Some((leader, cx)) = self.leading() {
                    leader.on_heartbeat_response(&cx, from, round, 0, 0);
                }
                self.note_acceptance(now, from, round, last);
            }
            Rest::Over => {
                if let Some((leader, mut cx)) = self.leading() {
                    leader.on_awake(&mut cx, from);
                }
            }
            Rest::Beat { .. } => {}
        }
    }
}
