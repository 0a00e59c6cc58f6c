//! What a leader is, and what it does with its own log: it appends and commits.

use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use crate::config::ValidConfig;
use crate::engine::election::transfer::{RefusedTransfer, Transfer};
use crate::engine::fingerprint::{Fingerprint, Fingerprinted, fingerprint};
use crate::engine::log::Log;
use crate::engine::log::clock::LogClock;
use crate::engine::membership::change::DeferredChange;
use crate::engine::quiesce::Checkpoint;
use crate::engine::read::LeaderRead;
use crate::engine::replication::forward::Received;
use crate::engine::replication::peers::Peers;
use crate::engine::replication::progress::{Progress, ProgressState};
use crate::engine::replication::tick::{Rounds, Standstill};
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

/// The state of a leader.
#[derive(Clone, Debug)]
pub(in crate::engine) struct Leader<C: TypeConfig> {
    /// What it knows of every other member, and of those that have just been removed.
    pub(in crate::engine) peers: Peers<C::NodeId>,
    /// The first entry of its term. Nothing before it is committed by counting.
    pub(in crate::engine) term_start: Index,
    /// The latest round of heartbeats.
    pub(in crate::engine) round: u64,
    /// When recent rounds began.
    pub(in crate::engine) rounds: Rounds,
    /// When leadership began.
    pub(in crate::engine) since: Instant,
    /// It was elected by a leadership transfer.
    pub(in crate::engine) is_by_transfer: bool,
    /// For how long a quorum has made nothing durable.
    pub(in crate::engine) standstill: Standstill,
    /// In the order of the rounds that they wait for.
    pub(in crate::engine) reads: VecDeque<LeaderRead<C>>,
    /// Somebody was asked to campaign in this term, whatever the voters have promised: there is no lease any more.
    pub(in crate::engine) lease_is_given_up: bool,
    pub(in crate::engine) transfer: Option<Transfer<C>>,
    /// What each peer was told last of a transfer that it has asked for: asked again, it is told the same.
    pub(in crate::engine) refused_transfers: BTreeMap<C::NodeId, RefusedTransfer<C>>,
    /// What peers have passed on.
    pub(in crate::engine) received: BTreeMap<C::NodeId, Received>,
    /// The membership entry that `peers` follows.
    pub(in crate::engine) peers_of: LogId,
    /// Offers of quiescence up to this round are void.
    pub(in crate::engine) woken_in: u64,
    pub(in crate::engine) checkpoint: Option<Checkpoint>,
    pub(in crate::engine) deferred_changes: Vec<DeferredChange<C>>,
}

fingerprint! { Leader<C> {
    value: term_start, round, is_by_transfer, lease_is_given_up, peers_of, woken_in;
    past: since;
    part: peers, rounds, standstill;
    parts: reads, transfer, checkpoint, deferred_changes;
    by_node: refused_transfers, received
} }

/// Who wants something of a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::engine) enum Asker<C: TypeConfig> {
    /// A client of this node.
    Here(RequestId),
    /// A client of a peer, which names the request so.
    Peer { peer: C::NodeId, id: u64 },
}

impl<C: TypeConfig> Fingerprinted<C> for Asker<C> {
    fn fingerprint(&self, to: &mut Fingerprint<'_, C>) {
        match self {
            Self::Here(request) => to.value(request),
            Self::Peer { peer, id } => {
                to.node(peer);
                to.value(id);
            }
        }
    }
}

/// What a leader works with. It is borrowed beside the leader, so that a function of [`Leader`] reaches both.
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
    next_number: &'a mut u64,
}

