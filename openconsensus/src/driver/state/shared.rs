//! The state that a node's handles, its tasks and its worker all reach.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock, RwLockReadGuard};
use std::time::Instant;

use crate::clock::Clock;
use crate::config::{Config, ValidConfig};
use crate::driver::write::admission::Admission;
use crate::driver::write::queue::WriteQueue;
use crate::engine::Input;
use crate::entry::Index;
use crate::error::{ConfigError, Fatal, WriteError};
use crate::metrics::{Histograms, RaftMetrics, RoleName};
use crate::sync::{Inbox, Latest, Reasons, RunQueue, Signal, TaskGuard, Tasks};
use crate::type_config::TypeConfig;

use super::backlog::Backlog;
use super::event::Item;
use super::incoming::Incoming;
use super::leadership::Leadership;
use super::throttle::Traffic;

/// The limits that all nodes of a host share.
#[derive(Clone)]
pub(crate) struct Budgets<C: TypeConfig> {
    traffic: Arc<Traffic<C>>,
    /// Messages that no engine has seen.
    pub(crate) received: Arc<Backlog>,
    /// Bytes of writes in flight.
    in_flight: Arc<AtomicU64>,
}

impl<C: TypeConfig> Budgets<C> {
    pub(crate) fn new(config: &ValidConfig) -> Self {
        let received = Arc::new(Backlog::new(config.tuning.receive_bytes_max));
        Self { traffic: Arc::default(), received, in_flight: Arc::default() }
    }
}

/// What a worker provides to its nodes.
pub(crate) struct Resources<C: TypeConfig> {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) run_queue: Arc<RunQueue>,
    /// On a host: its budgets, and the worker's histograms.
    pub(crate) host: Option<(Budgets<C>, Arc<Latest<Histograms>>)>,
}

/// It does not keep the node alive: the worker drops the node once `fatal` is set.
pub(crate) struct Shared<C: TypeConfig> {
    pub(crate) id: C::NodeId,
    pub(crate) signal: Arc<Signal>,
    /// On a host, the worker's histograms. Readers add them to the metrics, so that idle nodes retain no old copies.
    pub(crate) host_histograms: Option<Arc<Latest<Histograms>>>,
    /// The node rests.
    pub(crate) is_resting: AtomicBool,
    /// The last applied batch with a session write ends here. It is stored before that write's client gets its response, unlike the metrics.
    pub(crate) session_applied: AtomicU64,
    /// The state machine stores sessions.
    pub(crate) keeps_sessions: bool,
    pub(crate) admission: Admission<C>,
    config: RwLock<ValidConfig>,
    /// From `config`. Every write looks at it, and a lock would cost one in twenty of them.
    command_bytes_max: AtomicU64,
    /// To the worker.
    pub(crate) inbox: Inbox<Item<C>>,
    /// Writes that the worker has not taken.
    pub(crate) writes: Arc<WriteQueue<C>>,
    /// Messages that the worker has not seen.
    pub(crate) received: Arc<Backlog>,
    pub(crate) watch: Arc<Latest<RaftMetrics<C>>>,
    /// The verdict of the latest replica comparison that had one for this node.
    pub(crate) has_diverged: Arc<Mutex<Option<bool>>>,
    pub(crate) leadership: Arc<Latest<Leadership>>,
    pub(crate) clock: Arc<dyn Clock>,
    /// The snapshot that is being installed, so that its transfer can go on after a break.
    pub(crate) incoming: Mutex<Option<Arc<Incoming<C>>>>,
    /// Of all nodes of the host, where this is one of many.
    pub(crate) traffic: Arc<Traffic<C>>,
    /// When the latest read was asked for that was confirmed for others who take a state of some age, and its index.
    pub(crate) confirmed: Mutex<Option<(Instant, Index)>>,
    pub(crate) tasks: Tasks,
    /// Around all tasks of the node. It is entered with every poll, which costs two hundredths of the throughput: not at
    /// the level at which nodes are usually traced.
    pub(crate) span: tracing::Span,
    fatal: OnceLock<Box<Fatal>>,
}

