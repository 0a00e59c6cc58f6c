//! A message that is too large ends its call, whatever its payload looks like.

use std::assert_matches;

use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt};
use openconsensus_network_grpc::GrpcConfig;
use openconsensus_network_grpc::proto::install_snapshot_request::Kind;
use openconsensus_network_grpc::proto::raft_server::{Raft, RaftServer};
use openconsensus_network_grpc::proto::{
    InstallSnapshotRequest, InstallSnapshotResponse, MessagesRequest, MessagesResponse, SnapshotEnd, Welcome,
};
use prost::Message;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Code, Request, Response, Status, Streaming};

use crate::common::*;
use crate::validation::{batch, encoded, run_call, run_snapshot_call, snapshot_start};

const LIMIT: u64 = 4096;

async fn node() -> Node {
    let small = GrpcConfig { message_bytes_max: LIMIT, snapshot_chunk_bytes: 512, ..config() };
    Node::start_with(2, small, Recorder::default(), "127.0.0.1:0").await
}

/// More than the limit of gRPC messages, each with no compression, its length, and `message`.
fn too_many(message: &impl Message) -> Vec<u8> {
    let data = message.encode_to_vec();
    let framed = [&[0][..], &u32::try_from(data.len()).unwrap().to_be_bytes(), &data].concat();
    framed.repeat(LIMIT as usize / framed.len() + 1)
}

#[tokio::test(flavor = "multi_thread")]
async fn payload_of_an_oversized_batch_is_not_delivered() {
    let node = node().await;
    let entry = |index| batch(vec![encoded(&append(index, 10))]);
    let requests = vec![start(hello()), entry(1), batch(vec![too_many(&entry(2))]), entry(3)];
    assert_eq!(run_call(&node, requests).await.unwrap_err().code(), Code::OutOfRange);
    assert_eq!(node.recorder.received().bulk[&1], [1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn payload_of_an_oversized_chunk_does_not_end_a_snapshot() {
    let node = node().await;
    let end = || Kind::End(SnapshotEnd { bytes: 4, crc32: crc32fast::hash(b"data") });
    let oversized = Kind::Chunk(too_many(&InstallSnapshotRequest { kind: Some(end()) }).into());
    let kinds = vec![snapshot_start(1), Kind::Chunk(Bytes::from_static(b"data")), oversized, end()];
    let status = run_snapshot_call(&node, kinds).await;
    assert!(status.message().contains("interrupted after 4 bytes"), "{status}");
    assert_matches!(node.recorder.received().snapshots[..], [Err(_)]);
}

/// Responds on each call with heartbeat 1, an oversized response that holds heartbeat 2, and heartbeat 3.
struct OversizedPeer;

#[async_trait::async_trait]
impl Raft for OversizedPeer {
    type MessagesStream = BoxStream<'static, Result<MessagesResponse, Status>>;

    async fn messages(
        &self,
        requests: Request<Streaming<MessagesRequest>>,
    ) -> Result<Response<Self::MessagesStream>, Status> {
        let response = |batch: Vec<u8>| MessagesResponse { welcome: None, batch: batch.into() };
        let round = |round| response(encoded(&heartbeat(round)));
        let welcome =
            MessagesResponse { welcome: Some(Welcome { message_bytes_max: LIMIT }), batch: Bytes::new() };
        let responses = stream::iter([welcome, round(1), response(too_many(&round(2))), round(3)]);
        let until_closed = requests.into_inner().filter_map(|_| std::future::ready(None));
        Ok(Response::new(responses.chain(until_closed).map(Ok).boxed()))
    }

    async fn install_snapshot(
        &self,
        _: Request<Streaming<InstallSnapshotRequest>>,
    ) -> Result<Response<InstallSnapshotResponse>, Status> {
        Err(Status::unimplemented("no snapshots"))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn payload_of_an_oversized_response_is_not_delivered() {
    let (node, incoming) = (node().await, TcpIncoming::bind(([127, 0, 0, 1], 0).into()).unwrap());
    let address = incoming.local_addr().unwrap().to_string();
    tokio::spawn(Server::builder().serve_with_incoming(RaftServer::new(OversizedPeer), incoming));
    let rounds = || node.recorder.received().urgent.get(&1).cloned().unwrap_or_default();
    node.heartbeat_until(1, &address, "responses on three calls", || 3 <= rounds().len()).await;
    assert!(rounds().iter().all(|round| *round == 1), "{:?}", rounds());
}
