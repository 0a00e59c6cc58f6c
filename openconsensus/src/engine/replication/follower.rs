//! The follower's side of replication: appends, heartbeats and the commit index.

use std::time::Instant;

use crate::engine::election::priority::is_probation_id;
use crate::engine::leader::Requester;
use crate::engine::membership::NO_CAMPAIGN;
use crate::engine::{Engine, Role, fingerprint};
use crate::entries::Entries;
use crate::entry::{Index, LogId};
use crate::message::{AppendResult, Body, Message, Rest};
use crate::type_config::TypeConfig;

/// A follower's latest contact with its leader.
#[derive(Clone, Copy, Debug)]
pub(in crate::engine) struct LeaderContact<C: TypeConfig> {
    pub(in crate::engine) leader: C::NodeId,
    /// When the leader's latest message arrived.
    pub(in crate::engine) at: Instant,
}

fingerprint!(LeaderContact<C> { node: leader; past: at });

impl<C: TypeConfig> Engine<C> {
    /// Validates a message, applies the rules for terms, and dispatches it to its handler.
    #[inline(always)]
    pub(in crate::engine) fn on_message(&mut self, now: Instant, from: C::NodeId, message: Message<C>) {
        if from == self.id {
            return;
        }
        if !message.is_possible(self.term) {
            return self.reject_impossible(now, from, message.recipient, &message);
        }
        match message.body {
            Body::IdentityRequest { question } => return self.on_identity_request(from, question),
            Body::IdentityResponse { question, who } => {
                return self.on_identity_response(now, from, question, who);
            }
            ref body if !self.is_recipient(message.recipient, body.is_from_leader_or_candidate()) => {
                return self.reject_misaddressed(now, from, &message);
            }
            _ if self.contradicts_role(from, &message) => {
                return self.reject_impossible(now, from, message.recipient, &message);
            }
            _ => {}
        }
        // Vote requests have their own rules for terms: a node that cannot reach a healthy leader must not depose it.
        if let Body::VoteRequest { kind, campaign, last } = message.body {
            return self.on_vote_request(now, from, message.term, kind, campaign, last);
        }
        if let Body::VoteResponse { campaign, .. } = message.body
            && is_probation_id(campaign)
        {
            return self.on_rehearsal_response(now, from, message.term, campaign);
        }
        // A removal notice ignores terms: the removed node's term may be far ahead of the cluster's.
        if let Body::Removed { campaign, membership } = message.body {
            return self.on_removed(now, from, campaign, membership);
        }
        // A learner never campaigns, so its wake-up message is the only occasion to notify it of its removal.
        if let Body::Rest(Rest::Over) = message.body {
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
        self.on_current_message(now, from, message.body);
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
                }
                self.note_awake(now, from, round);
                self.schedule_tick(now);
            }
            Body::ReadRequest { read, by_lease } => self.on_read_request(now, from, read, by_lease),
            Body::ReadResponse { read, index } => self.on_read_response(read, index),
            Body::WriteRequest { process, number, condition, commands } => {
                self.on_write_request(from, process, number, condition, commands);
            }
            Body::WriteResponse { number, answer } => {
                if let Some(request) = self.take_forwarded(number) {
                    self.reply_to_write(request, answer);
                }
            }
            Body::ChangeRequest { process, number, change, expected } => {
                if self.is_new_request(from, process, number) {
                    self.request_change(now, Requester::Peer { peer: from, id: number }, *change, expected);
                }
            }
            Body::ChangeResponse { number, answer } => self.on_change_response(number, answer),
            Body::TimeoutNow => self.on_timeout_now(now, from),
            Body::TimeoutNowDeclined => self.on_timeout_now_declined(now, from),
            Body::TransferRequest { transfer, .. } if is_probation_id(transfer) => {
                self.on_priority_request(now, from, transfer);
            }
            Body::TransferRequest { transfer, target } => {
                if let Some((leader, mut cx)) = self.leading() {
                    leader.on_transfer_request(&mut cx, now, from, transfer, target);
                }
            }
            Body::TransferResponse { transfer, answer } => self.on_transfer_response(from, transfer, answer),
            Body::Rest(rest) => self.on_quiesce_message(now, from, rest),
        }
    }

    /// Records a message from the leader of the current term.
    pub(in crate::engine) fn record_leader_contact(&mut self, now: Instant, leader: C::NodeId) {
        match &self.role {
            Role::Leader(_) => {
                panic!(
                    "node {leader} and node {} both lead in term {}: election safety is broken",
                    self.id, self.term
                )
            }
            Role::Follower(Some(LeaderContact { leader: known, .. })) => {
                assert!(*known == leader, "nodes {known} and {leader} both lead in term {}", self.term);
            }
            Role::Follower(None) => {}
            Role::PreCandidate(_) | Role::Candidate(_) => self.step_down(now),
        }
        if !self.is_resting() {
            // Restart it on receipt, not after the local fsync: a slow disk must not be mistaken for a failed leader.
            self.restart_election_timer(now);
        }
        self.end_waking(now);
        self.role = Role::Follower(Some(LeaderContact { leader, at: now }));
        self.removal.revoke();
        if !self.awaited_transfers.is_empty() {
            self.resolve_transfers(leader);
        }
    }

    pub(in crate::engine) fn on_append(
        &mut self,
        now: Instant,
        from: C::NodeId,
        prev: LogId,
        entries: Entries<C>,
        commit: Index,
    ) {
        self.record_leader_contact(now, from);
        // `Message::is_possible` has checked that the entries follow `prev` and have no term above that of the message.
        let committed = self.log.committed();
        self.check_history(from, prev);
        let committed_prefix = entries.iter().take_while(|entry| entry.log_id.index <= committed);
        committed_prefix.for_each(|entry| self.check_history(from, entry.log_id));
        let last_sent = prev.index + entries.len() as u64;
        if last_sent <= committed {
            // All these entries are committed here, so the two logs match up to the commit index.
            return self.acknowledge(from, committed, commit);
        }
        if committed < prev.index && !self.log.contains(prev) {
            let hint = self.log.last_not_above(prev.index, prev.term).unwrap_or_else(|| self.log.purged());
            let result = AppendResult::Conflict { rejected: prev.index, hint };
            return self.send(from, Body::AppendResponse { result });
        }
        self.append_from_leader(entries.starting_at(committed + 1));
        self.acknowledge(from, last_sent, commit);
    }

    /// Panics if an entry that the leader names contradicts a committed one.
    ///
    /// A leader has every committed entry (Leader Completeness, Raft paper 5.4), and its messages name entries of its
    /// own log. A contradiction therefore means that one of the two nodes has lost data, or that they belong to
    /// different clusters. Following that leader would undo acknowledged writes, and ignoring it would let it continue
    /// with other followers.
    fn check_history(&self, leader: C::NodeId, named: LogId) {
        assert!(
            !self.log.contradicts_committed(named),
            "node {leader} leads in term {} and says that its log has {named}, which contradicts what is committed here, up \
             to index {}: one of the two nodes has lost data, or they belong to different clusters",
            self.term,
            self.log.committed()
        );
    }

    /// Appends the entries that the log lacks. Truncates only at an entry whose term conflicts (Raft paper, 5.3).
    fn append_from_leader(&mut self, entries: Entries<C>) {
        let is_new = |entry: &&crate::Entry<C>| !self.log.contains(entry.log_id);
        let Some(first_new) = entries.iter().find(is_new).map(|entry| entry.log_id.index) else { return };
        if first_new <= self.log.last().index {
            self.truncate(first_new);
        }
        self.log.append(entries.starting_at(first_new));
    }

    /// Removes the entries at and after `from`, which conflict with the leader's log.
    pub(in crate::engine) fn truncate(&mut self, from: Index) {
        if self.log.truncate(from) {
            self.writes.stage_truncate(from);
        }
        self.counters.truncations += 1;
    }

    /// Acknowledges the prefix up to `matched` once it is durable, and commits within that prefix. The append has
    /// proved only that prefix equal to the leader's log. Later entries may be left over from another leader.
    fn acknowledge(&mut self, leader: C::NodeId, matched: Index, commit: Index) {
        let until = self.writes.of_entry(matched, &self.log).max(self.writes.of_hard_state());
        let result = AppendResult::Matched { matched };
        self.send_after(until, leader, Body::AppendResponse { result });
        self.log.commit_to(commit.min(matched));
    }

    pub(in crate::engine) fn on_heartbeat(
        &mut self,
        now: Instant,
        from: C::NodeId,
        round: u64,
        commit: LogId,
        matched: LogId,
    ) {
        self.record_leader_contact(now, from);
        if self.log.lacks(matched) {
            return self.disown_store(from, matched);
        }
        self.adopt_commit(from, commit);
        self.respond_to_heartbeat(now, from, round);
        self.advance_probation(now, from, commit.index);
    }

    pub(in crate::engine) fn respond_to_heartbeat(&mut self, now: Instant, from: C::NodeId, round: u64) {
        // A response implies that this node can write. A leader without a quorum of such nodes steps down.
        if !self.hangs_on_its_disk(now) {
            let promise_ms = self.promise(now, from);
            let election_timeout_ms = self.config.election_timeout_ms;
            self.send(from, Body::HeartbeatResponse { round, promise_ms, election_timeout_ms });
        }
    }

    pub(in crate::engine) fn on_commit(&mut self, now: Instant, from: C::NodeId, commit: LogId) {
        self.record_leader_contact(now, from);
        self.adopt_commit(from, commit);
    }

    /// Adopts the leader's commit index if the log contains that entry, and hence its whole prefix (Log Matching).
    pub(in crate::engine) fn adopt_commit(&mut self, leader: C::NodeId, commit: LogId) {
        self.check_history(leader, commit);
        if self.log.contains(commit) {
            self.log.commit_to(commit.index);
        }
    }
}
