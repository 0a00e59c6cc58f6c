//! Three nodes in one process, connected over HTTP.

use std::collections::BTreeMap;

use http_cluster::{Http, serve};
use openconsensus::{ByteNetwork, Config, MessagePackCodec, Raft, TokioRuntime};
use openconsensus_memstore::kv::{Command, Kv};
use openconsensus_memstore::{MemLog, MemStateMachine};
use tokio::net::TcpListener;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let mut nodes = BTreeMap::new();
    let mut listeners = Vec::new();
    for id in 1..=3 {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        nodes.insert(id, listener.local_addr()?.to_string());
        listeners.push((id, listener));
    }
    let mut running: Vec<(Raft<Kv>, _)> = Vec::new();
    for (id, listener) in listeners {
        let network: ByteNetwork<Kv, MessagePackCodec> =
            ByteNetwork::new(TokioRuntime, Http::default(), "example", id, nodes[&id].clone());
        let machine = MemStateMachine::default();
        let reader = machine.reader();
        let raft =
            Raft::start(id, Config::default(), TokioRuntime, network.clone(), MemLog::new(), machine).await?;
        network.attach(&raft);
        tokio::spawn(serve(listener, network));
        running.push((raft, reader));
    }
    running[0].0.initialize(nodes.clone()).await?;
    // Any node takes writes.
    let write = Command::Put { key: "greeting".into(), value: "hello over HTTP".into() };
    running[1].0.session().write(&write).await?;
    for (raft, reader) in &running {
        raft.read().await?;
        let greeting = reader.get("greeting").unwrap_or_default();
        println!("node {} at {} reads: {}", raft.id(), nodes[&raft.id()], String::from_utf8_lossy(&greeting));
    }
    Ok(())
}
