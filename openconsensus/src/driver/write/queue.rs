//! The queue of client writes. The worker takes commands from it as the limit on in-flight bytes and the
//! [`Limit`] allow.

mod chunk;
mod control;

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use futures::channel::oneshot;

use crate::config::WRITE_OVERHEAD_BYTES;
use crate::driver::write::load_control::{Calls, Overload};
use crate::error::WriteError;
use crate::sync::clock::Clock;
use crate::sync::{Reasons, Signal, lock};
use crate::types::{Commands, Condition, LogId, SessionWrite, Term, TypeConfig};

use super::load::Load;
use super::responders::{Responder, Responders, ResponseHandle};
use super::window::{FLOOR, Limit};

use super::responders::Outcome;
use crate::engine::driving::pending::Unclaimed;
pub(crate) use chunk::EnqueueMode;
use chunk::{Chunk, Tally};

/// The commands that have not reached the engine yet, in arrival order.
///
/// Only the worker takes commands out, and it passes them to the engine at once, so a caller cannot hold
/// capacity that it does not use. A write proceeds even if its future is not polled. Dropping the future
/// removes the command from the queue.
pub(crate) struct WriteQueue<C: TypeConfig> {
    state: Mutex<State<C>>,
    /// The bytes of the commands that have been taken and have no response yet.
    in_flight: AtomicU64,
    /// How many of all taken commands are no longer in flight.
    completed: AtomicU64,
    /// How many calls those were.
    completed_calls: AtomicU64,
    /// On a host, the sum over all its nodes.
    host_in_flight: Option<Arc<AtomicU64>>,
    in_flight_max: AtomicU64,
    signal: Arc<Signal>,
    clock: Arc<dyn Clock>,
    /// The applier adds to it while forwarded writes await the leader's response.
    pub(crate) unclaimed: Mutex<Unclaimed<Outcome<C>>>,
}

struct State<C: TypeConfig> {
    chunks: VecDeque<Chunk<C>>,
    /// Empty buffers for new chunks. Freeing memory that another thread allocated causes allocator
    /// contention, so the worker returns the buffers that it has emptied.
    spare_buffers: Vec<Commands<C>>,
    /// All commands in the queue.
    queued: Tally,
    /// How many commands were ever taken.
    taken: u64,
    /// Counts the calls that are abandoned during an overload.
    calls: Calls,
    /// When the latest of them was.
    abandoned_at: Option<Instant>,
    /// The latest [`Limit`], and how many of its own writes this node may therefore have in flight.
    limit: Load,
    window: Load,
    overload: Option<Box<Overload>>,
    /// The sequence number of the next command.
    next_seq: u64,
    /// The queue may hold an [`EnqueueMode::TryBatch`] chunk, which the worker must either take or reject.
    has_try_writes: bool,
    /// The signal is raised after this many more calls.
    expected_calls: u64,
    closed: bool,
}

/// One or more commands for the engine, and their responders in the same order.
pub(crate) struct Taken<C: TypeConfig> {
    pub(crate) commands: Commands<C>,
    pub(crate) responders: Responders<C>,
    pub(crate) callers: u64,
    /// When the first command was queued.
    pub(crate) since: Instant,
    /// The queue is empty now, so its next command raises the signal.
    pub(crate) is_drained: bool,
    /// The load is more than light, so the window should time these writes.
    pub(crate) is_timed: bool,
}

/// Why nothing was queued.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum EnqueueError {
    Busy(Busy),
    /// The node is stopping.
    Closed,
}

/// The node admits `limit` bytes at present, and the queued and in-flight writes amount to `bytes`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Busy {
    bytes: u64,
    limit: u64,
}

impl<C: TypeConfig> From<Busy> for WriteError<C> {
    fn from(Busy { bytes, limit }: Busy) -> Self {
        Self::Busy { bytes, limit }
    }
}

/// A window is submitted in this many parts. As one message it would complete at once, and the links would
/// idle until the next.
const PARTS: u64 = 8;

/// Each node of a host may use the host's budget divided by this, until all together hold twice the budget.
const RESERVE_DIVISOR: u64 = 1024;

/// The bytes that a command of this size counts against the limit.
#[inline]
pub(crate) fn write_bytes(command_bytes: u64) -> u64 {
    command_bytes.saturating_add(WRITE_OVERHEAD_BYTES)
}

