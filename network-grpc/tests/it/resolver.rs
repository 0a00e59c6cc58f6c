//! An application overrides the addresses in the membership.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use futures::stream;
use openconsensus::{Config, Host, PostcardCodec, RaftNetwork, TokioRuntime, snapshot_stream};
use openconsensus_memstore::MemGroups;
use openconsensus_memstore::kv::Kv;
use openconsensus_network_grpc::{GrpcNetwork, GrpcServer};

use crate::common::*;

#[tokio::test]
async fn resolver_redirects_traffic_and_keeps_working_connections() {
    let (a, b, stored) = (Node::start(1).await, Node::start(2).await, free_address());
    let current = Arc::new(Mutex::new(None));
    let (resolved, expected) = (current.clone(), stored.clone());
    let network = a.network.clone().with_resolver(move |peer, address| {
        assert_eq!((peer, address), (2, expected.as_str()));
        resolved.lock().unwrap().clone()
    });
    let fails_with = |text: &str| network.last_error(2).is_some_and(|error| error.text.contains(text));
    a.heartbeat_until(2, &stored, "the stored address to fail", || fails_with(&stored)).await;
    *current.lock().unwrap() = Some("no-port".into());
    a.heartbeat_until(2, &stored, "an error", || fails_with("\"no-port\" is not a node address")).await;
    *current.lock().unwrap() = Some(String::new());
    a.heartbeat_until(2, &stored, "no attempt", || fails_with("the resolver has no address")).await;

    *current.lock().unwrap() = Some(b.address.clone());
    a.heartbeat_until(2, &stored, "a heartbeat", || b.recorder.received().urgent.contains_key(&1)).await;
    let data = snapshot_stream(stream::iter([Ok(vec![7; 100].into())]));
    network.send_snapshot(2, &stored, install_snapshot(1, None), data).await.unwrap();

    *current.lock().unwrap() = None;
    network.send(2, Some(&stored), vec![heartbeat(0)]);
    b.recorder
        .until("a heartbeat on the open connection", |received| received.urgent[&1].last() == Some(&0))
        .await;
}

#[tokio::test]
async fn hosts_reconnect_after_all_addresses_change() {
    let disks = [MemGroups::new(), MemGroups::new()];
    // All four ports are bound together, so the new ones differ from the old.
    let bind = async || GrpcServer::bind("127.0.0.1:0").await.unwrap();
    for (has_moved, servers) in [(false, [bind().await, bind().await]), (true, [bind().await, bind().await])]
    {
        let addresses: BTreeMap<_, _> =
            (1..).zip(servers.iter().map(|it| it.local_addr().to_string())).collect();
        let mut running = Vec::new();
        for ((id, server), disk) in (1..).zip(servers).zip(&disks) {
            let resolved = addresses.clone();
            let network = GrpcNetwork::<Kv, PostcardCodec>::new(config(), id)
                .unwrap()
                .with_resolver(move |host, _| has_moved.then(|| resolved[&host].clone()));
            let config = Config { election_timeout_ms: 500, ..Config::default() };
            let host = Host::start(id, config, TokioRuntime, network.clone(), disk.clone()).await.unwrap();
            running.push((
                host.open(7, id).await.unwrap(),
                server.serve(network.service(host.clone()), None),
                host,
            ));
        }
        if !has_moved {
            running[0].0.skip_start_wait();
            running[0].0.initialize(addresses).await.unwrap();
        }
        for (raft, ..) in &running {
            let read = async {
                while raft.read().await.is_err() {
                    tokio::time::sleep(std::time::Duration::from_millis(20)).await; // paces the reads
                }
            };
            tokio::time::timeout(DEADLINE, read).await.expect("a linearizable read");
        }
        for (_, serving, host) in running {
            serving.shutdown().await;
            host.shutdown().await;
        }
    }
}
