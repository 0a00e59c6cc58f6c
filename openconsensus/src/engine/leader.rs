//! The leader's state, the start and end of a leadership, and the work that follows from that state.
//!
//! Modules such as `replication`, `read` and `membership` add their own methods to [`Leader`]. These reach the
//! remainder of the engine through a [`Context`].

pub(super) mod tick;

use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use crate::config::ValidConfig;
use crate::engine::election::transfer::{RejectedTransfer, Transfer};
use crate::engine::fingerprint::{Fingerprint, Fingerprinted, fingerprint};
use crate::engine::forward::ForwardedSeen;
use crate::engine::leader::tick::{CommitStall, RoundTimes};
use crate::engine::log::Log;
use crate::engine::log::clock::LogClock;
use crate::engine::membership::change::DeferredChange;
use crate::engine::progress::peers::Peers;
use crate::engine::progress::{Progress, ProgressState};
use crate::engine::quiesce::Checkpoint;
use crate::engine::read::LeaderRead;
use crate::engine::snapshot::Snapshots;
use crate::engine::timer::Timer;
use crate::engine::{Dirty, Engine, Outbox, Reply, RequestId, Role, SnapshotEffect, WriteHold};
use crate::entries::NewEntries;
use crate::entry::{Entry, Index, LogId, Payload, Term};
use crate::leadership::LeadershipEvent;
use crate::membership::Membership;
use crate::message::{Body, Condition, Message, WriteAnswer};
use crate::metrics::Counters;
use crate::session::Commands;
use crate::type_config::TypeConfig;

/// The state that exists only while a node leads.
#[derive(Clone, Debug)]
pub(in crate::engine) struct Leader<C: TypeConfig> {
    /// The progress of every other member, and of recently removed nodes.
    pub(in crate::engine) peers: Peers<C::NodeId>,
    /// The index of the first entry of this term. Earlier entries are never committed by counting replicas.
    pub(in crate::engine) term_start: Index,
    /// The number of the latest heartbeat round.
    pub(in crate::engine) round: u64,
    /// When recent heartbeat rounds were sent.
    pub(in crate::engine) rounds: RoundTimes,
    /// When this leadership began, or its timeouts were last reconfigured.
    pub(in crate::engine) since: Instant,
    /// This leader was elected in a leadership transfer.
    pub(in crate::engine) is_by_transfer: bool,
    /// Detects that replication to a quorum makes no progress.
    pub(in crate::engine) commit_stall: CommitStall,
    /// Reads that await confirmation, in the order of their heartbeat rounds.
    pub(in crate::engine) reads: VecDeque<LeaderRead<C>>,
    /// `TimeoutNow` was sent in this term. That election overrides the voters' promises, so the lease is void.
    pub(in crate::engine) is_lease_revoked: bool,
    pub(in crate::engine) transfer: Option<Transfer<C>>,
    /// The latest rejected transfer request of each peer.
    pub(in crate::engine) rejected_transfers: BTreeMap<C::NodeId, RejectedTransfer<C>>,
    /// Deduplicates the requests that peers forward.
    pub(in crate::engine) forwarded_seen: BTreeMap<C::NodeId, ForwardedSeen>,
    /// The membership entry from which `peers` was built.
    pub(in crate::engine) peers_membership: LogId,
    /// The heartbeat round at the latest wake-up. Quiesce requests up to this round are void.
    pub(in crate::engine) woken_in: u64,
    pub(in crate::engine) checkpoint: Option<Checkpoint>,
    pub(in crate::engine) deferred_changes: Vec<DeferredChange<C>>,
}

fingerprint! { Leader<C> {
    value: term_start, round, is_by_transfer, is_lease_revoked, peers_membership, woken_in;
    past: since;
    part: peers, rounds, commit_stall;
    parts: reads, transfer, checkpoint, deferred_changes;
    by_node: rejected_transfers, forwarded_seen
} }

/// The origin of a request to the leader, which determines where the response goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::engine) enum Requester<C: TypeConfig> {
    /// A client of this node.
    Local(RequestId),
    /// A client of `peer`, which has forwarded the request under this id.
    Peer { peer: C::NodeId, id: u64 },
}

