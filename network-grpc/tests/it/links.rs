//! Links with low bandwidth or high latency, and peers with several addresses.

use futures::stream;
use openconsensus::{RaftNetwork, snapshot_stream};
use openconsensus_harness::{Proxy, ProxyOptions};
use openconsensus_network_grpc::GrpcConfig;

use crate::common::*;

/// Starts a node whose connection attempts do not time out on a busy machine.
async fn start_node(id: u64) -> Node {
    let config = GrpcConfig { connect_timeout_ms: 20_000, ..config() };
    Node::start_with(id, config, Recorder::default(), "127.0.0.1:0").await
}

#[tokio::test]
async fn each_address_of_a_peer_keeps_its_connection() {
    let (a, b) = (start_node(1).await, start_node(2).await);
    let tunnels = [Proxy::to(&b.address).await.unwrap(), Proxy::to(&b.address).await.unwrap()];
    for round in 1..=10 {
        a.network.send(2, Some(&tunnels[round % 2].address), vec![heartbeat(1)]);
        b.recorder
            .until("a heartbeat", |received| received.urgent.get(&1).is_some_and(|all| all.len() == round))
            .await;
    }
    assert_eq!(tunnels.each_ref().map(Proxy::attempts), [1, 1]);
    assert_eq!(a.recorder.received().unreachable, [0; 0]);
}

#[tokio::test]
async fn dead_address_is_isolated_and_falls_back_to_inbound_route() {
    let (a, b) = (start_node(1).await, start_node(2).await);
    let working = Proxy::to(&b.address).await.unwrap();
    let options = ProxyOptions { connections_max: Some(0), ..ProxyOptions::default() };
    let dead = Proxy::with_options(&b.address, options).await.unwrap();
    a.network.send(2, Some(&working.address), vec![heartbeat(1000)]);
    b.recorder.until("a heartbeat", |received| received.urgent.contains_key(&1)).await;
    a.heartbeat_until(2, &dead.address, "failures", || 3 <= dead.attempts()).await;
    assert_eq!(a.recorder.received().unreachable, [0; 0]);
    a.network.send(2, Some(&working.address), vec![heartbeat(1001)]);
    b.recorder.until("the next heartbeat", |received| received.urgent[&1] == [1000, 1001]).await;
    assert_eq!(working.attempts(), 1);
    b.send(&a, vec![heartbeat(1)]);
    a.heartbeat_until(2, &dead.address, "a copy", || 2 < b.recorder.received().urgent[&1].len()).await;
}

#[tokio::test]
#[ignore = "needs a long run"]
async fn keepalive_tolerates_slow_entry_and_snapshot() {
    let config = GrpcConfig { keepalive_interval_ms: 200, keepalive_timeout_ms: 2000, ..config() };
    let a = Node::start_with(1, config.clone(), Recorder::default(), "127.0.0.1:0").await;
    let b = Node::start_with(2, config, Recorder::default(), "127.0.0.1:0").await;
    let tunnel = Proxy::shaped(&b.address, TWO_MBIT).await.unwrap();
    a.network.send(2, Some(&tunnel.address), vec![append(1, 1_200_000)]);
    let data = snapshot_stream(stream::iter([Ok(vec![7; 1_200_000].into())]));
    a.network.send_snapshot(2, &tunnel.address, install_snapshot(1, None), data).await.unwrap();
    b.recorder.until("the entry", |received| received.bulk.contains_key(&1)).await;
    assert_eq!((tunnel.attempts(), a.network.last_error(2)), (2, None));
}

#[tokio::test]
async fn snapshot_closes_its_connection_and_fails_on_dead_link() {
    let config = GrpcConfig { keepalive_interval_ms: 50, keepalive_timeout_ms: 400, ..config() };
    let (a, b) = (Node::start_with(1, config, Recorder::default(), "127.0.0.1:0").await, start_node(2).await);
    let link = Proxy::to(&b.address).await.unwrap();
    let send = || {
        let data = snapshot_stream(stream::iter([Ok(vec![7; 100].into())]));
        tokio::time::timeout(
            DEADLINE,
            a.network.send_snapshot(2, &link.address, install_snapshot(1, None), data),
        )
    };
    send().await.unwrap().unwrap();
    eventually("the end of the connection", || link.connections() == 0).await;
    link.freeze();
    let error = send().await.unwrap().unwrap_err();
    assert!(error.to_string().contains("keepalive timed out"), "{error}");
}

#[tokio::test]
#[ignore = "needs a long run"]
async fn default_inflight_limit_fits_window_at_300_ms() {
    let (a, b) =
        (start_node(1).await, Node::start_with(2, config(), Recorder::stalled(), "127.0.0.1:0").await);
    let link = Proxy::to(&b.address).await.unwrap();
    let tunnel = Proxy::shaped(&link.address, RTT_300_MS).await.unwrap();
    let limit = openconsensus::Tuning::default().inflight_bytes_max;
    a.network.send(2, Some(&tunnel.address), (1..=limit >> 20).map(|index| append(index, 1 << 20)).collect());
    eventually("all bytes to pass unacknowledged", || limit <= link.bytes()).await;
}
