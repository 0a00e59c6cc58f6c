//! A durable, replicated ledger: three nodes in one process, over gRPC.
//! Each run deposits 10 more: `cargo run -p counter --bin ledger`.

use std::collections::BTreeMap;

use openconsensus::{ApplyBatch, Config, InitializeError, MessagePackCodec, Raft, TokioRuntime, TypeConfig};
use openconsensus_network_grpc::{GrpcConfig, GrpcNetwork, GrpcServer};
use openconsensus_redb::redb::{ReadableTable, TableDefinition};
use openconsensus_redb::{Application, BoxError, Identity, StateTable, StoresBuilder, Transaction};
use openconsensus_wal::WalOptions;

#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
struct Deposit {
    account: String,
    amount: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Ledger;

impl TypeConfig for Ledger {
    type Command = Deposit;
    type Response = u64; // the new balance
    type NodeId = u64;
    type Node = String; // host:port

    fn command_bytes(deposit: &Deposit) -> u64 {
        32 + deposit.account.len() as u64
    }
}

const BALANCES: TableDefinition<&str, u64> = TableDefinition::new("balances");

// The state machine. The library stores the applied index and the sessions, and snapshots the tables.
impl Application<Self> for Ledger {
    fn tables(&self) -> Vec<StateTable> {
        vec![StateTable::new(BALANCES)]
    }

    fn apply(&self, transaction: &Transaction<'_>, batch: &ApplyBatch<Self>) -> Result<Vec<u64>, BoxError> {
        let (mut table, mut balances) = (transaction.open_table(BALANCES)?, Vec::new());
        for (_, Deposit { account, amount }) in batch.commands() {
            let balance = table.get(&**account)?.map_or(0, |old| old.value()).saturating_add(*amount);
            table.insert(&**account, balance)?;
            balances.push(balance);
        }
        Ok(balances)
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let dir = std::env::args().nth(1).unwrap_or("ledger-data".into());
    let port: u64 = std::env::args().nth(2).map_or(Ok(7410), |port| port.parse())?;
    let nodes: BTreeMap<u64, _> = [1, 2, 3].map(|id| (id, format!("127.0.0.1:{}", port + id))).into();
    // The log preallocates two segments, of 64 MiB each by default.
    let wal = WalOptions { segment_bytes: 4 << 20, ..WalOptions::default() };
    let mut running = Vec::new();
    for (&id, address) in &nodes {
        let (server, identity) = (GrpcServer::bind(address).await?, Identity::new("ledger", id));
        let network = GrpcNetwork::with_codec(GrpcConfig::new("ledger"), id, MessagePackCodec)?;
        let (log, state) = StoresBuilder::with_codec(format!("{dir}/{id}"), &identity, MessagePackCodec)
            .wal(wal.clone())
            .open(Ledger)?;
        let reader = state.reader();
        let raft = Raft::start(id, Config::default(), TokioRuntime, network.clone(), log, state).await?;
        running.push((raft.clone(), reader, server.serve(network.service(raft), None)));
    }
    match running[0].0.initialize(nodes).await {
        Ok(()) | Err(InitializeError::AlreadyInitialized { .. }) => {}
        result => result?,
    }
    // Any node accepts writes. A session retries until it has a response, and applies exactly once.
    running[1].0.session().write(&Deposit { account: "savings".into(), amount: 10 }).await?;
    for (raft, reader, _serving) in &running {
        raft.read().await?; // makes the next read linearizable
        let balance = reader.view()?.open_table(BALANCES)?.get("savings")?.map_or(0, |row| row.value());
        println!("node {} reads {balance}", raft.id());
    }
    Ok(())
}
