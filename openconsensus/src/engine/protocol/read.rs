//! Linearizable reads by ReadIndex (thesis 6.4) or by lease: on the leader, and forwarded from followers.

pub(super) mod inherited;
pub(super) mod lease;

use std::collections::VecDeque;
use std::time::Instant;

use crate::config::ValidConfig;
use crate::engine::fingerprint::fingerprint;
use crate::engine::timer::Timer;
use crate::engine::{Engine, LeaderContact, Reply, RequestId, Role, millis};
use crate::message::Body;
use crate::types::{Index, TypeConfig};

use super::leader::{Context, Leader, Requester};

/// A local read on a node that is not the leader. It waits for a leader, or for the leader's response.
#[derive(Clone, Debug)]
pub(super) struct PendingRead {
    pub(super) request: RequestId,
    deadline: Instant,
    /// The leader may serve it from its lease, without a heartbeat round.
    by_lease: bool,
    /// The id of the `ReadRequest` that covers it. Reads with the same `by_lease` share a request. `None`
    /// until it is sent.
    pub(super) sent: Option<u64>,
}

/// A read that waits on the leader until a quorum confirms the leadership.
#[derive(Clone, Debug)]
pub(super) struct LeaderRead<C: TypeConfig> {
    requester: Requester<C>,
    /// A peer's read expires without a response. The peer retries until its own deadline.
    deadline: Instant,
    by_lease: bool,
    /// The first heartbeat round that can confirm it: the first to start after the read arrived.
    round: u64,
    index: Index,
}

fingerprint!(PendingRead { value: request, by_lease, sent; deadline: deadline });
fingerprint!(LeaderRead<C> { part: requester; deadline: deadline; value: by_lease, round, index });

impl<C: TypeConfig> Leader<C> {
    /// Serves a read from the lease, or records its read index and queues it for the next heartbeat round.
    fn read(
        &mut self,
        cx: &mut Context<'_, C>,
        now: Instant,
        requester: Requester<C>,
        deadline: Instant,
        by_lease: bool,
    ) {
        let committed = cx.log.committed();
        if by_lease && self.lease_left(cx.id, cx.config, &cx.log, now).is_some() {
            cx.counters.reads_by_lease += 1;
            return respond(cx, requester, committed);
        }
        self.reads.push_back(LeaderRead {
            requester,
            deadline,
            by_lease,
            round: self.round + 1,
            index: committed,
        });
    }

    /// Starts one heartbeat round for all reads that have arrived since the previous round. It waits until
    /// that round is confirmed; if it is lost, the next tick starts another. A quiesced group stays quiesced.
    pub(super) fn start_read_round(&mut self, cx: &mut Context<'_, C>, now: Instant, is_quiesced: bool) {
        let is_wanted = self.reads.back().is_some_and(|read| self.round < read.round);
        // A quiesced leader has no next tick to replace a lost round, so it waits only for rounds that
        // confirm a read.
        let is_first = || is_quiesced && self.reads.front().is_some_and(|read| self.round < read.round);
        if is_wanted && (is_first() || self.round <= self.confirmed_round(cx)) {
            self.send_heartbeats(cx, now, is_quiesced);
        }
    }

    /// When the oldest pending read arrived.
    pub(in crate::engine) fn oldest_read(&self, config: &ValidConfig) -> Option<Instant> {
        self.reads.front()?.deadline.checked_sub(millis(config.tuning.read_timeout_ms))
    }

    /// The latest heartbeat round that a quorum has acknowledged in this term. The leader acknowledges its
    /// own rounds.
    fn confirmed_round(&self, cx: &Context<'_, C>) -> u64 {
        cx.log.membership().quorum_value(|id| match self.peers.get(&id) {
            _ if id == cx.id => self.round,
            Some(progress) => progress.liveness.acked_round(),
            None => 0,
        })
    }

    pub(super) fn confirm_reads(&mut self, cx: &mut Context<'_, C>) {
        if self.reads.is_empty() {
            return;
        }
        // A new leader may not know the latest commit index yet.
        let Some(inherited) = self.inherited_index(&cx.log) else { return };
        let confirmed = self.confirmed_round(cx);
        while let Some(read) = self.reads.pop_front_if(|read| read.round <= confirmed) {
            cx.counters.reads_by_round += 1;
            respond(cx, read.requester, read.index.max(inherited));
        }
    }
}

fn respond<C: TypeConfig>(cx: &mut Context<'_, C>, requester: Requester<C>, index: Index) {
    match requester {
        Requester::Local(request) => cx.reply(request, Reply::ReadReady { index }),
        Requester::Peer { peer, id } => cx.send(peer, Body::ReadResponse { read: id, index }),
    }
}

