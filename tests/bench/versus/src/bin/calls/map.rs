//! The README's program: a map on the snapshot store, with MessagePack and gRPC.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use openconsensus::{Config, MessagePackCodec, Raft, Stamp, TokioRuntime};
use openconsensus_bench::Failure;
use openconsensus_harness::free_addresses;
use openconsensus_network_grpc::{GrpcConfig, GrpcNetwork, GrpcServer, Serving};
use openconsensus_snapshot_store::{Identity, State, Types, open};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use crate::clients::{Target, Time};
use crate::idle;

const TIMEOUT: Duration = Duration::from_mins(1);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Map(HashMap<String, String>);

impl State for Map {
    type Command = (String, String);
    type Response = Option<String>;

    fn apply(&mut self, (key, value): &Self::Command, _: Stamp) -> Self::Response {
        self.0.insert(key.clone(), value.clone())
    }
}

/// The defaults, with an election timeout that outlasts the pauses under valgrind.
pub(crate) fn config() -> Config {
    Config { election_timeout_ms: 5000, ..Config::default() }
}

pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Raft<Types<Map>>>,
    pub(crate) leader: Raft<Types<Map>>,
    _servers: Vec<Serving>,
    _directory: TempDir,
}

impl Cluster {
    pub(crate) async fn start(config: Config) -> Result<Self, Failure> {
        let directory = tempfile::tempdir()?;
        let members: BTreeMap<u64, _> =
            (1..).zip(free_addresses(3)?.iter().map(ToString::to_string)).collect();
        let (mut nodes, mut servers) = (Vec::new(), Vec::new());
        for (&id, address) in &members {
            let server = GrpcServer::bind(address).await?;
            let network = GrpcNetwork::with_codec(GrpcConfig::new("map"), id, MessagePackCodec)?;
            let (log, state) = open::<Map>(directory.path().join(id.to_string()), &Identity::new("map", id))?;
            let raft = Raft::start(id, config.clone(), TokioRuntime, network.clone(), log, state).await?;
            servers.push(server.serve(network.service(raft.clone()), None));
            nodes.push(raft);
        }
        nodes[0].initialize(members).await?;
        let leader = nodes[nodes[0].wait(TIMEOUT).leader().await? as usize - 1].clone();
        leader.read().await?;
        idle::wait_for_disk(&[std::process::id()]).await?;
        Ok(Self { nodes, leader, _servers: servers, _directory: directory })
    }

    /// Puts to each of `keys` keys in turn, on the leader.
    pub(crate) fn target(&self, keys: u64, value_bytes: usize) -> Target<Types<Map>> {
        let value = "v".repeat(value_bytes);
        let command = Box::new(move |number| (format!("key-{}", number % keys), value.clone()));
        Target { nodes: vec![self.leader.clone()], command, time: Time::Real }
    }

    pub(crate) async fn stop(&self) {
        for raft in &self.nodes {
            raft.shutdown().await;
        }
    }
}
