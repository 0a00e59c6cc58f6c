//! The leader's state, the start and end of a leadership, and the work that follows from that state.
//!
//! Modules such as `replication`, `read` and `membership` add their own methods to [`Leader`]. These reach
//! the remainder of the engine through a [`Context`].

mod contact;
pub(in crate::engine) mod presence;
mod rounds;
mod tick;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Deref;
use std::time::Instant;

use crate::config::ValidConfig;
use crate::engine::features::clock::LogClock;
use crate::engine::features::condition::View;
use crate::engine::features::policy::ApplyDelay;
use crate::engine::features::quiesce::Checkpoint;
use crate::engine::fingerprint::{Fingerprint, Fingerprinted, fingerprint};
use crate::engine::protocol::election::transfer::{RejectedTransfer, Transfer};
use crate::engine::protocol::forward::arrivals::Arrivals;
use crate::engine::protocol::log::Log;
use crate::engine::protocol::membership::change::DeferredChange;
use crate::engine::protocol::membership::lossy::CodecGate;
use crate::engine::protocol::progress::peers::Peers;
use crate::engine::protocol::progress::{Progress, ProgressState};
use crate::engine::protocol::read::LeaderRead;
use crate::engine::protocol::read::inherited::Inherited;
use crate::engine::protocol::snapshot::Snapshots;
use crate::engine::timer::Timer;
use crate::engine::{Dirty, Engine, Outbox, Reply, RequestId, Role, SnapshotEffect};
use crate::entries::NewEntries;
use crate::message::{Body, Message};
use crate::monitoring::leadership::LeadershipEvent;
use crate::monitoring::metrics::Counters;
use crate::types::prefetch::{Depth, prefetch};
use crate::types::{Commands, Entry, Index, LogId, Membership, Payload, Term, TypeConfig};

use rounds::RoundTimes;

/// The state that exists only while a node leads.
#[derive(Clone, Debug)]
pub(in crate::engine) struct Leader<C: TypeConfig> {
    /// The progress of every other member, and of recently removed nodes.
    pub(in crate::engine) peers: Peers<C::NodeId>,
    /// The index of the first entry of this term. Earlier entries are never committed by counting replicas.
    term_start: Index,
    /// The number of the latest heartbeat round.
    pub(in crate::engine) round: u64,
    /// When recent heartbeat rounds were sent.
    pub(super) rounds: RoundTimes,
    /// When this leadership began, or its timeouts were last reconfigured.
    pub(in crate::engine) since: Instant,
    pub(super) inherited: Inherited,
    /// Reads that await confirmation, in the order of their heartbeat rounds.
    pub(super) reads: VecDeque<LeaderRead<C>>,
    /// `TimeoutNow` was sent in this term. That election overrides the voters' promises, so the lease is
    /// void.
    is_lease_revoked: bool,
    pub(in crate::engine) transfer: Option<Transfer<C>>,
    /// The latest rejected transfer request of each peer.
    pub(super) rejected_transfers: BTreeMap<C::NodeId, RejectedTransfer<C>>,
    /// Deduplicates and orders the requests that peers forward.
    pub(super) arrivals: BTreeMap<C::NodeId, Arrivals<C>>,
    /// The membership entry from which `peers` was built.
    pub(super) peers_membership: LogId,
    /// The heartbeat round at the latest wake-up. Quiesce requests up to this round are void.
    pub(in crate::engine) woken_in: u64,
    /// When it last appended an entry for a reader of log time.
    pub(super) stamped_at: Option<Instant>,
    pub(in crate::engine) checkpoint: Option<Checkpoint>,
    pub(in crate::engine) deferred_changes: Vec<DeferredChange<C>>,
}

fingerprint! { Leader<C> {
    value: term_start, round, is_lease_revoked, peers_membership, woken_in, inherited;
    past: since;
    part: peers, rounds;
    parts: reads, transfer, checkpoint, deferred_changes;
    by_node: rejected_transfers, arrivals;
    // No model reads log time.
    nothing: stamped_at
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
    pub(super) id: C::NodeId,
    pub(super) term: Term,
    pub(super) config: &'a ValidConfig,
    pub(super) log: LeaderLog<'a, C>,
    clock: &'a LogClock<C>,
    pub(super) apply_delay: &'a ApplyDelay,
    pub(super) snapshots: &'a Snapshots<C>,
    pub(super) has_diverged: bool,
    pub(super) rations_catch_up: bool,
    pub(super) counters: &'a mut Counters,
    pub(super) effects: &'a mut Outbox<C>,
    pub(super) codecs: &'a mut CodecGate<C>,
    last_id: &'a mut u64,
}

/// The log of a leader. It changes only through [`Context::append`] and [`Context::commit_to`], so no method
/// of [`Leader`] can overwrite or delete an entry (Leader Append-Only).
pub(super) struct LeaderLog<'a, C: TypeConfig>(&'a mut Log<C>);

