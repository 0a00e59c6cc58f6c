//! The queue of client writes. The worker takes commands from it as the limit on in-flight bytes allows.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use crate::clock::Clock;
use crate::config::WRITE_OVERHEAD_BYTES;
use crate::sync::{Reasons, Signal, lock};
use crate::types::{Commands, SessionWrite, TypeConfig};

use super::responders::{Responder, Responders, ResponseHandle};

/// The commands that have not reached the engine yet, in arrival order.
///
/// Only the worker takes commands out, and it passes them to the engine at once, so a caller cannot hold capacity that
/// it does not use. A write proceeds even if its future is not polled. Dropping the future removes the command from the
/// queue.
pub(crate) struct WriteQueue<C: TypeConfig> {
    state: Mutex<State<C>>,
    /// The bytes of the commands that have been taken and have no response yet.
    in_flight: AtomicU64,
    /// On a host, the sum over all its nodes.
    host_in_flight: Option<Arc<AtomicU64>>,
    in_flight_max: AtomicU64,
    signal: Arc<Signal>,
    clock: Arc<dyn Clock>,
}

struct State<C: TypeConfig> {
    chunks: VecDeque<Chunk<C>>,
    /// Empty buffers for new chunks. Freeing memory that another thread allocated causes allocator contention, so the
    /// worker returns the buffers that it has emptied.
    spare_buffers: Vec<Commands<C>>,
    /// The bytes of all commands in the queue.
    bytes: u64,
    /// The sequence number of the next command.
    next_seq: u64,
    /// The queue may hold an [`EnqueueMode::TryBatch`] chunk, which the worker must either take or reject.
    has_try_writes: bool,
    closed: bool,
}

/// One or more consecutive commands with the same enqueue mode.
struct Chunk<C: TypeConfig> {
    commands: Commands<C>,
    responder: Responder<C>,
    bytes: u64,
    /// When the first command was queued.
    since: Instant,
    mode: EnqueueMode,
}

/// One or more commands for the engine, and their responders in the same order.
pub(crate) struct Taken<C: TypeConfig> {
    pub(crate) commands: Commands<C>,
    pub(crate) responders: Responders<C>,
    /// When the first command was queued.
    pub(crate) since: Instant,
    /// The queue is empty now, so its next command raises the signal.
    pub(crate) is_drained: bool,
}

/// How the commands of a chunk were submitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EnqueueMode {
    /// Each command has its own caller, so the chunk may be split.
    Single,
    /// One caller submitted all commands, and waits for capacity.
    Batch,
    /// One caller submitted all commands, and is rejected if they would have to wait.
    TryBatch,
}

/// Why nothing was queued.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum EnqueueError {
    /// The queued and in-flight bytes would reach this total, which exceeds the limit.
    Busy { bytes: u64 },
    /// The node is stopping.
    Closed,
}

/// Each node of a host may use the host's budget divided by this, until all together hold twice the budget.
const RESERVE_DIVISOR: u64 = 1024;

/// The bytes that a command counts against the limit.
pub(crate) fn write_bytes<C: TypeConfig>(command: &C::Command) -> u64 {
    C::command_bytes(command).saturating_add(WRITE_OVERHEAD_BYTES)
}

impl<C: TypeConfig> WriteQueue<C> {
    /// `in_flight_max` limits the sum over all queues that share `host_in_flight`. `signal` is raised when there are
    /// commands to take.
    pub(crate) fn new(
        in_flight_max: u64,
        host_in_flight: Option<Arc<AtomicU64>>,
        signal: Arc<Signal>,
        clock: Arc<dyn Clock>,
    ) -> Arc<Self> {
        let state = State {
            chunks: VecDeque::new(),
            spare_buffers: Vec::new(),
            bytes: 0,
            next_seq: 0,
            has_try_writes: false,
            closed: false,
        };
        Arc::new(Self {
            state: Mutex::new(state),
            in_flight: AtomicU64::new(0),
            host_in_flight,
            in_flight_max: in_flight_max.into(),
            signal,
            clock,
        })
    }

    /// Changes the limit. Commands that are already in flight are unaffected.
    pub(crate) fn set_in_flight_max(&self, bytes: u64) {
        self.in_flight_max.store(bytes, Ordering::Relaxed);
    }

    /// Queues the command of one caller, which may belong to a session. `bytes` is its [`write_bytes`].
    pub(crate) fn push(
        self: &Arc<Self>,
        command: C::Command,
        write: Option<SessionWrite>,
        bytes: u64,
    ) -> Result<ResponseHandle<C>, EnqueueError> {
        let mut state = lock(&self.state);
        let seq = state.next_seq;
        if let Some(last) = state.chunks.back_mut()
            && last.mode == EnqueueMode::Single
            && let Some(handle) = last.responder.join(seq)
        {
            last.commands.push(command, write);
            last.bytes += bytes;
            state.bytes += bytes;
            state.next_seq += 1;
            return Ok(handle);
        }
        let mut commands = state.spare_buffers.pop().unwrap_or_default();
        commands.push(command, write);
        self.push_chunk(state, commands, bytes, EnqueueMode::Single)
    }

