//! Starts nodes on workers. A standalone node has its own worker, and a host has a fixed set.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt;

use super::shared::published::Published;
use super::shared::task::spawn_boxed;
use crate::config::ValidConfig;
use crate::engine::driving::recovery::{check_ids, start_engine};
use crate::engine::{Engine, Input, Recovered};
use crate::error::StartError;
use crate::message::Message;
use crate::network::RaftNetwork;
use crate::runtime::AsyncRuntime;
use crate::session::Sessions;
use crate::storage::owner;
use crate::storage::{LogState, RaftLogStorage, RaftStateMachine};
use crate::types::{GroupId, TypeConfig};

use super::hosting::host_context::HostContext;
use super::recovery::log_sizes;
use super::recovery::recover::{load, recover, state_machine_error};
use super::replica::Replica;
use super::shared::missed_calls::MissedCalls;
use super::shared::retention::NodeRetention;
use super::shared::{Budgets, Shared};
use super::snapshot::first_flush::FirstFlush;
use super::stores::applier::Applier;
use super::stores::catch_up::catch_up;
use super::stores::log::LogWriter;
use super::stores::machine::Machine;
use super::worker::{Worker, WorkerEvent, WorkerHandle};
use super::write::admission::Admission;

/// The host ends the start wait of its nodes. No peer can reach them before it has opened all groups.
const UNTIL_HOST_SERVES: Duration = Duration::from_hours(24);

/// Starts a standalone node.
pub(crate) async fn start_standalone<C: TypeConfig>(
    id: C::NodeId,
    config: ValidConfig,
    runtime: impl AsyncRuntime,
    network: impl RaftNetwork<C>,
    stores: (impl RaftLogStorage<C>, impl RaftStateMachine<C>),
) -> Result<Arc<Shared<C>>, StartError> {
    let network = Arc::new(network);
    let (worker, handle) = Worker::new(id, &config, &runtime, &network, None);
    let shared = start(&handle, id, None, config, runtime.clone(), &*network, stores).await?;
    // A shutdown waits until the worker has dropped the network.
    let guard = shared.tasks.begin();
    spawn_boxed(&runtime, Box::pin(worker.run().map(|()| drop(guard))));
    Ok(shared)
}

/// The workers of a host. Each group belongs to one of them.
pub(crate) struct Workers<C: TypeConfig> {
    handles: Vec<WorkerHandle<C>>,
    budgets: Budgets<C>,
}

impl<C: TypeConfig> Workers<C> {
    /// Spawns `count` workers, but at least one.
    pub(crate) fn spawn(
        host: C::NodeId,
        count: usize,
        config: &ValidConfig,
        runtime: &impl AsyncRuntime,
        network: &Arc<impl RaftNetwork<C>>,
    ) -> Self {
        let budgets = Budgets::new(config);
        let spawn = |_| {
            let (worker, handle) = Worker::new(host, config, runtime, network, Some(budgets.clone()));
            runtime.spawn(worker.run());
            handle
        };
        Self { handles: (0..count.max(1)).map(spawn).collect(), budgets }
    }

    pub(crate) fn missed_calls(&self) -> &MissedCalls {
        &self.budgets.missed_calls
    }

    /// Fibonacci hashing, which also spreads ids that share a stride.
    fn index_of(&self, group: GroupId) -> usize {
        ((u128::from(group.wrapping_mul(0x9E37_79B9_7F4A_7C15)) * self.handles.len() as u128) >> 64) as usize
    }

    pub(crate) async fn start(
        &self,
        context: HostContext<C>,
        config: ValidConfig,
        runtime: impl AsyncRuntime,
        network: &impl RaftNetwork<C>,
        stores: (impl RaftLogStorage<C>, impl RaftStateMachine<C>),
    ) -> Result<Arc<Shared<C>>, StartError> {
        start(
            &self.handles[self.index_of(context.group)],
            context.id,
            Some(context),
            config,
            runtime,
            network,
            stores,
        )
        .await
    }