impl<C: TypeConfig> Shared<C> {
    /// Comes with a guard for as long as no task runs.
    pub(crate) fn new(
        id: C::NodeId,
        resources: &Resources<C>,
        keeps_sessions: bool,
        admission: Admission<C>,
        config: ValidConfig,
        metrics: RaftMetrics<C>,
    ) -> (Arc<Self>, TaskGuard) {
        let (signal, clock) = (Signal::new(resources.run_queue.clone()), resources.clock.clone());
        let (tasks, guard) = Tasks::new();
        let (budgets, host_histograms) = resources.host.clone().unzip();
        let watch = Latest::on_demand(metrics, budgets.is_some().then(|| signal.clone()));
        let host_in_flight = budgets.as_ref().map(|budgets| budgets.in_flight.clone());
        let Budgets { traffic, received, .. } = budgets.unwrap_or_else(|| Budgets::new(&config));
        let shared = Self {
            id,
            host_histograms,
            incoming: Mutex::default(),
            traffic,
            is_resting: AtomicBool::new(false),
            session_applied: AtomicU64::new(0),
            keeps_sessions,
            admission,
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
            leadership: Latest::new(Leadership::default()),
            clock,
            confirmed: Mutex::new(None),
            tasks,
            span: tracing::debug_span!("raft.node", node = %id),
            fatal: OnceLock::new(),
        };
        (Arc::new(shared), guard)
    }

    pub(crate) fn is_hosted(&self) -> bool {
        self.host_histograms.is_some()
    }

    /// The timeouts and limits at this moment. Do not keep the guard: nobody can change them meanwhile.
    pub(crate) fn config(&self) -> RwLockReadGuard<'_, ValidConfig> {
        self.config.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// The most bytes of one command.
    pub(crate) fn command_bytes_max(&self) -> u64 {
        self.command_bytes_max.load(Ordering::Relaxed)
    }

    /// Changes them for the handle and the engine, if they may be changed so.
    pub(crate) fn reconfigure(&self, next: Config) -> Result<(), ConfigError> {
        let mut config = self.config.write().unwrap_or_else(PoisonError::into_inner);
        let next = config.change(next)?;
        self.writes.set_under_way_max(next.uncommitted_bytes_max);
        if !self.is_hosted() {
            self.received.set_bytes_max(next.tuning.receive_bytes_max);
        }
        self.command_bytes_max.store(next.command_bytes_max, Ordering::Relaxed);
        config.clone_from(&next);
        // While the lock is held: of two who change it, the engine hears the later one last. A node that has stopped needs no
        // configuration.
        let _ = self.inbox.push(Item::input(Input::Reconfigure { config: Box::new(next) }));
        Ok(())
    }

    /// Stops the node for good. The first reason stays; later ones are ignored.
    pub(crate) fn stop(&self, reason: Fatal) {
        if self.fatal.set(Box::new(reason.clone())).is_ok() {
            self.signal.raise(Reasons::STATUS);
            match reason {
                Fatal::Stopped => tracing::info!(name: "raft.stopped", node = %self.id, "node stops"),
                Fatal::LogStorage(_) | Fatal::StateMachine(_) | Fatal::Panicked(_) => {
                    tracing::error!(name: "raft.fatal", node = %self.id, %reason, "node stops for good");
                }
            }
        }
    }

    /// Says the last that there is to say: the node has stopped, and leads no more. Answers everybody in both queues. They are
    /// closed first, so that nobody can come in afterwards and be forgotten.
    pub(crate) fn end(&self) {
        self.stop(Fatal::Stopped);
        drop(self.inbox.close());
        let reason = self.reason();
        let error = WriteError::Fatal(reason.clone());
        self.writes.close().for_each(|mut waiting| waiting.fail(&error));
        self.leadership.close();
        self.watch.publish(RaftMetrics {
            role: RoleName::Follower,
            leader: None,
            lease_ms: None,
            peers: BTreeMap::new(),
            fatal: Some(reason),
            ..(*self.watch.published()).clone()
        });
    }

    /// Why the node has stopped, if it has.
    pub(crate) fn fatal(&self) -> Option<&Fatal> {
        self.fatal.get().map(|fatal| &**fatal)
    }

    /// Why the node has stopped, for a caller that was just sent away.
    pub(crate) fn reason(&self) -> Fatal {
        self.fatal().cloned().unwrap_or(Fatal::Stopped)
    }
}
