//! Collection of effects: derives them from the state, and moves them into the driver's buffers.

use std::time::Instant;

use crate::engine::{Effects, Engine, Input, LogRead, Reply, RequestId, Role, SnapshotEffect};
use crate::message::{Body, Message};
use crate::monitoring::leadership::LeadershipEvent;
use crate::types::TypeConfig;

/// The [`Effects`] that steps have produced since the last collection. It owns no memory after a collection.
#[derive(Clone, Debug)]
pub(in crate::engine) struct Outbox<C: TypeConfig> {
    pub(in crate::engine) messages: Vec<(C::NodeId, Message<C>)>,
    pub(super) replies: Vec<(RequestId, Reply<C>)>,
    pub(super) reads: Vec<LogRead>,
    pub(in crate::engine) snapshots: Vec<SnapshotEffect<C>>,
    pub(super) leadership: Vec<LeadershipEvent>,
    pub(super) state_changed: bool,
}

impl<C: TypeConfig> Outbox<C> {
    pub(super) fn new() -> Self {
        let Effects { messages, replies, reads, snapshots, leadership, .. } = Effects::default();
        Self { messages, replies, reads, snapshots, leadership, state_changed: true }
    }
}

/// How much the next collection must derive. Each level includes the previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::engine) enum Dirty {
    Nothing,
    /// Only what the steps have already put into the outbox.
    Outbox,
    /// Entries to send, write, commit and apply.
    Replication,
    All,
}

impl Dirty {
    /// The lowest level after `input`. Its handler may raise it.
    #[inline]
    pub(super) fn after<C: TypeConfig>(input: &Input<C>) -> Self {
        match input {
            Input::Applied { .. } | Input::LeaderHostHeartbeat { .. } | Input::TimeOfDay { .. } => {
                Self::Nothing
            }
            Input::Persisted { .. } => Self::Outbox,
            Input::Write { .. }
            | Input::Receive {
                message:
                    Message {
                        body: Body::Append { .. } | Body::AppendResponse { .. } | Body::Commit { .. }, ..
                    },
                ..
            } => Self::Replication,
            _ => Self::All,
        }
    }
}

impl<C: TypeConfig> Engine<C> {
    /// Returns the work for all steps since the last call. The engine decides here what to commit, send,
    /// apply and purge.
    ///
    /// [`collect_effects`](Self::collect_effects) does the same without allocating.
    pub fn take_effects(&mut self, now: Instant) -> Effects<C> {
        // Time alone may have made something due.
        self.dirty = Dirty::All;
        let mut effects = Effects::default();
        self.collect_effects(now, &mut effects);
        effects
    }

    /// Like [`take_effects`](Self::take_effects), but appends to the lists of `effects`, and sets its other
    /// fields. The engine keeps no buffer, so one `Effects` can serve all engines of a thread. It derives
    /// nothing unless [`has_effects`](Self::has_effects).
    ///
    /// # Panics
    ///
    /// If `effects` still holds a `write` or an `apply`, which would be lost.
    pub fn collect_effects(&mut self, now: Instant, effects: &mut Effects<C>) {
        assert!(
            effects.write.is_none() && effects.apply.is_none(),
            "take `write` and `apply` out of the effects before collecting more"
        );
        if self.has_effects() {
            let before = self.before();
            self.lend_buffers(effects);
            self.clock.tick(now);
            if Dirty::Outbox < self.dirty && !self.failed {
                self.derive_effects(now, effects);
            }
            self.dirty = Dirty::Nothing;
            if !self.unconfirmed_peers.is_empty() {
                self.ask_unconfirmed_peers();
            }
            self.address_messages();
            self.check_step(now, before);
            self.check_now();
            move_items(&mut self.effects.reads, &mut effects.reads);
            move_items(&mut self.effects.snapshots, &mut effects.snapshots);
            move_items(&mut self.effects.leadership, &mut effects.leadership);
        }
        move_items(&mut self.effects.messages, &mut effects.messages);
        move_items(&mut self.effects.replies, &mut effects.replies);
        effects.state_changed = std::mem::take(&mut self.effects.state_changed);
    }

