//! The queue of writes. All commands of clients wait in it, and the worker takes as many as there is room for.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use crate::clock::Clock;
use crate::session::{Commands, SessionWrite};
use crate::sync::{Reasons, Signal, lock};
use crate::type_config::TypeConfig;

use super::responders::{Answer, Waiting};

/// All commands that were asked for and that the engine has not seen, in the order in which they came.
///
/// Only the worker takes commands out, and it hands them to the engine at once. So a caller cannot hold room that it does
/// not use. If its future is not polled, its command goes on all the same. If the future is dropped, its command leaves the
/// queue.
pub(crate) struct WriteQueue<C: TypeConfig> {
    state: Mutex<State<C>>,
    /// Bytes of commands that were taken and have no answer.
    under_way: AtomicU64,
    /// On a host, those of all its nodes.
    all_under_way: Option<Arc<AtomicU64>>,
    all_under_way_max: AtomicU64,
    signal: Arc<Signal>,
    clock: Arc<dyn Clock>,
}

struct State<C: TypeConfig> {
    groups: VecDeque<Group<C>>,
    /// Room for the commands of new groups. What one thread allocates and another one frees makes both wait for the
    /// allocator, so the worker gives back what it has emptied.
    room: Vec<Commands<C>>,
    /// The bytes of all commands in the queue.
    bytes: u64,
    /// How many commands have come so far. The next one gets this as its number.
    count: u64,
    /// A caller that does not want to wait has come since the worker last looked.
    has_impatient: bool,
    closed: bool,
}

/// Commands that came one after the other, at least one, and the callers that wait for them.
struct Group<C: TypeConfig> {
    commands: Commands<C>,
    waiting: Waiting<C>,
    bytes: u64,
    /// When the first of them came.
    since: Instant,
    asked: Asked,
}

/// Commands for the engine, at least one, and the callers that wait for them, in the same order.
pub(crate) struct Taken<C: TypeConfig> {
    pub(crate) commands: Commands<C>,
    pub(crate) writers: Vec<Waiting<C>>,
    /// When the first of them came.
    pub(crate) since: Instant,
    /// The queue is empty now, so its next command raises the signal.
    pub(crate) is_all: bool,
}

/// How the commands of a group were asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Asked {
    /// Each by a caller of its own.
    OneByOne,
    /// All by one caller, who waits until there is room.
    Together,
    /// All by one caller, who is refused at once if it would have to wait.
    AtOnce,
}

/// Why nothing was queued.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Refused {
    /// With these commands, this many bytes would be queued and under way.
    Busy { bytes: u64 },
    /// The node stops.
    Closed,
}

/// The memory that a write takes besides its command: its entry, its place in the queue, and the way back for its answer.
/// So a million empty commands count 256 MB, and not nothing.
pub(crate) const WRITE_OVERHEAD_BYTES: u64 = 256;

/// Each node of a host may use the host's budget divided by this, until all together hold twice the budget.
const RESERVES: u64 = 1024;

/// The bytes that a command counts against the limit.
pub(crate) fn write_bytes<C: TypeConfig>(command: &C::Command) -> u64 {
    C::command_bytes(command).saturating_add(WRITE_OVERHEAD_BYTES)
}

impl<C: TypeConfig> WriteQueue<C> {
    /// At most `under_way_max` bytes may be under way in all queues that have the same `all_under_way`. `signal` is raised when there is
    /// something to take.
    pub(crate) fn new(
        under_way_max: u64,
        all_under_way: Option<Arc<AtomicU64>>,
        signal: Arc<Signal>,
        clock: Arc<dyn Clock>,
    ) -> Arc<Self> {
        let state = State {
            groups: VecDeque::new(),
            room: Vec::new(),
            bytes: 0,
            count: 0,
            has_impatient: false,
            closed: false,
        };
        Arc::new(Self {
            state: Mutex::new(state),
            under_way: AtomicU64::new(0),
            all_under_way,
            all_under_way_max: under_way_max.into(),
            signal,
            clock,
        })
    }

