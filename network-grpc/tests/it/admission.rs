//! Many connections: those that say nothing, those of clients, and those whose callers have given up.

use std::time::Duration;

use futures::future::join_all;
use futures::{StreamExt, stream};
use openconsensus_network_grpc::proto::raft_client::RaftClient;
use openconsensus_network_grpc::{GrpcConfig, GrpcNetwork, GrpcServer};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use crate::common::*;

async fn start_node(id: u64, config: GrpcConfig) -> Node {
    Node::start_with(id, config, Recorder::default(), "127.0.0.1:0").await
}

/// Waits until the other side has closed the connection.
async fn until_closed(stream: &mut TcpStream) {
    let mut bytes = [0; 1024];
    let read = async { while matches!(stream.read(&mut bytes).await, Ok(1..)) {} };
    tokio::time::timeout(DEADLINE, read).await.expect("the connection stays open");
}

/// What a node answers to a call that is none of Raft.
async fn call_of_a_client(channel: &Channel) -> Status {
    let mut client = tonic::client::Grpc::new(channel.clone());
    client.ready().await.unwrap();
    let codec = tonic_prost::ProstCodec::<(), ()>::default();
    let path = tonic::codegen::http::uri::PathAndQuery::from_static("/shop.v1.Shop/Buy");
    client.unary(tonic::Request::new(()), path, codec).await.unwrap_err()
}

/// How many calls the bytes of a client give up.
fn calls_given_up(sent: &[u8]) -> usize {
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

/// A node stood still for a moment, as they do on a busy machine. Of the callers who shared a connection, more than twenty
/// had given up meanwhile. When the node went on it closed the connection, and those who had waited failed too.
#[tokio::test(flavor = "multi_thread")]
async fn a_caller_that_waits_is_served_though_others_on_its_connection_have_given_up() {
    const GIVEN_UP: usize = 60;
    let node = Node::start(2).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    // The node finds all of it at once, as if it had stood still.
    let relay = tokio::spawn(async move {
        let (mut near, _) = listener.accept().await.unwrap();
        let mut held = Vec::new();
        while calls_given_up(&held) < GIVEN_UP {
            assert_ne!(near.read_buf(&mut held).await.unwrap(), 0, "the client has gone");
        }
        let mut far = TcpStream::connect(&node.address).await.unwrap();
        far.write_all(&held).await.unwrap();
        // It ends with the test.
        let _ = tokio::io::copy_bidirectional(&mut near, &mut far).await;
    });
    let client = RaftClient::connect(format!("http://{address}")).await.unwrap();
    let call = || {
        let mut client = client.clone();
        async move { client.messages(stream::iter([start(hello())]).chain(stream::pending())).await }
    };
    let mut waits = std::pin::pin!(tokio::time::timeout(DEADLINE, tokio::spawn(call())));
    let answered = loop {
        // One that was given up before it was sent, as happens on a busy machine, counts for nothing: then there are more.
        let given_up = (0..GIVEN_UP).map(|_| tokio::time::timeout(Duration::from_millis(50), call()));
        tokio::select! {
            answered = &mut waits => break answered.expect("an answer in time").unwrap(),
            _ = join_all(given_up) => {}
        }
    };
    assert!(answered.unwrap().into_inner().message().await.unwrap().unwrap().welcome.is_some());
    relay.abort();
}

/// Connections on which nobody ever said a word were kept for good, until the node had no file left for its log.
#[tokio::test(flavor = "multi_thread")]
async fn a_connection_on_which_nobody_calls_is_closed() {
    let node = start_node(2, GrpcConfig { keepalive_timeout_ms: 100, ..config() }).await;
    let mut silent = TcpStream::connect(&node.address).await.unwrap();
    until_closed(&mut silent).await;
}

/// Silent connections may come faster than their time is over. The one that is silent longest makes room, so that nobody
/// who has something to say waits for it.
#[tokio::test(flavor = "multi_thread")]
async fn a_peer_finds_a_place_when_silent_connections_have_taken_all() {
    let patient = GrpcConfig { client_connections_max: 1, keepalive_timeout_ms: 3_600_000, ..config() };
    let node = start_node(2, patient).await;
    let mut silent = Vec::new();
    for _ in 0..100 {
        silent.push(TcpStream::connect(&node.address).await.unwrap());
    }
    let peer = Node::start(1).await;
    let heard = || node.recorder.heard().urgent.contains_key(&1);
    peer.heartbeat_until(2, &node.address, "the peer to be heard", heard).await;
    until_closed(&mut silent[0]).await;
}

/// A node has ports of their own for peers and clients. Connections that say nothing could take as many files on each of them as
/// clients may have, which was twice as many as the node had left.
#[tokio::test(flavor = "multi_thread")]
async fn a_port_for_peers_alone_has_no_places_for_clients() {
    let patient = GrpcConfig { keepalive_timeout_ms: 3_600_000, ..config() };
    let server = GrpcServer::bind("127.0.0.1:0").await.unwrap();
    let address = server.local_addr();
    let network = GrpcNetwork::<Blob>::new(patient, 2).unwrap();
    let _serving = server.serve(network.service(Recorder::default()), None);
    let mut silent = Vec::new();
    for _ in 0..100 {
        silent.push(TcpStream::connect(address).await.unwrap());
    }
    until_closed(&mut silent[0]).await;
}

/// An application that leaks connections must not lock out the peers of the node that it calls.
#[tokio::test(flavor = "multi_thread")]
async fn clients_have_as_many_connections_as_they_may_and_peers_have_others() {
    let node = start_node(2, GrpcConfig { client_connections_max: 2, ..config() }).await;
    let connect =
        || async { Endpoint::from_shared(format!("http://{}", node.address)).unwrap().connect().await };
    let (first, second) = (connect().await.unwrap(), connect().await.unwrap());
    for channel in [&first, &second, &first] {
        assert_eq!(call_of_a_client(channel).await.code(), Code::Unimplemented, "it was let in");
    }
    let refused = call_of_a_client(&connect().await.unwrap()).await;
    assert_eq!(refused.code(), Code::ResourceExhausted);
    assert!(refused.message().contains("limit of 2 client connections"), "{refused}");
    let peer = Node::start(1).await;
    let heard = || node.recorder.heard().urgent.contains_key(&1);
    peer.heartbeat_until(2, &node.address, "the peer to be heard", heard).await;
    // Who goes makes room.
    drop(first);
    let deadline = tokio::time::Instant::now() + DEADLINE;
    while call_of_a_client(&connect().await.unwrap()).await.code() == Code::ResourceExhausted {
        assert!(tokio::time::Instant::now() < deadline, "the place of a client that has gone is not free");
    }
}
