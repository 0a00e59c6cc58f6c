//! The queue in front of a state machine. All calls share it, so that no snapshot overtakes the entries
//! before it.

use std::future::poll_fn;
use std::io;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use anyerror::AnyError;
use futures::FutureExt;

use crate::driver::shared::event::OpenFor;
use crate::driver::shared::task::poll_guarded;
use crate::entries::Entries;
use crate::error::Fatal;
use crate::runtime::{AsyncRuntime, BoxFuture};
use crate::storage::{RaftLogReader, RaftStateMachine};
use crate::types::prefetch::prefetch;
use crate::types::{LogId, TypeConfig};

use super::applier::{AnyApplier, Applier, Call, Committed, Done, Job, Queued, Unsaved, Work};
use super::digest::Capture;
use super::fifo::Fifo;
use super::offload::{Offload, Yields};

/// A completed call of `apply`.
pub(crate) struct Applied {
    pub(crate) last: LogId,
    pub(crate) began: Instant,
    pub(crate) ended: Instant,
}

pub(crate) struct Machine<C: TypeConfig> {
    /// `None` during a call, and after a panic.
    applier: Option<Box<dyn AnyApplier<C>>>,
    /// When the call in flight began.
    in_flight: Option<Instant>,
    /// How many entries it applies at most.
    entries: u64,
    /// For whom it opens the snapshot, if it does.
    opening: Option<OpenFor>,
    /// The end of the call in flight wakes no task.
    is_unawaited: bool,
    /// The call in flight, if the worker polls it directly.
    inline: Option<Call<C>>,
    /// The task that runs calls which may block. An idle node has none.
    offload: Option<Offload<C>>,
    queued: Fifo<Queued<C>>,
    /// A digest request. It runs before all queued calls once the state has reached its index, and no batch
    /// crosses that index.
    capture: Option<Box<Capture>>,
    /// [`RaftStateMachine::failed`].
    failed: BoxFuture<'static, io::Error>,
}

impl<C: TypeConfig> Machine<C> {
    pub(crate) fn new(
        mut applier: Applier<C, impl AsyncRuntime, impl RaftLogReader<C>, impl RaftStateMachine<C>>,
    ) -> Self {
        let failed = applier.state_machine.failed();
        Self {
            applier: Some(Box::new(applier)),
            in_flight: None,
            entries: 0,
            opening: None,
            is_unawaited: false,
            inline: None,
            offload: None,
            queued: Fifo::new(),
            capture: None,
            failed,
        }
    }

    #[inline]
    pub(crate) fn push_entries(&mut self, committed: Committed<C>) {
        self.queued.push_back(Queued::Entries(committed));
    }

    pub(crate) fn push(&mut self, work: Work<C>) {
        self.queued.push_back(Queued::Work(Box::new(work)));
    }

    /// Replaces any capture that has not begun.
    pub(crate) fn capture(&mut self, capture: Capture) {
        self.capture = Some(Box::new(capture));
    }

    /// When the call in flight began.
    pub(crate) fn busy_since(&self) -> Option<Instant> {
        self.in_flight
    }

    /// When the call in flight began and for whom, if it opens the snapshot.
    pub(crate) fn opening(&self) -> Option<(Instant, OpenFor)> {
        self.in_flight.zip(self.opening)
    }

    /// The size and the start of the call in flight, if that is an `apply`.
    pub(crate) fn applying(&self) -> Option<(u64, Instant)> {
        self.in_flight.filter(|_| 0 < self.entries).map(|began| (self.entries, began))
    }

    /// Fails the writes of the queued entries as `Unknown`. The entries stay queued.
    pub(crate) fn abandon_queued_writes(&mut self) {
        let mut queued = std::mem::replace(&mut self.queued, Fifo::new());
        while let Some(mut call) = queued.pop_front() {
            if let Queued::Entries(committed) = &mut call {
                committed.responders.clear();
            }
            self.queued.push_back(call);
        }
    }

    #[inline]
    pub(crate) fn can_start(&self) -> bool {
        self.applier.as_ref().is_some_and(|applier| {
            !self.queued.is_empty()
                || self.capture.as_ref().is_some_and(|capture| capture.index <= applier.applied())
        })
    }

    pub(crate) fn has_queued(&self) -> bool {
        !self.queued.is_empty()
    }

    /// Whether a digest request waits for its index.
    pub(crate) fn awaits_capture(&self) -> bool {
        self.capture.is_some()
    }

    /// Whether the call in flight needs [`try_complete`](Self::try_complete) or [`poll`](Self::poll),
    /// although no waker says so.
    pub(crate) fn is_unawaited(&self) -> bool {
        self.is_unawaited
    }

