//! A node as its worker sees it: an engine, its stores and its pending requests. It has no task and runs only
//! during a visit.

mod batching;
mod compare;
mod effects;
mod fault_log;
mod group_commit;
mod inputs;
mod load;
mod peers;
mod publish;
mod requests;
mod schemas;
mod shares;
mod snapshots;
mod stages;
mod waits;

use std::collections::VecDeque;
use std::ops::Deref;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::join;

use crate::driver::hosting::host_context::{HostContext, HostState};
use crate::driver::hosting::presence::Presence;
use crate::driver::round::Round;
use crate::driver::shared::Shared;
use crate::driver::shared::event::{Awaited, Call};
use crate::driver::shared::retention::NodeRetention;
use crate::driver::shared::task::{guarded, supervised};
use crate::driver::stores::applier::Unsaved;
use crate::driver::stores::catch_up::CatchUp;
use crate::driver::stores::log::LogWriter;
use crate::driver::stores::machine::Machine;
use crate::driver::write::load_control::Overload;
use crate::driver::write::responders::Responder;
use crate::driver::write::window::Window;
use crate::engine::driving::pending::Pending;
use crate::engine::{Effects, Engine, Input, Period, SnapshotId};
use crate::error::Fatal;
use crate::message::Message;
use crate::sync::clock::within;
use crate::sync::{Interest, Reasons, TaskGuard, lock};
use crate::types::prefetch::{Depth, prefetch, prefetch_shared};
use crate::types::{GroupId, Index, TypeConfig};

use batching::Batching;
use compare::Comparisons;
use group_commit::GroupCommit;
use peers::Peers;
use publish::Publisher;
use requests::Requests;
use shares::Shares;
use stages::Stages;

/// How many times one visit feeds completed store calls back to the engine. Further work waits for the next
/// round.
const PASSES_MAX: usize = 4;

pub(crate) struct Replica<C: TypeConfig> {
    engine: Engine<C>,
    shared: Running<C>,
    hosted: Option<(HostContext<C>, Presence<C>)>,
    shares: Option<Shares<C>>,
    /// For the futures of the stores.
    waker: Waker,
    log: LogWriter<C>,
    machine: Machine<C>,
    catch_up: Arc<dyn CatchUp<C>>,
    retention: NodeRetention,
    requests: Requests<C>,
    /// Recent administrative calls, oldest first, each with the time at which to explain it.
    calls: VecDeque<(Instant, Call<C>)>,
    pending: Pending<Responder<C>>,
    /// The last entry whose response the applier may keep for a forwarded write, or 0.
    unclaimed_upto: Index,
    /// Dropping a sender cancels the work on that snapshot.
    cancels: Vec<(SnapshotId, oneshot::Sender<()>)>,
    stages: Stages,
    publisher: Publisher<C>,
    peers: Peers<C>,
    comparisons: Option<Box<Comparisons<C>>>,
    /// How many this node has led.
    comparisons_led: u32,
    dispute_backoff: compare::DisputeBackoff,
    /// When the wait for the next periodic comparison began. On a host, only a change of the state begins it.
    uncompared_since: Option<Instant>,
    /// The next timeout of the engine or of a client.
    timeout: Option<Instant>,
    /// The value of `Round::clock_jumps` at the previous visit. `None` before the first.
    clock_jumps: Option<u64>,
    /// The previous visit deferred its timeout.
    has_deferred: bool,
    batching: Batching,
    /// `None` until this node has led with a slow log.
    group_commit: Option<Box<GroupCommit>>,
    /// The write queue may hold commands.
    has_writes: bool,
    /// Since when they have waited for a transfer or a bootstrap.
    held_since: Option<Instant>,
    /// That of the write queue, as of the previous visit.
    overload: Option<Box<Overload>>,
    window: Window,
    applies: Period,
    /// Cached from `shared`, so that most visits need not touch it.
    is_quiesced: bool,
    is_traced: bool,
    /// Must be the last field, so that a shutdown returns only after the stores are dropped.
    _guard: TaskGuard,
}

