//! Linearizable reads by ReadIndex (thesis 6.4) or by lease: on the leader, and forwarded from followers.

pub(super) mod lease;

use std::collections::VecDeque;
use std::time::Instant;

use crate::config::ValidConfig;
use crate::entry::Index;
use crate::message::Body;
use crate::type_config::TypeConfig;

use super::fingerprint::fingerprint;
use super::replication::follower::Heard;
use super::replication::leader::{Asker, Context, Leader};
use super::timer::Timer;
use super::{Engine, Reply, RequestId, Role, millis};

/// A read of a client of this node that waits for a leader, or for its answer.
#[derive(Clone, Debug)]
pub(super) struct PendingRead {
    pub(super) request: RequestId,
    deadline: Instant,
    /// A leader with a lease need not ask anybody.
    by_lease: bool,
    /// The number by which the leader was asked for it, and for all others of its kind that had come. `None` until then.
    pub(super) sent: Option<u64>,
}

/// A read that a leader has to confirm.
#[derive(Clone, Debug)]
pub(super) struct LeaderRead<C: TypeConfig> {
    asker: Asker<C>,
    /// Then a read of a peer is given up without an answer: the peer asks again, and does not for ever.
    deadline: Instant,
    by_lease: bool,
    /// The round that confirms it: one that begins after the read has arrived.
    round: u64,
    index: Index,
}

fingerprint!(PendingRead { value: request, by_lease, sent; deadline: deadline });
fingerprint!(LeaderRead<C> { part: asker; deadline: deadline; value: by_lease, round, index });

impl<C: TypeConfig> Leader<C> {
    /// Answers a read by the lease, or fixes its index now; the round that confirms it begins later.
    fn read(
        &mut self,
        cx: &mut Context<'_, C>,
        now: Instant,
        asker: Asker<C>,
        deadline: Instant,
        by_lease: bool,
    ) {
        let committed = cx.log.committed();
        if by_lease && self.lease_left(cx.id, cx.config, cx.log, now).is_some() {
            cx.counters.reads_by_lease += 1;
            return answer(cx, asker, committed);
        }
        // A new leader may not know the latest commit yet, but whatever was committed stands before its first entry.
        let index = committed.max(self.term_start);
        self.reads.push_back(LeaderRead { asker, deadline, by_lease, round: self.round + 1, index });
    }

    /// One round for all reads that have come since the last one began, and one round at a time. The next tick begins
    /// another if it is lost. Nobody wakes for it if the group rests.
    pub(super) fn start_read_round(&mut self, cx: &mut Context<'_, C>, now: Instant, is_resting: bool) {
        let is_wanted = self.reads.back().is_some_and(|read| self.round < read.round);
        // A quiesced leader has no next tick to replace a lost round, so it waits only for rounds that confirm a read.
        let is_first = || is_resting && self.reads.front().is_some_and(|read| self.round < read.round);
        if is_wanted && (is_first() || self.round <= self.confirmed_round(cx)) {
            self.send_heartbeats(cx, now, is_resting);
        }
    }

    /// When the oldest pending read arrived.
    pub(super) fn oldest_read(&self, config: &ValidConfig) -> Option<Instant> {
        self.reads.front()?.deadline.checked_sub(millis(config.tuning.read_timeout_ms))
    }

    /// The latest round that a quorum has answered in this term. This node answers itself.
    fn confirmed_round(&self, cx: &Context<'_, C>) -> u64 {
        cx.log.membership().quorum_value(|id| match self.peers.get(&id) {
            _ if id == cx.id => self.round,
            Some(progress) => progress.acked_round,
            None => 0,
        })
    }

    pub(super) fn confirm_reads(&mut self, cx: &mut Context<'_, C>) {
        if self.reads.is_empty() {
            return;
        }
        let confirmed = self.confirmed_round(cx);
        while self.reads.front().is_some_and(|read| read.round <= confirmed)
            && let Some(read) = self.reads.pop_front()
        {
            cx.counters.reads_by_round += 1;
            answer(cx, read.asker, read.index);
        }
    }
}

fn answer<C: TypeConfig>(cx: &mut Context<'_, C>, asker: Asker<C>, index: Index) {
    match asker {
        Asker::Here(request) => cx.reply(request, Reply::ReadReady { index }),
        Asker::Peer { peer, id } => cx.send(peer, Body::ReadResponse { read: id, index }),
    }
}

impl<C: TypeConfig> Engine<C> {
    pub(super) fn on_read(&mut self, now: Instant, request: RequestId, by_lease: bool) {
        let deadline = now + millis(self.config.tuning.read_timeout_ms);
        self.timers.set_earlier(Timer::Read, deadline);
        match self.leading() {
            Some((leader, mut cx)) => leader.read(&mut cx, now, Asker::Here(request), deadline, by_lease),
            None => self.reads.push(PendingRead { request, deadline, by_lease, sent: None }),
        }
    }