    /// Changes how many bytes may be under way. What is already stays so.
    pub(crate) fn set_under_way_max(&self, bytes: u64) {
        self.all_under_way_max.store(bytes, Ordering::Relaxed);
    }

    /// Queues the command of one caller, which may belong to a session. `bytes` is its [`write_bytes`].
    pub(crate) fn push(
        self: &Arc<Self>,
        command: C::Command,
        write: Option<SessionWrite>,
        bytes: u64,
    ) -> Result<Answer<C>, Refused> {
        let mut state = lock(&self.state);
        let number = state.count;
        if let Some(last) = state.groups.back_mut()
            && last.asked == Asked::OneByOne
            && let Some(answer) = last.waiting.join(number)
        {
            last.commands.push(command, write);
            last.bytes += bytes;
            state.bytes += bytes;
            state.count += 1;
            return Ok(answer);
        }
        let mut commands = state.room.pop().unwrap_or_default();
        commands.push(command, write);
        self.push_group(state, commands, bytes, Asked::OneByOne)
    }

    /// Queues commands of one caller, at least one. `bytes` is the sum of their [`write_bytes`].
    pub(crate) fn push_many(
        self: &Arc<Self>,
        commands: Commands<C>,
        bytes: u64,
        asked: Asked,
    ) -> Result<Answer<C>, Refused> {
        let state = lock(&self.state);
        let before = state.bytes + self.under_way();
        let after = before.saturating_add(bytes);
        if asked == Asked::AtOnce
            && !state.closed
            && 0 < before
            && self.all_under_way_max.load(Ordering::Relaxed) < after
        {
            return Err(Refused::Busy { bytes: after });
        }
        self.push_group(state, commands, bytes, asked)
    }

    fn push_group(
        self: &Arc<Self>,
        mut state: MutexGuard<'_, State<C>>,
        commands: Commands<C>,
        bytes: u64,
        asked: Asked,
    ) -> Result<Answer<C>, Refused> {
        if state.closed {
            return Err(Refused::Closed);
        }
        let (waiting, answer) = Waiting::begin(self, state.count, commands.len());
        state.count += commands.len() as u64;
        state.bytes += bytes;
        // The first one in the queue wakes the worker, also for those behind it. When there is room again, the worker
        // looks by itself.
        state.has_impatient |= asked == Asked::AtOnce;
        let is_news = state.groups.is_empty() || state.has_impatient;
        state.groups.push_back(Group { commands, waiting, bytes, since: self.clock.now(), asked });
        drop(state);
        if is_news {
            self.signal.raise(Reasons::WRITES);
        }
        Ok(answer)
    }

    /// The caller of `count` commands from `number` on has gone. Those that are still in the queue leave it.
    pub(crate) fn leave(&self, number: u64, count: usize) {
        let mut state = lock(&self.state);
        let Some(at) = state.groups.partition_point(|group| group.waiting.number() <= number).checked_sub(1)
        else {
            return;
        };
        let group = &mut state.groups[at];
        let before = (number - group.waiting.number()) as usize;
        if group.commands.len() <= before {
            return;
        }
        let mut gone = group.split_off(before);
        let behind = gone.split_off(count);
        let is_empty = group.commands.is_empty();
        state.bytes -= gone.bytes;
        if !behind.commands.is_empty() {
            state.groups.insert(at + 1, behind);
        }
        let emptied = if is_empty { state.groups.remove(at) } else { None };
        drop(state);
        // Those behind it may have room now.
        self.signal.raise(Reasons::WRITES);
        drop((gone, emptied));
    }