impl<C: TypeConfig> Fingerprinted<C> for Requester<C> {
    fn fingerprint(&self, to: &mut Fingerprint<'_, C>) {
        match self {
            Self::Local(request) => to.value(request),
            Self::Peer { peer, id } => {
                to.node(peer);
                to.value(id);
            }
        }
    }
}

/// The parts of the engine that the methods of [`Leader`] use, borrowed together with the leader.
pub(in crate::engine) struct Context<'a, C: TypeConfig> {
    /// This node.
    pub(in crate::engine) id: C::NodeId,
    pub(in crate::engine) term: Term,
    pub(in crate::engine) config: &'a ValidConfig,
    pub(in crate::engine) log: &'a mut Log<C>,
    clock: &'a LogClock,
    pub(in crate::engine) snapshots: &'a Snapshots<C>,
    pub(in crate::engine) counters: &'a mut Counters,
    pub(in crate::engine) effects: &'a mut Outbox<C>,
    last_id: &'a mut u64,
}

impl<C: TypeConfig> Context<'_, C> {
    #[inline]
    pub(in crate::engine) fn send(&mut self, to: C::NodeId, body: Body<C>) {
        self.effects.messages.push((to, Message::new(self.term, body)));
    }

    pub(in crate::engine) fn reply(&mut self, request: RequestId, reply: Reply<C>) {
        self.effects.replies.push((request, reply));
    }

    /// Allocates a unique id.
    pub(in crate::engine) fn next_id(&mut self) -> u64 {
        *self.last_id += 1;
        *self.last_id
    }

    /// The last committed entry.
    pub(in crate::engine) fn commit(&self) -> LogId {
        self.log.log_id_at(self.log.committed()).expect("the commit index is in the log")
    }

    pub(in crate::engine) fn append_one(&mut self, payload: Payload<C>) -> LogId {
        self.append([payload]);
        self.log.last()
    }

    /// Appends entries in batches of at most `append_bytes_max`. A reference to one entry, say from a peer's send
    /// queue, keeps its whole batch in memory.
    fn append(&mut self, payloads: impl IntoIterator<Item = Payload<C>>) {
        let (term, first, time) = (self.term, self.log.last().index + 1, self.clock.time());
        let payloads = payloads.into_iter();
        let count = payloads.size_hint().0;
        let mut batch = NewEntries::with_capacity(count);
        for (index, payload) in (first..).zip(payloads) {
            let entry = Entry { log_id: LogId { term, index }, time, payload };
            if self.config.tuning.append_bytes_max < batch.bytes() + entry.size_bytes() && !batch.is_empty() {
                let left = count.saturating_sub((index - first) as usize);
                let full = std::mem::replace(&mut batch, NewEntries::with_capacity(left));
                self.log.append(full.into());
            }
            batch.push(entry);
        }
        self.log.append(batch.into());
    }
}

impl<C: TypeConfig> Leader<C> {
    fn new(term_start: Index, now: Instant) -> Self {
        Self {
            peers: Peers::new(),
            term_start,
            round: 0,
            rounds: RoundTimes::default(),
            since: now,
            is_by_transfer: false,
            commit_stall: CommitStall::new(now),
            reads: VecDeque::new(),
            is_lease_revoked: false,
            transfer: None,
            rejected_transfers: BTreeMap::new(),
            forwarded_seen: BTreeMap::new(),
            peers_membership: LogId::ZERO,
            woken_in: 0,
            checkpoint: None,
            deferred_changes: Vec::new(),
        }
    }

    /// The highest index that is durable on a quorum, given each peer's index by `matched`.
    ///
    /// The leader counts its own durable index like any other voter's, and not at all if it is no voter. So a quorum of
    /// followers can commit an entry before the leader has fsynced it (thesis 10.2.1).
    pub(in crate::engine) fn quorum_matched(
        &self,
        cx: &Context<'_, C>,
        matched: impl Fn(&Progress) -> Index,
    ) -> Index {
        cx.log.membership().quorum_value(|id| match self.peers.get(&id) {
            _ if id == cx.id => cx.log.stable(),
            // The store that acknowledged those entries is lost or unreachable.
            Some(progress) if progress.wrong_store.is_some() => 0,
            Some(progress) => matched(progress),
            None => 0,
        })
    }

