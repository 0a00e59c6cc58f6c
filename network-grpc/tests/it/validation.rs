//! Validation of handshakes, requests and settings. A raw client sends what a correct node never would.

use std::assert_matches;

use bytes::Bytes;
use futures::{StreamExt, stream};
use openconsensus::ByteForm;
use openconsensus::unstable::BatchWriter;
use openconsensus_network_grpc::proto::raft_client::RaftClient;
use openconsensus_network_grpc::proto::{
    Hello, InstallSnapshotRequest, MessagesRequest, SnapshotEnd, SnapshotStart, install_snapshot_request,
    messages_request,
};
use openconsensus_network_grpc::{
    BindError, GrpcConfig, GrpcNetwork, GrpcServer, NewNetworkError, PeerErrorKind, PostcardCodec,
    RefusedCalls, Services,
};
use prost::Message as _;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::common::*;

pub(crate) fn batch(messages: Vec<Vec<u8>>) -> MessagesRequest {
    MessagesRequest { kind: Some(messages_request::Kind::Batch(messages.concat().into())) }
}

async fn client(node: &Node) -> RaftClient<Channel> {
    RaftClient::connect(format!("http://{}", node.address)).await.unwrap()
}

/// Sends `requests` on a `Messages` call, and returns its final status.
pub(crate) async fn run_call(node: &Node, requests: Vec<MessagesRequest>) -> Result<(), Status> {
    let responses = client(node).await.messages(stream::iter(requests)).await?;
    let mut responses = responses.into_inner();
    while responses.message().await?.is_some() {}
    Ok(())
}

pub(crate) async fn run_snapshot_call(node: &Node, kinds: Vec<install_snapshot_request::Kind>) -> Status {
    let request = |kind| InstallSnapshotRequest { kind: Some(kind) };
    client(node).await.install_snapshot(stream::iter(kinds).map(request)).await.unwrap_err()
}

pub(crate) fn snapshot_start(leader: u64) -> install_snapshot_request::Kind {
    let request = install_snapshot(leader, None).to_bytes::<PostcardCodec>().unwrap().into();
    let start = SnapshotStart { hello: Some(hello()), request };
    install_snapshot_request::Kind::Start(start)
}

pub(crate) fn encoded(message: &openconsensus::Message<Blob>) -> Vec<u8> {
    let mut bytes = Vec::new();
    BatchWriter::default().push::<_, PostcardCodec>(message, &mut bytes).unwrap();
    bytes
}

/// `message` with a field that a later release has added.
fn with_later_field(mut message: Vec<u8>) -> Vec<u8> {
    message[0] += 3;
    [message, vec![1, 2, 3]].concat()
}

