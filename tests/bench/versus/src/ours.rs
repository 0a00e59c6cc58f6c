//! Three nodes of openconsensus.

use std::collections::BTreeMap;
use std::future::{Future, ready};
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::FutureExt;
use openconsensus::{
    AnyError, AppliedState, ApplyBatch, BoxFuture, CommandGuard, Config, EntryCodec, InstallSnapshot,
    InstallSnapshotResponse, Message, MessagePackCodec, NetworkError, Observed, Raft, RaftNetwork,
    RaftStateMachine, RoleName, Session, Sessions, Snapshot, SnapshotMeta, SnapshotStream, StateChange,
    TokioRuntime, Tuning, TypeConfig,
};
use openconsensus_bench::Failure;
use openconsensus_memstore::MemLog;

use crate::load::{Checksum, Client, Cluster, Payload};
use crate::session_rows::{Keeping, SessionRows};

/// Commands are bytes, and the response is the number of earlier commands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Types;

impl TypeConfig for Types {
    type Command = Payload;
    type Response = u64;
    type NodeId = u64;
    type Node = ();

    fn command_bytes(command: &Payload) -> u64 {
        command.0.len() as u64
    }
}

/// Delivers messages synchronously in `send`.
#[derive(Clone)]
pub(crate) struct Direct {
    pub(crate) id: u64,
    pub(crate) nodes: Arc<OnceLock<BTreeMap<u64, Raft<Types>>>>,
}

impl RaftNetwork<Types> for Direct {
    fn send(&self, peer: u64, _node: Option<&()>, messages: Vec<Message<Types>>) {
        let Some(raft) = self.nodes.get().and_then(|nodes| nodes.get(&peer)) else { return };
        let received = raft.receive(self.id, messages).now_or_never();
        assert!(received.is_some(), "the receive budget must cover all messages in flight");
    }

    fn send_snapshot(
        &self,
        peer: u64,
        _node: &(),
        request: InstallSnapshot<Types>,
        data: SnapshotStream,
    ) -> impl Future<Output = Result<InstallSnapshotResponse, NetworkError>> + Send + 'static {
        let raft = self.nodes.get().and_then(|nodes| nodes.get(&peer)).cloned();
        let stopped = || NetworkError::Unreachable(AnyError::error("the node is not running"));
        async move { raft.ok_or_else(stopped)?.receive_snapshot(request, data).await.map_err(|_| stopped()) }
    }

    fn command_guard(&self) -> Option<CommandGuard<Types>> {
        None
    }
}

/// Counts commands. Several can share a count.
#[derive(Default)]
pub struct Counter<C: TypeConfig = Types> {
    applied: AppliedState<C>,
    count: Arc<AtomicU64>,
    checksum: Option<Arc<AtomicU64>>,
    session_rows: Option<SessionRows<C>>,
    snapshot: Option<SnapshotMeta<C>>,
    may_block: bool,
}

impl<C: TypeConfig> Counter<C> {
    /// Creates a state machine that adds to `count`.
    pub fn adding_to(count: Arc<AtomicU64>) -> Self {
        Self { count, ..Self::default() }
    }

    /// Also adds the [checksum](Checksum) of each command to `sum`.
    #[must_use]
    pub fn with_checksum(self, sum: Arc<AtomicU64>) -> Self {
        Self { checksum: Some(sum), ..self }
    }

    /// Sets how it keeps sessions, which it otherwise does not.
    #[must_use]
    pub fn with_sessions(self, keeping: Option<Keeping>) -> Self
    where
        MessagePackCodec: EntryCodec<C>,
    {
        Self { session_rows: keeping.map(SessionRows::new), ..self }
    }

    /// Sets [`apply_may_block`](RaftStateMachine::apply_may_block), which is otherwise false.
    #[must_use]
    pub fn may_block(self, may_block: bool) -> Self {
        Self { may_block, ..self }
    }
}

