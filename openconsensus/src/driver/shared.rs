//! The state shared by a node's handles, tasks and worker.

pub(super) mod backlog;
pub(super) mod event;
pub(super) mod incoming;
pub(super) mod integrity;
pub(super) mod leadership;
pub(super) mod missed_calls;
pub(super) mod panic_streak;
pub(super) mod published;
pub(super) mod retention;
pub(super) mod task;
pub(super) mod throttle;
mod waiting;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock, RwLockReadGuard};
use std::time::Instant;

use futures::channel::oneshot;

use crate::config::{Config, ValidConfig};
use crate::driver::write::admission::Admission;
use crate::driver::write::applying::Applying;
use crate::driver::write::queue::WriteQueue;
use crate::engine::{Input, Reply};
use crate::error::{ConfigError, Fatal, WriteError};
use crate::monitoring::health::Health;
use crate::monitoring::metrics::{Histograms, RaftMetrics, RoleName};
use crate::session::SpareSessions;
use crate::sync::clock::Clock;
use crate::sync::{Inbox, Latest, Reasons, RunQueue, Signal, TaskGuard, Tasks};
use crate::types::{Index, TypeConfig};

use backlog::Backlog;
use event::{Event, Request};
use incoming::Incoming;
use leadership::Leadership;
use missed_calls::MissedCalls;
use published::Published;
use throttle::Throttle;

/// The limits and records that all nodes of a host share.
#[derive(Clone)]
pub(crate) struct Budgets<C: TypeConfig> {
    throttle: Arc<Throttle<C>>,
    /// Received messages that no engine has processed yet.
    pub(crate) received: Arc<Backlog>,
    /// Bytes of writes in flight.
    in_flight: Arc<AtomicU64>,
    pub(crate) missed_calls: Arc<MissedCalls>,
}

impl<C: TypeConfig> Budgets<C> {
    pub(crate) fn new(config: &ValidConfig) -> Self {
        let received = Arc::new(Backlog::new(config.tuning.receive_bytes_max));
        Self { throttle: Arc::default(), received, in_flight: Arc::default(), missed_calls: Arc::default() }
    }
}

/// What a worker provides to its nodes.
pub(crate) struct Resources<C: TypeConfig> {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) run_queue: Arc<RunQueue>,
    /// On a host: its budgets, and the worker's histograms.
    pub(crate) host: Option<(Budgets<C>, Arc<Latest<Histograms>>)>,
}

