//! Delivers the outcome of each write to its caller.
//!
//! Consecutive commands share one array of response slots, which saves an allocation per write. A
//! [`Responder`] fills a range of the slots, and each caller reads its own through a [`ResponseHandle`].

use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use futures::channel::oneshot;
use smallvec::SmallVec;

use crate::engine::driving::pending::{Fate, Run, Runs, resolve_applied};
use crate::entries::Entries;
use crate::error::WriteError;
use crate::sync::lock;
use crate::types::{Index, LogId, TypeConfig};

use super::queue::{EnqueueMode, WriteQueue};

/// The most callers that share one slot array. One caller that never takes its response keeps the whole array
/// in memory.
pub(crate) const CALLERS_PER_ARRAY_MAX: usize = 64;

/// The result of one command. The error is boxed because it is large and rare.
pub(crate) type Outcome<C> = Result<<C as TypeConfig>::Response, Box<WriteError<C>>>;

/// The responders of one batch, in order.
pub(crate) type Responders<C> = Runs<Responder<C>>;

pub(crate) fn count_commands<C: TypeConfig>(responders: &Responders<C>) -> u64 {
    responders.iter().map(|responder| responder.count() as u64).sum()
}

/// The response slots of commands with consecutive queue sequence numbers.
struct SlotArray<C: TypeConfig> {
    queue: Arc<WriteQueue<C>>,
    /// The sequence number of the first command.
    seq: u64,
    mode: EnqueueMode,
    state: Mutex<State<C>>,
}

struct State<C: TypeConfig> {
    /// One per command. Grown on demand: missing slots at the end count as empty.
    slots: SmallVec<Slot<C>, 1>,
    /// The log id of the first command, or zero if it is unknown.
    entry: LogId,
}

enum Slot<C: TypeConfig> {
    /// The caller has not polled yet, or has taken the outcome.
    Empty,
    /// The caller is waiting for the outcome.
    Awaited(Waker),
    Ready(Outcome<C>),
}

impl<C: TypeConfig> State<C> {
    fn slots(&mut self, range: Range<usize>) -> &mut [Slot<C>] {
        if self.slots.len() < range.end {
            self.slots.resize_with(range.end, || Slot::Empty);
        }
        &mut self.slots[range]
    }
}

/// The sending half for a run of consecutive commands.
///
/// Dropping it fails the remaining commands with [`WriteError::Unknown`], so every caller gets a response
/// even if a task panics or is dropped.
pub(crate) struct Responder<C: TypeConfig> {
    array: Arc<SlotArray<C>>,
    /// The slots that are still to be filled.
    slots: Range<usize>,
    /// The log id of the first remaining command. Zero until the commands are appended.
    entry: LogId,
    /// The remaining commands' charge against the in-flight limit.
    bytes: u64,
    /// For a single command whose caller waits only for the commit. The charge remains until the command is
    /// applied.
    pub(super) on_commit: Option<oneshot::Sender<LogId>>,
}

impl<C: TypeConfig> Responder<C> {
    /// Creates both halves for one caller's `count` commands, starting at sequence number `seq`.
    pub(crate) fn new(
        queue: &Arc<WriteQueue<C>>,
        seq: u64,
        count: usize,
        mode: EnqueueMode,
        since: Instant,
    ) -> (Self, ResponseHandle<C>) {
        let state = Mutex::new(State { slots: SmallVec::new(), entry: LogId::ZERO });
        let array = Arc::new(SlotArray { queue: queue.clone(), seq, mode, state });
        let handle = ResponseHandle { array: array.clone(), slots: 0..count, since, is_pending: true };
        (Self { array, slots: 0..count, entry: LogId::ZERO, bytes: 0, on_commit: None }, handle)
    }

    /// Adds another caller's command, if `seq` directly follows this run and the slot array is not full.
    pub(crate) fn join(&mut self, seq: u64, since: Instant) -> Option<ResponseHandle<C>> {
        let slot = self.slots.end;
        let is_next = slot < CALLERS_PER_ARRAY_MAX && seq == self.array.seq + slot as u64;
        is_next.then(|| {
            self.slots.end += 1;
            ResponseHandle { array: self.array.clone(), slots: slot..slot + 1, since, is_pending: true }
        })
    }

    /// The sequence number of the first remaining command.
    pub(crate) fn seq(&self) -> u64 {
        self.array.seq + self.slots.start as u64
    }

    pub(crate) fn is_streamed(&self) -> bool {
        self.array.mode == EnqueueMode::Streamed
    }

    /// Records the bytes that were charged when the commands left the queue. Responding releases them.
    pub(crate) fn set_in_flight(&mut self, bytes: u64) {
        self.bytes = bytes;
    }

    /// Releases the first `count` commands. A batch may be released in parts, and counts with the first.
    fn release(&self, count: usize, bytes: u64) {
        let calls_before = |slot: usize| self.array.mode.calls(slot as u64);
        let calls = calls_before(self.slots.start + count) - calls_before(self.slots.start);
        self.array.queue.release(count, calls, bytes);
    }