impl<C: TypeConfig> Deref for LeaderLog<'_, C> {
    type Target = Log<C>;

    #[inline(always)]
    fn deref(&self) -> &Log<C> {
        self.0
    }
}

impl<C: TypeConfig> Context<'_, C> {
    #[inline]
    pub(super) fn send(&mut self, to: C::NodeId, body: Body<C>) {
        self.effects.messages.push((to, Message::new(self.term, body)));
    }

    pub(super) fn reply(&mut self, request: RequestId, reply: Reply<C>) {
        self.effects.replies.push((request, reply));
    }

    /// Allocates a unique id.
    pub(super) fn next_id(&mut self) -> u64 {
        *self.last_id += 1;
        *self.last_id
    }

    /// The last committed entry.
    pub(super) fn commit(&self) -> LogId {
        self.log.log_id_at(self.log.committed()).expect("the commit index is in the log")
    }

    /// The caller must have evidence that `index` is committed: from a quorum, or from an earlier leader.
    #[inline]
    pub(super) fn commit_to(&mut self, index: Index) {
        self.log.0.commit_to(index);
    }

    pub(super) fn clock_epoch(&self) -> Term {
        self.clock.epoch()
    }

    pub(super) fn append_one(&mut self, payload: Payload<C>) -> LogId {
        let log_id = LogId { term: self.term, index: self.log.last().index + 1 };
        self.log.0.append(vec![Entry { log_id, time: self.clock.time(), payload }].into());
        log_id
    }

    /// Appends commands in batches of at most `append_bytes_max`. A reference to one entry, say from a peer's
    /// send queue, keeps its whole batch in memory.
    pub(super) fn append(&mut self, commands: Commands<C>) {
        let (term, first, time) = (self.term, self.log.last().index + 1, self.clock.time());
        let (count, bytes_max) = (commands.len(), self.config.tuning.append_bytes_max);
        let is_measured = commands.is_measured();
        let mut batch = NewEntries::recording_sizes_if(is_measured, count);
        commands.for_each_payload(|position, payload, bytes| {
            if bytes_max < batch.bytes() + bytes && !batch.is_empty() {
                let next = NewEntries::recording_sizes_if(is_measured, count - position);
                let full = std::mem::replace(&mut batch, next);
                self.log.0.append(full.into());
            }
            batch.push_next(
                Entry { log_id: LogId { term, index: first + position as u64 }, time, payload },
                bytes,
            );
        });
        self.log.0.append(batch.into());
    }
}

impl<C: TypeConfig> Leader<C> {
    fn new(term_start: Index, now: Instant, inherited: Inherited) -> Self {
        Self {
            peers: Peers::new(),
            term_start,
            round: 0,
            rounds: RoundTimes::default(),
            since: now,
            inherited,
            reads: VecDeque::new(),
            is_lease_revoked: false,
            transfer: None,
            rejected_transfers: BTreeMap::new(),
            arrivals: BTreeMap::new(),
            peers_membership: LogId::ZERO,
            woken_in: 0,
            stamped_at: None,
            checkpoint: None,
            deferred_changes: Vec::new(),
        }
    }

    pub(in crate::engine) fn term_start(&self) -> Index {
        self.term_start
    }

    pub(super) fn is_lease_revoked(&self) -> bool {
        self.is_lease_revoked
    }

    /// Voids the lease for the remainder of the term.
    pub(super) fn revoke_lease(&mut self) {
        self.is_lease_revoked = true;
    }

    #[inline(always)]
    pub(super) fn prefetch(&self, depth: Depth) {
        match depth {
            Depth::One => prefetch(self),
            Depth::Two => {
                self.peers.iter().for_each(|(_, progress)| prefetch(progress));
                self.rounds.prefetch();
            }
            Depth::Three => self.peers.values().for_each(Progress::prefetch),
        }
    }