/// Fails all queued requests when dropped, even if the executor drops the worker.
struct Running<C: TypeConfig> {
    shared: Arc<Shared<C>>,
    /// Its watchers learn of the stop once the metrics show it.
    host: Option<(Arc<HostState<C>>, GroupId)>,
}

impl<C: TypeConfig> Deref for Running<C> {
    type Target = Arc<Shared<C>>;

    fn deref(&self) -> &Self::Target {
        &self.shared
    }
}

impl<C: TypeConfig> Drop for Running<C> {
    fn drop(&mut self) {
        self.shared.end();
        if let Some((host, group)) = &self.host {
            host.watchers.notify(*group);
        }
    }
}

impl<C: TypeConfig> Replica<C> {
    pub(crate) fn new(
        mut engine: Engine<C>,
        shared: Arc<Shared<C>>,
        context: Option<HostContext<C>>,
        log: LogWriter<C>,
        machine: Machine<C>,
        catch_up: Arc<dyn CatchUp<C>>,
        retention: NodeRetention,
    ) -> Self {
        let now = shared.clock.now();
        let host = context.as_ref().map(|context| (context.host_state.clone(), context.group));
        let presence = context.as_ref().map(Presence::new);
        if engine.has_verdict() {
            *lock(&shared.has_diverged) = Some(true);
            shared.is_state_suspect.store(true, Ordering::SeqCst);
        }
        Self {
            shares: context.as_ref().map(|context| Shares::new(context, &mut engine, retention.free_space())),
            hosted: context.zip(presence),
            waker: shared.signal.clone().into(),
            log,
            machine,
            catch_up,
            retention,
            requests: Requests::new(shared.id, engine.applied().index),
            calls: VecDeque::new(),
            pending: Pending::new(),
            unclaimed_upto: 0,
            cancels: Vec::new(),
            stages: Stages::default(),
            publisher: Publisher::new(now, &engine, shared.watch.interest()),
            peers: Peers::new(engine.membership_at().clone()),
            comparisons: None,
            comparisons_led: 0,
            dispute_backoff: compare::DisputeBackoff::default(),
            uncompared_since: None,
            timeout: Some(now),
            clock_jumps: None,
            has_deferred: false,
            batching: Batching::new(now),
            group_commit: None,
            has_writes: false,
            held_since: None,
            overload: None,
            window: Window::new(),
            applies: Period::default(),
            is_quiesced: false,
            is_traced: !shared.span.is_disabled(),
            _guard: shared.tasks.begin(),
            shared: Running { shared, host },
            engine,
        }
    }

    pub(crate) fn shared(&self) -> &Arc<Shared<C>> {
        &self.shared
    }

    /// `None` for a standalone node.
    pub(crate) fn group(&self) -> Option<GroupId> {
        self.hosted.as_ref().map(|(context, _)| context.group)
    }

    /// Prefetches what a visit uses at `depth`.
    #[inline(always)]
    pub(crate) fn prefetch(&self, depth: Depth, is_signalled: bool) {
        self.engine.prefetch_at(depth);
        match depth {
            Depth::One => {
                self.log.prefetch();
                if is_signalled {
                    prefetch(&self.shared.signal);
                    prefetch(&self.shared.writes);
                }
            }
            Depth::Two if is_signalled => {
                prefetch_shared(&self.shared.signal);
                prefetch_shared(&self.shared.writes);
            }
            Depth::Two => {}
            Depth::Three => {
                if self.engine.leading_term().is_some() {
                    self.pending.prefetch();
                    self.stages.prefetch();
                    self.machine.prefetch();
                }
            }
        }
    }