impl<C: TypeConfig<Command: Checksum, Response = u64>> RaftStateMachine<C> for Counter<C>
where
    MessagePackCodec: EntryCodec<C>,
{
    async fn applied_state(&mut self) -> io::Result<AppliedState<C>> {
        Ok(self.applied.clone())
    }

    async fn apply(&mut self, batch: ApplyBatch<C>) -> io::Result<Vec<u64>> {
        self.applied = batch.applied_state().clone();
        let commands = batch.commands().count() as u64;
        if let Some(sum) = &self.checksum {
            for (_, command) in batch.commands() {
                sum.fetch_add(command.checksum(), Ordering::Relaxed);
            }
        }
        let before = self.count.fetch_add(commands, Ordering::Relaxed);
        let responses: Vec<u64> = (before..before + commands).collect();
        if let Some(rows) = &mut self.session_rows {
            rows.store(&batch, &responses)?;
        }
        Ok(responses)
    }

    fn apply_may_block(&self) -> bool {
        self.may_block
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<C>>> {
        let meta = SnapshotMeta::of(&self.applied, None);
        self.session_rows.iter().for_each(SessionRows::encode);
        self.snapshot = Some(meta.clone());
        Box::pin(ready(Ok(meta)))
    }

    async fn current_snapshot(&mut self) -> io::Result<Option<Snapshot<C>>> {
        let data = || openconsensus::snapshot_stream(futures::stream::empty());
        Ok(self.snapshot.clone().map(|meta| Snapshot { meta, data: data() }))
    }

    async fn install_snapshot(&mut self, _snapshot: Snapshot<C>) -> io::Result<()> {
        Err(io::Error::other("this benchmark sends no snapshots"))
    }

    async fn sessions(&mut self) -> io::Result<Option<Sessions<C>>> {
        self.session_rows.as_ref().map(SessionRows::load).transpose()
    }
}

/// Three voters with a leader. With `APPLY_TASKS`, their state machines apply in tasks instead of inline.
/// With `OBSERVED`, they are wrapped in [`Observed`], with a callback that does nothing.
pub struct Nodes<const APPLY_TASKS: bool = false, const OBSERVED: bool = false> {
    nodes: BTreeMap<u64, Raft<Types>>,
    leader: Raft<Types>,
}

impl<const APPLY_TASKS: bool, const OBSERVED: bool> Nodes<APPLY_TASKS, OBSERVED> {
    async fn start_with(heartbeat_interval_ms: u64, sessions: Option<Keeping>) -> Result<Self, Failure> {
        let config = Config {
            // Long enough that CPU contention causes no election.
            election_timeout_ms: 2000,
            snapshot_after_entries: Some(100_000),
            snapshot_policy: openconsensus::SnapshotPolicy::Fixed,
            log_keep_entries: 10_000,
            tuning: Tuning { heartbeat_interval_ms: Some(heartbeat_interval_ms), ..Tuning::default() },
            ..Config::default()
        };
        let known = Arc::new(OnceLock::new());
        let mut nodes = BTreeMap::new();
        for id in 1..=3 {
            let network = Direct { id, nodes: known.clone() };
            let counter = Counter::<Types>::default().may_block(APPLY_TASKS).with_sessions(sessions);
            let raft = if OBSERVED {
                let observed =
                    Observed::new(counter, |change: StateChange<'_, Types>| _ = std::hint::black_box(change));
                Raft::start(id, config.clone(), TokioRuntime, network, MemLog::new(), observed).await?
            } else {
                Raft::start(id, config.clone(), TokioRuntime, network, MemLog::new(), counter).await?
            };
            nodes.insert(id, raft);
        }
        let _ = known.set(nodes.clone());
        nodes[&1].initialize((1..=3).map(|id| (id, ())).collect()).await?;
        let timeout = Duration::from_secs(10);
        let leader = nodes[&nodes[&1].wait(timeout).leader().await?].clone();
        leader.wait(timeout).role(RoleName::Leader).await?;
        Ok(Self { nodes, leader })
    }
}

impl<const APPLY_TASKS: bool, const OBSERVED: bool> Cluster for Nodes<APPLY_TASKS, OBSERVED> {
    type Client = Raft<Types>;

    async fn start(heartbeat_interval_ms: u64) -> Result<Self, Failure> {
        Self::start_with(heartbeat_interval_ms, None).await
    }

    fn client(&self) -> Raft<Types> {
        self.leader.clone()
    }

    async fn stop(self) -> Result<(), Failure> {
        for raft in self.nodes.values() {
            raft.shutdown().await;
        }
        Ok(())
    }
}

impl Client for Raft<Types> {
    async fn write(&self, payload: Payload) -> Result<(), Failure> {
        Self::write(self, payload).await?;
        Ok(())
    }

    async fn write_many(&self, payloads: Vec<Payload>) -> Result<(), Failure> {
        Self::write_many(self, payloads).await?;
        Ok(())
    }
}

/// [`Nodes`] that apply in tasks, and whose clients each write in a session of their own. With `ROWS`, the
/// state machines store the rows of each batch.
pub struct SessionNodes<const ROWS: bool>(Nodes<true>);

impl<const ROWS: bool> Cluster for SessionNodes<ROWS> {
    type Client = SessionClient;

    async fn start(heartbeat_interval_ms: u64) -> Result<Self, Failure> {
        let keeping = if ROWS { Keeping::Rows } else { Keeping::InMemory };
        Nodes::start_with(heartbeat_interval_ms, Some(keeping)).await.map(Self)
    }

    fn client(&self) -> SessionClient {
        SessionClient::new(self.0.client())
    }

    async fn stop(self) -> Result<(), Failure> {
        self.0.stop().await
    }
}

/// A session on the leader.
#[derive(Clone)]
pub struct SessionClient {
    leader: Raft<Types>,
    session: Arc<Session<Types>>,
}

impl SessionClient {
    fn new(leader: Raft<Types>) -> Self {
        Self { session: Arc::new(leader.session()), leader }
    }
}

impl Client for SessionClient {
    fn for_client(&self) -> Self {
        Self::new(self.leader.clone())
    }

    async fn write(&self, payload: Payload) -> Result<(), Failure> {
        self.session.write(&payload).await?;
        Ok(())
    }

    async fn write_many(&self, _payloads: Vec<Payload>) -> Result<(), Failure> {
        Err("a session writes one command per call".into())
    }
}
