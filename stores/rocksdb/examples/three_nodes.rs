//! Counters in RocksDB, on three nodes in one process.

use std::collections::BTreeMap;

use openconsensus::{ApplyBatch, Config, InitializeError, MessagePackCodec, Raft, TokioRuntime, TypeConfig};
use openconsensus_network_grpc::{GrpcConfig, GrpcNetwork, GrpcServer};
use openconsensus_rocksdb::{Application, BoxError, Identity, Transaction, open};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Counters;

impl TypeConfig for Counters {
    type Command = String; // the counter to increment
    type Response = u64; // its new value
    type NodeId = u64;
    type Node = String;

    fn command_bytes(name: &String) -> u64 {
        (size_of::<String>() + name.len()) as u64
    }
}

impl Application<Self> for Counters {
    fn apply(&self, db: &Transaction<'_>, batch: &ApplyBatch<Self>) -> Result<Vec<u64>, BoxError> {
        let increment = |(_, name)| {
            let count = decode(db.get(name)?)? + 1;
            db.put(name, count.to_be_bytes())?;
            Ok(count)
        };
        batch.commands().map(increment).collect()
    }
}

fn decode(value: Option<Vec<u8>>) -> Result<u64, BoxError> {
    value.map_or(Ok(0), |bytes| Ok(u64::from_be_bytes(bytes[..].try_into()?)))
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let nodes: BTreeMap<u64, _> = [1, 2, 3].map(|id| (id, format!("127.0.0.1:{}", 7440 + id))).into();
    let mut running = Vec::new();
    for (&id, address) in &nodes {
        let server = GrpcServer::bind(address).await?;
        let network = GrpcNetwork::with_codec(GrpcConfig::new("counters"), id, MessagePackCodec)?;
        let (log, state) = open(format!("counters-data/{id}"), &Identity::new("counters", id), Counters)?;
        let reader = state.reader();
        let raft = Raft::start(id, Config::default(), TokioRuntime, network.clone(), log, state).await?;
        running.push((raft.clone(), reader, server.serve(network.service(raft), None)));
    }
    match running[0].0.initialize(nodes).await {
        Ok(()) | Err(InitializeError::AlreadyInitialized { .. }) => {}
        result => result?,
    }
    running[1].0.session().write(&"runs".into()).await?;
    for (raft, reader, _serving) in &running {
        raft.read().await?; // makes the next read linearizable
        println!("node {} reads {}", raft.id(), reader.read(|db| decode(db.get("runs")?))?);
    }
    Ok(())
}
