//! A worker's slab of replicas, and the schedule of visits to them.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::{Duration, Instant};

use crate::driver::replica::{Replica, earliest};
use crate::driver::round::Round;
use crate::driver::shared::Shared;
use crate::driver::shared::task::guarded;
use crate::error::Fatal;
use crate::message::{Body, Message};
use crate::types::prefetch::{Depth, prefetch};
use crate::types::{GroupId, TypeConfig};

use super::group_map::GroupMap;

/// A replica is [settled](Replica::settle) once it has been quiesced, or had no visit, for a whole interval.
const SWEEP_INTERVAL: Duration = Duration::from_millis(500);

/// Each sweep shrinks the message buffer to this capacity.
const KEPT_MESSAGES_MAX: usize = 64;

/// Fewer replicas stay in the CPU cache anyway.
const PREFETCHED_SLOTS_MIN: usize = 64;

/// How many visits ahead a replica is prefetched. Each [`Depth`] follows one visit later.
const REPLICA_LEAD: usize = 4;

/// How many visits ahead a slot is prefetched, so that its pointer to the replica is cached in time.
const SLOT_LEAD: usize = REPLICA_LEAD + 2;

#[derive(Default)]
pub(super) struct Slots<C: TypeConfig> {
    slots: Vec<Slot<C>>,
    free: Vec<usize>,
    groups: GroupMap<Address<C>>,
    /// The slots to visit in this round.
    due: Vec<usize>,
    /// How many of them have been visited.
    visited: usize,
    /// This round's messages, linked into one list per slot.
    envelopes: Vec<Envelope<C>>,
    /// A deadline that moves later keeps its earlier timer, so most visits change nothing here. A timer that
    /// its slot no longer names is cancelled, and is never at the top.
    timers: BinaryHeap<Reverse<(Instant, usize)>>,
    /// The slots that have been visited since they were last settled.
    unsettled: Vec<usize>,
    next_sweep: Option<Instant>,
}

#[derive(Default)]
struct Slot<C: TypeConfig> {
    replica: Option<Box<Replica<C>>>,
    /// The positions of its first and last message in `Slots::envelopes`.
    envelopes: Option<(u32, u32)>,
    deadline: Option<Instant>,
    timer: Option<Instant>,
    /// A timer that an earlier one has replaced. It stays set, because it is usually needed again.
    later_timer: Option<Instant>,
    is_due: bool,
    is_signalled: bool,
    /// Whether a visit since the previous sweep has left it awake.
    was_active: bool,
    is_unsettled: bool,
}

/// A node and its slot.
type Address<C> = (<C as TypeConfig>::NodeId, usize);

struct Envelope<C: TypeConfig> {
    /// The sender and its message.
    content: Option<(C::NodeId, Message<C>)>,
    next: Option<u32>,
}