    #[inline]
    pub(super) fn view<'a>(&'a self, cx: &'a Context<'_, C>, now: Instant) -> View<'a, C> {
        View { id: cx.id, leader: self, config: cx.config, log: &cx.log, now }
    }

    /// Whether a read, a transfer or a step of a membership change is pending.
    pub(in crate::engine) fn has_requests(&self, membership: &Membership<C>) -> bool {
        let is_changing =
            membership.is_joint() || !membership.goal().is_empty() || !self.deferred_changes.is_empty();
        is_changing || !self.reads.is_empty() || self.transfer.is_some()
    }
}

impl<C: TypeConfig> Engine<C> {
    /// The leader state and its context, if this node is the leader.
    pub(super) fn leading(&mut self) -> Option<(&mut Leader<C>, Context<'_, C>)> {
        let Role::Leader(leader) = &mut self.role else { return None };
        let context = Context {
            id: self.id,
            term: self.term,
            config: &self.config,
            log: LeaderLog(&mut self.log),
            clock: &self.clock,
            apply_delay: self.policy.apply_delay(),
            snapshots: &self.snapshots,
            has_diverged: self.diverged_at.is_some(),
            rations_catch_up: self.rations_catch_up,
            counters: &mut self.counters,
            effects: &mut self.effects,
            codecs: &mut self.codecs,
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

    /// This node's knowledge of its peers, if it leads.
    #[inline]
    pub(in crate::engine) fn view(&self, now: Instant) -> Option<View<'_, C>> {
        Some(View { id: self.id, leader: self.as_leader()?, config: &self.config, log: &self.log, now })
    }

    pub(super) fn become_leader(&mut self, now: Instant) {
        let Role::Candidate(campaign) = &self.role else { panic!("only a candidate can be elected") };
        let (started_at, voters, predecessor) =
            (campaign.started_at, campaign.granted.clone(), campaign.predecessor);
        self.counters.elections_won += 1;
        self.end_contradiction();
        let term_start = self.log.last().index + 1;
        self.clock.lead(self.id, self.term, self.log.last().term, self.log.membership());
        let inherited = self.inherit();
        self.role = Role::Leader(Box::new(Leader::new(term_start, now, inherited)));
        self.store_clock();
        let is_stand_in = self.pause_yields_at.take().is_some() && predecessor.is_none();
        self.policy.on_elected(now, predecessor, is_stand_in);
        self.inherit_needed_entries(now);
        self.effects.leadership.push(LeadershipEvent::Started { term: self.term, ready_at: term_start });
        self.timers.stop(Timer::Election);
        self.timers.stop(Timer::Tick);
        self.resolve_transfers(self.id);
        self.adopt_reads(now);
        if let Some((leader, mut cx)) = self.leading() {
            leader.sync_peers(&mut cx, now);
            // A vote proves that the voter was alive when the campaign started.
            for (_, progress) in leader.peers.iter_mut().filter(|(id, _)| voters.contains(id)) {
                progress.liveness.contact = Some(started_at);
            }
            // Committing a no-op entry of this term commits the inherited entries (Raft paper, section 8;
            // thesis 6.4).
            cx.append_one(Payload::Blank);
            // A predecessor that is shutting down stops at the first heartbeat.
            leader.ask_for_inherited(&mut cx);
            leader.send_heartbeats(&mut cx, now, false);
            leader.notify_predecessor(&mut cx, predecessor);
        }
        self.schedule_tick(now);
        self.resume_transfers(now);
    }

    /// Ends the leadership: fails or requeues the pending requests, and cancels snapshot transfers.
    pub(super) fn end_leadership(&mut self) {
        let Role::Leader(leader) = std::mem::replace(&mut self.role, Role::Follower(None)) else { return };
        self.effects.leadership.push(LeadershipEvent::Stopped { term: self.term });
        self.timers.stop(Timer::Tick);
        // Peers no longer delay a purge.
        self.dirty = Dirty::All;
        self.timers.stop(Timer::Commit);
        self.final_commit = leader.final_commit(self.term, &self.log);
        self.abort_join();
        self.reset_schema_gate();
        self.reject_changes(leader.deferred_changes);
        self.reject_held(leader.arrivals);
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

    /// Does all work that follows from the leader's state. It is level-triggered, so no event handler has to
    /// request it. Periodic work is in [`tick`](Self::tick).
    pub(super) fn lead(&mut self, now: Instant) {
        self.resume_changes(now);
        self.prepare_first_snapshots(now);
        // This transfer holds writes, and so does not wait for the next tick.
        if self.is_witness() {
            self.reconsider(now, None);
        }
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