impl<C: TypeConfig> Engine<C> {
    pub(super) fn on_read(&mut self, now: Instant, request: RequestId, by_lease: bool) {
        let deadline = self.sole_election_at().unwrap_or(now) + millis(self.config.tuning.read_timeout_ms);
        self.timers.set_earlier(Timer::Read, deadline);
        match self.leading() {
            Some((leader, mut cx)) => {
                leader.read(&mut cx, now, Requester::Local(request), deadline, by_lease)
            }
            None => self.reads.push(PendingRead { request, deadline, by_lease, sent: None }),
        }
    }

    pub(super) fn on_read_request(&mut self, now: Instant, from: C::NodeId, read: u64, by_lease: bool) {
        let deadline = now + millis(self.config.tuning.read_timeout_ms);
        let requester = Requester::Peer { peer: from, id: read };
        let Some((leader, mut cx)) = self.leading() else { return };
        leader.expedite_commit(from, cx.log.committed());
        // Ignore a retransmission. The original also arrived after the peer's reads began, so its response
        // serves them.
        if leader.reads.iter().all(|read| read.requester != requester) {
            leader.read(&mut cx, now, requester, deadline, by_lease);
            self.timers.set_earlier(Timer::Read, deadline);
        }
    }

    /// When the oldest read that still waits for a leader's response arrived.
    pub(in crate::engine) fn oldest_pending_read(&self) -> Option<Instant> {
        let timeout = millis(self.config.tuning.read_timeout_ms);
        self.reads.iter().map(|read| read.deadline).min()?.checked_sub(timeout)
    }

    /// Forwards the unsent reads to the leader: one request for all lease reads, and one for all others.
    pub(super) fn forward_reads(&mut self, now: Instant) {
        // Unsent reads are at the end.
        if self.reads.last().is_none_or(|read| read.sent.is_some()) {
            return;
        }
        let Role::Follower(Some(LeaderContact { leader, .. })) = self.role else { return };
        for by_lease in [false, true] {
            let is_new = |read: &PendingRead| read.sent.is_none() && read.by_lease == by_lease;
            if self.reads.iter().any(is_new) {
                let id = self.next_id();
                self.reads.iter_mut().filter(|read| is_new(read)).for_each(|read| read.sent = Some(id));
                self.send(leader, Body::ReadRequest { read: id, by_lease });
            }
        }
        self.timers.set_earlier(Timer::Read, now + self.retry_after());
    }

    /// How long to wait before resending a request to the leader. The response to either copy completes it.
    pub(in crate::engine) fn retry_after(&self) -> std::time::Duration {
        millis(2 * self.config.heartbeat_interval_ms())
    }

    /// Completes the reads of request `id` and of all earlier requests. A response that may have come from
    /// the lease completes only lease reads.
    pub(super) fn on_read_response(&mut self, id: u64, index: Index) {
        let requested = self.reads.iter().find(|read| read.sent == Some(id));
        let Some(by_lease) = requested.map(|read| read.by_lease) else { return };
        let is_covered =
            |read: &mut PendingRead| read.sent.is_some_and(|sent| sent <= id) && (read.by_lease || !by_lease);
        let completed = self.reads.extract_if(.., is_covered);
        self.effects.replies.extend(completed.map(|read| (read.request, Reply::ReadReady { index })));
    }

    pub(super) fn on_read_timeout(&mut self, now: Instant) {
        self.wake_for_late_read(now);
        let leader = self.leader_hint();
        for request in self.take_expired_reads(now) {
            self.reply(request, Reply::ReadFailed { leader: leader.clone() });
        }
        // Resend only the latest request of each kind: its response also completes the earlier ones.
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
                let is_expired = read.deadline <= now;
                if let (true, Requester::Local(request)) = (is_expired, read.requester) {
                    expired.push(request);
                }
                !is_expired
            });
        }
        expired
    }

    /// Moves the local reads to the leader's queue, after this node has become leader.
    pub(super) fn adopt_reads(&mut self, now: Instant) {
        let reads = std::mem::take(&mut self.reads);
        let Some((leader, mut cx)) = self.leading() else { return };
        for PendingRead { request, deadline, by_lease, .. } in reads {
            leader.read(&mut cx, now, Requester::Local(request), deadline, by_lease);
        }
    }

    /// Keeps the local reads of a leader that has stepped down, for the next leader. Peers resend their own.
    pub(super) fn requeue_reads(&mut self, reads: VecDeque<LeaderRead<C>>) {
        for LeaderRead { requester, deadline, by_lease, .. } in reads {
            if let Requester::Local(request) = requester {
                self.reads.push(PendingRead { request, deadline, by_lease, sent: None });
            }
        }
    }
}