    pub(super) fn on_read_request(&mut self, now: Instant, from: C::NodeId, read: u64, by_lease: bool) {
        let deadline = now + millis(self.config.tuning.read_timeout_ms);
        let asker = Asker::Peer { peer: from, id: read };
        let Some((leader, mut cx)) = self.leading() else { return };
        leader.expedite_commit(from, cx.log.committed());
        // Asked again: the first one began no later, and its answer will do.
        if leader.reads.iter().all(|read| read.asker != asker) {
            leader.read(&mut cx, now, asker, deadline, by_lease);
            self.timers.set_earlier(Timer::Read, deadline);
        }
    }

    /// When the oldest read was asked for that still waits for a leader.
    pub(super) fn unanswered_since(&self) -> Option<Instant> {
        let timeout = millis(self.config.tuning.read_timeout_ms);
        self.reads.iter().map(|read| read.deadline).min()?.checked_sub(timeout)
    }

    /// Asks the leader for the reads that it has not been asked for yet, those of one kind as one.
    pub(super) fn forward_reads(&mut self, now: Instant) {
        // New ones stand behind those that were sent.
        if self.reads.last().is_none_or(|read| read.sent.is_some()) {
            return;
        }
        let Role::Follower(Some(Heard { leader, .. })) = self.role else { return };
        for by_lease in [false, true] {
            let is_new = |read: &PendingRead| read.sent.is_none() && read.by_lease == by_lease;
            if self.reads.iter().any(is_new) {
                let id = self.number();
                self.reads.iter_mut().filter(|read| is_new(read)).for_each(|read| read.sent = Some(id));
                self.send(leader, Body::ReadRequest { read: id, by_lease });
            }
        }
        self.timers.set_earlier(Timer::Read, now + self.retry_after());
    }

    /// After so long the leader is asked again: message or answer may be lost. The answer to either will do.
    pub(super) fn retry_after(&self) -> std::time::Duration {
        millis(2 * self.config.heartbeat_interval_ms())
    }

    /// Whatever was asked for before it is answered too. But who wants a round of messages does not take a lease for proof.
    pub(super) fn on_read_response(&mut self, id: u64, index: Index) {
        let asked = self.reads.iter().find(|read| read.sent == Some(id));
        let Some(by_lease) = asked.map(|read| read.by_lease) else { return };
        let is_answered =
            |read: &mut PendingRead| read.sent.is_some_and(|sent| sent <= id) && (read.by_lease || !by_lease);
        let answered = self.reads.extract_if(.., is_answered);
        self.effects.replies.extend(answered.map(|read| (read.request, Reply::ReadReady { index })));
    }

    pub(super) fn on_read_timeout(&mut self, now: Instant) {
        self.wake_for_late_read(now);
        let leader = self.leader_hint();
        for request in self.take_expired_reads(now) {
            self.reply(request, Reply::ReadFailed { leader: leader.clone() });
        }
        // The answer to the latest of each kind does for all before it.
        for by_lease in [false, true] {
            let of_kind = self.reads.iter().filter(|read| read.by_lease == by_lease);
            let Some(read) = of_kind.filter_map(|read| read.sent).max() else { continue };
            if let Some(leader) = self.leader() {
                self.send(leader, Body::ReadRequest { read, by_lease });
            }
            self.timers.set_earlier(Timer::Read, now + self.retry_after());
        }
        let to_confirm = self.as_leader().into_iter().flat_map(|leader| &leader.reads);
        let deadlines =
            self.reads.iter().map(|read| read.deadline).chain(to_confirm.map(|read| read.deadline));
        if let Some(deadline) = deadlines.min() {
            self.timers.set_earlier(Timer::Read, deadline);
        }
    }

    fn take_expired_reads(&mut self, now: Instant) -> Vec<RequestId> {
        let expired = self.reads.extract_if(.., |read| read.deadline <= now);
        let mut expired: Vec<_> = expired.map(|read| read.request).collect();
        if let Role::Leader(leader) = &mut self.role {
            leader.reads.retain(|read| {
                let is_over = read.deadline <= now;
                if let (true, Asker::Here(request)) = (is_over, read.asker) {
                    expired.push(request);
                }
                !is_over
            });
        }
        expired
    }

    /// This node leads now, so it confirms its own reads itself.
    pub(super) fn take_up_reads(&mut self, now: Instant) {
        let reads = std::mem::take(&mut self.reads);
        let Some((leader, mut cx)) = self.leading() else { return };
        for PendingRead { request, deadline, by_lease, .. } in reads {
            leader.read(&mut cx, now, Asker::Here(request), deadline, by_lease);
        }
    }

    /// This node no longer leads: its own reads wait for the next leader, peers ask there themselves.
    pub(super) fn take_back_reads(&mut self, reads: VecDeque<LeaderRead<C>>) {
        for LeaderRead { asker, deadline, by_lease, .. } in reads {
            if let Asker::Here(request) = asker {
                self.reads.push(PendingRead { request, deadline, by_lease, sent: None });
            }
        }
    }
}