    /// Queues messages for their groups, then waits until the host's backlog is within its limit.
    pub(crate) async fn receive(&self, messages: Vec<Message<C>>) {
        let bytes = messages.iter().map(Message::size_bytes).sum();
        poll_fn(|cx| self.budgets.received.poll_admission(bytes, cx)).await;
        if let [only] = &self.handles[..] {
            self.deliver(only, messages);
        } else {
            let mut batches = vec![Vec::new(); self.handles.len()];
            for message in messages {
                batches[self.index_of(message.recipient.group)].push(message);
            }
            self.handles.iter().zip(batches).for_each(|(worker, batch)| self.deliver(worker, batch));
        }
        poll_fn(|cx| self.budgets.received.poll_capacity(cx)).await;
    }

    fn deliver(&self, worker: &WorkerHandle<C>, messages: Vec<Message<C>>) {
        if !messages.is_empty() {
            let counted = self.budgets.received.count(messages.iter().map(Message::size_bytes).sum());
            worker.push(WorkerEvent::Messages(messages, counted));
        }
    }
}

/// Recovers a node from its stores and hands it to `worker`.
async fn start<C: TypeConfig>(
    worker: &WorkerHandle<C>,
    id: C::NodeId,
    context: Option<HostContext<C>>,
    config: ValidConfig,
    runtime: impl AsyncRuntime,
    network: &impl RaftNetwork<C>,
    (mut log, mut state_machine): (impl RaftLogStorage<C>, impl RaftStateMachine<C>),
) -> Result<Arc<Shared<C>>, StartError> {
    let state = load(&mut log).await?;
    let (recovered, snapshot_bytes, mut cached) =
        recover(id, &runtime, config.tuning.append_bytes_max, state, &mut log, &mut state_machine).await?;
    check_ids(&recovered, network.owner().as_ref())?;
    // A host warns once for all its nodes.
    if context.is_none() {
        warn_of_owners(id, &log, &state_machine, network);
    }
    let sizes = log_sizes::sample(&mut cached, recovered.purged.index + 1..recovered.last.index + 1).await;
    let recovered = Recovered { is_on_host: context.is_some(), ..recovered };
    let applied = recovered.applied.clone();
    let sessions = load_sessions(&mut state_machine).await?;
    let flush = state_machine.make_durable();
    report_start(&recovered, sessions.is_some(), flush.is_some());
    let is_row_check_due = sessions.is_some() && !state_machine.is_witness();
    // In this order, a pause cannot put the estimate of log time ahead.
    let (wall, now) = (runtime.wall_clock(), runtime.now());
    let stored = log_state(&recovered);
    let mut engine = start_engine(config.clone(), recovered, &sizes, now)?;
    let start_wait = context.is_none().then(|| config.start_wait(network.reconnect_delay()));
    begin_start_wait(id, &mut engine, now, start_wait);
    engine.restore_snapshot_size(snapshot_bytes);
    if flush.is_some() {
        engine.build_snapshots_on_demand();
    }
    engine.enforce_schemas();
    let host_held = context.as_ref().map(|context| context.host_state.held_log_bytes.clone());
    let retention = NodeRetention::new(host_held, log.free_space());
    retention.limit(&mut engine);
    engine.step(now, Input::TimeOfDay { time: wall.into() });

    let admission = Admission::new(&log, network);
    engine.guard_memberships(admission.membership_guard());
    admission.applied(sessions.as_ref().map_or(1, Sessions::schema_version));
    let (shared, _guard) =
        Shared::new(id, &worker.resources, sessions.is_some(), admission, config, engine.metrics(now));
    describe_state(&state_machine, sessions.as_ref(), &mut engine, &shared);
    shared.applied_time_ms.store(applied.time.as_millis(), Ordering::Release);
    publish_fault(&engine, &shared, now);
    let catch_up = catch_up(cached.log.clone());
    let first_flush = FirstFlush::begin(flush, &applied, &runtime, &shared)?;
    let applier = Applier {
        first_flush,
        last_build: None,
        state_machine,
        reader: cached.log,
        applied,
        sessions,
        is_row_check_due,
        runtime,
        shared: shared.clone(),
    };
    let machine = Machine::new(applier);
    let writer = LogWriter::new(log, stored);
    let replica = Replica::new(engine, shared.clone(), context, writer, machine, catch_up, retention);
    worker.push(WorkerEvent::Start(Box::new(replica)));
    Ok(shared)
}

