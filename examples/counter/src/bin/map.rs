//! A durable map on three nodes, over gRPC. Run `cargo run -p counter --bin map` twice.

use std::{collections::BTreeMap, collections::HashMap, time::Duration};

use openconsensus::{Config, InitializeError, MessagePackCodec, Raft, Stamp, TokioRuntime};
use openconsensus_network_grpc::{GrpcConfig, GrpcNetwork, GrpcServer};
use openconsensus_snapshot_store::{Identity, State, open};
use tracing_subscriber::filter::LevelFilter;

#[derive(Clone, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
struct Map(HashMap<String, String>);

impl State for Map {
    type Command = (String, String); // a key and its new value
    type Response = Option<String>; // its previous value

    fn apply(&mut self, (key, value): &Self::Command, _: Stamp) -> Self::Response {
        self.0.insert(key.clone(), value.clone())
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_max_level(LevelFilter::WARN).init();
    let port: u64 = std::env::args().nth(1).map_or(Ok(7420), |port| port.parse())?;
    let nodes: BTreeMap<u64, _> = [1, 2, 3].map(|id| (id, format!("127.0.0.1:{}", port + id))).into();
    let mut running = Vec::new();
    for (&id, address) in &nodes {
        let server = GrpcServer::bind(address).await?;
        let network = GrpcNetwork::with_codec(GrpcConfig::new("map"), id, MessagePackCodec)?;
        let (log, state) = open::<Map>(format!("map-data/{id}"), &Identity::new("map", id))?;
        let reader = state.reader();
        let raft = Raft::start(id, Config::default(), TokioRuntime, network.clone(), log, state).await?;
        running.push((raft.clone(), reader, server.serve(network.service(raft), None)));
    }
    match running[0].0.initialize(nodes).await {
        Ok(()) | Err(InitializeError::AlreadyInitialized { .. }) => {}
        result => result?,
    }
    let (session, command) = (running[1].0.session(), ("hello".into(), "world".into())); // on any node
    println!("replaced {:?}", tokio::time::timeout(Duration::from_secs(10), session.write(&command)).await??);
    for (raft, reader, _serving) in &running {
        raft.read().await?; // makes the next read linearizable
        println!("node {} reads {:?}", raft.id(), reader.read(|map| map.0.get("hello").cloned())?);
    }
    // Saves the states. To stop one node of a cluster that goes on, call `leave`.
    tokio::join!(running[0].0.shutdown(), running[1].0.shutdown(), running[2].0.shutdown());
    Ok(())
}