    /// Whether a read, a transfer or a step of a membership change is pending.
    pub(in crate::engine) fn has_requests(&self, membership: &Membership<C>) -> bool {
        let is_changing =
            membership.is_joint() || !membership.goal().is_empty() || !self.deferred_changes.is_empty();
        is_changing || !self.reads.is_empty() || self.transfer.is_some()
    }

    /// A cheap necessary condition for a commit: with several voters, some peer must be beyond the commit index.
    pub(in crate::engine) fn may_commit(&self, log: &Log<C>) -> bool {
        self.peers.values().any(|peer| log.committed() < peer.matched())
            || log.membership().voters().len() == 1
    }

    pub(in crate::engine) fn advance_commit(&self, cx: &mut Context<'_, C>) {
        if !self.may_commit(cx.log) {
            return;
        }
        let index = self.quorum_matched(cx, Progress::matched);
        // Only entries of the leader's own term are committed by counting replicas. Earlier entries commit with them
        // (thesis 3.6.2).
        if cx.log.committed() < index && self.term_start <= index {
            cx.log.commit_to(index);
        }
    }
}

impl<C: TypeConfig> Engine<C> {
    /// The leader state and its context, if this node is the leader.
    pub(in crate::engine) fn leading(&mut self) -> Option<(&mut Leader<C>, Context<'_, C>)> {
        let Role::Leader(leader) = &mut self.role else { return None };
        let context = Context {
            id: self.id,
            term: self.term,
            config: &self.config,
            log: &mut self.log,
            clock: &self.clock,
            snapshots: &self.snapshots,
            counters: &mut self.counters,
            effects: &mut self.effects,
            last_id: &mut self.last_id,
        };
        Some((leader, context))
    }

    /// The leader state, if this node is the leader.
    pub(in crate::engine) fn as_leader(&self) -> Option<&Leader<C>> {
        match &self.role {
            Role::Leader(leader) => Some(leader),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => None,
        }
    }

    pub(in crate::engine) fn become_leader(&mut self, now: Instant) {
        let Role::Candidate(campaign) = &self.role else { panic!("only a candidate can be elected") };
        let (started_at, voters, predecessor) =
            (campaign.started_at, campaign.granted.clone(), campaign.predecessor);
        self.counters.elections_won += 1;
        let term_start = self.log.last().index + 1;
        self.clock.catch_up(self.log.time());
        self.role = Role::Leader(Box::new(Leader::new(term_start, now)));
        self.effects.leadership.push(LeadershipEvent::Started { term: self.term, ready_at: term_start });
        self.timers.stop(Timer::Election);
        self.resolve_transfers(self.id);
        self.adopt_reads(now);
        if let Some((leader, mut cx)) = self.leading() {
            leader.is_by_transfer = predecessor.is_some();
            leader.sync_peers(&mut cx, now);
            // A vote proves that the voter was alive when the campaign started.
            for (_, progress) in leader.peers.iter_mut().filter(|(id, _)| voters.contains(id)) {
                progress.contact = Some(started_at);
            }
            // Committing a no-op entry of this term commits the inherited entries (Raft paper, section 8; thesis 6.4).
            cx.append_one(Payload::Blank);
            leader.send_heartbeats(&mut cx, now, false);
            leader.notify_predecessor(&mut cx, predecessor);
        }
        self.schedule_tick(now);
        self.resume_transfers(now);
    }