    fn entry_at_offset(&self, count: usize) -> LogId {
        LogId::new(self.entry.term, self.entry.index + count as u64)
    }

    /// The bytes charged for the first `count` commands, assuming that all have the same size.
    fn prefix_bytes(&self, count: usize) -> u64 {
        if count == self.count() { self.bytes } else { self.bytes * count as u64 / self.count() as u64 }
    }

    /// Delivers the outcomes of the first `count` commands and wakes their callers.
    pub(crate) fn respond(&mut self, count: usize, outcomes: impl Iterator<Item = Outcome<C>>) {
        let bytes = self.prefix_bytes(count);
        self.release(count, bytes);
        let own = self.slots.start..self.slots.start + count;
        // The last waker is kept separately, so that a single caller needs no allocation.
        let (mut wakers, mut last) = (Vec::with_capacity(count.clamp(1, CALLERS_PER_ARRAY_MAX) - 1), None);
        let mut state = lock(&self.array.state);
        if own.start == 0 {
            state.entry = self.entry;
        }
        if self.entry != LogId::ZERO {
            self.entry = self.entry_at_offset(count);
        }
        for (slot, outcome) in state.slots(own).iter_mut().zip(outcomes) {
            if let Slot::Awaited(waker) = std::mem::replace(slot, Slot::Ready(outcome)) {
                wakers.extend(last.replace(waker));
            }
        }
        drop(state);
        self.slots.start += count;
        self.bytes -= bytes;
        // Wake outside the lock. A waker may be the last reference to a task that holds another
        // `ResponseHandle`, and dropping the task may then take the same lock.
        wakers.into_iter().chain(last).for_each(Waker::wake);
    }

    /// Fails all remaining commands with `error`.
    pub(crate) fn fail(&mut self, error: &WriteError<C>) {
        self.respond(self.count(), std::iter::repeat_with(|| Err(Box::new(error.clone()))));
    }
}

impl<C: TypeConfig> Run for Responder<C> {
    type Sink = ();

    fn entry(&self) -> LogId {
        self.entry
    }

    fn count(&self) -> usize {
        self.slots.len()
    }

    fn set_appended(&mut self, entry: LogId) {
        self.entry = entry;
    }

    fn split_off(&mut self, count: usize) -> Self {
        let at = self.slots.start + count;
        let bytes = self.bytes - self.prefix_bytes(count);
        let entry = if self.entry == LogId::ZERO { self.entry } else { self.entry_at_offset(count) };
        let tail =
            Self { array: self.array.clone(), slots: at..self.slots.end, entry, bytes, on_commit: None };
        self.slots.end = at;
        self.bytes -= bytes;
        tail
    }

    fn conclude(&mut self, count: usize, fate: Fate, (): &mut ()) {
        if count == 0 {
            return;
        }
        let LogId { term, index } = self.entry;
        if fate == Fate::Committed {
            self.on_committed();
            let unclaimed = lock(&self.array.queue.unclaimed).take(self.entry);
            if let Some(outcome) = unclaimed {
                self.respond(1, [outcome].into_iter());
                return self.conclude(count - 1, fate, &mut ());
            }
        }
        let error = |slot| match fate {
            Fate::Dropped => WriteError::Dropped,
            // The commands' log ids, if they have any, are unknown.
            Fate::Unknown if term == 0 => WriteError::Unknown { log_id: LogId::ZERO },
            // The response of the state machine is lost.
            Fate::Committed | Fate::Unknown => WriteError::Unknown { log_id: LogId::new(term, index + slot) },
        };
        self.respond(count, (0..).map(|slot| Err(Box::new(error(slot)))));
    }

    /// Releases the in-flight bytes early.
    fn on_orphaned(&mut self) {
        let bytes = std::mem::take(&mut self.bytes);
        self.release(self.count(), bytes);
    }

    fn awaits_commit(&self) -> bool {
        self.on_commit.is_some()
    }

    fn on_committed(&mut self) {
        if let Some(caller) = self.on_commit.take() {
            // The caller may have been cancelled.
            let _ = caller.send(self.entry);
        }
    }
}

impl<C: TypeConfig> Drop for Responder<C> {
    fn drop(&mut self) {
        if !self.slots.is_empty() {
            self.conclude(self.count(), Fate::Unknown, &mut ());
        }
    }
}

/// The receiving half for one call, which has one or more commands. Dropping it cancels those that are still
/// queued.
pub(crate) struct ResponseHandle<C: TypeConfig> {
    array: Arc<SlotArray<C>>,
    slots: Range<usize>,
    /// When the commands were queued.
    since: Instant,
    is_pending: bool,
}

/// The result of a multi-command call: the log id of the first command, and all responses.
#[derive(Debug)]
pub(crate) struct BatchResponse<C: TypeConfig> {
    pub(crate) first: LogId,
    pub(crate) responses: Vec<C::Response>,
}

impl<C: TypeConfig> ResponseHandle<C> {
    /// Stops waiting, without counting as a caller that has given up.
    pub(crate) fn dismiss(&mut self) {
        self.is_pending = false;
    }