/// A reference to this does not keep the node running: the worker drops the replica once `fatal` is set.
pub(crate) struct Shared<C: TypeConfig> {
    pub(crate) id: C::NodeId,
    pub(crate) signal: Arc<Signal>,
    /// On a host, the worker's histograms. Readers add them to the metrics, so that idle nodes retain no old
    /// copies.
    pub(crate) host_histograms: Option<Arc<Latest<Histograms>>>,
    /// Whether the node is quiesced.
    pub(crate) is_quiesced: AtomicBool,
    /// The last index of the latest applied batch that contains a session write. Unlike the metrics, it is
    /// updated before that write's client gets its response.
    pub(crate) session_applied: AtomicU64,
    /// The timestamp of the last applied entry. It is updated before a reader learns of that entry.
    pub(crate) applied_time_ms: AtomicU64,
    pub(crate) spare_sessions: SpareSessions,
    /// The state machine stores sessions.
    pub(crate) stores_sessions: bool,
    pub(crate) is_witness: bool,
    /// See [`RaftStateMachine::avoids_replay`](crate::RaftStateMachine::avoids_replay). Set before the node
    /// has a handle.
    pub(crate) avoids_replay: AtomicBool,
    /// See [`digesting_values`](crate::unstable::digesting_values). Set before the node has a handle.
    pub(crate) digests_values: AtomicBool,
    /// Whether a shutdown has stopped the node, and not a dropped handle or the removal of its group.
    pub(crate) is_stop_graceful: AtomicBool,
    pub(crate) admission: Admission<C>,
    config: RwLock<ValidConfig>,
    /// A copy from `config`. Every write reads it, and taking the lock would cost 5% of write throughput.
    command_bytes_max: AtomicU64,
    pub(crate) inbox: Inbox<Event<C>>,
    pub(crate) writes: Arc<WriteQueue<C>>,
    /// Received messages that the worker has not processed yet.
    pub(crate) received: Arc<Backlog>,
    pub(crate) watch: Arc<Latest<Published<C>>>,
    /// The verdict of the latest replica comparison that had one for this node.
    pub(crate) has_diverged: Arc<Mutex<Option<bool>>>,
    #[cfg(feature = "metrics")]
    pub(crate) exported: Arc<crate::monitoring::Exported>,
    /// A comparison has found the state to differ, so the node serves no reads.
    pub(crate) is_state_suspect: AtomicBool,
    pub(crate) leadership: Arc<Latest<Leadership>>,
    pub(crate) clock: Arc<dyn Clock>,
    /// The snapshot being installed, so that the leader can resume its transfer after a disconnect.
    pub(crate) incoming: Mutex<Option<Arc<Incoming<C>>>>,
    /// Limits snapshot transfers. All nodes of a host share one.
    pub(crate) throttle: Arc<Throttle<C>>,
    /// The start time and index of the latest confirmed read, which `Freshness::Within` reuses.
    pub(crate) confirmed: Mutex<Option<(Instant, Index)>>,
    /// When the node last logged why a read or write waits.
    explained_at: Mutex<Option<Instant>>,
    /// This node's address in the latest call of `initialize`.
    pub(crate) bootstrap_address: Mutex<Option<Box<C::Node>>>,
    pub(crate) tasks: Tasks,
    /// Covers all tasks of the node. Entering it on every poll costs 2% of throughput, so its level is
    /// `DEBUG`.
    pub(crate) span: tracing::Span,
    pub(crate) applying: Applying<C>,
    fatal: OnceLock<Box<Fatal>>,
}

impl<C: TypeConfig> Shared<C> {
    /// Also returns the first task guard, which the caller must hold until another task has one.
    pub(crate) fn new(
        id: C::NodeId,
        resources: &Resources<C>,
        stores_sessions: bool,
        admission: Admission<C>,
        config: ValidConfig,
        metrics: RaftMetrics<C>,
    ) -> (Arc<Self>, TaskGuard) {
        let (signal, clock) = (Signal::new(resources.run_queue.clone()), resources.clock.clone());
        let (tasks, guard) = Tasks::new();
        let (budgets, host_histograms) = resources.host.clone().unzip();
        let is_witness = metrics.store.is_witness();
        let published = Published::new(metrics, Health::default(), None, budgets.is_some());
        let watch = Latest::on_demand(published, budgets.is_some().then(|| signal.clone()));
        let host_in_flight = budgets.as_ref().map(|budgets| budgets.in_flight.clone());
        let Budgets { throttle, received, .. } = budgets.unwrap_or_else(|| Budgets::new(&config));
        let shared = Self {
            id,
            host_histograms,
            incoming: Mutex::default(),
            throttle,
            is_quiesced: AtomicBool::new(false),
            session_applied: AtomicU64::new(0),
            applied_time_ms: AtomicU64::new(0),
            spare_sessions: SpareSessions::default(),
            stores_sessions,
            is_witness,
            avoids_replay: AtomicBool::new(false),
            digests_values: AtomicBool::new(false),
            is_stop_graceful: AtomicBool::new(false),
            admission,
            applying: Applying::default(),
            writes: WriteQueue::new(
                config.uncommitted_bytes_max,
                host_in_flight,
                signal.clone(),
                clock.clone(),
            ),
            inbox: Inbox::new(signal.clone()),
            signal,
            received,
            command_bytes_max: config.command_bytes_max.into(),
            config: RwLock::new(config),
            watch,
            has_diverged: Arc::default(),
            #[cfg(feature = "metrics")]
            exported: Arc::default(),
            is_state_suspect: AtomicBool::new(false),
            leadership: Latest::new(Leadership::default()),
            clock,
            confirmed: Mutex::new(None),
            explained_at: Mutex::new(None),
            bootstrap_address: Mutex::new(None),
            tasks,
            span: tracing::debug_span!("raft.node", node = %id),
            fatal: OnceLock::new(),
        };
        (Arc::new(shared), guard)
    }