impl<C: TypeConfig> WriteQueue<C> {
    /// `in_flight_max` limits the sum over all queues that share `host_in_flight`. `signal` is raised when
    /// there are commands to take.
    pub(crate) fn new(
        in_flight_max: u64,
        host_in_flight: Option<Arc<AtomicU64>>,
        signal: Arc<Signal>,
        clock: Arc<dyn Clock>,
    ) -> Arc<Self> {
        let state = State {
            chunks: VecDeque::new(),
            spare_buffers: Vec::new(),
            queued: Tally::default(),
            taken: 0,
            calls: Calls::default(),
            abandoned_at: None,
            window: FLOOR,
            limit: FLOOR,
            overload: None,
            next_seq: 0,
            has_try_writes: false,
            expected_calls: 0,
            closed: false,
        };
        Arc::new(Self {
            state: Mutex::new(state),
            in_flight: AtomicU64::new(0),
            completed: AtomicU64::new(0),
            completed_calls: AtomicU64::new(0),
            host_in_flight,
            in_flight_max: in_flight_max.into(),
            signal,
            clock,
            unclaimed: Mutex::new(Unclaimed::new()),
        })
    }

    /// Changes the limit. Commands that are already in flight are unaffected.
    pub(crate) fn set_in_flight_max(&self, bytes: u64) {
        self.in_flight_max.store(bytes, Ordering::Relaxed);
    }

    /// Queues the command of one caller, which may belong to a session. `size` is its `command_bytes`.
    pub(crate) fn push(
        self: &Arc<Self>,
        command: C::Command,
        write: Option<SessionWrite>,
        size: u64,
        mode: EnqueueMode,
    ) -> Result<ResponseHandle<C>, EnqueueError> {
        self.push_one(command, write, None, size, mode)
    }

    /// Queues the command of one caller, which only a leader of `term` may append.
    pub(crate) fn push_in_term(
        self: &Arc<Self>,
        command: C::Command,
        term: Term,
        size: u64,
    ) -> Result<ResponseHandle<C>, EnqueueError> {
        self.push_one(command, None, Some(Condition::Term(term)), size, EnqueueMode::Single)
    }

    #[inline(always)]
    fn push_one(
        self: &Arc<Self>,
        command: C::Command,
        write: Option<SessionWrite>,
        condition: Option<Condition>,
        size: u64,
        mode: EnqueueMode,
    ) -> Result<ResponseHandle<C>, EnqueueError> {
        let (mut state, bytes) = (lock(&self.state), write_bytes(size));
        self.check_shedding(&state, mode)?;
        let seq = state.next_seq;
        // A chunk waits long only under overload. Otherwise its time is close enough, and saves reading the
        // clock.
        let now = state.overload.is_some().then(|| self.clock.now());
        if let Some(last) = state.chunks.back_mut()
            && last.mode == mode
            && last.commands.may_merge(condition)
            && let Some(handle) = last.responder.join(seq, now.unwrap_or(last.since))
        {
            last.commands.push_sized(size, command, write);
            last.bytes += bytes;
            state.queued += Tally::new(mode, Load { commands: 1, bytes });
            state.next_seq += 1;
            if state.count_call() {
                drop(state);
                self.signal.raise(Reasons::WRITES);
            }
            return Ok(handle);
        }
        let mut commands = state.spare_buffers.pop().unwrap_or_default().only_if(condition);
        commands.push_sized(size, command, write);
        self.push_chunk(state, commands, bytes, mode, None)
    }

    /// Queues commands of one caller, at least one. `bytes` is the sum of their [`write_bytes`].
    pub(crate) fn push_many(
        self: &Arc<Self>,
        mut commands: Commands<C>,
        bytes: u64,
        mode: EnqueueMode,
    ) -> Result<ResponseHandle<C>, EnqueueError> {
        commands.measure();
        let state = lock(&self.state);
        self.check_shedding(&state, mode)?;
        let (before, limit) =
            (state.queued.all.bytes + self.in_flight(), self.in_flight_max.load(Ordering::Relaxed));
        let after = before.saturating_add(bytes);
        if mode == EnqueueMode::TryBatch && !state.closed && 0 < before && limit < after {
            return Err(EnqueueError::Busy(Busy { bytes: after, limit }));
        }
        self.push_chunk(state, commands, bytes, mode, None)
    }

    /// Queues one command, whose log id goes to `on_commit` once it is committed.
    pub(crate) fn push_until_committed(
        self: &Arc<Self>,
        mut command: Commands<C>,
        bytes: u64,
        on_commit: oneshot::Sender<LogId>,
    ) -> Result<ResponseHandle<C>, EnqueueError> {
        command.measure();
        let state = lock(&self.state);
        self.check_shedding(&state, EnqueueMode::Batch)?;
        self.push_chunk(state, command, bytes, EnqueueMode::Batch, Some(on_commit))
    }