    /// Ends the leadership: fails or requeues the pending requests, and cancels snapshot transfers.
    pub(in crate::engine) fn end_leadership(&mut self) {
        let Role::Leader(leader) = std::mem::replace(&mut self.role, Role::Follower(None)) else { return };
        self.effects.leadership.push(LeadershipEvent::Stopped { term: self.term });
        self.timers.stop(Timer::Tick);
        // Peers no longer hold back a purge.
        self.dirty = Dirty::All;
        self.timers.stop(Timer::Commit);
        self.abort_join();
        self.reset_schema_gate();
        self.reject_changes(leader.deferred_changes);
        if let Some(transfer) = leader.transfer {
            self.await_transfer(&transfer);
        }
        for progress in leader.peers.values() {
            if let ProgressState::Snapshot { id, .. } = progress.state() {
                self.effects.snapshots.push(SnapshotEffect::Discard { id: *id });
            }
        }
        self.requeue_reads(leader.reads);
    }

    pub(in crate::engine) fn on_write(&mut self, now: Instant, request: RequestId, commands: Commands<C>) {
        if let Some(leader) = self.forwarding_target() {
            return self.forward_write(now, request, commands, leader);
        }
        self.submit_write(Requester::Local(request), commands);
    }

    /// Appends client commands, if this node is the leader, accepts writes, and their precondition holds.
    pub(in crate::engine) fn append_commands(&mut self, commands: Commands<C>) -> WriteAnswer {
        let hold = self.write_hold();
        if let Some(WriteHold::Uncommitted { bytes }) = hold {
            return WriteAnswer::Busy { bytes, limit: self.config.uncommitted_bytes_max };
        }
        let Some((_, mut cx)) = self.leading().filter(|_| hold != Some(WriteHold::Transfer)) else {
            return WriteAnswer::NotLeader;
        };
        let (term, last) = (cx.term, cx.log.last().index);
        let is_satisfied = match commands.condition() {
            None => true,
            Some(Condition::Term(wanted)) => wanted == term,
            Some(Condition::NothingAfter(index)) => last <= index,
        };
        if !is_satisfied {
            return WriteAnswer::Outdated { term, last };
        }
        cx.counters.commands_appended += commands.len() as u64;
        cx.append(commands.into_payloads());
        WriteAnswer::Appended { first: LogId { term, index: last + 1 } }
    }

    /// Why the driver should queue writes for now, if it should. A write that it submits anyway gets `NotLeader` during
    /// a leadership transfer, and `Busy` while too many bytes are uncommitted.
    pub fn write_hold(&self) -> Option<WriteHold> {
        if self.transfer_target().is_some() || self.awaits_next_leader() || self.is_waking() {
            return Some(WriteHold::Transfer);
        }
        let first = self.log.membership_at();
        if first.log_id.index == 1 && !first.membership.goal().is_empty() {
            let takes_writes = self.as_leader().is_some() || self.forwarding_target().is_some();
            return takes_writes.then_some(WriteHold::Founding);
        }
        self.as_leader()?;
        if self.log.sizes().all() < self.config.uncommitted_bytes_max {
            return None;
        }
        let bytes = self.log.uncommitted_bytes();
        (self.config.uncommitted_bytes_max <= bytes).then_some(WriteHold::Uncommitted { bytes })
    }

    /// Does all work that follows from the leader's state. It is level-triggered, so no event handler has to request
    /// it. Periodic work is in [`tick`](Self::tick).
    pub(in crate::engine) fn lead(&mut self, now: Instant) {
        self.resume_changes(now);
        let is_quiesced = self.is_resting();
        let Some((leader, mut cx)) = self.leading() else { return };
        let cx = &mut cx;
        leader.sync_peers(cx, now);
        leader.advance_commit(cx);
        leader.advance_membership_change(cx, now);
        leader.sync_peers(cx, now);
        leader.start_read_round(cx, now, is_quiesced);
        leader.confirm_reads(cx);
        leader.drive_transfer(cx);
        leader.replicate(cx, now);
        self.announce_commit(now);
        let Some((leader, mut cx)) = self.leading() else { return };
        let cx = &mut cx;
        leader.drop_removed_peers(cx, now);
        if leader.has_removed_itself(cx) && !leader.transfer_before_leaving(cx, now) {
            self.step_down(now);
        }
    }
}
