//! Three nodes of openraft.
//!
//! They use openraft's streaming network trait, which pipelines the leader's appends to the follower.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::{Stream, StreamExt, TryStreamExt};
use openconsensus_bench::Failure;
use openraft::alias::{SnapshotOf, VoteOf};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption,
};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse, WriteOption,
};
use openraft::storage::RaftStateMachine;
use openraft::{AnyError, Config, EmptyNode, OptionalSend, RaftNetworkFactory, ServerState, SnapshotPolicy};

use crate::load::{Client, Cluster, Payload, payload};
use crate::openraft_store::{Counter, Log, Types};

type Raft<S = Counter> = openraft::Raft<Types, S>;
type All<S> = Arc<OnceLock<BTreeMap<u64, Raft<S>>>>;

/// Makes connections to other nodes.
#[derive(Clone)]
pub(crate) struct Connections<S: RaftStateMachine<Types>> {
    pub(crate) nodes: All<S>,
}

impl<S: RaftStateMachine<Types>> RaftNetworkFactory<Types> for Connections<S> {
    type Network = Connection<S>;

    async fn new_client(&mut self, target: u64, _node: &EmptyNode) -> Connection<S> {
        Connection { target, nodes: self.nodes.clone() }
    }
}

/// Calls the other node.
pub(crate) struct Connection<S: RaftStateMachine<Types>> {
    target: u64,
    nodes: All<S>,
}

impl<S: RaftStateMachine<Types>> Connection<S> {
    fn target(&self) -> Result<&Raft<S>, Unreachable<Types>> {
        let node = self.nodes.get().and_then(|nodes| nodes.get(&self.target));
        node.ok_or_else(|| unreachable(&AnyError::error("the nodes are still being started")))
    }
}

fn unreachable(error: &(impl std::error::Error + 'static)) -> Unreachable<Types> {
    Unreachable::new(error)
}

impl<S: RaftStateMachine<Types>> NetBackoff<Types> for Connection<S> {
    fn backoff(&self) -> Option<Backoff> {
        None
    }
}

impl<S: RaftStateMachine<Types>> NetStreamAppend<Types> for Connection<S> {
    fn stream_append<'s, I>(
        &'s mut self,
        input: I,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<Types>, RPCError<Types>>>, RPCError<Types>>>
    where
        I: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            let responses = self.target()?.stream_append(input);
            let responses = responses.map_err(|fatal| RPCError::Unreachable(unreachable(&fatal)));
            Ok(responses.boxed())
        })
    }
}

impl<S: RaftStateMachine<Types>> NetVote<Types> for Connection<S> {
    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.target()?.vote(request).await.map_err(|error| RPCError::Unreachable(unreachable(&error)))
    }
}

impl<S: RaftStateMachine<Types>> NetSnapshot<Types> for Connection<S> {
    type SnapshotData = ();

    async fn full_snapshot(
        &mut self,
        _vote: VoteOf<Types>,
        _snapshot: SnapshotOf<Types, ()>,
        _cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        Err(StreamingError::Unreachable(unreachable(&AnyError::error("this benchmark sends no snapshots"))))
    }
}

impl<S: RaftStateMachine<Types>> NetTransferLeader<Types> for Connection<S> {
    async fn transfer_leader(
        &mut self,
        _request: TransferLeaderRequest<Types>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        Err(RPCError::Unreachable(unreachable(&AnyError::error(
            "this benchmark does not transfer leadership",
        ))))
    }
}

/// Three voters with a leader.
pub struct Nodes {
    nodes: BTreeMap<u64, Raft>,
    leader: Raft,
    counts: [Arc<AtomicU64>; 3],
}

impl Nodes {
    /// How many commands each of them has applied.
    pub fn applied(&self) -> [u64; 3] {
        self.counts.each_ref().map(|count| count.load(Ordering::Relaxed))
    }
}

impl Cluster for Nodes {
    type Client = Raft;

    async fn start(heartbeat_interval_ms: u64) -> Result<Self, Failure> {
        let config = Config {
            // Long enough that CPU contention causes no election.
            election_timeout_min: 2000,
            election_timeout_max: 4000,
            heartbeat_interval: heartbeat_interval_ms,
            // Allow messages and log writes as large as openraft's own batches.
            max_payload_entries: 4096,
            max_append_entries: Some(4096),
            snapshot_policy: SnapshotPolicy::LogsSinceLast(100_000),
            max_in_snapshot_log_to_keep: 10_000,
            purge_batch_size: 10_000,
            // Never replicate by snapshot.
            replication_lag_threshold: u64::MAX / 2,
            ..Config::default()
        };
        let config = Arc::new(config.validate()?);
        let known = Arc::new(OnceLock::new());
        let mut nodes = BTreeMap::new();
        let counts: [Arc<AtomicU64>; 3] = Default::default();
        for (id, count) in (1..).zip(&counts) {
            let state_machine = Counter::adding_to(count.clone());
            let connections = Connections { nodes: known.clone() };
            let raft = Raft::new(id, config.clone(), connections, Log::default(), state_machine).await?;
            nodes.insert(id, raft);
        }
        let _ = known.set(nodes.clone());
        let members: BTreeMap<u64, EmptyNode> = (1..=3).map(|id| (id, EmptyNode {})).collect();
        nodes[&1].initialize(members).await?;
        let timeout = Some(Duration::from_secs(10));
        let metrics =
            nodes[&1].wait(timeout).metrics(|metrics| metrics.current_leader.is_some(), "a leader").await?;
        let leader = nodes[&metrics.current_leader.unwrap_or(1)].clone();
        leader.wait(timeout).state(ServerState::Leader, "leads").await?;
        // A node reports leadership shortly before it accepts writes.
        while let Err(error) = leader.client_write(payload(0, 16)).await {
            if error.forward_to_leader().is_none() {
                return Err(error.into());
            }
        }
        Ok(Self { nodes, leader, counts })
    }

    fn client(&self) -> Raft {
        self.leader.clone()
    }

    async fn stop(self) -> Result<(), Failure> {
        for raft in self.nodes.values() {
            raft.shutdown().await?;
        }
        Ok(())
    }
}

impl Client for Raft {
    async fn write(&self, payload: Payload) -> Result<(), Failure> {
        self.client_write(payload).await?;
        Ok(())
    }

    async fn write_many(&self, payloads: Vec<Payload>) -> Result<(), Failure> {
        let mut responses = self.client_write_many(payloads, WriteOption::default()).await?;
        while let Some(response) = responses.try_next().await? {
            response?;
        }
        Ok(())
    }
}