    #[cold]
    fn busy(&self, state: &State<C>) -> Busy {
        let in_flight = self.in_flight();
        let is_within_share = state.chunks.front().is_some_and(|first| self.fits_share(first));
        Busy {
            bytes: state.queued.all.bytes + in_flight,
            limit: if is_within_share { in_flight } else { self.share() },
        }
    }

    fn push_chunk(
        self: &Arc<Self>,
        mut state: MutexGuard<'_, State<C>>,
        commands: Commands<C>,
        bytes: u64,
        mode: EnqueueMode,
        on_commit: Option<oneshot::Sender<LogId>>,
    ) -> Result<ResponseHandle<C>, EnqueueError> {
        if state.closed {
            return Err(EnqueueError::Closed);
        }
        let since = self.clock.now();
        let (mut responder, handle) = Responder::new(self, state.next_seq, commands.len(), mode, since);
        responder.on_commit = on_commit;
        state.next_seq += commands.len() as u64;
        state.queued += Tally::new(mode, Load { commands: commands.len() as u64, bytes });
        // Only the first chunk needs to wake the worker, which checks the queue itself when capacity is
        // released. A try-write always wakes it, to be rejected promptly.
        state.has_try_writes |= mode == EnqueueMode::TryBatch;
        let wakes_worker = state.count_call() || state.chunks.is_empty() || state.has_try_writes;
        state.chunks.push_back(Chunk { commands, responder, bytes, since, mode });
        drop(state);
        if wakes_worker {
            self.signal.raise(Reasons::WRITES);
        }
        Ok(handle)
    }

    /// Removes the `count` commands from sequence number `seq` on, if they are still queued. Their caller has
    /// dropped its future, after waiting from `since` on.
    pub(crate) fn cancel(&self, seq: u64, count: usize, mode: EnqueueMode, since: Instant) {
        let mut state = lock(&self.state);
        if state.overload.is_some() && 0 < mode.calls(count as u64) {
            state.count_abandoned(since, self.clock.now());
        }
        let Some(at) = state.chunks.partition_point(|chunk| chunk.responder.seq() <= seq).checked_sub(1)
        else {
            return;
        };
        let chunk = &mut state.chunks[at];
        let before = (seq - chunk.responder.seq()) as usize;
        if chunk.commands.len() <= before {
            return;
        }
        let mut cancelled = chunk.split_off(before);
        let tail = cancelled.split_off(count);
        let is_empty = chunk.commands.is_empty();
        state.queued -= cancelled.tally();
        if !tail.commands.is_empty() {
            state.chunks.insert(at + 1, tail);
        }
        let emptied = if is_empty { state.chunks.remove(at) } else { None };
        drop(state);
        // The following commands may fit now.
        self.signal.raise(Reasons::WRITES);
        drop((cancelled, emptied));
    }

    /// Takes chunks from the front while there is capacity, up to `count_max` commands and `bytes_max` bytes.
    /// The last chunk may exceed `count_max`, and the first command or batch may exceed `bytes_max`. All have
    /// the same precondition, and some are [taken alone](Commands::is_alone). A light load does not call
    /// `limit`.
    pub(crate) fn take(
        &self,
        count_max: usize,
        mut bytes_max: u64,
        limit: impl FnOnce() -> Limit,
    ) -> Option<Taken<C>> {
        let mut state = lock(&self.state);
        let is_timed = !(state.queued.all + self.load_in_flight(&state)).fits(FLOOR.min(state.limit));
        if is_timed {
            let limit = limit();
            self.set_window(&mut state, limit);
            if limit.unsplit_bytes < state.queued.all.bytes {
                bytes_max = bytes_max.min(state.window.bytes / PARTS);
            }
        }
        let room = self.room(&state);
        if state.chunks.len() != 1
            || !state.queued.all.fits(Load { bytes: room.bytes.min(bytes_max), ..room })
        {
            return self.take_several(state, count_max, bytes_max, is_timed);
        }
        let mut chunk = state.chunks.pop_front()?;
        state.has_try_writes = false;
        self.charge(&mut state, &mut chunk);
        drop(state);
        Some(Taken {
            callers: chunk.callers(),
            commands: chunk.commands,
            responders: [chunk.responder].into(),
            since: chunk.since,
            is_drained: true,
            is_timed,
        })
    }