    /// Takes groups of commands from the front, as long as there is room and neither `count_max` commands nor `bytes_max` bytes
    /// are reached. The last group may go beyond `count_max`, and the first command beyond `bytes_max`. Commands with a condition
    /// or a new schema version are taken alone.
    pub(crate) fn take(&self, count_max: usize, bytes_max: u64) -> Option<Taken<C>> {
        let mut state = lock(&self.state);
        if state.groups.len() != 1 || bytes_max.min(self.room()) < state.bytes {
            return self.take_several(state, count_max, bytes_max);
        }
        let mut group = state.groups.pop_front()?;
        (state.bytes, state.has_impatient) = (0, false);
        self.charge(&mut group);
        drop(state);
        Some(Taken {
            commands: group.commands,
            writers: vec![group.waiting],
            since: group.since,
            is_all: true,
        })
    }

    fn charge(&self, group: &mut Group<C>) {
        self.under_way.fetch_add(group.bytes, Ordering::AcqRel);
        if let Some(all) = &self.all_under_way {
            all.fetch_add(group.bytes, Ordering::AcqRel);
        }
        group.waiting.set_under_way(group.bytes);
    }

    fn take_several(
        &self,
        mut state: MutexGuard<'_, State<C>>,
        count_max: usize,
        bytes_max: u64,
    ) -> Option<Taken<C>> {
        let mut groups: Vec<Group<C>> = Vec::new();
        let (mut count, mut bytes_left) = (0, bytes_max);
        while count < count_max
            && let Some(first) = state.groups.front_mut()
        {
            let fitting = match self.takeable(first) {
                all if groups.is_empty() => first.count_within(bytes_left).clamp(all.min(first.least()), all),
                _ if first.commands.is_alone() => 0,
                all => first.count_within(bytes_left).min(all),
            };
            if fitting == 0 {
                break;
            }
            let behind = (fitting < first.commands.len()).then(|| first.split_off(fitting));
            let Some(mut group) = state.groups.pop_front() else { break };
            behind.into_iter().for_each(|behind| state.groups.push_front(behind));
            state.bytes -= group.bytes;
            bytes_left = bytes_left.saturating_sub(group.bytes);
            self.charge(&mut group);
            count += fitting;
            let is_alone = group.commands.is_alone();
            groups.push(group);
            if is_alone {
                break;
            }
        }
        let is_all = state.groups.is_empty();
        state.has_impatient &= !is_all;
        drop(state);
        let since = groups.first()?.since;
        if let [_] = groups[..] {
            let Group { commands, waiting, .. } = groups.pop()?;
            return Some(Taken { commands, writers: vec![waiting], since, is_all });
        }
        let mut commands = Commands::default();
        commands.reserve(count);
        let mut writers = Vec::with_capacity(groups.len());
        let mut room = Vec::new();
        for mut group in groups {
            commands.append(&mut group.commands);
            writers.push(group.waiting);
            if group.asked == Asked::OneByOne {
                room.push(group.commands);
            }
        }
        lock(&self.state).room = room;
        Some(Taken { commands, writers, since, is_all })
    }

    /// Takes out those who would have to wait now and do not want to. While there is room they have not: their turn is the next
    /// one. `is_held` says that nothing may be taken.
    pub(crate) fn take_impatient(&self, is_held: bool) -> Vec<Waiting<C>> {
        let mut state = lock(&self.state);
        if !is_held && self.has_room(&state) || !std::mem::take(&mut state.has_impatient) {
            return Vec::new();
        }
        let groups = std::mem::take(&mut state.groups);
        let (impatient, others) = groups.into_iter().partition(|group| group.asked == Asked::AtOnce);
        state.groups = others;
        let impatient: VecDeque<Group<C>> = impatient;
        state.bytes -= impatient.iter().map(|group| group.bytes).sum::<u64>();
        impatient.into_iter().map(|group| group.waiting).collect()
    }

    /// Whether there are commands to take, or callers to refuse. `is_held` says whether no commands may be taken now.
    pub(crate) fn has_work(&self, is_held: impl FnOnce() -> bool) -> bool {
        let state = lock(&self.state);
        state.has_impatient || self.has_room(&state) && !is_held()
    }

