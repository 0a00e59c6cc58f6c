//! Messages between nodes: limits, reconnection and addresses. The conformance suite checks ordering and
//! lanes.

use std::time::Duration;

use openconsensus::wire::{Body, NodeIdentity};
use openconsensus::{Message, RaftNetwork};
use openconsensus_harness::{Proxy, ProxyOptions};
use openconsensus_network_grpc::{GrpcConfig, PeerErrorKind};

use crate::common::*;

#[tokio::test(flavor = "multi_thread")]
async fn stalled_receiver_bounds_memory_on_both_sides() {
    let window = 64 << 10;
    let limits = GrpcConfig {
        queue_bytes_max: 1 << 20,
        stream_window_bytes: window,
        message_bytes_max: 256 << 10,
        snapshot_chunk_bytes: 16 << 10,
        ..config()
    };
    let a = Node::start_with(1, limits.clone(), Recorder::default(), "127.0.0.1:0").await;
    let b = Node::start_with(2, limits.clone(), Recorder::stalled(), "127.0.0.1:0").await;
    a.send(&b, vec![append(1, 10)]);
    eventually("a connection", || a.network.peers()[&2].bulk_connected).await;
    let (messages, bytes) = (2000, 16 << 10);
    // The bytes that are neither queued nor dropped: one batch being packed and one being sent, the flow
    // control window, and on the receiver one request being read and one being delivered.
    let bound = 4 * limits.message_bytes_max + 2 * window;
    let in_flight = |sent: u64| {
        let peer = a.network.peers().remove(&2).unwrap();
        assert!(peer.queued_bytes <= limits.queue_bytes_max, "{peer:?}");
        (sent - peer.dropped_messages - peer.queued_messages) * bytes
    };
    for index in 2..=messages {
        a.send(&b, vec![append(index, bytes as usize)]);
        assert!(in_flight(index) <= bound, "{} bytes are in flight after {index} messages", in_flight(index));
        tokio::task::yield_now().await;
    }
    eventually("the window to fill", || window <= in_flight(messages)).await;
    assert!(in_flight(messages) <= bound, "{} bytes are in flight", in_flight(messages));

    b.recorder.bulk_gate.add_permits(messages as usize);
    let kept = messages - a.network.peers()[&2].dropped_messages;
    assert!(kept < messages, "nothing was dropped: the test sends too little");
    b.recorder
        .until("the messages that were not dropped", |received| {
            received.bulk.get(&1).is_some_and(|all| all.len() as u64 == kept)
        })
        .await;
    assert!(b.recorder.received().bulk[&1].is_sorted(), "the delivered messages are out of order");
}

#[tokio::test(flavor = "multi_thread")]
async fn reconnects_to_restarted_peer() {
    let (a, address) = (Node::start(1).await, free_address());
    let b = Node::start_with(2, config(), Recorder::default(), &address).await;
    a.heartbeat_until(2, &address, "the first heartbeat", || b.recorder.received().urgent.contains_key(&1))
        .await;

    let Node { network, serving, .. } = b;
    serving.shutdown().await;
    drop(network);
    let unreachable = |count: usize| move |received: &Received| count <= received.unreachable.len();
    // Several attempts fail, and each is reported.
    a.heartbeat_until(2, &address, "attempts", || unreachable(4)(&a.recorder.received())).await;
    assert!(a.recorder.received().unreachable.iter().all(|peer| *peer == 2));
    let status = a.network.peers().remove(&2).unwrap();
    assert!(!status.urgent_connected);
    let error = status.last_error.unwrap();
    assert_eq!(error.kind, PeerErrorKind::Unreachable);
    let begin = format!("cannot send control messages to node 2 at {address}: ");
    assert!(error.text.starts_with(&begin) && error.text.contains("refused"), "{error}");

    let b = Node::start_with(2, config(), Recorder::default(), &address).await;
    a.heartbeat_until(2, &address, "a heartbeat after the restart", || {
        b.recorder.received().urgent.contains_key(&1)
    })
    .await;
    assert_eq!(a.network.last_error(2), None);
    assert!(a.network.peers()[&2].urgent_connected);
}