    /// Queues commands of one caller, at least one. `bytes` is the sum of their [`write_bytes`].
    pub(crate) fn push_many(
        self: &Arc<Self>,
        commands: Commands<C>,
        bytes: u64,
        mode: EnqueueMode,
    ) -> Result<ResponseHandle<C>, EnqueueError> {
        let state = lock(&self.state);
        let before = state.bytes + self.in_flight();
        let after = before.saturating_add(bytes);
        if mode == EnqueueMode::TryBatch
            && !state.closed
            && 0 < before
            && self.in_flight_max.load(Ordering::Relaxed) < after
        {
            return Err(EnqueueError::Busy { bytes: after });
        }
        self.push_chunk(state, commands, bytes, mode)
    }

    fn push_chunk(
        self: &Arc<Self>,
        mut state: MutexGuard<'_, State<C>>,
        commands: Commands<C>,
        bytes: u64,
        mode: EnqueueMode,
    ) -> Result<ResponseHandle<C>, EnqueueError> {
        if state.closed {
            return Err(EnqueueError::Closed);
        }
        let (responder, handle) = Responder::new(self, state.next_seq, commands.len());
        state.next_seq += commands.len() as u64;
        state.bytes += bytes;
        // Only the first chunk needs to wake the worker, which checks the queue itself when capacity is released. A
        // try-write always wakes it, to be rejected promptly.
        state.has_try_writes |= mode == EnqueueMode::TryBatch;
        let wakes_worker = state.chunks.is_empty() || state.has_try_writes;
        state.chunks.push_back(Chunk { commands, responder, bytes, since: self.clock.now(), mode });
        drop(state);
        if wakes_worker {
            self.signal.raise(Reasons::WRITES);
        }
        Ok(handle)
    }

    /// Removes the `count` commands from sequence number `seq` on, if they are still queued. Their caller has dropped
    /// its future.
    pub(crate) fn cancel(&self, seq: u64, count: usize) {
        let mut state = lock(&self.state);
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
        state.bytes -= cancelled.bytes;
        if !tail.commands.is_empty() {
            state.chunks.insert(at + 1, tail);
        }
        let emptied = if is_empty { state.chunks.remove(at) } else { None };
        drop(state);
        // The following commands may fit now.
        self.signal.raise(Reasons::WRITES);
        drop((cancelled, emptied));
    }

    /// Takes chunks from the front while there is capacity, up to `count_max` commands and `bytes_max` bytes. The last
    /// chunk may exceed `count_max`, and the first command or batch may exceed `bytes_max`. Commands with a
    /// precondition or a new schema version are taken alone.
    pub(crate) fn take(&self, count_max: usize, bytes_max: u64) -> Option<Taken<C>> {
        let mut state = lock(&self.state);
        if state.chunks.len() != 1 || bytes_max.min(self.capacity()) < state.bytes {
            return self.take_several(state, count_max, bytes_max);
        }
        let mut chunk = state.chunks.pop_front()?;
        (state.bytes, state.has_try_writes) = (0, false);
        self.charge(&mut chunk);
        drop(state);
        Some(Taken {
            commands: chunk.commands,
            responders: [chunk.responder].into(),
            since: chunk.since,
            is_drained: true,
        })
    }

