//! Three nodes in one process on smol, connected over TCP: `cargo run -p smol-cluster`.

use std::collections::BTreeMap;

use openconsensus::{Config, Raft, RequestNetwork, RequestNetworkLimits, SmolRuntime};
use openconsensus_memstore::kv::Command;
use openconsensus_memstore::{MemLog, MemStateMachine};
use smol::net::TcpListener;
use smol_cluster::Tcp;

fn main() -> anyhow::Result<()> {
    SmolRuntime::block_on(async {
        let (mut addresses, mut listeners, mut running) = (BTreeMap::new(), Vec::new(), Vec::new());
        for id in 1..=3 {
            let listener = TcpListener::bind("127.0.0.1:0").await?;
            addresses.insert(id, listener.local_addr()?.to_string());
            listeners.push((Tcp { cluster: "example".into(), id }, listener));
        }
        for (tcp, listener) in listeners {
            let network = RequestNetwork::new(SmolRuntime, tcp.clone(), RequestNetworkLimits::default());
            addresses.iter().for_each(|(peer, address)| network.remember(*peer, address.clone()));
            let (log, state) = (MemLog::new(), MemStateMachine::default());
            let reader = state.reader();
            let raft =
                Raft::start(tcp.id, Config::default(), SmolRuntime, network.clone(), log, state).await?;
            network.attach(&raft);
            running.push((raft.clone(), reader, smol::spawn(tcp.serve(listener, raft))));
        }
        running[0].0.initialize(addresses).await?;
        let put = Command::Put { key: "greeting".into(), value: "hello from smol".into() };
        running[1].0.session().write(&put).await?;
        for (raft, reader, _server) in &running {
            raft.read().await?; // makes the next read linearizable
            let greeting = String::from_utf8(reader.get("greeting").unwrap_or_default().to_vec())?;
            println!("node {} reads {greeting}", raft.id());
        }
        Ok(())
    })
}