impl<C: TypeConfig> Slots<C> {
    pub(super) fn is_empty(&self) -> bool {
        self.slots.len() == self.free.len()
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = &Shared<C>> {
        self.slots.iter().filter_map(|slot| Some(&**slot.replica.as_ref()?.shared()))
    }

    /// The visits left in this round.
    pub(super) fn due(&self) -> usize {
        self.due.len() - self.visited
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        earliest(self.timers.peek().map(|Reverse((at, _))| *at), self.next_sweep)
    }

    pub(super) fn insert(&mut self, replica: Box<Replica<C>>) {
        let index = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Slot::default());
            self.slots.len() - 1
        });
        replica.shared().signal.bind(index);
        self.groups.extend(replica.group().map(|group| (group, (replica.shared().id, index))));
        self.slots[index].replica = Some(replica);
        self.signal(index);
    }

    pub(super) fn signal(&mut self, index: usize) {
        if index < self.slots.len() {
            self.schedule(index).is_signalled = true;
        }
    }

    fn schedule(&mut self, index: usize) -> &mut Slot<C> {
        let slot = &mut self.slots[index];
        if !std::mem::replace(&mut slot.is_due, true) {
            self.due.push(index);
        }
        slot
    }

    /// Queues a message for this round's visit to its recipient, or drops it if that node does not run here.
    /// Calls `missed` if it drops one of a leader or candidate.
    #[inline]
    pub(super) fn route(&mut self, message: Message<C>, missed: impl FnOnce(GroupId)) {
        let Some(route) = message.route else { return };
        let found = self.groups.get(&message.recipient.group);
        // A restored node may have another id than the member that its ancestor calls on this host.
        let fences = |index: usize| {
            self.slots[index].replica.as_ref().is_some_and(|it| it.fences(message.recipient.cluster))
        };
        let Some(&(_, index)) = found.filter(|(id, index)| *id == route.to || fences(*index)) else {
            if message.body.is_from_leader_or_candidate() {
                missed(message.recipient.group);
            }
            return;
        };
        let at = u32::try_from(self.envelopes.len()).expect("a round has fewer than 2^32 messages");
        self.envelopes.push(Envelope { content: Some((route.from, message)), next: None });
        let (_, last) = self.schedule(index).envelopes.get_or_insert((at, at));
        let previous = std::mem::replace(last, at);
        if previous != at {
            self.envelopes[previous as usize].next = Some(at);
        }
    }

    /// Schedules the slots whose deadlines have passed.
    pub(super) fn expire(&mut self, round: &mut Round<C>) {
        while let Some(&Reverse((at, index))) = self.timers.peek() {
            let is_cancelled = self.slots[index].timer != Some(at);
            if round.started < at && !is_cancelled {
                break;
            }
            self.timers.pop();
            if is_cancelled {
                continue;
            }
            self.slots[index].timer = self.slots[index].later_timer.take();
            if self.slots[index].deadline.is_some_and(|deadline| deadline <= round.started) {
                self.schedule(index);
            } else {
                self.arm(index);
            }
        }
        if self.next_sweep.is_some_and(|at| at <= round.started) {
            self.sweep(round);
        }
    }

    #[inline(always)]
    fn arm(&mut self, index: usize) {
        let slot = &self.slots[index];
        if let Some(deadline) = slot.deadline
            && slot.timer.is_none_or(|timer| deadline < timer)
        {
            self.set_timer(index, deadline);
        }
    }

    #[inline(never)]
    fn set_timer(&mut self, index: usize, deadline: Instant) {
        let slot = &mut self.slots[index];
        slot.later_timer = slot.later_timer.or(slot.timer.replace(deadline));
        self.timers.push(Reverse((deadline, index)));
    }

    fn sweep(&mut self, round: &mut Round<C>) {
        self.unsettled.retain(|index| {
            let slot = &mut self.slots[*index];
            slot.is_unsettled = std::mem::take(&mut slot.was_active);
            if !slot.is_unsettled
                && let Some(replica) = &mut slot.replica
            {
                replica.settle(round);
            }
            slot.is_unsettled
        });
        self.envelopes.shrink_to(KEPT_MESSAGES_MAX);
        self.timers.shrink_to(2 * self.timers.len());
        self.next_sweep = (!self.unsettled.is_empty()).then(|| round.now + SWEEP_INTERVAL);
    }

    /// Makes up to `visits_max` of this round's visits.
    pub(super) fn visit_due(&mut self, round: &mut Round<C>, visits_max: usize) {
        for _ in 0..visits_max {
            if PREFETCHED_SLOTS_MIN <= self.slots.len() {
                self.prefetch(round);
            }
            let Some(&index) = self.due.get(self.visited) else { break };
            self.visited += 1;
            self.visit(index, round);
        }
        if self.due() == 0 {
            self.due.clear();
            self.visited = 0;
            self.envelopes.clear();
        }
    }

    /// Advances the pipeline of prefetches by one visit. The nearer a visit is, the deeper its pointers are
    /// followed.
    #[inline(never)]
    fn prefetch(&self, round: &mut Round<C>) {
        let due = &self.due[self.visited..];
        let slot = |visits_ahead: usize| due.get(visits_ahead).map(|index| &self.slots[*index]);
        slot(SLOT_LEAD).into_iter().for_each(prefetch);
        if let Some(replica) = slot(REPLICA_LEAD).and_then(|slot| slot.replica.as_deref()) {
            round.upcoming.begin(replica);
        }
        self.prefetch_slot(slot(REPLICA_LEAD - 1), Depth::One);
        self.prefetch_slot(slot(REPLICA_LEAD - 2), Depth::Two);
        self.prefetch_slot(slot(REPLICA_LEAD - 3), Depth::Three);
    }

    /// Prefetches the slot's replica, and the entries that it receives.
    #[inline(always)]
    fn prefetch_slot(&self, slot: Option<&Slot<C>>, depth: Depth) {
        let Some(Slot { replica: Some(replica), envelopes, is_signalled, .. }) = slot else { return };
        replica.prefetch(depth, *is_signalled);
        if let Some((first, _)) = envelopes
            && let Some((_, message)) = &self.envelopes[*first as usize].content
            && let Body::Append { entries, .. } = &message.body
        {
            entries.prefetch(depth);
        }
    }

    fn visit(&mut self, index: usize, round: &mut Round<C>) {
        let slot = &mut self.slots[index];
        slot.is_due = false;
        let (is_signalled, mut next) =
            (std::mem::take(&mut slot.is_signalled), slot.envelopes.take().map(|(first, _)| first));
        let Some(replica) = &mut slot.replica else { return };
        let messages = std::iter::from_fn(|| {
            let envelope = &mut self.envelopes[next? as usize];
            next = envelope.next;
            envelope.content.take()
        });
        slot.deadline = match guarded(|| replica.visit(round, is_signalled, messages)) {
            Ok(Ok(deadline)) => deadline,
            Ok(Err(reason)) => return self.remove(index, round, *reason, false),
            Err(panic) => return self.remove(index, round, *panic, true),
        };
        // A caller that polls the metrics of a quiesced replica must not keep its buffers alive.
        slot.was_active |= !replica.is_quiesced();
        if !std::mem::replace(&mut slot.is_unsettled, true) {
            self.unsettled.push(index);
            self.next_sweep.get_or_insert_with(|| round.now + SWEEP_INTERVAL);
        }
        self.arm(index);
    }

    #[cold]
    fn remove(&mut self, index: usize, round: &mut Round<C>, reason: Fatal, was_interrupted: bool) {
        let slot = &mut self.slots[index];
        let Some(replica) = slot.replica.take() else { return };
        slot.deadline = None;
        if let Some(group) = replica.group()
            && self.groups.get(&group).is_some_and(|(_, routed)| *routed == index)
        {
            self.groups.remove(&group);
        }
        self.free.push(index);
        replica.stop(round, reason, was_interrupted);
    }

    pub(super) fn remove_all(&mut self, round: &mut Round<C>, reason: &Fatal) {
        (0..self.slots.len()).for_each(|index| self.remove(index, round, reason.clone(), true));
        // Clear the timers too: the panic may have come from the runtime's timer.
        *self = Self::default();
    }
}
