//! Inputs to the engine, effects to everybody else; the only owner of the engine.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures::channel::oneshot;

use crate::engine::{Effects, Engine, Input, LogRead, SnapshotId, WriteHold, WriteId};
use crate::entry::LogId;
use crate::error::WriteError;
use crate::network::RaftNetwork;
use crate::runtime::AsyncRuntime;
use crate::type_config::TypeConfig;

mod ending;
mod schemas;
mod snapshots;

use super::alarm::Alarm;
use super::answers::Pending;
use super::apply_loop::Work;
use super::clock_watch::ClockWatch;
use super::inbox::Inbox;
use super::item::Item;
use super::log_loop::LogQueue;
use super::outbox::Outbox;
use super::presence::Presence;
use super::publish::{Publisher, Sources};
use super::requests::{Appended, Asker, Readers, Requests};
use super::shared::Shared;
use super::stages::Stages;
use super::write_queue::Taken;

/// If turns follow each other this quickly, the core loop looks for work again before it sleeps: to wake a thread takes as long as hundreds
/// of looks, and the other tasks of the thread run between two of them. It looks twice as often after it has found something, and half as
/// often after it has found nothing, within these bounds. Example: a client in another thread writes again after 2 microseconds, and
/// looking pays. One behind a network takes 100, and others need the processor meanwhile.
const SHORT_PAUSE: Duration = Duration::from_micros(50);
const LOOKS_MIN: u32 = 32;
const LOOKS_MAX: u32 = 512;

/// The most commands that become one batch, so that the first of them do not wait for the last.
const COMMANDS_MAX: usize = 4096;

/// The loop and what it owns.
///
/// It never waits for anything in the middle of a turn. A turn takes what has come in, lets the engine see all of it,
/// and carries out what the engine wants: everything that arrives meanwhile forms the next turn.
pub(super) struct Core<C: TypeConfig, R, N> {
    engine: Engine<C>,
    runtime: R,
    shared: Arc<Shared<C>>,
    queues: Queues<C>,
    /// Taken from the inbox and not looked at yet.
    taken: Vec<Item<C>>,
    /// Readers who have come in this turn: those who want a round of messages, and those who take a lease for proof.
    readers: [Option<Readers<C>>; 2],
    requests: Requests<C>,
    pending: Pending<C>,
    /// Dropping one gives up the snapshot that is being built, sent or installed under its id. Some are of snapshots that are
    /// finished.
    cancels: BTreeMap<SnapshotId, oneshot::Sender<()>>,
    stages: Stages,
    publisher: Publisher<C>,
    outbox: Outbox<C, N>,
    alarm: Alarm,
    /// The last write that is durable and that the engine has not been told of.
    persisted: Option<WriteId>,
    /// The other tasks of the thread have run since there is something to do.
    has_yielded: bool,
    /// When the latest turn began.
    turned_at: Instant,
    /// How often it looks for work again before it sleeps, in all and still.
    looks: u32,
    looks_left: u32,
    /// When there is something to do even if nothing comes in.
    deadline: Option<Instant>,
    /// Only where leases rest on the clock.
    clock_watch: Option<ClockWatch>,
    /// Set while the node runs on a host.
    presence: Option<Presence<C>>,
}

/// The ways to the other loops.
pub(super) struct Queues<C: TypeConfig> {
    pub(super) log: Arc<LogQueue<C>>,
    pub(super) apply: Arc<Inbox<Work<C>>>,
    pub(super) catch_up: Arc<Inbox<LogRead>>,
}

