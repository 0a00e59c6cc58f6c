//! The entry point for messages from peers: validation, the rules for terms, and dispatch.

use std::time::Instant;

use crate::engine::{Engine, Role};
use crate::message::rules::TermRule;
use crate::message::{AppendResult, Body, Message, Quiesce, Redacted};
use crate::types::{Term, TypeConfig};

impl<C: TypeConfig> Engine<C> {
    /// Validates a message, applies the rules for terms, and dispatches it to its handler.
    #[inline(always)]
    pub(super) fn on_message(&mut self, now: Instant, from: C::NodeId, message: Message<C>) {
        if from == self.id || self.conflict.is_some() {
            return;
        }
        if let Err(reason) = message.check(self.term) {
            return self.reject_impossible(now, from, message.recipient, reason, &Redacted(&message));
        }
        let rules = message.body.rules();
        match message.body {
            Body::IdentityRequest { request_id, .. }
                if self.is_query_of_old_copy(request_id, message.recipient.cluster) =>
            {
                return self.notify_if_removed(from, None);
            }
            // Any node handles these, whatever the sender's cluster.
            Body::IdentityRequest { request_id, .. } => {
                return self.on_identity_request(now, from, request_id, message.recipient);
            }
            Body::IdentityResponse { request_id, ref who, .. } => {
                return self.on_identity_response(now, from, request_id, **who, message.recipient);
            }
            Body::Superseded { successor } => return self.on_superseded(now, message.recipient, successor),
            _ if self.log.membership().ancestors().contains(&message.recipient.cluster) => {
                return self.on_call_of_ancestor(now, from, &message);
            }
            _ if !self.accepts(now, message.recipient, rules.is_from_leader_or_candidate) => {
                return self.reject_misaddressed(now, from, &message);
            }
            _ => {}
        }
        if rules.is_from_leader() && self.ignores_removed_leader(from, message.term) {
            return;
        }
        if let Some(missed) = self.missed_entry(from, &message) {
            return self.on_missed_entry(now, from, missed);
        }
        if let Some(reason) = self.contradiction_of_role(from, &message) {
            return self.reject_impossible(now, from, message.recipient, reason, &Redacted(&message));
        }
        if message.term != self.term && !self.enter_term(now, from, message.term, rules.term) {
            return;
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
        self.on_body(now, from, message.term, message.body);
    }

    /// Applies `rule` to a message of another `term` than this node's. Returns whether to handle the message.
    fn enter_term(&mut self, now: Instant, from: C::NodeId, term: Term, rule: TermRule) -> bool {
        match rule {
            TermRule::Handler => return true,
            TermRule::Asserting if term < self.term => {
                self.send(from, Body::AppendResponse { result: AppendResult::StaleTerm });
            }
            TermRule::Member if !self.log.membership().is_member(from) => {}
            TermRule::Leader | TermRule::Asserting | TermRule::Member => {
                if self.term < term {
                    self.become_follower(now, term);
                }
            }
        }
        term == self.term
    }

    /// How a message of the current term contradicts what this node knows of the leader, if it does.
    #[inline(always)]
    fn contradiction_of_role(&self, from: C::NodeId, message: &Message<C>) -> Option<&'static str> {
        if message.term != self.term {
            return None;
        }
        match (&self.role, &message.body) {
            (Role::Leader(_), Body::AppendResponse { result: AppendResult::Matched { matched } }) => {
                (self.log.last().index < *matched)
                    .then_some("it acknowledges entries that this leader never had")
            }
            (
                _,
                Body::Append { .. }
                | Body::Heartbeat { .. }
                | Body::Commit { .. }
                | Body::Quiesce(Quiesce::Request { .. }),
            ) => {
                let is_rival = self.leader().is_some_and(|leader| leader != from)
                    && !self.log.membership().is_member(from);
                is_rival.then_some("its sender is no member, and another node leads in its term")
            }
            _ => None,
        }
    }