    fn charge(&self, state: &mut State<C>, chunk: &mut Chunk<C>) {
        state.queued -= chunk.tally();
        state.taken += chunk.load().commands;
        self.in_flight.fetch_add(chunk.bytes, Ordering::AcqRel);
        if let Some(host) = &self.host_in_flight {
            host.fetch_add(chunk.bytes, Ordering::AcqRel);
        }
        chunk.responder.set_in_flight(chunk.bytes);
    }

    fn take_several(
        &self,
        mut state: MutexGuard<'_, State<C>>,
        count_max: usize,
        bytes_max: u64,
        is_timed: bool,
    ) -> Option<Taken<C>> {
        let mut chunks: Vec<Chunk<C>> = Vec::new();
        let (mut count, mut bytes_left) = (0, bytes_max);
        while count < count_max {
            let takeable = self.takeable(&state);
            let Some(first) = state.chunks.front_mut() else { break };
            let fitting = first.count_within(Load { commands: u64::MAX, bytes: bytes_left });
            let fitting = if chunks.is_empty() {
                fitting.clamp(takeable.min(first.min_count()), takeable)
            } else if !first.commands.may_merge(chunks[0].commands.condition()) {
                0
            } else {
                fitting.min(takeable)
            };
            if fitting == 0 {
                break;
            }
            let tail = (fitting < first.commands.len()).then(|| first.split_off(fitting));
            let Some(mut chunk) = state.chunks.pop_front() else { break };
            tail.into_iter().for_each(|tail| state.chunks.push_front(tail));
            bytes_left = bytes_left.saturating_sub(chunk.bytes);
            self.charge(&mut state, &mut chunk);
            count += fitting;
            let is_alone = chunk.commands.is_alone();
            chunks.push(chunk);
            if is_alone {
                break;
            }
        }
        let is_drained = state.chunks.is_empty();
        state.has_try_writes &= !is_drained;
        drop(state);
        let since = chunks.first()?.since;
        let callers = chunks.iter().map(Chunk::callers).sum();
        if let [_] = chunks[..] {
            let Chunk { commands, responder, .. } = chunks.pop()?;
            return Some(Taken {
                commands,
                responders: [responder].into(),
                callers,
                since,
                is_drained,
                is_timed,
            });
        }
        let mut commands = Commands::default().only_if(chunks[0].commands.condition());
        commands.reserve(count);
        let mut responders = Responders::with_capacity(chunks.len());
        let mut emptied = Vec::new();
        for mut chunk in chunks {
            commands.append(&mut chunk.commands);
            responders.push(chunk.responder);
            if chunk.mode.may_split() {
                emptied.push(chunk.commands);
            }
        }
        lock(&self.state).spare_buffers = emptied;
        Some(Taken { commands, responders, callers, since, is_drained, is_timed })
    }

    /// Removes the try-writes if they would have to wait, and returns them with the state of the queue.
    /// `is_held` says that the engine accepts no writes.
    pub(crate) fn take_try_writes(&self, is_held: bool) -> Option<(Vec<Responder<C>>, Busy)> {
        let mut state = lock(&self.state);
        if !state.has_try_writes || !is_held && !self.is_blocked(&state) {
            return None;
        }
        state.has_try_writes = false;
        let busy = self.busy(&state);
        Some((state.remove(|chunk| chunk.mode == EnqueueMode::TryBatch), busy))
    }

    /// Whether there are commands to take or try-writes to reject. `is_held` tells whether the engine accepts
    /// no writes now.
    pub(crate) fn has_work(&self, is_held: impl FnOnce() -> bool) -> bool {
        let state = lock(&self.state);
        match (self.has_capacity(&state), state.has_try_writes) {
            (true, true) => true,
            (true, false) => !is_held(),
            (false, true) => self.is_blocked(&state) || is_held(),
            (false, false) => false,
        }
    }

    /// Whether the queue has a first command that can be taken.
    fn has_capacity(&self, state: &State<C>) -> bool {
        0 < self.takeable(state)
    }

    /// Whether the first command cannot be taken soon. At the start of a burst, the window may be about to
    /// grow.
    fn is_blocked(&self, state: &State<C>) -> bool {
        let lasts =
            |first| state.overload.as_deref().is_some_and(Overload::is_lasting) || !self.fits_share(first);
        !self.has_capacity(state) && state.chunks.front().is_some_and(lasts)
    }