fn warn_of_owners<C: TypeConfig>(
    id: C::NodeId,
    log: &impl RaftLogStorage<C>,
    state_machine: &impl RaftStateMachine<C>,
    network: &impl RaftNetwork<C>,
) {
    let parts =
        [("log", log.owner()), ("state machine", state_machine.owner()), ("network", network.owner())];
    owner::warn_of_mismatches(id, &parts);
}

/// `wait` is `None` on a host.
fn begin_start_wait<C: TypeConfig>(
    id: C::NodeId,
    engine: &mut Engine<C>,
    now: std::time::Instant,
    wait: Option<Duration>,
) {
    engine.set_start_wait(now, wait.unwrap_or(UNTIL_HOST_SERVES));
    if let Some(wait) = wait.filter(|_| engine.sole_election_at().is_some()) {
        tracing::info!(
            name: "raft.start_wait", node = %id,
            "this node is the only voter, and leads in {wait:?} unless a larger cluster calls it"
        );
    }
}

/// Passes on that the state machine digests values, flushes cheaply or avoids a replay. Its `sessions` may
/// say so through a wrapper that omits a method.
fn describe_state<C: TypeConfig>(
    state_machine: &impl RaftStateMachine<C>,
    sessions: Option<&Sessions<C>>,
    engine: &mut Engine<C>,
    shared: &Shared<C>,
) {
    let traits = sessions.map_or_default(|sessions| sessions.machine);
    shared.digests_values.store(traits.digests_values, Ordering::Relaxed);
    if traits.flushes_cheaply {
        engine.flush_often();
    }
    if state_machine.avoids_replay() || traits.avoids_replay {
        engine.start_empty_peers_from_snapshots();
        shared.avoids_replay.store(true, Ordering::Relaxed);
    }
}

/// The caller may check for a data loss before the node's first round.
fn publish_fault<C: TypeConfig>(engine: &Engine<C>, shared: &Shared<C>, now: std::time::Instant) {
    let health = engine.health(now);
    if health.own.fault.is_some() {
        shared.watch.publish(Published::new(engine.metrics(now), health, None, shared.is_hosted()));
    }
}

/// Rejects a witness that would count as a full replica.
async fn load_sessions<C: TypeConfig>(
    state_machine: &mut impl RaftStateMachine<C>,
) -> Result<Option<Sessions<C>>, StartError> {
    let sessions = state_machine.sessions().await.map_err(state_machine_error("reading its sessions"))?;
    if sessions.as_ref().is_some_and(|table| table.machine.is_witness) && !state_machine.is_witness() {
        return Err(StartError::Incompatible(
            "a witness would count as a full replica, because its wrapper does not forward `is_witness`; forward that method, and \
             replace this node with an empty one"
                .into(),
        ));
    }
    Ok(sessions.map(Sessions::accept_offer))
}

/// Logs the start. Warns if the stored data shows that the state machine has had `make_durable`, and now
/// leaves it at its default.
fn report_start<C: TypeConfig>(recovered: &Recovered<C>, has_sessions: bool, has_flush: bool) {
    tracing::info!(
        name: "raft.started", node = %recovered.id, term = recovered.hard_state.term, purged = %recovered.purged,
        last = %recovered.last, applied = %recovered.applied.last_applied, snapshot = %recovered.snapshot,
        sessions = has_sessions, stored_once = has_flush, "node started"
    );
    if recovered.hard_state.store.is_witness() {
        return;
    }
    // A split-off group begins with a purged log, and without a snapshot.
    let is_split_off = recovered.applied.membership.membership.is_split_off();
    if !has_flush && recovered.snapshot.index < recovered.purged.index && !is_split_off {
        tracing::warn!(
            name: "raft.durability.hidden", node = %recovered.id,
            "no snapshot covers the purged log, but the state machine's `make_durable` returns `None`; unless the snapshot was lost, \
             a wrapper fails to forward that method, and the state will be stored twice"
        );
    }
}

fn log_state<C: TypeConfig>(recovered: &Recovered<C>) -> LogState<C> {
    LogState { hard_state: recovered.hard_state, purged: recovered.purged, last: recovered.last }
}