    pub(crate) fn is_hosted(&self) -> bool {
        self.host_histograms.is_some()
    }

    /// The current configuration. Drop the guard promptly: it blocks `reconfigure`.
    pub(crate) fn config(&self) -> RwLockReadGuard<'_, ValidConfig> {
        self.config.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn command_bytes_max(&self) -> u64 {
        self.command_bytes_max.load(Ordering::Relaxed)
    }

    /// Validates `next` and applies it to both the handles and the engine.
    pub(crate) fn reconfigure(&self, next: Config) -> Result<(), ConfigError> {
        let mut config = self.config.write().unwrap_or_else(PoisonError::into_inner);
        let next = config.change(next)?;
        self.writes.set_in_flight_max(next.uncommitted_bytes_max);
        if !self.is_hosted() {
            self.received.set_bytes_max(next.tuning.receive_bytes_max);
        }
        self.command_bytes_max.store(next.command_bytes_max, Ordering::Relaxed);
        config.clone_from(&next);
        // Pushed under the lock, so that the engine sees concurrent changes in the same order. The push fails
        // only on a stopped node.
        let _ = self.inbox.push(Event::input(Input::Reconfigure { config: Box::new(next) }));
        Ok(())
    }

    /// Stops the node permanently. Only the first reason is kept.
    pub(crate) fn stop(&self, reason: Fatal) {
        if self.fatal.set(Box::new(reason.clone())).is_ok() {
            self.signal.raise(Reasons::STATUS);
            match reason {
                Fatal::Stopped => tracing::info!(name: "raft.stopped", node = %self.id, "node stopped"),
                Fatal::LogStorage(_)
                | Fatal::StateMachine(_)
                | Fatal::Panicked(_)
                | Fatal::HistoryConflict(_)
                | Fatal::Fenced(_) => {
                    tracing::error!(name: "raft.fatal", node = %self.id, %reason, "node stopped after a fatal error");
                }
            }
        }
    }

    /// Fails every request in the inbox and the write queue, and publishes the final leadership state and
    /// metrics. Each queue is closed as it is drained, so that no later request can wait forever.
    pub(crate) fn end(&self) {
        self.stop(Fatal::Stopped);
        drop(self.inbox.close());
        let reason = self.reason();
        let error = WriteError::Fatal(reason.clone());
        self.writes.close().for_each(|mut responder| responder.fail(&error));
        self.leadership.close();
        let last = self.watch.published();
        let metrics = RaftMetrics {
            role: RoleName::Follower,
            leader: None,
            lease_ms: None,
            peers: BTreeMap::new(),
            fatal: Some(reason),
            ..RaftMetrics::clone(&last.metrics)
        };
        let health = Health { own: last.health.own, ..Health::default() };
        self.watch.publish(Published::new(metrics, health, None, self.is_hosted()));
    }

    /// Why the node has stopped, if it has.
    pub(crate) fn fatal(&self) -> Option<&Fatal> {
        self.fatal.get().map(|fatal| &**fatal)
    }

    /// The error for a caller whose request was dropped because the node stopped.
    pub(crate) fn reason(&self) -> Fatal {
        self.fatal().cloned().unwrap_or(Fatal::Stopped)
    }
}

/// Sends a request to the engine and awaits the reply. Returns `None` if the node stops.
pub(crate) async fn call_engine<C: TypeConfig>(shared: &Shared<C>, input: Input<C>) -> Option<Reply<C>> {
    let (reply, receiver) = oneshot::channel();
    let request = Request { input, data: None, reply };
    shared.inbox.push(Event::Request(Box::new(request))).ok()?;
    receiver.await.ok()
}