    /// Starts the next call, which may complete at once. Requires [`can_start`](Self::can_start). Unless
    /// `is_awaited`, the end of an `apply` that empties the queue does not wake `waker`.
    pub(crate) fn start(
        &mut self,
        waker: &Waker,
        now: Instant,
        mut entries_max: u64,
        is_awaited: bool,
        yields: &mut Yields,
    ) -> Result<Option<Applied>, Box<Fatal>> {
        let applier = self.applier.take().expect("no call is in flight");
        if let Some(capture) = self.capture.take_if(|capture| capture.index <= applier.applied()) {
            self.queued.push_front(Queued::Work(Box::new(Work::Digest(*capture))));
        } else if let Some(capture) = &self.capture {
            entries_max = entries_max.min(capture.index - applier.applied());
        }
        let mut call = self.queued.pop_front().expect("a call is queued");
        // Entries that are not in memory need the log reader, which may block too.
        let is_in_memory = matches!(&call, Queued::Entries(committed) if !committed.apply.entries.is_empty());
        let may_block = !is_in_memory || applier.may_block();
        if may_block && self.offload.is_none() {
            let (offload, task) = Offload::new(waker.clone());
            applier.spawn(task);
            self.offload = Some(offload);
        }
        let mut is_last = false;
        self.entries = 0;
        self.opening = None;
        if let Queued::Work(work) = &call
            && let Work::OpenSnapshot(_, user) = **work
        {
            self.opening = Some(user);
        }
        if let Queued::Entries(committed) = &mut call {
            if !self.queued.is_empty() {
                self.merge_next(committed, entries_max);
            }
            self.entries = entries_max.min(committed.apply.range.end - committed.apply.range.start);
            is_last =
                is_in_memory && self.queued.is_empty() && committed.apply.entries.len() as u64 <= entries_max;
        }
        let job = Job { applier, call, entries_max };
        self.in_flight = Some(now);
        if may_block && let Some(offload) = &self.offload {
            self.is_unawaited = is_last && !is_awaited;
            offload.start(job, (!self.is_unawaited).then_some(waker), yields);
            return Ok(None);
        }
        self.inline = Some(job.into_future());
        self.poll_call(waker)
    }

    /// Extends `first` by the queued entries that fit into one call.
    fn merge_next(&mut self, first: &mut Committed<C>, entries_max: u64) {
        let mut parts = Vec::new();
        while let Some(Queued::Entries(next)) = self.queued.front()
            && !first.apply.entries.is_empty()
            && !next.apply.entries.is_empty()
            && next.apply.range.end - first.apply.range.start <= entries_max
            && let Some(Queued::Entries(next)) = self.queued.pop_front()
        {
            first.apply.range.end = next.apply.range.end;
            first.responders.extend(next.responders);
            first.keeps_unclaimed |= next.keeps_unclaimed;
            parts.push(next.apply.entries);
        }
        let entries = &mut first.apply.entries;
        *entries = Entries::concat(std::iter::once(std::mem::take(entries)).chain(parts));
    }

    /// Polls the call in flight and, between calls, checks for a background failure.
    pub(crate) fn poll(&mut self, waker: &Waker) -> Result<Option<Applied>, Box<Fatal>> {
        let applied = self.poll_call(waker)?;
        if self.in_flight.is_none()
            && let Poll::Ready(error) = self.failed.poll_unpin(&mut Context::from_waker(waker))
        {
            return Err(Fatal::StateMachine(AnyError::new(&error)).into());
        }
        Ok(applied)
    }

    /// Takes the result of an unawaited call, if that has ended.
    pub(crate) fn try_complete(&mut self) -> Result<Option<Applied>, Box<Fatal>> {
        let polled = self.offload.as_ref().expect("an unawaited call is offloaded").poll(None);
        self.complete(polled)
    }

    fn poll_call(&mut self, waker: &Waker) -> Result<Option<Applied>, Box<Fatal>> {
        if self.in_flight.is_none() {
            return Ok(None);
        }
        self.is_unawaited = false;
        let polled = match &mut self.inline {
            Some(call) => poll_guarded(call, &mut Context::from_waker(waker)),
            None => self.offload.as_ref().expect("a call that is not inline is offloaded").poll(Some(waker)),
        };
        self.complete(polled)
    }

    fn complete(&mut self, polled: Poll<Result<Done<C>, Box<Fatal>>>) -> Result<Option<Applied>, Box<Fatal>> {
        let Poll::Ready(end) = polled else { return Ok(None) };
        let began = self.in_flight.take().expect("a call is in flight");
        (self.is_unawaited, self.inline) = (false, None);
        let Done { applier, result, remaining, ended } = end?;
        self.applier = Some(applier);
        let last = result?;
        if let Some(remaining) = remaining {
            self.queued.push_front(Queued::Entries(*remaining));
        }
        Ok(last.map(|last| Applied { last, began, ended }))
    }

    /// Prefetches what starting a call touches.
    #[inline(always)]
    pub(crate) fn prefetch(&self) {
        self.offload.iter().for_each(Offload::prefetch);
        self.applier.as_deref().into_iter().for_each(prefetch);
    }

    pub(crate) fn shrink(&mut self) {
        self.queued.shrink_to_fit();
        if self.in_flight.is_none() {
            self.offload = None;
        }
    }

    /// Drops the queued calls, whose writes fail as `Unknown`. Then waits for the call in flight, which is
    /// never cancelled, saves what is `unsaved`, and drops the state machine.
    pub(crate) async fn close(mut self, unsaved: Option<Unsaved>) {
        self.queued = Fifo::new();
        // The node has already stopped, and keeps its first reason. But a state that has failed must not be
        // saved.
        let is_intact = poll_fn(|cx| {
            let is_intact = self.poll_call(cx.waker()).is_ok();
            if self.in_flight.is_none() { Poll::Ready(is_intact) } else { Poll::Pending }
        })
        .await;
        if let Some(unsaved) = unsaved.filter(|_| is_intact && (&mut self.failed).now_or_never().is_none())
            && let Some(applier) = self.applier.take()
        {
            drop(applier.start_work(Work::Save(unsaved)).await);
        }
    }
}

#[cfg(test)]
mod tests;
