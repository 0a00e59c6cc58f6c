//! The driver's event loop. Each round takes all input, visits every replica that has some, and sends one
//! batch to each peer host. `scheduling.md`, beside this file, gives the reasons.

mod group_map;
mod pacing;
mod slots;

use std::future::poll_fn;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll};

use crate::config::ValidConfig;
use crate::driver::replica::Replica;
use crate::driver::round::Round;
use crate::driver::shared::backlog::Counted;
use crate::driver::shared::missed_calls::MissedCalls;
use crate::driver::shared::task::guarded;
use crate::driver::shared::{Budgets, Resources};
use crate::driver::stores::offload::Yields;
use crate::error::Fatal;
use crate::message::Message;
use crate::network::RaftNetwork;
use crate::runtime::AsyncRuntime;
use crate::sync::clock::Timer;
use crate::sync::{RunQueue, lock};
use crate::types::TypeConfig;

use pacing::Pacing;
use slots::Slots;

/// A longer round pauses after this many visits, to send its messages and let other tasks run.
const VISITS_PER_POLL_MAX: usize = 256;

pub(crate) enum WorkerEvent<C: TypeConfig> {
    Start(Box<Replica<C>>),
    /// Messages for any groups of this worker.
    Messages(Vec<Message<C>>, Counted),
    /// No more replicas will start.
    Close,
}

/// Sends events to a worker. Once the handle is dropped, the worker exits when its last replica has stopped.
pub(crate) struct WorkerHandle<C: TypeConfig> {
    pub(crate) resources: Resources<C>,
    events: Weak<Mutex<Vec<WorkerEvent<C>>>>,
}

impl<C: TypeConfig> WorkerHandle<C> {
    /// Drops the event if the executor has dropped the worker.
    pub(crate) fn push(&self, event: WorkerEvent<C>) {
        if let Some(events) = self.events.upgrade() {
            lock(&events).push(event);
            self.resources.run_queue.notify();
        }
    }
}

impl<C: TypeConfig> Drop for WorkerHandle<C> {
    fn drop(&mut self) {
        self.push(WorkerEvent::Close);
    }
}

pub(crate) struct Worker<C: TypeConfig> {
    slots: Slots<C>,
    round: Round<C>,
    /// `None` once the handle is dropped.
    events: Option<Arc<Mutex<Vec<WorkerEvent<C>>>>>,
    run_queue: Arc<RunQueue>,
    /// Buffers that are swapped with `events` and `run_queue`, to reuse their allocations.
    taken: Vec<WorkerEvent<C>>,
    signalled: Vec<usize>,
    /// This round's messages count against the backlog until it ends.
    counted: Vec<Counted>,
    timer: Timer,
    pacing: Pacing,
    missed_calls: Arc<MissedCalls>,
}

impl<C: TypeConfig> Worker<C> {
    /// Creates a worker for host `id` if there are `budgets`, and otherwise for the standalone node `id`.
    pub(crate) fn new(
        id: C::NodeId,
        config: &ValidConfig,
        runtime: &impl AsyncRuntime,
        network: &Arc<impl RaftNetwork<C>>,
        budgets: Option<Budgets<C>>,
    ) -> (Box<Self>, WorkerHandle<C>) {
        let round = Round::new(id, config, Box::new((runtime.clone(), network.clone())));
        let missed_calls = budgets.as_ref().map_or_default(|budgets| budgets.missed_calls.clone());
        let host = budgets.map(|budgets| (budgets, round.histograms.clone()));
        let resources = Resources { clock: Arc::new(runtime.clone()), run_queue: Arc::default(), host };
        let events = Arc::default();
        let worker = Self {
            slots: Slots::default(),
            events: Some(Arc::clone(&events)),
            run_queue: resources.run_queue.clone(),
            taken: Vec::new(),
            signalled: Vec::new(),
            counted: Vec::new(),
            timer: Timer::new(resources.clock.clone()),
            pacing: Pacing::new(round.now, resources.host.is_none()),
            missed_calls,
            round,
        };
        (Box::new(worker), WorkerHandle { resources, events: Arc::downgrade(&events) })
    }

    pub(crate) fn run(mut self: Box<Self>) -> impl Future<Output = ()> {
        poll_fn(move |cx| {
            guarded(|| self.poll(cx)).unwrap_or_else(|panic| {
                // Visits catch their own panics, so this one came from the runtime.
                self.slots.remove_all(&mut self.round, &panic);
                self.counted.clear();
                cx.waker().wake_by_ref();
                Poll::Pending
            })
        })
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.events.is_none() && self.slots.is_empty() {
            return Poll::Ready(());
        }
        if self.pacing.yields() {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let has_worked = if 0 < self.slots.due() {
            self.round.read_clock();
            true
        } else if self.run_queue.is_notified() || self.timer.poll(self.slots.next_deadline(), cx).is_ready() {
            self.start_round();
            true
        } else {
            false
        };
        if has_worked {
            self.round.yields = Yields::default();
            self.slots.visit_due(&mut self.round, VISITS_PER_POLL_MAX);
            if self.slots.due() == 0 {
                self.counted.clear();
            }
            if let Some(Fatal::Panicked(reason)) = self.round.flush().as_deref() {
                self.round.panics.extend(self.round.now, reason, self.slots.nodes());
            }
        }
        if !self.try_park(has_worked, cx) {
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }

    /// Parks the worker unless it has more to do.
    fn try_park(&mut self, has_worked: bool, cx: &mut Context<'_>) -> bool {
        let has_ended = self.events.is_none() && self.slots.is_empty();
        if has_ended || 0 < self.slots.due() || self.run_queue.is_notified() || self.pacing.spins() {
            return false;
        }
        if has_worked && self.timer.poll(self.slots.next_deadline(), cx).is_ready() {
            self.run_queue.notify();
        }
        self.run_queue.park(cx.waker())
    }

    fn start_round(&mut self) {
        self.run_queue.take(&mut self.signalled);
        if let Some(events) = &self.events {
            std::mem::swap(&mut *lock(events), &mut self.taken);
        }
        self.round.read_clock();
        self.round.started = self.round.now;
        for event in self.taken.drain(..) {
            match event {
                WorkerEvent::Start(replica) => self.slots.insert(replica),
                WorkerEvent::Messages(messages, counted) => {
                    let missed = |group| self.missed_calls.record(group, self.round.now);
                    messages.into_iter().for_each(|message| self.slots.route(message, missed));
                    self.counted.push(counted);
                }
                WorkerEvent::Close => self.events = None,
            }
        }
        self.signalled.drain(..).for_each(|slot| self.slots.signal(slot));
        self.slots.expire(&mut self.round);
        self.pacing.start_round(self.round.now, self.slots.due());
    }
}
