//! Multi-Raft: a thousand durable counters, each a Raft group, on three hosts connected by gRPC. Each
//! `cargo run -p groups` increments them all, and reads them back.

mod migrate; // Only for clusters that already run this example. In a copy, delete the module and its one call.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::Context;
use futures::future::try_join_all;
use openconsensus::{
    ApplyBatch, Config, GroupId, Host, InitializeError, JoinError, PostcardCodec, ReadError, TokioRuntime,
    TypeConfig,
};
use openconsensus_network_grpc::{GrpcConfig, GrpcNetwork, GrpcServer};
use openconsensus_redb::redb::{ReadableTable, TableDefinition};
use openconsensus_redb::{Application, BoxError, Identity, OpenError, RedbGroups, StateTable, Transaction};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Counter;

impl TypeConfig for Counter {
    type Command = i64;
    type Response = i64;
    type NodeId = u64;
    type Node = String;

    fn command_bytes(_: &i64) -> u64 {
        8
    }
}

/// Each group has its own copy of this table, with one row.
const SUM: TableDefinition<(), i64> = TableDefinition::new("sum");

impl Application<Self> for Counter {
    fn tables(&self) -> Vec<StateTable> {
        vec![StateTable::new(SUM)]
    }

    fn apply(&self, transaction: &Transaction<'_>, batch: &ApplyBatch<Self>) -> Result<Vec<i64>, BoxError> {
        let mut table = transaction.open_table(SUM)?;
        let mut sum = table.get(())?.map_or(0, |sum| sum.value());
        let mut sums = Vec::new();
        for (_, number) in batch.commands() {
            sum = sum.wrapping_add(*number);
            sums.push(sum);
        }
        table.insert((), sum)?;
        Ok(sums)
    }
}

/// Opens all counters of a host: one log and one database.
fn open(dir: &Path, host: u64) -> Result<RedbGroups<Counter, PostcardCodec>, OpenError> {
    RedbGroups::open(dir, &Identity::new("counter-groups", host), Counter, PostcardCodec)
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let dir = PathBuf::from(std::env::args().nth(1).unwrap_or("groups-data".into()));
    let port: u16 = std::env::args().nth(2).unwrap_or("7500".into()).parse()?;
    let counters: GroupId = std::env::args().nth(3).unwrap_or("1000".into()).parse()?;
    let nodes: BTreeMap<u64, _> = [1, 2, 3].map(|id| (id, format!("127.0.0.1:{}", port + id as u16))).into();
    let mut hosts = BTreeMap::new();
    for (&id, address) in &nodes {
        let dir = dir.join(id.to_string());
        migrate::convert_old_layout(&dir, id)
            .await
            .with_context(|| format!("converting {}", dir.display()))?;
        let groups = open(&dir, id)?;
        let server = GrpcServer::bind(address).await?;
        // The memberships have the ports of the first run.
        let addresses = nodes.clone();
        let network = GrpcNetwork::<Counter, PostcardCodec>::new(GrpcConfig::new("counters"), id)?
            .with_resolver(move |host, _| addresses.get(&host).cloned());
        let config = Config { election_timeout_ms: 1000, ..Config::default() };
        let options = groups.host_options();
        let host =
            Host::start_with(id, config, TokioRuntime, network.clone(), groups.clone(), options).await?;
        hosts.insert(id, (host.clone(), groups, server.serve(network.service(host), None)));
    }
    let count = async |group: GroupId| {
        // The leaders are spread over the hosts: each of them begins a third of the groups.
        let (host, groups, _) = &hosts[&(group % 3 + 1)];
        let raft = host.open(group, host.id()).await?;
        loop {
            match raft.initialize(nodes.clone()).await {
                Ok(())
                | Err(InitializeError::AlreadyInitialized { .. } | InitializeError::Incomplete { .. }) => {
                    break;
                }
                // A busy host has not created its node yet.
                Err(InitializeError::Join(JoinError::Silent { .. })) => {}
                Err(error) => return Err(error.into()),
            }
        }
        // A session retries until it has a response, also while there is no leader after a restart.
        raft.session().write(&1).await?;
        // After `read`, the local state has every acknowledged write. It times out while there is no leader.
        while let Err(error) = raft.read().await {
            anyhow::ensure!(!matches!(error, ReadError::Fatal(_)), error);
        }
        let view = groups.reader(group).context("the group is not here")?.view()?;
        anyhow::Ok(view.open_table(SUM)?.get(())?.map_or(0, |sum| sum.value()))
    };
    let sums = try_join_all((1..=counters).map(count)).await?;
    println!("{counters} counters have counted to {} together", sums.iter().sum::<i64>());
    Ok(())
}