    /// Passes all input to the engine and executes its effects, without waiting for anything. Returns when
    /// the next visit is due, or why the node must [stop](Self::stop).
    pub(crate) fn visit(
        &mut self,
        round: &mut Round<C>,
        is_signalled: bool,
        messages: impl Iterator<Item = (C::NodeId, Message<C>)>,
    ) -> Result<Option<Instant>, Box<Fatal>> {
        let _span = self.is_traced.then(|| self.shared.span.clone().entered());
        let reasons = if is_signalled { self.shared.signal.take() } else { Reasons::NONE };
        if reasons.contains(Reasons::STATUS) {
            if let Some(reason) = self.shared.fatal() {
                return Err(reason.clone().into());
            }
            self.publisher.interest = self.shared.watch.interest();
        }
        let is_due =
            self.timeout.is_some_and(|timeout| timeout <= round.started) && !self.defers_timeout(round);
        if is_due {
            // First, because the timeout may end a call with an error that cannot name the cause.
            self.explain_waits(round.now);
        }
        self.take_inputs(round, reasons, is_due, messages)?;
        round.upcoming.step();
        self.start_schema_checks(round);
        let comparison_deadline = self.poll_comparisons(round.now);
        self.batch_applies(round.now);
        self.execute_effects(round);
        self.call_stores(round)?;
        let build_deadline = self.update_shares(round);
        round.upcoming.step();
        self.review_writes(round.now);
        self.track_retained_log(round.now);
        if self.peers.update(self.engine.membership_at()) {
            self.compare_newcomers();
        }
        if is_due {
            self.retention.limit_other_entries(&mut self.engine);
            self.expire_writes(round.now);
            self.requests.expire(round.now, &mut round.times);
        }
        self.limit_hung_writes(round.now);
        let window_deadline = earliest(self.update_window(round.now), self.schedule_writes());
        if let Some((_, presence)) = &mut self.hosted {
            presence.after_visit(round.now, &self.engine);
            if self.is_quiesced != self.engine.is_resting() {
                self.is_quiesced = !self.is_quiesced;
                self.shared.is_quiesced.store(self.is_quiesced, Ordering::Relaxed);
            }
        }
        let opening_deadline = self.time_snapshot_opening(round.now);
        self.publish_if_due(round);
        self.requests.release_replies();
        let clients = earliest(self.pending.next_deadline(), self.requests.next_deadline());
        let explanation = self.calls.front().map(|(due, _)| *due);
        self.timeout = earliest(self.engine.next_deadline(), earliest(clients, explanation));
        let apply_deadline =
            earliest(self.schedule_apply(round.now), earliest(window_deadline, build_deadline));
        Ok(earliest(
            earliest(self.timeout, apply_deadline),
            earliest(self.publisher.next_deadline(), earliest(comparison_deadline, opening_deadline)),
        ))
    }

    #[inline]
    fn call_stores(&mut self, round: &mut Round<C>) -> Result<(), Box<Fatal>> {
        let mut passes = 0;
        while self.log.can_start() || self.machine.can_start() {
            if passes == PASSES_MAX {
                self.shared.signal.raise(Reasons::STORES);
                break;
            }
            passes += 1;
            self.start_store_calls(round)?;
        }
        Ok(())
    }

    /// Exchanges demands and grants with the host. Returns when to do that again at the latest.
    #[inline]
    fn update_shares(&mut self, round: &mut Round<C>) -> Option<Instant> {
        let shares = self.shares.as_mut()?;
        let has_verdict = shares.after_visit(round.now, &mut self.engine);
        let has_grant = shares.take_turns(round.now, &mut self.engine, &self.waker);
        let deadline = shares.build_deadline(round.now, &self.engine);
        if has_verdict || has_grant {
            self.publisher.is_stale = true;
            self.execute_effects(round);
            if self.log.can_start() || self.machine.can_start() {
                self.shared.signal.raise(Reasons::STORES);
            }
        }
        if has_verdict {
            self.publish(round, false);
        }
        deadline
    }

    /// Has the queued writes submitted in the next round, if they can be. Otherwise returns when their
    /// batching delay ends.
    #[inline]
    fn schedule_writes(&self) -> Option<Instant> {
        if !self.has_writes || self.engine.is_waking() {
            return None;
        }
        let deadline = self.delay_deadline();
        if deadline.is_none() && self.shared.writes.has_work(|| self.engine.holds_writes()) {
            self.shared.signal.raise(Reasons::WRITES);
        }
        deadline
    }

