//! A replicated counter that survives crashes: three nodes in one process, which talk over gRPC and store on
//! disk. Each run adds one to it: `cargo run -p counter`, and once more.

use openconsensus::{ApplyBatch, Config, InitializeError, PostcardCodec, Raft, TokioRuntime, TypeConfig};
use openconsensus_network_grpc::{GrpcConfig, GrpcNetwork, GrpcServer};
use openconsensus_redb::redb::{ReadableTable, TableDefinition};
use openconsensus_redb::{Application, BoxError, Identity, StateTable, StoresBuilder, Transaction};
use openconsensus_wal::WalOptions;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Counter;

// A command is a number to add, and its response is the sum. A node has a numeric id and an address.
impl TypeConfig for Counter {
    type Command = i64;
    type Response = i64;
    type NodeId = u64;
    type Node = String;

    fn command_bytes(_: &i64) -> u64 {
        8
    }
}

const SUM: TableDefinition<(), i64> = TableDefinition::new("sum");

// The library stores the applied index in the same transaction, and snapshots the tables.
impl Application<Self> for Counter {
    fn tables(&self) -> Vec<StateTable> {
        vec![StateTable::new(SUM)]
    }

    fn apply(&self, transaction: &Transaction<'_>, batch: &ApplyBatch<Self>) -> Result<Vec<i64>, BoxError> {
        let (mut table, mut sums) = (transaction.open_table(SUM)?, Vec::new());
        let mut sum = table.get(())?.map_or(0, |stored| stored.value());
        for (_, number) in batch.commands() {
            sum = sum.wrapping_add(*number);
            sums.push(sum);
        }
        table.insert((), sum)?;
        Ok(sums)
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let dir = std::env::args().nth(1).unwrap_or("counter-data".into());
    let port = std::env::args().nth(2).unwrap_or("7400".into());
    let port: u16 = port.parse().map_err(|_| anyhow::anyhow!("{port} is no port"))?;
    let nodes = [1, 2, 3].map(|id: u64| (id, format!("127.0.0.1:{}", port + id as u16)));
    // The log preallocates two segments, of 64 MiB each by default.
    let (wal, mut running) = (WalOptions { segment_bytes: 1 << 20, ..Default::default() }, Vec::new());
    for (id, address) in nodes.clone() {
        let (server, owner) = (GrpcServer::bind(&address).await?, Identity::new("counter", id));
        let network = GrpcNetwork::<Counter, PostcardCodec>::new(GrpcConfig::new("counter"), id)?;
        let stores = StoresBuilder::with_codec(format!("{dir}/{id}"), &owner, PostcardCodec).wal(wal.clone());
        let (log, db) = stores.open(Counter)?;
        let reader = db.reader();
        let raft = Raft::start(id, Config::default(), TokioRuntime, network.clone(), log, db).await?;
        running.push((raft.clone(), reader, server.serve(network.service(raft), None)));
    }
    match running[0].0.initialize(nodes.into()).await {
        Ok(()) | Err(InitializeError::AlreadyInitialized { .. }) => {}
        result => result?,
    }
    // Any node takes writes. A session retries until it gets a response, and the write is applied once.
    println!("node 2 has counted to {}", running[1].0.session().write(&1).await?);
    for (id, (raft, reader, _serving)) in (1..).zip(&running) {
        // Makes the next read linearizable.
        raft.read().await?;
        println!("node {id} reads {}", reader.view()?.open_table(SUM)?.get(())?.map_or(0, |sum| sum.value()));
    }
    Ok(())
}