    /// Borrows the empty lists of `effects` until the next [`collect_effects`](Self::collect_effects), so
    /// that the steps in between allocate nothing for messages and replies.
    #[inline]
    pub fn lend_buffers(&mut self, effects: &mut Effects<C>) {
        lend(&mut effects.messages, &mut self.effects.messages);
        lend(&mut effects.replies, &mut self.effects.replies);
    }

    /// Whether there may be effects to collect, other than [`state_changed`](Effects::state_changed).
    pub fn has_effects(&self) -> bool {
        self.dirty != Dirty::Nothing
    }

    /// Marks the state as dirty after a write has become durable, if the node may now commit, apply or evict
    /// entries. Often the write only releases an acknowledgement.
    pub(super) fn mark_persisted(&mut self) {
        if !self.is_steady
            || self.may_dispatch()
            || self.config.tuning.tail_bytes_max < self.log.tail_bytes()
            || self.as_leader().is_some_and(|leader| leader.may_commit(&self.log))
        {
            self.dirty = self.dirty.max(Dirty::Replication);
        }
    }

    /// Whether no client waits for anything but a local write, and neither role nor membership is changing.
    fn only_replicates(&self) -> bool {
        let is_role_steady = match &self.role {
            Role::Follower(_) => self.removal.was_member,
            Role::PreCandidate(_) | Role::Candidate(_) => false,
            Role::Leader(leader) => {
                !leader.has_requests(self.log.membership())
                    && !self.is_witness()
                    && self.log.membership_at().log_id.index <= self.log.committed()
                    && leader.peers.values().all(|peer| peer.removal_deadline.is_none())
            }
        };
        is_role_steady && !self.has_requests()
    }

    /// Whether a local client waits for a leader or for the end of a membership change.
    pub(in crate::engine) fn has_requests(&self) -> bool {
        !(self.reads.is_empty()
            && self.forwarded.is_empty()
            && self.changes.is_empty()
            && self.repetitions.is_empty()
            && self.awaited_transfers.is_empty())
    }

    #[inline(never)]
    fn derive_all(&mut self, now: Instant) {
        // This may begin a read, and the second call may end one.
        self.resolve_repetitions(now);
        self.lead(now);
        self.forward_reads(now);
        self.forward_transfers(now);
        self.expire_forwarded(now);
        self.advance_drain();
        self.resolve_changes(now);
        self.resolve_repetitions(now);
        self.update_was_member();
        self.note_former_members(now);
        self.compact(now);
        self.is_steady = self.only_replicates() && !self.may_compact();
    }

    #[inline(always)]
    fn derive_effects(&mut self, now: Instant, effects: &mut Effects<C>) {
        if self.dirty == Dirty::All || !self.is_steady {
            self.derive_all(now);
        } else {
            debug_assert!(self.only_replicates(), "a step has not marked its changes as dirty");
            if let Some((leader, mut cx)) = self.leading() {
                leader.advance_commit(&mut cx);
                leader.replicate(&mut cx, now);
                self.announce_commit(now);
            }
        }
        self.observe_apply(now);
        if self.may_dispatch() {
            effects.apply = self.apply();
        }
        if self.writes.has_work(&self.log) {
            effects.write = self.writes.take(now, self.hard_state(), &mut self.log);
        }
        self.trim_log();
        self.schedule_duties(now);
    }
}

#[inline]
fn lend<T>(from: &mut Vec<T>, to: &mut Vec<T>) {
    if to.capacity() == 0 && from.is_empty() {
        move_buffer(from, to);
    }
}

/// Moves all items to the end of `to`, and leaves `from` without memory.
#[inline]
fn move_items<T>(from: &mut Vec<T>, to: &mut Vec<T>) {
    #[cold]
    fn append<T>(from: &mut Vec<T>, to: &mut Vec<T>) {
        to.append(&mut std::mem::take(from));
    }
    match (from.capacity(), to.capacity()) {
        (0, _) => {}
        (_, 0) => move_buffer(from, to),
        _ => append(from, to),
    }
}

/// `to` must own no memory. Forgetting it saves the call that a swap, or the drop in an assignment, would
/// cost.
#[inline]
fn move_buffer<T>(from: &mut Vec<T>, to: &mut Vec<T>) {
    debug_assert_eq!(to.capacity(), 0);
    std::mem::forget(std::mem::replace(to, std::mem::take(from)));
}