#[tokio::test(flavor = "multi_thread")]
async fn later_messages_and_fields_do_not_end_the_call() {
    let node = Node::start(2).await;
    let mut unknown = encoded(&append(9, 10));
    unknown[4] = 250;
    let messages = vec![with_later_field(encoded(&append(1, 10))), unknown, encoded(&append(2, 10))];
    run_call(&node, vec![start(hello()), batch(messages)]).await.unwrap();
    assert_eq!(node.recorder.received().bulk[&1].len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_mismatched_hello_naming_both_values() {
    let node = Node::start(2).await;
    type Mutation = fn(&mut Hello);
    let wrong: [(Mutation, [&str; 2]); 4] = [
        (
            |hello| hello.wire_version = 6,
            ["wire version 6, this node speaks wire version 9", "stop all nodes"],
        ),
        (|hello| hello.cluster = "other".into(), ["\"other\"", "\"test\""]),
        (|hello| hello.recipient_id = "3".into(), ["reach node 3", "this is node 2"]),
        (|hello| hello.codec = "json".into(), ["\"json\"", "\"postcard/2\""]),
    ];
    for (mutate, names) in wrong {
        let mut hello = hello();
        mutate(&mut hello);
        let status = run_call(&node, vec![start(hello), batch(vec![encoded(&append(1, 10))])]).await;
        let status = status.unwrap_err();
        assert_eq!(status.code(), Code::FailedPrecondition);
        for name in names {
            assert!(status.message().contains(name), "{name} is missing from: {}", status.message());
        }
    }
    assert!(node.recorder.received().bulk.is_empty());
}

/// The operator of the rejecting node must see the rejection too, not only the caller.
#[tokio::test(flavor = "multi_thread")]
async fn rejection_is_counted_and_names_caller() {
    let node = Node::start(2).await;
    run_call(&node, vec![start(hello())]).await.unwrap();
    assert_eq!(node.network.refused_calls(), RefusedCalls::default());
    let other = Hello { cluster: "other".into(), ..hello() };
    run_call(&node, vec![start(other)]).await.unwrap_err();
    let RefusedCalls { count, last, last_recipient, .. } = node.network.refused_calls();
    let text = last.expect("a recent rejection").text;
    assert_eq!((count, last_recipient), (1, None));
    assert!(text.contains("a call from 127.0.0.1:") && text.contains("cluster \"other\""), "{text}");
    run_call(&node, vec![start(Hello { recipient_id: "9".into(), ..hello() })]).await.unwrap_err();
    assert_eq!(node.network.refused_calls().last_recipient.as_deref(), Some("9"));
}

#[tokio::test(flavor = "multi_thread")]
async fn sender_receives_rejection_reason() {
    let (a, c) = (Node::start(1).await, Node::start(3).await);
    let other = GrpcConfig { cluster: "other".into(), ..config() };
    let d = Node::start_with(4, other, Recorder::default(), "127.0.0.1:0").await;
    for (id, node, names) in [
        (2, &c, ["wants to reach node 2", "this is node 3"]),
        (4, &d, ["cluster \"test\"", "cluster \"other\""]),
    ] {
        a.heartbeat_until(id, &node.address, "a rejection", || a.network.last_error(id).is_some()).await;
        let error = a.network.last_error(id).unwrap();
        assert_eq!(error.kind, PeerErrorKind::Refused);
        for name in names.into_iter().chain([&*node.address]) {
            assert!(error.text.contains(name), "{name} is missing from: {error}");
        }
        assert!(a.recorder.received().unreachable.contains(&id));
        assert!(node.recorder.received().urgent.is_empty());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn protocol_violation_ends_call() {
    let node = Node::start(2).await;
    for (requests, text) in [
        (vec![batch(vec![])], "must introduce its sender"),
        (vec![MessagesRequest { kind: None }], "must introduce its sender"),
        (vec![start(hello()), start(hello())], "only batches may follow"),
        (vec![start(hello()), batch(vec![vec![0xff; 3]])], "cannot be decoded"),
    ] {
        let status = run_call(&node, requests).await.unwrap_err();
        assert_eq!(status.code(), Code::InvalidArgument);
        assert!(status.message().contains(text), "{text} is missing from: {}", status.message());
    }
    assert!(node.recorder.received().bulk.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_oversized_request_naming_limit() {
    let small = GrpcConfig { message_bytes_max: 4096, snapshot_chunk_bytes: 512, ..config() };
    let node = Node::start_with(2, small, Recorder::default(), "127.0.0.1:0").await;
    let status = run_call(&node, vec![start(hello()), batch(vec![encoded(&append(1, 5000))])]).await;
    let status = status.unwrap_err();
    assert_eq!(status.code(), Code::OutOfRange);
    assert!(status.message().contains("message_bytes_max of node 2 is 4096"), "{}", status.message());
    assert!(node.recorder.received().bulk.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn node_survives_corrupt_entries_in_valid_frames() {
    let node = Node::start(2).await;
    let valid: Vec<Vec<u8>> = (1..=3).map(|index| encoded(&append(index, 40))).collect();
    let mut rng = fastrand::Rng::with_seed(0xbad);
    let mut rejected = 0;
    for _ in 0..300 {
        let mut messages = valid.clone();
        let bytes = &mut messages[rng.usize(0..3)];
        for _ in 0..rng.usize(1..5) {
            let offset = rng.usize(0..bytes.len());
            bytes[offset] = if rng.bool() { 0xff } else { rng.u8(..) };
        }
        if rng.u8(..) < 50 {
            bytes.truncate(rng.usize(1..bytes.len()));
        }
        match run_call(&node, vec![start(hello()), batch(messages)]).await {
            Ok(()) => {}
            Err(status) => {
                assert_eq!(status.code(), Code::InvalidArgument, "{status}");
                rejected += 1;
            }
        }
    }
    assert!(100 < rejected, "only {rejected} of 300 were rejected");
    let before = node.recorder.received().bulk.get(&1).map_or(0, Vec::len);
    run_call(&node, vec![start(hello()), batch(valid)]).await.unwrap();
    assert_eq!(node.recorder.received().bulk[&1].len(), before + 3);
}

#[test]
fn mutated_requests_never_panic() {
    let valid = [
        start(hello()).encode_to_vec(),
        batch((1..=3).map(|index| encoded(&append(index, 40))).collect()).encode_to_vec(),
        InstallSnapshotRequest { kind: Some(snapshot_start(1)) }.encode_to_vec(),
    ];
    let mut rng = fastrand::Rng::with_seed(0xbad);
    let mut rejected = 0;
    for _ in 0..30_000 {
        let mut bytes = valid[rng.usize(0..3)].clone();
        for _ in 0..rng.usize(1..5) {
            let offset = rng.usize(0..bytes.len());
            bytes[offset] = if rng.bool() { 0xff } else { rng.u8(..) };
        }
        let messages = MessagesRequest::decode(&*bytes);
        let snapshot = InstallSnapshotRequest::decode(&*bytes);
        if messages.is_err() && snapshot.is_err() {
            rejected += 1;
        }
    }
    assert!(5_000 < rejected, "only {rejected} of 30000 were rejected");
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_corrupt_or_truncated_snapshot() {
    use install_snapshot_request::Kind;
    let node = Node::start(2).await;
    let chunk = || Kind::Chunk(Bytes::from_static(b"0123456789"));
    let crc32 = crc32fast::hash(b"0123456789");
    for (kinds, code, text) in [
        (
            vec![snapshot_start(1), chunk(), Kind::End(SnapshotEnd { bytes: 10, crc32: crc32 ^ 1 })],
            Code::DataLoss,
            "checksum",
        ),
        (
            vec![snapshot_start(1), chunk(), Kind::End(SnapshotEnd { bytes: 11, crc32 })],
            Code::DataLoss,
            "has 10 bytes, the sender sent 11",
        ),
        (vec![snapshot_start(1), chunk()], Code::Aborted, "was interrupted after 10 bytes"),
        (vec![snapshot_start(1), chunk(), snapshot_start(1)], Code::InvalidArgument, "may follow"),
        (vec![snapshot_start(1), Kind::Abort("no more".into())], Code::DataLoss, "no more"),
    ] {
        let status = run_snapshot_call(&node, kinds).await;
        assert_eq!(status.code(), code, "{status}");
        assert!(status.message().contains(text), "{text} is missing from: {}", status.message());
    }
    let received = node.recorder.received();
    assert_eq!(received.snapshots.len(), 5);
    assert!(received.snapshots.iter().all(Result::is_err));
    drop(received);

    let status = run_snapshot_call(&node, vec![snapshot_start(3)]).await;
    assert!(status.message().contains("node 1 sends a snapshot in the name of node 3"), "{status}");
    let status = run_snapshot_call(&node, vec![chunk()]).await;
    assert!(status.message().contains("must introduce its sender"), "{status}");
    assert_eq!(node.recorder.received().snapshots.len(), 5);
}

#[tokio::test(flavor = "multi_thread")]
async fn call_without_first_request_times_out() {
    let limits = GrpcConfig { connect_timeout_ms: 50, ..config() };
    let node = Node::start_with(2, limits, Recorder::default(), "127.0.0.1:0").await;
    let status = client(&node).await.messages(stream::pending()).await.unwrap_err();
    assert_eq!(status.code(), Code::DeadlineExceeded);
    assert!(status.message().contains("50 ms"), "{status}");
}

#[tokio::test(flavor = "multi_thread")]
async fn bind_error_names_address() {
    let first = GrpcServer::bind("127.0.0.1:0").await.unwrap();
    let address = first.local_addr().to_string();
    let error = GrpcServer::bind(&address).await.unwrap_err();
    assert_matches!(error, BindError::Occupied { .. });
    assert_eq!(
        error.to_string(),
        format!("cannot listen on {address}: the port is in use; stop what uses it, or choose another port")
    );
    let error = GrpcServer::bind("192.0.2.1:7000").await.unwrap_err();
    assert!(error.to_string().starts_with("cannot listen on 192.0.2.1:7000: "), "{error}");
}

#[tokio::test]
async fn plaintext_is_served_only_on_loopback_unless_insecure() {
    GrpcServer::bind("127.0.0.1:0").await.unwrap().check(&config()).unwrap();
    let server = GrpcServer::bind("0.0.0.0:0").await.unwrap();
    let error = server.check(&config()).unwrap_err();
    assert_matches!(error, BindError::Plaintext { address } if address == server.local_addr());
    server.serve_clients(&GrpcConfig { insecure: true, ..config() }, Services::default()).shutdown().await;
}

#[tokio::test]
async fn serving_plaintext_beyond_loopback_panics() {
    let server = GrpcServer::bind("0.0.0.0:0").await.unwrap();
    let serve = std::panic::AssertUnwindSafe(|| server.serve_clients(&config(), Services::default()));
    let panic = std::panic::catch_unwind(serve).unwrap_err();
    assert!(openconsensus::unstable::panic_message(&*panic).unwrap().contains("set `GrpcConfig::insecure`"));
}

#[tokio::test]
async fn network_rejects_invalid_config() {
    let wrong = GrpcConfig { queue_messages_max: 0, ..config() };
    let error = GrpcNetwork::<Blob, PostcardCodec>::new(wrong, 1).unwrap_err();
    assert_matches!(&error, NewNetworkError::Config(error) if error.name == "queue_messages_max");
}

#[test]
fn network_requires_tokio_runtime() {
    let error = GrpcNetwork::<Blob, PostcardCodec>::new(config(), 1).unwrap_err();
    assert_eq!(error, NewNetworkError::NoRuntime);
}
