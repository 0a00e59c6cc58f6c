//! The follower's side of replication: appends, heartbeats and the commit index.

use std::time::Instant;

use crate::engine::timer::Timer;
use crate::engine::{Engine, LeaderContact, Role};
use crate::entries::Entries;
use crate::error::contradiction;
use crate::message::{AppendResult, Body, Quiesce};
use crate::types::{Index, LogId, TypeConfig};

impl<C: TypeConfig> Engine<C> {
    /// Records a message from the leader of the current term.
    pub(in crate::engine::protocol) fn record_leader_contact(&mut self, now: Instant, leader: C::NodeId) {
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
            Role::Follower(None) => self.note_leader(now, leader),
            Role::PreCandidate(_) | Role::Candidate(_) => {
                self.step_down(now);
                self.note_leader(now, leader);
            }
        }
        if self.is_resting() {
            self.schedule_report(now);
        } else {
            // Restart it on receipt, not after the local fsync: a slow disk must not be mistaken for a failed
            // leader.
            self.restart_election_timer(now);
        }
        self.end_waking(now);
        self.role = Role::Follower(Some(LeaderContact { leader, at: now }));
        self.removal.revoke();
        self.pause_yields_at = None;
        if self.timers.is_set(Timer::Start) && !self.is_sole_voter() {
            self.end_start_wait(now);
        }
        if !self.awaited_transfers.is_empty() {
            self.resolve_transfers(leader);
        }
    }

    #[cold]
    fn note_leader(&mut self, now: Instant, leader: C::NodeId) {
        self.is_loss_revealed = false;
        self.await_needed_entries(now, leader);
        let (policy, node) = self.lend_policy(now);
        policy.note_leader(&node, leader);
    }

    /// For a quiesced follower, a heartbeat of the leader's host prolongs leader stickiness. It renews no
    /// lease promise.
    pub(in crate::engine) fn on_leader_host_heartbeat(&mut self, at: Instant) {
        if let Role::Follower(Some(contact)) = &mut self.role
            && self.quiescence.is_quiesced()
        {
            contact.at = contact.at.max(at);
        }
    }

    pub(in crate::engine::protocol) fn on_append(
        &mut self,
        now: Instant,
        from: C::NodeId,
        prev: LogId,
        entries: Entries<C>,
        commit: Index,
    ) {
        self.record_leader_contact(now, from);
        // `Message::check` has checked that the entries follow `prev` and have no term above that of the
        // message.
        let committed = self.log.committed();
        let overlap = committed.saturating_sub(prev.index).min(entries.len() as u64);
        let committed_prefix = entries.iter().take(overlap as usize).map(|entry| entry.log_id);
        if self.finds_conflict(now, from, std::iter::once(prev).chain(committed_prefix)) {
            return;
        }
        let last_sent = prev.index + entries.len() as u64;
        if last_sent <= committed {
            // A leader that has lost data may differ in later entries, so it must send those that this node
            // can still compare.
            return self.acknowledge(from, last_sent.max(self.log.purged().index), commit);
        }
        if committed < prev.index && !self.log.contains(prev) {
            // A rejection would have the leader send another snapshot. It probes again at each heartbeat.
            if self.end_earlier_transfer() {
                return;
            }
            let hint = self.log.last_not_above(prev.index, prev.term).unwrap_or_else(|| self.log.purged());
            let result = AppendResult::Conflict { rejected: prev.index, hint };
            return self.send(from, Body::AppendResponse { result });
        }
        self.end_contradiction();
        if !entries.is_empty() && self.pauses_appends(now) {
            return;
        }
        self.append_from_leader(entries.starting_at(committed + 1));
        self.acknowledge(from, last_sent, commit);
    }

    /// Whether an entry that the leader has `named` contradicts a committed one. This node then stops.
    ///
    /// A leader has every committed entry (Leader Completeness, Raft paper 5.4), and its messages name
    /// entries of its own log. A contradiction therefore means that one of the two nodes has lost data, or
    /// that they belong to different clusters. Following that leader would undo acknowledged writes, and
    /// ignoring it would let it continue with other followers.
    #[inline]
    fn finds_conflict(
        &mut self,
        now: Instant,
        leader: C::NodeId,
        named: impl IntoIterator<Item = LogId>,
    ) -> bool {
        let Some(named) = named.into_iter().find(|id| self.log.contradicts_committed(*id)) else {
            return false;
        };
        self.stop_for_conflict(now, named, contradiction(leader, self.term, named, self.log.committed()));
        true
    }

    /// Appends the entries that the log lacks. Truncates only at an entry whose term conflicts (Raft paper,
    /// 5.3).
    fn append_from_leader(&mut self, entries: Entries<C>) {
        let is_new = |entry: &&crate::Entry<C>| !self.log.contains(entry.log_id);
        let Some(first_new) = entries.iter().find(is_new).map(|entry| entry.log_id.index) else { return };
        if first_new <= self.log.last().index {
            self.truncate(first_new);
        }
        self.follow_log_time(entries.time());
        self.log.append(entries.starting_at(first_new));
    }

    /// Removes the entries at and after `from`, which conflict with the leader's log.
    pub(in crate::engine::protocol) fn truncate(&mut self, from: Index) {
        if self.log.truncate(from) {
            self.writes.stage_truncate(from);
        }
        self.counters.truncations += 1;
    }

    /// Acknowledges the prefix up to `matched` once it is durable, and commits within that prefix. The append
    /// has proved only that prefix equal to the leader's log. Later entries may be left over from another
    /// leader.
    fn acknowledge(&mut self, leader: C::NodeId, matched: Index, commit: Index) {
        let until = self.writes.of_entry(matched, &self.log).max(self.writes.of_hard_state());
        let result = AppendResult::Matched { matched };
        self.send_after(until, leader, Body::AppendResponse { result });
        self.log.commit_to(commit.min(matched));
    }

    pub(in crate::engine::protocol) fn on_heartbeat(
        &mut self,
        now: Instant,
        from: C::NodeId,
        round: u64,
        commit: LogId,
        matched: LogId,
    ) {
        self.record_leader_contact(now, from);
        // Only a node whose committed entries the leader has may conclude that the loss is its own.
        if self.finds_conflict(now, from, [commit, matched]) {
            return;
        }
        if self.log.lacks(matched) {
            return self.disown_store(from, matched);
        }
        self.adopt_commit(commit);
        self.note_commit(now, commit);
        self.respond_to_heartbeat(now, from, round);
        self.advance_probation(now, from, commit.index);
    }

    /// A quiesce request is a heartbeat in which `last` is both `commit` and `matched`. Its acceptance is a
    /// heartbeat response that promises no lease, so a quiesced leader's lease runs out.
    pub(in crate::engine::protocol) fn on_quiesce_request(
        &mut self,
        now: Instant,
        from: C::NodeId,
        round: u64,
        last: LogId,
    ) {
        self.record_leader_contact(now, from);
        if self.finds_conflict(now, from, [last]) {
            return;
        }
        if self.log.lacks(last) {
            // A quiesce request names only an entry that this node has acknowledged, so it has lost data.
            self.wake(now, false);
            return self.disown_store(from, last);
        }
        self.adopt_commit(last);
        self.note_commit(now, last);
        self.advance_probation(now, from, last.index);
        if self.accept_quiesce(now, last) {
            self.report_health(now, from);
            self.send(from, Body::Quiesce(Quiesce::Ack { round, last }));
        } else {
            self.respond_to_heartbeat(now, from, round);
        }
    }

    fn respond_to_heartbeat(&mut self, now: Instant, from: C::NodeId, round: u64) {
        if self.log.stable() < self.log.committed() {
            self.stall_timeout.on_outpaced(now, &self.config, &self.writes);
        }
        // The report goes first, so that a leader which has the response does not wait for one.
        self.report_health(now, from);
        // A response implies that this node can write. A leader without a quorum of such nodes steps down.
        if !self.is_disk_stalled(now) {
            let promise_ms = self.promise(now, from);
            let (election_timeout_ms, log_time) =
                (self.config.election_timeout_ms, self.clock.for_leader(self.term, self.log.last().term));
            self.send(from, Body::HeartbeatResponse { round, promise_ms, election_timeout_ms, log_time });
        }
    }

    pub(in crate::engine::protocol) fn on_commit(&mut self, now: Instant, from: C::NodeId, commit: LogId) {
        self.record_leader_contact(now, from);
        if !self.finds_conflict(now, from, [commit]) {
            self.adopt_commit(commit);
        }
    }

    /// Adopts the leader's commit index if the log contains that entry, and hence its whole prefix (Log
    /// Matching).
    fn adopt_commit(&mut self, commit: LogId) {
        // A demoted node may have led since that entry, and have the newest log. It must stay electable until
        // this leader's appends show that a quorum has a newer one.
        let last_term = self.log.last().term;
        if commit.term < last_term && last_term < self.term && !self.log.membership().is_voter(self.id) {
            return;
        }
        if self.log.contains(commit) {
            self.log.commit_to(commit.index);
        }
    }
}
