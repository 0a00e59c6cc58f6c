//! Admission of inbound connections: idle ones, those of clients, and those with many cancelled calls.

use std::time::Duration;

use futures::future::join_all;
use futures::{StreamExt, stream};
use openconsensus::PostcardCodec;
use openconsensus_harness::{Proxy, ProxyOptions};
use openconsensus_network_grpc::proto::raft_client::RaftClient;
use openconsensus_network_grpc::{CONNECTION_LIMIT_KEY, GrpcConfig, GrpcNetwork, GrpcServer, Services};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use crate::common::*;

async fn start_node(id: u64, config: GrpcConfig) -> Node {
    Node::start_with(id, config, Recorder::default(), "127.0.0.1:0").await
}

/// Waits until the server has closed the connection.
async fn until_closed(stream: &mut TcpStream) {
    let mut bytes = [0; 1024];
    let read = async { while matches!(stream.read(&mut bytes).await, Ok(1..)) {} };
    tokio::time::timeout(DEADLINE, read).await.expect("the server should close the connection");
}

/// Calls an application service that does not exist, and returns the status.
async fn client_call(channel: &Channel) -> Status {
    call_at(channel, "/shop.v1.Shop/Buy").await
}

async fn call_at(channel: &Channel, path: &'static str) -> Status {
    let mut client = tonic::client::Grpc::new(channel.clone());
    client.ready().await.unwrap();
    let codec = tonic_prost::ProstCodec::<(), ()>::default();
    let path = tonic::codegen::http::uri::PathAndQuery::from_static(path);
    client.unary(tonic::Request::new(()), path, codec).await.unwrap_err()
}

/// Counts the `RST_STREAM` frames in the bytes that a client sent.
fn count_resets(sent: &[u8]) -> usize {
    const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    const RST_STREAM: u8 = 3;
    let (mut rest, mut count) = (sent.get(PREFACE.len()..).unwrap_or_default(), 0);
    while let [a, b, c, kind, ..] = *rest {
        count += usize::from(kind == RST_STREAM);
        let bytes = 9 + u32::from_be_bytes([0, a, b, c]) as usize;
        rest = rest.get(bytes..).unwrap_or_default();
    }
    count
}

/// While a node is paused, more than HTTP/2's default of 20 calls on a shared connection may time out.
/// Closing the connection for that would also fail the calls that still wait.
#[tokio::test(flavor = "multi_thread")]
async fn pending_call_survives_many_cancelled_calls() {
    const CANCELLED: usize = 60;
    let node = Node::start(2).await;
    // The proxy delivers everything at once, as if the node had been paused.
    let options = ProxyOptions {
        hold_until: Some(|sent| CANCELLED <= count_resets(sent)),
        connections_max: Some(1),
        ..ProxyOptions::default()
    };
    let proxy = Proxy::with_options(&node.address, options).await.unwrap();
    let client = RaftClient::connect(format!("http://{}", proxy.address)).await.unwrap();
    let call = || {
        let mut client = client.clone();
        async move { client.messages(stream::iter([start(hello())]).chain(stream::pending())).await }
    };
    let mut pending = std::pin::pin!(tokio::time::timeout(DEADLINE, tokio::spawn(call())));
    let response = loop {
        // On a busy machine a call may be cancelled before it is sent, so repeat until the proxy has seen
        // enough resets.
        let cancelled = (0..CANCELLED).map(|_| tokio::time::timeout(Duration::from_millis(50), call()));
        tokio::select! {
            response = &mut pending => break response.expect("a response in time").unwrap(),
            _ = join_all(cancelled) => {}
        }
    };
    assert!(response.unwrap().into_inner().message().await.unwrap().unwrap().welcome.is_some());
}

/// Idle connections must not use up the file descriptors that the log needs.
#[tokio::test(flavor = "multi_thread")]
async fn connection_without_calls_is_closed() {
    let node = start_node(2, GrpcConfig { keepalive_timeout_ms: 100, ..config() }).await;
    let mut idle = TcpStream::connect(&node.address).await.unwrap();
    until_closed(&mut idle).await;
}