    /// Whether there is room for the first commands, if there are any.
    fn has_room(&self, state: &State<C>) -> bool {
        state.groups.front().is_some_and(|first| 0 < self.takeable(first))
    }

    /// Closes the queue, and takes out all callers in it.
    pub(crate) fn close(&self) -> impl Iterator<Item = Waiting<C>> + use<C> {
        let mut state = lock(&self.state);
        state.closed = true;
        state.bytes = 0;
        std::mem::take(&mut state.groups).into_iter().map(|group| group.waiting)
    }

    /// Bytes of commands that were taken and have no answer.
    pub(crate) fn under_way(&self) -> u64 {
        self.under_way.load(Ordering::Acquire)
    }

    /// How many commands of the first group there is room for. When nothing else of this node is under way, there is room for one,
    /// however large it is and whatever other nodes of the host have. So nobody waits for others, and each answer makes room for
    /// the next command.
    fn takeable(&self, first: &Group<C>) -> usize {
        match first.count_within(self.room()) {
            0 if self.under_way() == 0 => first.least(),
            count => count,
        }
    }

    /// How many bytes this node may have in flight. On a host it may use half of what the other nodes leave, so a hung group
    /// never exhausts the budget, and at least a small reserve, so many hung groups do not either.
    pub(crate) fn share(&self) -> u64 {
        let (own, max) = (self.under_way(), self.all_under_way_max.load(Ordering::Relaxed));
        self.all_under_way.as_ref().map_or(max, |all| {
            let others = all.load(Ordering::Acquire).saturating_sub(own);
            let reserve = (max / RESERVES).min(max.saturating_mul(2).saturating_sub(others));
            (max.saturating_sub(others) / 2).max(reserve)
        })
    }

    fn room(&self) -> u64 {
        self.share().saturating_sub(self.under_way())
    }

    pub(crate) fn is_empty(&self) -> bool {
        lock(&self.state).groups.is_empty()
    }

    /// Frees unused buffers.
    pub(crate) fn shrink(&self) {
        let mut state = lock(&self.state);
        state.groups.shrink_to_fit();
        state.room = Vec::new();
    }

    /// Commands that were taken have their answers.
    pub(crate) fn answered(&self, bytes: u64) {
        self.under_way.fetch_sub(bytes, Ordering::AcqRel);
        if let Some(all) = &self.all_under_way {
            all.fetch_sub(bytes, Ordering::AcqRel);
        }
    }

    /// How many commands wait because there is no room for the first of them.
    pub(crate) fn waiting(&self) -> u64 {
        let state = lock(&self.state);
        if self.has_room(&state) {
            0
        } else {
            state.groups.iter().map(|group| group.commands.len() as u64).sum()
        }
    }
}

impl<C: TypeConfig> Group<C> {
    /// How many of its commands fit into `room`. Commands that one caller has sent together stay together.
    fn count_within(&self, room: u64) -> usize {
        if self.bytes <= room {
            return self.commands.len();
        }
        if self.asked != Asked::OneByOne {
            return 0;
        }
        let mut bytes = 0;
        let fits = |command: &&C::Command| {
            bytes += write_bytes::<C>(command);
            bytes <= room
        };
        self.commands.iter().take_while(fits).count()
    }

    /// How many of its commands can be taken at least.
    fn least(&self) -> usize {
        if self.asked == Asked::OneByOne { 1 } else { self.commands.len() }
    }

    /// Cuts off those behind the first `count`.
    fn split_off(&mut self, count: usize) -> Self {
        let commands = self.commands.split_off(count.min(self.commands.len()));
        let bytes = commands.iter().map(write_bytes::<C>).sum();
        self.bytes -= bytes;
        let waiting = self.waiting.split_off(self.commands.len());
        Self { commands, waiting, bytes, since: self.since, asked: self.asked }
    }
}

#[cfg(test)]
pub(crate) mod tests;