    fn charge(&self, chunk: &mut Chunk<C>) {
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
    ) -> Option<Taken<C>> {
        let mut chunks: Vec<Chunk<C>> = Vec::new();
        let (mut count, mut bytes_left) = (0, bytes_max);
        while count < count_max
            && let Some(first) = state.chunks.front_mut()
        {
            let fitting = match self.takeable(first) {
                takeable if chunks.is_empty() => {
                    first.count_within(bytes_left).clamp(takeable.min(first.min_count()), takeable)
                }
                _ if first.commands.is_alone() => 0,
                takeable => first.count_within(bytes_left).min(takeable),
            };
            if fitting == 0 {
                break;
            }
            let tail = (fitting < first.commands.len()).then(|| first.split_off(fitting));
            let Some(mut chunk) = state.chunks.pop_front() else { break };
            tail.into_iter().for_each(|tail| state.chunks.push_front(tail));
            state.bytes -= chunk.bytes;
            bytes_left = bytes_left.saturating_sub(chunk.bytes);
            self.charge(&mut chunk);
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
        if let [_] = chunks[..] {
            let Chunk { commands, responder, .. } = chunks.pop()?;
            return Some(Taken { commands, responders: [responder].into(), since, is_drained });
        }
        let mut commands = Commands::default();
        commands.reserve(count);
        let mut responders = Responders::with_capacity(chunks.len());
        let mut emptied = Vec::new();
        for mut chunk in chunks {
            commands.append(&mut chunk.commands);
            responders.push(chunk.responder);
            if chunk.mode == EnqueueMode::Single {
                emptied.push(chunk.commands);
            }
        }
        lock(&self.state).spare_buffers = emptied;
        Some(Taken { commands, responders, since, is_drained })
    }

    /// Removes the try-writes if they would have to wait: there is no capacity, or `is_held` says that the engine
    /// accepts no writes. While there is capacity they stay queued for the next batch.
    pub(crate) fn take_try_writes(&self, is_held: bool) -> Vec<Responder<C>> {
        let mut state = lock(&self.state);
        if !is_held && self.has_capacity(&state) || !std::mem::take(&mut state.has_try_writes) {
            return Vec::new();
        }
        let chunks = std::mem::take(&mut state.chunks);
        let (try_writes, others) = chunks.into_iter().partition(|chunk| chunk.mode == EnqueueMode::TryBatch);
        state.chunks = others;
        let try_writes: VecDeque<Chunk<C>> = try_writes;
        state.bytes -= try_writes.iter().map(|chunk| chunk.bytes).sum::<u64>();
        try_writes.into_iter().map(|chunk| chunk.responder).collect()
    }

    /// Whether there are commands to take or try-writes to reject. `is_held` tells whether the engine accepts no writes
    /// now.
    pub(crate) fn has_work(&self, is_held: impl FnOnce() -> bool) -> bool {
        let state = lock(&self.state);
        state.has_try_writes || self.has_capacity(&state) && !is_held()
    }

    /// Whether the queue has a first command that can be taken.
    fn has_capacity(&self, state: &State<C>) -> bool {
        state.chunks.front().is_some_and(|first| 0 < self.takeable(first))
    }

    /// Closes the queue and returns the responders of all queued commands.
    pub(crate) fn close(&self) -> impl Iterator<Item = Responder<C>> + use<C> {
        lock(&self.state).closed = true;
        self.take_all()
    }

    /// Removes all queued commands, and returns their responders.
    pub(crate) fn take_all(&self) -> impl Iterator<Item = Responder<C>> + use<C> {
        let mut state = lock(&self.state);
        (state.bytes, state.has_try_writes) = (0, false);
        std::mem::take(&mut state.chunks).into_iter().map(|chunk| chunk.responder)
    }

    /// The bytes of the commands that have been taken and have no response yet.
    pub(crate) fn in_flight(&self) -> u64 {
        self.in_flight.load(Ordering::Acquire)
    }

    /// How many commands of the first chunk can be taken. A node with nothing in flight may always take the minimum,
    /// whatever its size and whatever other nodes of the host hold. A blocked queue therefore waits only for its own
    /// responses, so a release on another node need not wake it.
    fn takeable(&self, first: &Chunk<C>) -> usize {
        match first.count_within(self.capacity()) {
            0 if self.in_flight() == 0 => first.min_count(),
            count => count,
        }
    }

    /// How many bytes this node may have in flight. On a host that is half of what the other nodes leave free, so one
    /// hung group never exhausts the budget. Each node also has a small reserve, so many hung groups do not starve it
    /// either.
    pub(crate) fn share(&self) -> u64 {
        let (own, max) = (self.in_flight(), self.in_flight_max.load(Ordering::Relaxed));
        self.host_in_flight.as_ref().map_or(max, |host| {
            let others = host.load(Ordering::Acquire).saturating_sub(own);
            let reserve = (max / RESERVE_DIVISOR).min(max.saturating_mul(2).saturating_sub(others));
            (max.saturating_sub(others) / 2).max(reserve)
        })
    }

    fn capacity(&self) -> u64 {
        self.share().saturating_sub(self.in_flight())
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

    /// Returns in-flight bytes to the budget.
    pub(crate) fn release(&self, bytes: u64) {
        self.in_flight.fetch_sub(bytes, Ordering::AcqRel);
        if let Some(host) = &self.host_in_flight {
            host.fetch_sub(bytes, Ordering::AcqRel);
        }
    }

    /// The number of queued commands if the first is blocked on capacity, otherwise 0.
    pub(crate) fn blocked_commands(&self) -> u64 {
        let state = lock(&self.state);
        if self.has_capacity(&state) {
            0
        } else {
            state.chunks.iter().map(|chunk| chunk.commands.len() as u64).sum()
        }
    }
}

impl<C: TypeConfig> Chunk<C> {
    /// How many commands fit into `capacity` bytes. One caller's batch is never split.
    fn count_within(&self, capacity: u64) -> usize {
        if self.bytes <= capacity {
            return self.commands.len();
        }
        if self.mode != EnqueueMode::Single {
            return 0;
        }
        let mut bytes = 0;
        let fits = |command: &&C::Command| {
            bytes += write_bytes::<C>(command);
            bytes <= capacity
        };
        self.commands.iter().take_while(fits).count()
    }

    /// The fewest commands that can be taken.
    fn min_count(&self) -> usize {
        if self.mode == EnqueueMode::Single { 1 } else { self.commands.len() }
    }

    /// Keeps the first `count` commands and returns the others.
    fn split_off(&mut self, count: usize) -> Self {
        let commands = self.commands.split_off(count.min(self.commands.len()));
        let bytes = commands.iter().map(write_bytes::<C>).sum();
        self.bytes -= bytes;
        let responder = self.responder.split_off(self.commands.len());
        Self { commands, responder, bytes, since: self.since, mode: self.mode }
    }
}

#[cfg(test)]
pub(crate) mod tests;