#[tokio::test(flavor = "multi_thread")]
async fn attempts_back_off() {
    let unused = free_address();
    let limits = GrpcConfig { backoff_ms_min: 100, backoff_ms_max: 60_000, ..config() };
    let a = Node::start_with(1, limits, Recorder::default(), "127.0.0.1:0").await;
    let start = tokio::time::Instant::now();
    // The three delays between four attempts are at least half of 100, 200 and 400 ms.
    a.heartbeat_until(2, &unused, "four attempts", || 4 <= a.recorder.received().unreachable.len()).await;
    assert!(Duration::from_millis(350) <= start.elapsed(), "{:?}", start.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
async fn message_from_peer_ends_backoff() {
    let address = free_address();
    let limits = GrpcConfig { backoff_ms_min: 1, backoff_ms_max: 600_000, ..config() };
    let a = Node::start_with(1, limits, Recorder::default(), "127.0.0.1:0").await;
    // The delay doubles from 1 ms, so after twenty failures it is minutes long. Messages from the peer must
    // cut this delay short, and all the earlier ones.
    let elsewhere = Node::start(2).await;
    let has_failed_often = || {
        elsewhere.send(&a, vec![heartbeat(1)]);
        20 <= a.recorder.received().unreachable.len()
    };
    a.heartbeat_until(2, &address, "many attempts", has_failed_often).await;
    drop(elsewhere);
    let b = Node::start_with(2, config(), Recorder::default(), &address).await;
    let is_reached = || {
        b.send(&a, vec![heartbeat(1)]);
        b.recorder.received().urgent.contains_key(&1)
    };
    a.heartbeat_until(2, &address, "a heartbeat", is_reached).await;
}

/// A new node does not know its leader's address, and members may not know that a node has moved.
#[tokio::test(flavor = "multi_thread")]
async fn message_without_address_takes_inbound_route() {
    let (leader, fresh) = (Node::start(1).await, Node::start(2).await);
    // There is no inbound route yet, so this is dropped.
    fresh.network.send(1, None, vec![heartbeat(1)]);
    leader.send(&fresh, vec![heartbeat(1)]);
    fresh.recorder.until("a heartbeat", |received| received.urgent.contains_key(&1)).await;
    fresh.network.send(1, None, vec![heartbeat(2)]);
    leader
        .recorder
        .until("the response", |received| received.urgent.get(&2).is_some_and(|all| *all == [2]))
        .await;
    assert_eq!(fresh.network.peers()[&1].address, None);
}

/// If calls were keyed by id alone, the member and a node of another cluster would keep replacing each
/// other's calls.
#[tokio::test(flavor = "multi_thread")]
async fn foreign_node_with_member_id_does_not_disturb_member() {
    let (member, foreign, node) = (Node::start(1).await, Node::start(1).await, Node::start(2).await);
    for round in 1..=20 {
        for sender in [&member, &foreign] {
            sender.send(&node, vec![heartbeat(round)]);
        }
        let both =
            |received: &Received| received.urgent.get(&1).is_some_and(|all| all.len() as u64 == 2 * round);
        node.recorder.until("a heartbeat from each", both).await;
    }
    // The node cannot tell which process sent the request, so both get the response.
    let response = Message::new(
        0,
        Body::IdentityResponse {
            request_id: Some(7),
            who: Box::<NodeIdentity>::default(),
            deployment: Default::default(),
        },
    );
    node.network.send(1, None, vec![response]);
    for sender in [&member, &foreign] {
        sender
            .recorder
            .until("the response", |received| received.urgent.get(&2).is_some_and(|all| *all == [7]))
            .await;
        assert!(sender.recorder.received().unreachable.is_empty());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sender_respects_receiver_size_limit() {
    let small = GrpcConfig { message_bytes_max: 4096, snapshot_chunk_bytes: 512, ..config() };
    let a = Node::start(1).await;
    let b = Node::start_with(2, small, Recorder::default(), "127.0.0.1:0").await;
    // Together they far exceed the limit of node 2. Only one exceeds it by itself.
    let messages = (1..=50).map(|index| append(index, if index == 25 { 5000 } else { 1000 })).collect();
    a.send(&b, messages);
    b.recorder
        .until("the messages within the limit", |received| {
            received.bulk.get(&1).is_some_and(|all| all.len() == 49)
        })
        .await;
    assert!(b.recorder.received().bulk[&1].iter().copied().eq((1..=50).filter(|index| *index != 25)));
    let status = a.network.peers().remove(&2).unwrap();
    assert_eq!(status.dropped_messages, 1);
    let error = status.last_error.unwrap();
    assert_eq!(error.kind, PeerErrorKind::Unsendable);
    assert!(error.text.contains("message_bytes_max is 4096"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn last_handle_closes_connections() {
    let (a, b) = (Node::start(1).await, Node::start(2).await);
    let link = Proxy::to(&b.address).await.unwrap();
    a.network.send(2, Some(&link.address), vec![heartbeat(1), append(1, 10)]);
    b.recorder
        .until("both", |received| received.urgent.contains_key(&1) && received.bulk.contains_key(&1))
        .await;
    let Node { network, serving, recorder, .. } = a;
    let gate = recorder.bulk_gate.clone();
    drop(recorder);
    // The recorder plays the node. The server holds it, and the network must not.
    serving.shutdown().await;
    eventually("the node to be dropped", || std::sync::Arc::strong_count(&gate) == 1).await;
    network.send(2, Some(&link.address), vec![heartbeat(2)]);
    b.recorder.until("the network still sends", |received| received.urgent[&1] == [1, 2]).await;
    assert_eq!(link.connections(), 2);
    drop(network);
    eventually("the connections to close", || link.connections() == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unresponsive_peer_times_out() {
    // The kernel completes TCP handshakes although the listener never accepts.
    let unresponsive = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = unresponsive.local_addr().unwrap().to_string();
    let limits = GrpcConfig { connect_timeout_ms: 50, keepalive_timeout_ms: 150, ..config() };
    let a = Node::start_with(1, limits, Recorder::default(), "127.0.0.1:0").await;
    // The attempts time out after 50, 100, 150 and 150 ms.
    a.heartbeat_until(2, &address, "attempts", || 4 <= a.recorder.received().unreachable.len()).await;
    let error = a.network.last_error(2).unwrap();
    assert_eq!(error.kind, PeerErrorKind::Unreachable);
    assert!(error.text.contains("no response within 150 ms (connect_timeout_ms is 50)"), "{error}");
}

/// If the handshake always takes a little longer than the timeout, a fixed timeout would never let the peer
/// connect.
#[tokio::test(flavor = "multi_thread")]
async fn connect_timeout_grows_for_slow_handshake() {
    let limits = GrpcConfig { connect_timeout_ms: 200, ..config() };
    let a = Node::start_with(1, limits, Recorder::default(), "127.0.0.1:0").await;
    let b = Node::start(2).await;
    let options = ProxyOptions { connect_delay: Duration::from_millis(300), ..ProxyOptions::default() };
    let slow = Proxy::with_options(&b.address, options).await.unwrap();
    let has_arrived = || b.recorder.received().urgent.contains_key(&1);
    a.heartbeat_until(2, &slow.address, "a heartbeat", has_arrived).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_connection_is_replaced() {
    let limits = GrpcConfig { keepalive_interval_ms: 50, keepalive_timeout_ms: 200, ..config() };
    let a = Node::start_with(1, limits.clone(), Recorder::default(), "127.0.0.1:0").await;
    let b = Node::start_with(2, limits, Recorder::default(), "127.0.0.1:0").await;
    let link = Proxy::to(&b.address).await.unwrap();
    let rounds = || b.recorder.received().urgent.get(&1).map_or(0, Vec::len);
    a.heartbeat_until(2, &link.address, "the first heartbeats", || 3 <= rounds()).await;
    // Data in flight is lost, and neither side gets an error.
    link.freeze();
    let is_broken = || {
        a.network
            .last_error(2)
            .is_some_and(|error| matches!(error.kind, PeerErrorKind::Broken | PeerErrorKind::Unreachable))
    };
    a.heartbeat_until(2, &link.address, "the keepalive to fail", is_broken).await;
    assert!(a.recorder.received().unreachable.contains(&2));
    let before = rounds();
    link.freeze_only_existing();
    a.heartbeat_until(2, &link.address, "heartbeats again", || before + 3 <= rounds()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn error_clears_without_traffic_when_peer_returns() {
    let limits = GrpcConfig { keepalive_interval_ms: 50, ..config() };
    let a = Node::start_with(1, limits, Recorder::default(), "127.0.0.1:0").await;
    let address = free_address();
    a.network.send(2, Some(&address), vec![heartbeat(1)]);
    eventually("the failure", || a.network.last_error(2).is_some()).await;
    let b = Node::start_with(2, config(), Recorder::default(), &address).await;
    eventually("a connection", || a.network.last_error(2).is_none()).await;
    assert!(a.network.peers()[&2].urgent_connected);
    assert!(b.recorder.received().urgent.is_empty());
}