    /// Whether to defer the timeout by one round. Late in a slow round, the engine would also fire timers
    /// that queued messages are about to reset.
    fn defers_timeout(&mut self, round: &Round<C>) -> bool {
        let interval = Duration::from_millis(self.engine.config().heartbeat_interval_ms());
        self.has_deferred = !self.has_deferred && round.started + interval < round.now;
        self.has_deferred
    }

    pub(crate) fn is_quiesced(&self) -> bool {
        self.is_quiesced
    }

    pub(crate) fn fences(&self, cluster: crate::types::ClusterId) -> bool {
        self.engine.membership().ancestors().contains(&cluster)
    }

    /// Publishes the metrics and frees the buffers of a replica that has been idle for a while.
    pub(crate) fn settle(&mut self, round: &mut Round<C>) {
        if self.publisher.is_stale && self.publisher.interest == Interest::None {
            self.publish(round, false);
        }
        self.cancels.retain(|(_, cancel)| !cancel.is_canceled());
        self.cancels.shrink_to_fit();
        self.log.shrink();
        self.machine.shrink();
        self.requests.shrink();
        self.calls.shrink_to_fit();
        self.pending.shrink();
        self.shared.spare_sessions.clear();
        self.stages.shrink();
        self.shares.iter_mut().for_each(Shares::shrink);
        self.shared.inbox.shrink();
        self.shared.writes.shrink();
    }

    /// Fails all pending requests, and closes the stores in a task because that may be slow.
    /// `was_interrupted` means that a visit panicked, so the engine may be inconsistent and is not used
    /// again.
    pub(crate) fn stop(mut self, round: &mut Round<C>, reason: Fatal, was_interrupted: bool) {
        // The engine panics for a conflict.
        let conflict = self.engine.conflict().filter(|_| was_interrupted);
        self.shared.stop(conflict.cloned().unwrap_or(reason));
        if !was_interrupted {
            // A panic here is ignored, because the node keeps its first reason for stopping.
            drop(guarded(|| {
                // Completes the final metrics.
                drop(self.collect_unawaited(round));
                if self.log.has_failed() {
                    // A leader asks the most up-to-date voter to take over.
                    self.engine.step(round.now, Input::StorageFailed);
                    self.execute_effects(round);
                }
                self.publish(round, true);
            }));
        }
        // The buffers are shared, and leftovers must not reach the next replica.
        (round.effects, round.events) = (Effects::default(), Vec::new());
        self.requests.end();
        let unsaved = if was_interrupted { None } else { self.unsaved(round.now) };
        let Self { log, machine, catch_up, shared, .. } = self;
        // Saving reads the log, which therefore stays open.
        let keeps_log = unsaved.is_some();
        let log = log.close(round.now).map(move |log| keeps_log.then_some(log));
        let (stores, node) = (join(log, machine.close(unsaved)).map(drop), shared.clone());
        let closing = async move {
            let (mut stores, timeout) = (pin!(stores), node.config().stall_timeout());
            if within(&*node.clock, timeout, stores.as_mut()).await.is_none() {
                node.log_wait("the shutdown", Awaited::Stores);
                stores.await;
            }
            drop(catch_up);
            Ok(())
        };
        round.environment.spawn(Box::pin(supervised(shared.clone(), closing)));
    }

    /// `None` unless the node stops gracefully, and its state machine avoids a replay.
    fn unsaved(&self, now: Instant) -> Option<Unsaved> {
        let is_wanted = self.shared.avoids_replay.load(Ordering::Relaxed)
            && self.shared.is_stop_graceful.load(Ordering::Relaxed)
            && matches!(self.shared.fatal(), Some(Fatal::Stopped));
        let (committed, saved) = (self.engine.applicable(), self.engine.snapshot().index);
        is_wanted.then_some(Unsaved { committed, saved, since: now })
    }
}

#[inline]
pub(crate) fn earliest(a: Option<Instant>, b: Option<Instant>) -> Option<Instant> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.min(b)),
        _ => a.or(b),
    }
}