impl<C, R, N> Core<C, R, N>
where
    C: TypeConfig,
    R: AsyncRuntime,
    N: RaftNetwork<C>,
{
    pub(super) fn new(
        engine: Engine<C>,
        runtime: R,
        network: Arc<N>,
        shared: Arc<Shared<C>>,
        queues: Queues<C>,
    ) -> Self {
        let turned_at = runtime.now();
        let metrics = shared.watch.latest();
        let publisher = Publisher::new(turned_at, &engine);
        let clock_watch = ClockWatch::of(&shared.config());
        Self {
            engine,
            runtime,
            queues,
            taken: Vec::new(),
            readers: Default::default(),
            requests: Requests::new(shared.id, metrics.applied.index),
            pending: Pending::new(),
            cancels: BTreeMap::new(),
            stages: Stages::default(),
            publisher,
            outbox: Outbox::new(network, &metrics.membership),
            alarm: Alarm::new(shared.clock.clone()),
            persisted: None,
            has_yielded: false,
            turned_at,
            looks: LOOKS_MAX,
            looks_left: 0,
            // The first turn finds out when the next one is due.
            deadline: Some(turned_at),
            clock_watch,
            presence: shared.place.as_ref().map(Presence::new),
            shared,
        }
    }

    pub(super) fn shared(&self) -> &Shared<C> {
        &self.shared
    }

    /// Takes a turn if there is something to do. Ready when the node is to stop.
    ///
    /// A leader that has much to do first lets the other tasks of its thread run once. What clients and followers there have for it then
    /// goes into the same turn, so its batches are larger. One whose last turn was long ago has no such batch to wait for.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        // Before the first look: what comes in behind it wakes this task again.
        self.shared.inbox.listen(cx);
        if self.shared.fatal().is_some() {
            return Poll::Ready(());
        }
        if !self.has_work(cx) {
            if 0 < self.looks_left {
                self.looks_left -= 1;
                cx.waker().wake_by_ref();
                if self.looks_left == 0 {
                    self.looks = (self.looks / 2).max(LOOKS_MIN);
                }
            }
            return Poll::Pending;
        }
        if 0 < self.looks_left && self.looks_left < self.looks {
            self.looks = (self.looks * 2).min(LOOKS_MAX);
        }
        let is_busy_leader = self.engine.leading_term().is_some()
            && self.shared.writes.has_work(|| false)
            && self.runtime.now() < self.turned_at + SHORT_PAUSE;
        self.has_yielded = is_busy_leader && !self.has_yielded;
        if !self.has_yielded {
            self.turn();
        }
        // Nearly always there is nothing left to do. To find that out later would cost another poll of this task.
        if self.has_yielded || 0 < self.looks_left || self.has_work(cx) {
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }

    /// Takes what has come in. Whether there is something to do; if not, the task is woken when the next timer is due.
    fn has_work(&mut self, cx: &mut Context<'_>) -> bool {
        // Somebody may have looked at the metrics since the last turn.
        let published = self.publisher.next_deadline(&self.shared);
        let deadline = self.deadline.into_iter().chain(published).min();
        self.shared.inbox.take_now(&mut self.taken);
        self.persisted = self.queues.log.take_done().or(self.persisted);
        !self.taken.is_empty()
            || self.persisted.is_some()
            || self.shared.writes.has_work(|| self.engine.holds_writes())
            || self.alarm.poll(deadline, cx).is_ready()
    }

    fn turn(&mut self) {
        // Behind the look into the inbox: who reads by a lease must have asked before this time.
        let now = self.runtime.now();
        // In a simulation, where time may stand still between two turns, nothing is looked for. Nor is it on a host: all the other nodes
        // need the processor meanwhile.
        let pause = now.saturating_duration_since(self.turned_at);
        let is_worth_it = Duration::ZERO < pause && pause < SHORT_PAUSE && self.shared.place.is_none();
        self.looks_left = if is_worth_it { self.looks } else { 0 };
        self.turned_at = now;
        if let Some(presence) = &mut self.presence {
            presence.before_visit(now, &mut self.engine);
        }
        let is_due = self.deadline.is_some_and(|deadline| deadline <= now);
        if let Some(watch) = &mut self.clock_watch
            && watch.has_jumped(now, self.runtime.wall_clock())
        {
            tracing::warn!(name: "raft.clock_jumped", node = %self.shared.id, "the clock has stopped or jumped: no lease is relied on");
            self.engine.step(now, Input::ClockJumped);
        }
        if let Some(write) = self.persisted.take() {
            self.engine.step(now, Input::Persisted { write });
        }
        let mut taken = std::mem::take(&mut self.taken);
        taken.drain(..).for_each(|item| self.accept(now, item));
        // Keeps the allocation.
        self.taken = taken;
        // Behind the messages: a leader that was heard of only now must not be taken for dead.
        if is_due {
            self.engine.step(now, Input::TimeOfDay { time: self.runtime.wall_clock().into() });
            self.engine.step(now, Input::Timeout);
        }
        let may_pass_on = self.engine.is_resting() && self.engine.leading_term().is_none();
        if may_pass_on && self.shared.writes.has_work(|| false) {
            // Before it is looked at whether there is somebody to pass them on to.
            self.engine.step(now, Input::Wake);
        }
        self.ask(now);
        self.carry_out(now);
        if is_due {
            self.pending.expire(now);
            self.requests.expire(now);
        }
        let deadlines =
            [self.engine.next_deadline(), self.pending.next_deadline(), self.requests.next_deadline()];
        self.deadline = deadlines.into_iter().flatten().min();
    }

    fn accept(&mut self, now: Instant, item: Item<C>) {
        match item {
            Item::Read { reader, by_lease, since } => {
                let begin = || Readers { readers: Vec::new(), since, by_lease };
                self.readers[usize::from(by_lease)].get_or_insert_with(begin).readers.push(reader);
            }
            Item::ReadEntry { reader, index } => {
                let timeout = Duration::from_millis(self.shared.config().tuning.read_timeout_ms);
                self.requests.read_entry(index, now + timeout, reader);
            }
            Item::Receive { from, messages, counted } => {
                for message in messages {
                    self.engine.step(now, Input::Receive { from, message });
                }
                drop(counted);
            }
            Item::Applied { last, timing } => {
                self.stages.applied(last, last.index - self.engine.applied().index, &timing);
                self.engine.step(now, Input::Applied { last });
                self.requests.applied(now, last.index);
            }
            Item::Request(request) => {
                let input = self.requests.input(*request);
                self.engine.step(now, input);
            }
            Item::Schemas(query) => self.query_schemas(*query),
            Item::Superseded { entry } => self.pending.superseded(entry),
            Item::OpenSnapshot(reader) => {
                // A closed queue means that the node stops.
                let _ = self.queues.apply.push(Work::OpenSnapshot(reader));
            }
            Item::Input(input) => {
                if let Input::Unreachable { peer: host } = *input {
                    return self.host_unreachable(now, host);
                }
                let is_installed = matches!(*input, Input::SnapshotInstalled { installed: true, .. });
                self.engine.step(now, *input);
                if is_installed {
                    let last = self.engine.applied().index;
                    self.pending.covered_by_snapshot(last);
                    self.requests.applied(now, last);
                }
            }
        }
    }

    /// The network cannot reach a host, and so no node on it. Without hosts each node is one.
    fn host_unreachable(&mut self, now: Instant, host: C::NodeId) {
        let members = self.engine.membership().nodes().keys().copied();
        let mut peers: Vec<_> = members.filter(|member| C::host(*member) == host).collect();
        if peers.is_empty() {
            // One that was removed is still told so.
            peers.push(host);
        }
        for peer in peers {
            self.outbox.unreachable(now, peer);
            self.engine.step(now, Input::Unreachable { peer });
        }
    }

    /// Asks the engine once for all writers and once for all readers of one kind.
    fn ask(&mut self, now: Instant) {
        let hold = self.engine.write_hold();
        // What is passed on to a leader elsewhere is one message.
        let leads = self.engine.leading_term().is_some();
        let bytes_max = if leads { u64::MAX } else { self.shared.config().tuning.append_bytes_max };
        let taken = if hold.is_none() { self.shared.writes.take(COMMANDS_MAX, bytes_max) } else { None };
        if let Some(Taken { commands, writers, since }) = taken {
            let request = self.requests.add(Asker::Write(writers, since));
            self.engine.step(now, Input::Write { request, commands });
        }
        for mut impatient in self.shared.writes.take_impatient(hold.is_some()) {
            impatient.fail(&match hold {
                Some(WriteHold::Transfer | WriteHold::Founding) => WriteError::Transferring,
                Some(WriteHold::Uncommitted { bytes }) => self.busy(bytes),
                None => self.busy(self.shared.writes.under_way()),
            });
        }
        for readers in std::mem::take(&mut self.readers).into_iter().flatten() {
            let by_lease = readers.by_lease;
            let request = self.requests.add(Asker::Read(readers));
            let input = if by_lease { Input::ReadByLease { request } } else { Input::Read { request } };
            self.engine.step(now, input);
        }
    }

    fn busy(&self, bytes: u64) -> WriteError<C> {
        WriteError::Busy { bytes, limit: self.shared.config().uncommitted_bytes_max }
    }

    /// Carries out what the engine wants, in the order in which the fields of [`Effects`] stand.
    fn carry_out(&mut self, now: Instant) {
        let Effects { write, messages, replies, reads, apply, snapshots, leadership, state_changed } =
            self.engine.take_effects(now);
        if let Some(write) = write {
            self.queues.log.push(write);
        }
        self.outbox.send(now, &self.engine, self.shared.place.as_ref(), messages);
        let tuning = self.shared.config().tuning;
        let outcome_deadline = now + Duration::from_millis(tuning.write_outcome_timeout_ms);
        let read_deadline = now + Duration::from_millis(tuning.read_timeout_ms);
        for (request, reply) in replies {
            let appended = self.requests.answer(request, self.outbox.explained(reply), now, read_deadline);
            if let Some(Appended { first, writers, since }) = appended {
                if self.engine.leading_term() != Some(first.term) {
                    self.pending.appended_elsewhere(first, writers, read_deadline);
                    continue;
                }
                let count = writers.iter().map(|waiting| waiting.count() as u64).sum();
                let last = LogId::new(first.term, first.index + count - 1);
                self.stages.appended(now, since, last, count);
                self.pending.appended(first, writers, outcome_deadline);
            }
        }
        for read in reads {
            // A queue of another loop is closed only when the node stops.
            let _ = self.queues.catch_up.push(read);
        }
        if let Some(apply) = apply {
            let waiting = self.pending.hand_over(apply.range.end);
            let _ = self.queues.apply.push(Work::Apply { apply, waiting });
        }
        for effect in snapshots {
            self.carry_out_snapshot(effect);
        }
        self.stages.look(now, &self.engine);
        if let Some(presence) = &mut self.presence {
            self.shared.is_resting.store(self.engine.is_resting(), Ordering::Relaxed);
            presence.after_visit(now, &self.engine);
        }
        if !leadership.is_empty() {
            self.shared.leadership.tell(leadership);
        }
        if state_changed {
            self.pending.keep_only(self.engine.leading_term(), outcome_deadline);
            self.outbox.learn_addresses(self.engine.membership_at());
        }
        self.publish(now, state_changed);
    }

    fn publish(&mut self, now: Instant, has_changed: bool) {
        let Self { engine, stages, requests, queues, shared, publisher, .. } = self;
        let sources = Sources { engine, stages, requests, log: &queues.log, shared };
        publisher.publish(now, has_changed, &sources);
    }
}