/// Idle connections may arrive faster than they time out. Evicting the oldest one lets a peer connect without
/// waiting.
#[tokio::test(flavor = "multi_thread")]
async fn peer_evicts_oldest_idle_connection() {
    let no_timeout = GrpcConfig { client_connections_max: 1, keepalive_timeout_ms: 3_600_000, ..config() };
    let node = start_node(2, no_timeout).await;
    let mut idle = Vec::new();
    for _ in 0..100 {
        idle.push(TcpStream::connect(&node.address).await.unwrap());
    }
    let peer = Node::start(1).await;
    let received = || node.recorder.received().urgent.contains_key(&1);
    peer.heartbeat_until(2, &node.address, "a heartbeat from the peer", received).await;
    until_closed(&mut idle[0]).await;
}

/// With separate ports for peers and clients, granting the client limit on both would let idle connections
/// take twice the file descriptors that were budgeted.
#[tokio::test(flavor = "multi_thread")]
async fn peer_only_port_has_no_client_slots() {
    let no_timeout = GrpcConfig { keepalive_timeout_ms: 3_600_000, ..config() };
    let server = GrpcServer::bind("127.0.0.1:0").await.unwrap();
    let address = server.local_addr();
    let network = GrpcNetwork::<Blob, PostcardCodec>::new(no_timeout, 2).unwrap();
    let _serving = server.serve(network.service(Recorder::default()), None);
    let mut idle = Vec::new();
    for _ in 0..100 {
        idle.push(TcpStream::connect(address).await.unwrap());
    }
    until_closed(&mut idle[0]).await;
}

/// A client that leaks connections must not lock out the node's peers.
#[tokio::test(flavor = "multi_thread")]
async fn client_limit_does_not_apply_to_peers() {
    let node = start_node(2, GrpcConfig { client_connections_max: 2, ..config() }).await;
    let connect =
        || async { Endpoint::from_shared(format!("http://{}", node.address)).unwrap().connect().await };
    let (first, second) = (connect().await.unwrap(), connect().await.unwrap());
    for channel in [&first, &second, &first] {
        assert_eq!(
            client_call(channel).await.code(),
            Code::Unimplemented,
            "the connection should be admitted"
        );
    }
    let rejected = client_call(&connect().await.unwrap()).await;
    assert_eq!(rejected.code(), Code::ResourceExhausted);
    assert!(rejected.message().contains("limit of 2 client connections"), "{rejected}");
    assert!(rejected.metadata().contains_key(CONNECTION_LIMIT_KEY), "{rejected:?}");
    let peer = Node::start(1).await;
    let received = || node.recorder.received().urgent.contains_key(&1);
    peer.heartbeat_until(2, &node.address, "a heartbeat from the peer", received).await;
    // Closing a connection frees its slot.
    drop(first);
    let deadline = tokio::time::Instant::now() + DEADLINE;
    while client_call(&connect().await.unwrap()).await.code() == Code::ResourceExhausted {
        assert!(tokio::time::Instant::now() < deadline, "the slot of a closed connection was not freed");
    }
}

/// Every client probes, so those that are rejected make exempt calls too. They must not keep the slots that
/// others need for theirs.
#[tokio::test(flavor = "multi_thread")]
async fn exempt_calls_take_no_client_slot_and_work_at_the_limit() {
    const PROBE: &str = "/shop.v1.Shop/Probe";
    let config = GrpcConfig { client_connections_max: 1, keepalive_timeout_ms: 3_600_000, ..config() };
    let server = GrpcServer::bind("127.0.0.1:0").await.unwrap().with_exempt_calls(|path| path == PROBE);
    let endpoint = Endpoint::from_shared(format!("http://{}", server.local_addr())).unwrap();
    let mut silent = TcpStream::connect(server.local_addr()).await.unwrap();
    let _serving = server.serve_clients(&config, Services::default());
    let (prober, client) = (endpoint.connect().await.unwrap(), endpoint.connect().await.unwrap());
    assert_eq!(call_at(&prober, PROBE).await.code(), Code::Unimplemented);
    assert_eq!(client_call(&client).await.code(), Code::Unimplemented);
    let mut rejected = Vec::new();
    for _ in 0..100 {
        let channel = endpoint.connect().await.unwrap();
        assert_eq!(call_at(&channel, PROBE).await.code(), Code::Unimplemented);
        assert_eq!(client_call(&channel).await.code(), Code::ResourceExhausted);
        rejected.push(channel);
    }
    assert_eq!(client_call(&client).await.code(), Code::Unimplemented);
    // The oldest connection is still open, so the rejected ones were evicted first.
    let mut received = Vec::new();
    let read = tokio::time::timeout(Duration::from_millis(50), silent.read_to_end(&mut received));
    assert!(read.await.is_err(), "the connection was closed");
}