    /// The messages of replication, reads and writes. `term` is the current one, unless the message's rule is
    /// `Handler`.
    #[inline(always)]
    fn on_body(&mut self, now: Instant, from: C::NodeId, term: Term, body: Body<C>) {
        match body {
            Body::Append { prev, entries, commit } => self.on_append(now, from, prev, entries, commit),
            Body::Heartbeat { round, commit, matched, epoch } => {
                self.clock.on_heartbeat(term, epoch);
                self.on_heartbeat(now, from, round, commit, matched);
            }
            Body::Commit { commit } => self.on_commit(now, from, commit),
            Body::AppendResponse { result } => {
                if let Some((leader, mut cx)) = self.leading() {
                    leader.on_append_response(&mut cx, now, from, result);
                }
            }
            Body::HeartbeatResponse { round, promise_ms, election_timeout_ms, log_time } => {
                if let Some((leader, cx)) = self.leading() {
                    leader.on_heartbeat_response(&cx, from, round, promise_ms, election_timeout_ms);
                    self.check_estimate(from, round, log_time);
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
            Body::Quiesce(message) => self.on_quiesce_message(now, from, message),
            body => self.dispatch_rare(now, from, term, body),
        }
    }

    /// All other messages. This match has no wildcard, so a new message does not compile without a handler.
    #[inline(never)]
    fn dispatch_rare(&mut self, now: Instant, from: C::NodeId, term: Term, body: Body<C>) {
        match body {
            Body::VoteRequest { kind, campaign, last } => {
                self.on_vote_request(now, from, term, kind, campaign, last)
            }
            Body::VoteResponse { kind, campaign, granted, clock } => {
                self.on_vote_response(now, from, kind, campaign, granted, clock.as_deref());
            }
            Body::WriteRejected { number, rejection } => self.on_write_rejected(now, number, *rejection),
            Body::ChangeRequest { process, number, change, expected } => {
                self.on_change_request(now, from, process, number, change, expected);
            }
            Body::ChangeResponse { number, answer } => self.on_change_response(number, answer),
            Body::TimeoutNow => self.on_timeout_now(now, from),
            Body::TimeoutNowDeclined => self.on_timeout_now_declined(now, from),
            Body::TransferRequest { transfer, target } => {
                if let Some((leader, mut cx)) = self.leading() {
                    leader.on_transfer_request(&mut cx, now, from, transfer, target);
                }
            }
            Body::TransferResponse { transfer, answer } => self.on_transfer_response(from, transfer, answer),
            Body::TransferBegun { target } => self.on_transfer_notice(now, from, Some(target)),
            Body::TransferAborted => self.on_transfer_notice(now, from, None),
            Body::TransferDrained => self.on_transfer_drained(from),
            Body::TrialInvitation { is_to_lead } => self.on_invitation(now, from, is_to_lead),
            Body::TrialRequest { trial } => {
                if !self.ignores_trial(now, from) {
                    self.send(from, Body::TrialResponse { trial });
                }
            }
            Body::TrialResponse { trial } => self.on_trial_response(now, from, term, trial),
            Body::LeadershipClaim { is_by_priority: true } => {
                let Some((leader, cx)) = self.leading() else { return };
                let may_change = leader.may_change(&cx, None).is_ok() && self.joining.is_none();
                self.on_priority_request(now, from, may_change);
            }
            Body::LeadershipClaim { is_by_priority: false } => self.reconsider(now, Some(from)),
            Body::CommitQuery { request_id } => self.on_commit_query(from, request_id),
            Body::CommitQueryResponse { request_id, index } => {
                if let Some((leader, mut cx)) = self.leading() {
                    leader.on_inherited(&mut cx, request_id, index);
                }
            }
            Body::Health(report) => self.record_report(now, from, *report),
            Body::NeededEntries { after } => self.on_needed_entries(now, from, after),
            Body::SpeedRequest { needs_fixed_time } => self.on_speed_request(now, from, needs_fixed_time),
            Body::Speed(speed) => self.policy.on_speed(from, speed),
            Body::LogTime { epoch, time } => self.on_log_time(epoch, time),
            Body::TimestampRequest => self.request_timestamp(now, false),
            Body::RemovalQuery => self.notify_if_removed(from, None),
            Body::Removed { campaign, membership } => self.on_removed(now, from, campaign, membership),
            Body::AdditionDiscarded { last } => self.on_discarded(last),
            // These are the driver's, the host's, or a later release's.
            Body::Compare(_) | Body::Deleted | Body::Host(_) | Body::Unknown => {}
            // These have been handled.
            Body::IdentityRequest { .. } | Body::IdentityResponse { .. } | Body::Quiesce(_) => {}
            Body::Superseded { .. } => {}
            Body::Append { .. } | Body::AppendResponse { .. } | Body::Commit { .. } => {}
            Body::Heartbeat { .. } | Body::HeartbeatResponse { .. } => {}
            Body::ReadRequest { .. } | Body::ReadResponse { .. } => {}
            Body::WriteRequest { .. } | Body::WriteResponse { .. } => {}
        }
    }

    fn on_quiesce_message(&mut self, now: Instant, from: C::NodeId, message: Quiesce) {
        match message {
            Quiesce::Request { round, last } => self.on_quiesce_request(now, from, round, last),
            Quiesce::Ack { round, last } => {
                if let Some((leader, cx)) = self.leading() {
                    leader.on_heartbeat_response(&cx, from, round, 0, 0);
                }
                self.note_acceptance(now, from, round, last);
            }
            Quiesce::Wake => {
                if let Some((leader, mut cx)) = self.leading() {
                    leader.on_awake(&mut cx, from);
                }
            }
        }
    }
}