    /// Polls the outcome of a single command. Must not be called again after it returns `Ready`.
    pub(crate) fn poll(&mut self, cx: &Context<'_>) -> Poll<Result<C::Response, WriteError<C>>> {
        let mut state = lock(&self.array.state);
        let [slot] = state.slots(self.slots.clone()) else { panic!("a single command has one slot") };
        let is_ready = matches!(slot, Slot::Ready(_));
        let after = if is_ready { Slot::Empty } else { Slot::Awaited(cx.waker().clone()) };
        let before = std::mem::replace(slot, after);
        drop(state);
        let Slot::Ready(outcome) = before else { return Poll::Pending };
        self.is_pending = false;
        Poll::Ready(outcome.map_err(|error| *error))
    }

    /// Polls the combined outcome of all commands. Must not be called again after it returns `Ready`.
    pub(crate) fn poll_all(&mut self, cx: &Context<'_>) -> Poll<Result<BatchResponse<C>, WriteError<C>>> {
        let mut state = lock(&self.array.state);
        // The last slot is usually filled last, so wait on the last unfilled one.
        let mut slots = state.slots(self.slots.clone()).iter_mut();
        if let Some(pending) = slots.rfind(|slot| !matches!(slot, Slot::Ready(_))) {
            let before = std::mem::replace(pending, Slot::Awaited(cx.waker().clone()));
            drop(state);
            drop(before);
            return Poll::Pending;
        }
        let (first, outcomes) = (state.entry, std::mem::take(&mut state.slots));
        drop(state);
        self.is_pending = false;
        Poll::Ready(combine(first, outcomes.into_vec()))
    }
}

impl<C: TypeConfig> Drop for ResponseHandle<C> {
    fn drop(&mut self) {
        let is_ready = |state: &State<C>| matches!(state.slots.get(self.slots.end - 1), Some(Slot::Ready(_)));
        if self.is_pending && !is_ready(&lock(&self.array.state)) {
            let SlotArray { queue, seq, mode, .. } = &*self.array;
            queue.cancel(seq + self.slots.start as u64, self.slots.len(), *mode, self.since);
        }
    }
}

/// Returns `Ok` if all commands were applied, and the first error if certainly none was. Any mixture is
/// `Unknown`, because the caller cannot safely retry it.
fn combine<C: TypeConfig>(
    first: LogId,
    mut outcomes: Vec<Slot<C>>,
) -> Result<BatchResponse<C>, WriteError<C>> {
    let Some(failed) = outcomes.iter().position(|slot| !matches!(slot, Slot::Ready(Ok(_)))) else {
        let responses = outcomes.into_iter().filter_map(|slot| match slot {
            Slot::Ready(Ok(response)) => Some(response),
            Slot::Ready(Err(_)) | Slot::Awaited(_) | Slot::Empty => None,
        });
        return Ok(BatchResponse { first, responses: responses.collect() });
    };
    let is_not_applied = |slot: &Slot<C>| match slot {
        Slot::Ready(Err(error)) => !matches!(**error, WriteError::Unknown { .. }),
        Slot::Ready(Ok(_)) | Slot::Awaited(_) | Slot::Empty => false,
    };
    if outcomes.iter().all(is_not_applied)
        && let Slot::Ready(Err(error)) = outcomes.swap_remove(failed)
    {
        return Err(*error);
    }
    // Keep the log id zero if the first one is unknown.
    let index = if first == LogId::ZERO { 0 } else { first.index + failed as u64 };
    Err(WriteError::Unknown { log_id: LogId::new(first.term, index) })
}

/// Responds to the callers that wait for `entries`, which have just been applied. `commands` is the number of
/// entries that hold a command, and `outcomes` has one item for each. Those without a caller go to
/// `unclaimed`. Returns the awaited log ids that were superseded.
pub(crate) fn respond_to_applied<C: TypeConfig>(
    entries: &Entries<C>,
    commands: usize,
    mut outcomes: impl Iterator<Item = Outcome<C>>,
    responders: &mut Responders<C>,
    mut unclaimed: Option<&mut Vec<(LogId, Outcome<C>)>>,
) -> Vec<LogId> {
    let has_command = |index: &Index| {
        commands == entries.len() || entries.at(*index).is_some_and(|entry| entry.payload.command().is_some())
    };
    let (mut next, keeps_unclaimed) = (entries.range().start, unclaimed.is_some());
    let mut skip = |indexes: Range<Index>, outcomes: &mut dyn Iterator<Item = Outcome<C>>| {
        for (index, outcome) in indexes.filter(has_command).zip(outcomes) {
            if let Some(unclaimed) = &mut unclaimed {
                unclaimed.extend(entries.at(index).map(|entry| (entry.log_id, outcome)));
            }
        }
    };
    let superseded = resolve_applied(entries, responders, &mut (), |responder, own, ()| {
        if next < own.start {
            skip(next..own.start, &mut outcomes);
        }
        responder.respond((own.end - own.start) as usize, outcomes.by_ref());
        next = own.end;
    });
    if keeps_unclaimed {
        skip(next..entries.range().end, &mut outcomes);
    }
    superseded
}

#[cfg(test)]
pub(crate) mod tests;