impl<C: TypeConfig> Context<'_, C> {
    #[inline]
    pub(in crate::engine) fn send(&mut self, to: C::NodeId, body: Body<C>) {
        self.effects.messages.push((to, Message::new(self.term, body)));
    }

    pub(in crate::engine) fn reply(&mut self, request: RequestId, reply: Reply<C>) {
        self.effects.replies.push((request, reply));
    }

    /// A name that nothing else has.
    pub(in crate::engine) fn number(&mut self) -> u64 {
        *self.next_number += 1;
        *self.next_number
    }

    /// The last entry that is known to be committed.
    pub(in crate::engine) fn commit(&self) -> LogId {
        self.log.log_id_at(self.log.committed()).expect("what is committed is in the log")
    }

    pub(in crate::engine) fn append_one(&mut self, payload: Payload<C>) -> LogId {
        self.append([payload]);
        self.log.last()
    }

    /// In batches of no more than one append has room for: whoever holds a view of an entry, a peer's queue, say, keeps
    /// its whole batch in memory.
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
            rounds: Rounds::default(),
            since: now,
            is_by_transfer: false,
            standstill: Standstill::new(now),
            reads: VecDeque::new(),
            lease_is_given_up: false,
            transfer: None,
            refused_transfers: BTreeMap::new(),
            received: BTreeMap::new(),
            peers_of: LogId::ZERO,
            woken_in: 0,
            checkpoint: None,
            deferred_changes: Vec::new(),
        }
    }

    /// The last entry that a quorum has durably, if each peer has what `matched` says. The leader's own disk counts like any
    /// other, and only if it is a voter: a quorum of others is enough (thesis 10.2.1).
    pub(in crate::engine) fn quorum_matched(
        &self,
        cx: &Context<'_, C>,
        matched: impl Fn(&Progress) -> Index,
    ) -> Index {
        cx.log.membership().quorum_value(|id| match self.peers.get(&id) {
            _ if id == cx.id => cx.log.stable(),
            // What it has acknowledged is gone, or out of reach.
            Some(progress) if progress.impostor.is_some() => 0,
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
        // Thesis 3.6.2: only entries of the leader's own term are committed by counting replicas; earlier ones are
        // committed with them.
        if cx.log.committed() < index && self.term_start <= index {
            cx.log.commit_to(index);
        }
    }
}

impl<C: TypeConfig> Engine<C> {
    /// The leader that this node is, with what it works with. `None` when it is none.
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
            next_number: &mut self.next_number,
        };
        Some((leader, context))
    }

    /// The leader that this node is, to look at.
    pub(in crate::engine) fn as_leader(&self) -> Option<&Leader<C>> {
        match &self.role {
            Role::Leader(leader) => Some(leader),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => None,
        }
    }

    pub(in crate::engine) fn become_leader(&mut self, now: Instant) {
        let Role::Candidate(campaign) = &self.role else { panic!("only a candidate can be elected") };
        let (begun, voters, predecessor) = (campaign.begun, campaign.granted.clone(), campaign.predecessor);
        self.counters.elections_won += 1;
        let term_start = self.log.last().index + 1;
        self.clock.catch_up(self.log.time());
        self.role = Role::Leader(Box::new(Leader::new(term_start, now)));
        self.effects.leadership.push(LeadershipEvent::Started { term: self.term, ready_at: term_start });
        self.timers.stop(Timer::Election);
        self.conclude_transfers(self.id);
        self.take_up_reads(now);
        if let Some((leader, mut cx)) = self.leading() {
            leader.is_by_transfer = predecessor.is_some();
            leader.follow_membership(&mut cx, now);
            // A vote is an answer to what was asked when the campaign had begun.
            for (_, progress) in leader.peers.iter_mut().filter(|(id, _)| voters.contains(id)) {
                progress.contact = Some(begun);
            }
            // Raft paper, section 8; thesis 6.4: what was inherited is committed by an entry of the own term.
            cx.append_one(Payload::Blank);
            leader.send_heartbeats(&mut cx, now, false);
            leader.relieve(&mut cx, predecessor);
        }
        self.schedule_tick(now);
        self.take_up_transfers(now);
    }

    /// Answers those who rely on this leadership, and returns what it has begun.
    pub(in crate::engine) fn end_leadership(&mut self) {
        let Role::Leader(leader) = std::mem::replace(&mut self.role, Role::Follower(None)) else { return };
        self.effects.leadership.push(LeadershipEvent::Stopped { term: self.term });
        self.timers.stop(Timer::Tick);
        // Peers no longer hold back a purge.
        self.dirty = Dirty::All;
        self.timers.stop(Timer::Commit);
        self.give_up_joining();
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
        self.take_back_reads(leader.reads);
    }

    pub(in crate::engine) fn on_write(&mut self, now: Instant, request: RequestId, commands: Commands<C>) {
        if let Some(leader) = self.requests_go_to() {
            return self.forward_write(now, request, commands, leader);
        }
        self.submit_write(Asker::Here(request), commands);
    }

    /// Appends commands of clients, if this node leads and may.
    pub(in crate::engine) fn append_commands(&mut self, commands: Commands<C>) -> WriteAnswer {
        let hold = self.write_hold();
        if let Some(WriteHold::Uncommitted { bytes }) = hold {
            return WriteAnswer::Busy { bytes, limit: self.config.uncommitted_bytes_max };
        }
        let Some((_, mut cx)) = self.leading().filter(|_| hold != Some(WriteHold::Transfer)) else {
            return WriteAnswer::NotLeader;
        };
        let (term, last) = (cx.term, cx.log.last().index);
        let holds = match commands.condition() {
            None => true,
            Some(Condition::Term(wanted)) => wanted == term,
            Some(Condition::NothingAfter(index)) => last <= index,
        };
        if !holds {
            return WriteAnswer::Outdated { term, last };
        }
        cx.counters.commands_appended += commands.len() as u64;
        cx.append(commands.into_payloads());
        WriteAnswer::Appended { first: LogId { term, index: last + 1 } }
    }

    /// Why writes should be kept back for the time being, if they should. A write that is stepped in nevertheless is
    /// answered with `NotLeader` during a transfer of leadership, and with `Busy` when there is no room.
    pub fn write_hold(&self) -> Option<WriteHold> {
        if self.transfer_target().is_some() || self.awaits_next_leader() || self.is_waking() {
            return Some(WriteHold::Transfer);
        }
        let first = self.log.membership_at();
        if first.log_id.index == 1 && !first.membership.goal().is_empty() {
            let takes_writes = self.as_leader().is_some() || self.requests_go_to().is_some();
            return takes_writes.then_some(WriteHold::Founding);
        }
        self.as_leader()?;
        if self.log.sizes().all() < self.config.uncommitted_bytes_max {
            return None;
        }
        let bytes = self.log.uncommitted_bytes();
        (self.config.uncommitted_bytes_max <= bytes).then_some(WriteHold::Uncommitted { bytes })
    }

    /// Everything that follows from the state of a leader, level by level rather than from single events. What it does from
    /// time to time is in [`tick`](Self::tick).
    pub(in crate::engine) fn lead(&mut self, now: Instant) {
        self.resume_changes(now);
        let is_resting = self.is_resting();
        let Some((leader, mut cx)) = self.leading() else { return };
        let cx = &mut cx;
        leader.follow_membership(cx, now);
        leader.advance_commit(cx);
        leader.advance_membership_change(cx, now);
        leader.follow_membership(cx, now);
        leader.start_read_round(cx, now, is_resting);
        leader.confirm_reads(cx);
        leader.drive_transfer(cx);
        leader.replicate(cx, now);
        self.announce_commit(now);
        let Some((leader, mut cx)) = self.leading() else { return };
        let cx = &mut cx;
        leader.drop_departed(cx, now);
        if leader.has_removed_itself(cx) && !leader.leave(cx, now) {
            self.step_down(now);
        }
    }
}
