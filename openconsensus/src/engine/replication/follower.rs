//! What arrives from peers: terms are looked at first, then each message goes to the role that it is for. What followers do
//! with those of their leader is here too.

use std::time::Instant;

use crate::engine::election::priority::is_marked;
use crate::engine::membership::NO_CAMPAIGN;
use crate::engine::replication::leader::Asker;
use crate::engine::{Engine, Role, fingerprint};
use crate::entries::Entries;
use crate::entry::{Index, LogId};
use crate::message::{AppendResult, Body, Message, Rest};
use crate::type_config::TypeConfig;

/// The leader that a follower has heard.
#[derive(Clone, Copy, Debug)]
pub(in crate::engine) struct Heard<C: TypeConfig> {
    pub(in crate::engine) leader: C::NodeId,
    /// When it spoke last.
    pub(in crate::engine) at: Instant,
}

fingerprint!(Heard<C> { node: leader; past: at });

impl<C: TypeConfig> Engine<C> {
    /// Looks at the term of a message, then hands it to the role that it is for.
    #[inline(always)]
    pub(in crate::engine) fn on_message(&mut self, now: Instant, from: C::NodeId, message: Message<C>) {
        if from == self.id {
            return;
        }
        if !message.is_possible(self.term) {
            return self.refuse_impossible(now, from, message.recipient, &message);
        }
        match message.body {
            Body::IdentityRequest { question } => return self.on_identity_request(from, question),
            Body::IdentityResponse { question, who } => {
                return self.on_identity_response(now, from, question, who);
            }
            ref body if !self.is_meant(message.recipient, body.is_led()) => {
                return self.refuse_stranger(now, from, &message);
            }
            _ if self.contradicts_role(from, &message) => {
                return self.refuse_impossible(now, from, message.recipient, &message);
            }
            _ => {}
        }
        // Votes have rules of their own about terms: a live leader must not be deposed by one who cannot hear it.
        if let Body::VoteRequest { kind, campaign, last } = message.body {
            return self.on_vote_request(now, from, message.term, kind, campaign, last);
        }
        if let Body::VoteResponse { campaign, .. } = message.body
            && is_marked(campaign)
        {
            return self.on_rehearsal_response(now, from, message.term, campaign);
        }
        // Says nothing of terms: whoever was removed may have come far beyond everybody else.
        if let Body::Removed { campaign, membership } = message.body {
            return self.on_removed(now, from, campaign, membership);
        }
        // A learner never campaigns, so its wake-up is the only occasion to tell it.
        if let Body::Rest(Rest::Over) = message.body {
            self.tell_if_removed(from, NO_CAMPAIGN);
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

    /// Whether a message of the current term contradicts what this node knows of its leader: entries are acknowledged that this leader
    /// never had, or somebody leads who is no member, beside the leader that is known.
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

    /// Whoever speaks as the leader of a later term was elected; answers of a later term come from members that we
    /// need. A node that has been removed must not depose anyone with its answers.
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

    /// A deposed leader must learn that there is a later term, or it would go on for ever (Raft paper, 5.1).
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
                    self.answer_write(request, answer);
                }
            }
            Body::ChangeRequest { process, number, change, expected } => {
                if self.is_new_request(from, process, number) {
                    self.request_change(now, Asker::Peer { peer: from, id: number }, *change, expected);
                }
            }
            Body::ChangeResponse { number, answer } => self.on_change_response(number, answer),
            Body::TimeoutNow => self.on_timeout_now(now, from),
            Body::TimeoutNowDeclined => self.on_timeout_now_declined(now, from),
            Body::TransferRequest { transfer, .. } if is_marked(transfer) => {
                self.on_priority_request(now, from, transfer);
            }
            Body::TransferRequest { transfer, target } => {
                if let Some((leader, mut cx)) = self.leading() {
                    leader.on_transfer_request(&mut cx, now, from, transfer, target);
                }
            }
            Body::TransferResponse { transfer, answer } => self.on_transfer_response(from, transfer, answer),
            Body::Rest(rest) => self.on_rest(now, from, rest),
        }
    }

    /// The leader of this term has spoken.
    pub(in crate::engine) fn hear_leader(&mut self, now: Instant, leader: C::NodeId) {
        match &self.role {
            Role::Leader(_) => {
                panic!(
                    "node {leader} and node {} both lead in term {}: election safety is broken",
                    self.id, self.term
                )
            }
            Role::Follower(Some(Heard { leader: known, .. })) => {
                assert!(*known == leader, "nodes {known} and {leader} both lead in term {}", self.term);
            }
            Role::Follower(None) => {}
            Role::PreCandidate(_) | Role::Candidate(_) => self.step_down(now),
        }
        if !self.is_resting() {
            // On receipt, not after our own disk: a slow disk must not look like a dead leader.
            self.restart_election_timer(now);
        }
        self.end_waking(now);
        self.role = Role::Follower(Some(Heard { leader, at: now }));
        self.removal.revoke();
        if !self.open_transfers.is_empty() {
            self.conclude_transfers(leader);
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
        self.hear_leader(now, from);
        // `Message::is_possible` has checked that the entries follow `prev` and have no term above that of the message.
        let committed = self.log.committed();
        self.check_history(from, prev);
        let settled = entries.iter().take_while(|entry| entry.log_id.index <= committed);
        settled.for_each(|entry| self.check_history(from, entry.log_id));
        let last_sent = prev.index + entries.len() as u64;
        if last_sent <= committed {
            // All of it is committed here, so the two logs are equal up to the commit index.
            return self.acknowledge(from, committed, commit);
        }
        if committed < prev.index && !self.log.contains(prev) {
            let hint = self.log.last_not_above(prev.index, prev.term).unwrap_or_else(|| self.log.purged());
            let result = AppendResult::Conflict { rejected: prev.index, hint };
            return self.send(from, Body::AppendResponse { result });
        }
        self.take_entries(entries.starting_at(committed + 1));
        self.acknowledge(from, last_sent, commit);
    }

    /// Every leader has what is committed (Leader Completeness, Raft paper 5.4), and its messages of this term name entries of
    /// its log. One that contradicts what is committed here has lost data, or this node has, or they are of two clusters. To
    /// follow it would take back what clients rely on, and to ignore it would let it go on with others: so the node stops.
    fn check_history(&self, leader: C::NodeId, named: LogId) {
        assert!(
            !self.log.contradicts_committed(named),
            "node {leader} leads in term {} and says that its log has {named}, which contradicts what is committed here, up \
             to index {}: one of the two nodes has lost data, or they belong to different clusters",
            self.term,
            self.log.committed()
        );
    }

    /// Appends what is not there yet, and cuts the log only where an entry has another term (Raft paper, 5.3).
    fn take_entries(&mut self, entries: Entries<C>) {
        let is_new = |entry: &&crate::Entry<C>| !self.log.contains(entry.log_id);
        let Some(first_new) = entries.iter().find(is_new).map(|entry| entry.log_id.index) else { return };
        if first_new <= self.log.last().index {
            self.truncate(first_new);
        }
        self.log.append(entries.starting_at(first_new));
    }

    /// The entries at and after `from` conflict with what a leader has.
    pub(in crate::engine) fn truncate(&mut self, from: Index) {
        if self.log.truncate(from) {
            self.writes.stage_truncate(from);
        }
        self.counters.truncations += 1;
    }

    /// The leader has proved that the logs are equal up to `matched`. Entries behind it may be leftovers of another leader: so
    /// no more than that is acknowledged, when it is durable, or committed.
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
        self.hear_leader(now, from);
        if self.log.lacks(matched) {
            return self.disown_store(from, matched);
        }
        self.take_commit(from, commit);
        self.answer_heartbeat(now, from, round);
        self.advance_probation(now, from, commit.index);
    }

    pub(in crate::engine) fn answer_heartbeat(&mut self, now: Instant, from: C::NodeId, round: u64) {
        // Who answers can be counted on to write. A leader that hears no quorum of such nodes makes room for another.
        if !self.hangs_on_its_disk(now) {
            let promise_ms = self.promise(now, from);
            let election_timeout_ms = self.config.election_timeout_ms;
            self.send(from, Body::HeartbeatResponse { round, promise_ms, election_timeout_ms });
        }
    }

    pub(in crate::engine) fn on_commit(&mut self, now: Instant, from: C::NodeId, commit: LogId) {
        self.hear_leader(now, from);
        self.take_commit(from, commit);
    }

    /// Having the very entry means having all before it (Log Matching), so the commit may be taken over.
    pub(in crate::engine) fn take_commit(&mut self, leader: C::NodeId, commit: LogId) {
        self.check_history(leader, commit);
        if self.log.contains(commit) {
            self.log.commit_to(commit.index);
        }
    }
}
