//! A cluster in one process, whose nodes can be stopped and restarted.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use openconsensus::{Config, Index, PostcardCodec, Raft, RaftLogStorage, RoleName, TokioRuntime, Tuning};
use openconsensus_bench::{Failure, Pace, Paced};
use openconsensus_memstore::MemLog;
use openconsensus_network_grpc::{GrpcConfig, GrpcNetwork, GrpcServer, Serving};
use openconsensus_redb::{Identity, RedbLog};
use openconsensus_wal::{WalLog, WalOptions};
use serde::{Deserialize, Serialize};

use super::blob::Blob;
use super::machine::Table;
use super::network::{Net, Switch};

/// The timeout of every wait. Only a failed run reaches it.
pub(crate) const TIMEOUT: Duration = Duration::from_mins(2);

/// The log store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LogKind {
    /// In memory.
    Memory,
    /// A redb file.
    Redb,
    /// The write-ahead log.
    Wal,
}

impl LogKind {
    pub(crate) const ALL: [Self; 3] = [Self::Wal, Self::Redb, Self::Memory];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Redb => "redb",
            Self::Wal => "wal",
        }
    }

    pub(crate) fn is_durable(self) -> bool {
        match self {
            Self::Memory => false,
            Self::Redb | Self::Wal => true,
        }
    }
}

/// The transport.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum NetKind {
    /// Direct function calls.
    Call,
    /// gRPC over loopback.
    Grpc,
}

impl NetKind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Call => "call",
            Self::Grpc => "grpc",
        }
    }
}

/// Uses long timeouts, so that CPU saturation causes no elections.
pub(crate) fn base_config() -> Config {
    Config {
        election_timeout_ms: 2000,
        tuning: Tuning {
            heartbeat_interval_ms: Some(100),
            write_stall_timeout_ms: 60_000,
            ..Tuning::default()
        },
        ..Config::default()
    }
}

/// The settings of a cluster.
pub(crate) struct Plan {
    pub(crate) log: LogKind,
    pub(crate) net: NetKind,
    pub(crate) config: Config,
    /// The parent of the nodes' data directories.
    pub(crate) directory: PathBuf,
    /// The number of slots in each state machine.
    pub(crate) slots: usize,
    /// Whether snapshots are files.
    pub(crate) snapshots_on_disk: bool,
    /// How long the last node waits before each append to its log.
    pub(crate) last_pause: Duration,
}

/// The nodes. Node 1 leads.
pub(crate) struct Cluster {
    plan: Plan,
    nodes: BTreeMap<u64, Node>,
    addresses: BTreeMap<u64, String>,
    memory: BTreeMap<u64, MemLog<Blob>>,
    switch: Switch,
}

struct Node {
    raft: Raft<Blob>,
    serving: Option<Serving>,
}

impl Cluster {
    /// Starts `nodes` nodes and elects node 1.
    pub(crate) async fn start(plan: Plan, nodes: u64) -> Result<Self, Failure> {
        let mut cluster = Self {
            plan,
            nodes: BTreeMap::new(),
            addresses: BTreeMap::new(),
            memory: BTreeMap::new(),
            switch: Switch::default(),
        };
        for id in 1..=nodes {
            cluster.memory.insert(id, MemLog::new());
            cluster.start_node(id, nodes).await?;
            cluster.nodes[&id].raft.pause_elections(id != 1)?;
        }
        let leader = cluster.leader();
        leader.skip_start_wait();
        leader.initialize(cluster.addresses.clone()).await?;
        leader.force_campaign()?;
        leader.wait(TIMEOUT).role(RoleName::Leader).await?;
        let last = leader.metrics().latest().last.index;
        for node in cluster.nodes.values() {
            node.raft.wait(TIMEOUT).applied(last).await?;
        }
        Ok(cluster)
    }

    /// Starts a node, or restarts it from its stored log. Its state machine starts empty.
    pub(crate) async fn start_node(&mut self, id: u64, of: u64) -> Result<(), Failure> {
        let (server, network) = match self.plan.net {
            NetKind::Call => {
                self.addresses.insert(id, format!("node-{id}:1"));
                (None, Net::Call { id, switch: self.switch.clone() })
            }
            NetKind::Grpc => {
                let address = self.addresses.get(&id).map_or("127.0.0.1:0", String::as_str);
                let server = GrpcServer::bind(address).await?;
                let address = server.local_addr().to_string();
                self.addresses.insert(id, address.clone());
                let network = GrpcNetwork::new(GrpcConfig::new("scaling"), id)?;
                (Some(server), Net::Grpc(network))
            }
        };
        let directory = self.plan.directory.join(id.to_string());
        std::fs::create_dir_all(&directory)?;
        let snapshots = self.plan.snapshots_on_disk.then_some(directory.as_path());
        let machine = Table::new(self.plan.slots, snapshots);
        let call = if id == of { self.plan.last_pause } else { Duration::ZERO };
        let pace = Pace { call, ..Pace::default() };
        let raft = match self.plan.log {
            LogKind::Memory => {
                let log = Paced { log: self.memory[&id].clone(), pace };
                start(id, &self.plan.config, network.clone(), log, machine).await?
            }
            LogKind::Redb => {
                let log = RedbLog::open_with_codec(
                    directory.join("log.redb"),
                    &Identity::new("scaling", id),
                    PostcardCodec,
                    &openconsensus_redb::Options::default(),
                )?;
                start(id, &self.plan.config, network.clone(), Paced { log, pace }, machine).await?
            }
            LogKind::Wal => {
                let log = open_wal(&directory.join("log"), id)?;
                start(id, &self.plan.config, network.clone(), Paced { log, pace }, machine).await?
            }
        };
        let serving = match (server, network) {
            (Some(server), Net::Grpc(network)) => Some(server.serve(network.service(raft.clone()), None)),
            _ => {
                self.switch.connect(&raft);
                None
            }
        };
        self.nodes.insert(id, Node { raft, serving });
        Ok(())
    }

    /// Stops a node and keeps its data.
    pub(crate) async fn stop_node(&mut self, id: u64) {
        self.switch.disconnect(id);
        if let Some(Node { raft, serving }) = self.nodes.remove(&id) {
            if let Some(serving) = serving {
                serving.shutdown().await;
            }
            raft.shutdown().await;
        }
    }

    pub(crate) async fn stop(mut self) {
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.stop_node(id).await;
        }
    }

    pub(crate) fn leader(&self) -> Raft<Blob> {
        self.node(1)
    }

    pub(crate) fn node(&self, id: u64) -> Raft<Blob> {
        self.nodes[&id].raft.clone()
    }
}

/// Opens the write-ahead log of node `id` with default options.
pub(crate) fn open_wal(directory: &Path, id: u64) -> Result<WalLog<Blob, PostcardCodec>, Failure> {
    Ok(WalLog::open(directory, &Identity::new("scaling", id), &WalOptions::default())?)
}

async fn start<L: RaftLogStorage<Blob>>(
    id: u64,
    config: &Config,
    network: Net,
    log: L,
    machine: Table,
) -> Result<Raft<Blob>, Failure> {
    Ok(Raft::start(id, config.clone(), TokioRuntime, network, log, machine).await?)
}

/// Splits `range` into chunks of at most `step` indexes.
pub(crate) fn chunks(range: Range<Index>, step: u64) -> impl Iterator<Item = Range<Index>> {
    let end = range.end;
    range.step_by(step as usize).map(move |start| start..(start + step).min(end))
}