    fn fits_share(&self, chunk: &Chunk<C>) -> bool {
        0 < chunk
            .count_within(Load { commands: u64::MAX, bytes: self.share().saturating_sub(self.in_flight()) })
    }

    /// Closes the queue and returns the responders of all queued commands.
    pub(crate) fn close(&self) -> impl Iterator<Item = Responder<C>> + use<C> {
        lock(&self.state).closed = true;
        self.take_all()
    }

    /// Removes all queued commands, and returns their responders.
    pub(crate) fn take_all(&self) -> impl Iterator<Item = Responder<C>> + use<C> {
        let mut state = lock(&self.state);
        (state.queued, state.has_try_writes) = (Tally::default(), false);
        std::mem::take(&mut state.chunks).into_iter().map(|chunk| chunk.responder)
    }

    /// The bytes of the commands that have been taken and have no response yet.
    pub(crate) fn in_flight(&self) -> u64 {
        self.in_flight.load(Ordering::Acquire)
    }

    /// How many commands of the first chunk can be taken. A node with nothing in flight may always take the
    /// minimum, whatever its size and whatever other nodes of the host hold. A blocked queue therefore waits
    /// only for its own responses, so a release on another node need not wake it.
    fn takeable(&self, state: &State<C>) -> usize {
        let Some(first) = state.chunks.front() else { return 0 };
        let room = self.room(state);
        match first.count_within(room) {
            0 if self.in_flight() == 0 => first.min_count(),
            // A large command would otherwise wait until the links were idle.
            0 if 0 < room.bytes && first.min_count() as u64 <= room.commands && self.fits_share(first) => {
                first.min_count()
            }
            count => count,
        }
    }

    /// How many bytes this node may have in flight. On a host that is half of what the other nodes leave
    /// free, so one hung group never exhausts the budget. Each node also has a small reserve, so many hung
    /// groups do not starve it either.
    fn share(&self) -> u64 {
        let (own, max) = (self.in_flight(), self.in_flight_max.load(Ordering::Relaxed));
        self.host_in_flight.as_ref().map_or(max, |host| {
            let others = host.load(Ordering::Acquire).saturating_sub(own);
            let reserve = (max / RESERVE_DIVISOR).min(max.saturating_mul(2).saturating_sub(others));
            (max.saturating_sub(others) / 2).max(reserve)
        })
    }

    fn load_in_flight(&self, state: &State<C>) -> Load {
        Load { commands: state.taken - self.completed.load(Ordering::Acquire), bytes: self.in_flight() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        lock(&self.state).chunks.is_empty()
    }

    /// Frees unused buffers.
    pub(crate) fn shrink(&self) {
        let mut state = lock(&self.state);
        state.chunks.shrink_to_fit();
        state.spare_buffers = Vec::new();
    }

    /// Returns `count` commands in flight to the budget, which count as this many `calls`. `bytes` is their
    /// charge, which is zero if they were never taken or are released already.
    pub(crate) fn release(&self, count: usize, calls: u64, bytes: u64) {
        if bytes == 0 {
            return;
        }
        self.completed.fetch_add(count as u64, Ordering::AcqRel);
        self.completed_calls.fetch_add(calls, Ordering::Relaxed);
        self.in_flight.fetch_sub(bytes, Ordering::AcqRel);
        if let Some(host) = &self.host_in_flight {
            host.fetch_sub(bytes, Ordering::AcqRel);
        }
    }

    /// The number of queued commands if the first is blocked on capacity, otherwise 0.
    pub(crate) fn blocked_commands(&self) -> u64 {
        let state = lock(&self.state);
        if self.has_capacity(&state) { 0 } else { state.queued.all.commands }
    }
}

impl<C: TypeConfig> State<C> {
    /// Returns whether this call is the last that the worker expects.
    fn count_call(&mut self) -> bool {
        let is_last = self.expected_calls == 1;
        self.expected_calls = self.expected_calls.saturating_sub(1);
        is_last
    }

    /// Removes the chunks for which `is_removed` holds, in order, and returns their responders.
    fn remove(&mut self, is_removed: impl FnMut(&Chunk<C>) -> bool) -> Vec<Responder<C>> {
        let (removed, kept) = std::mem::take(&mut self.chunks).into_iter().partition(is_removed);
        self.chunks = kept;
        removed.iter().for_each(|chunk| self.queued -= chunk.tally());
        VecDeque::into_iter(removed).map(|chunk| chunk.responder).collect()
    }
}

#[cfg(test)]
pub(crate) mod tests;
