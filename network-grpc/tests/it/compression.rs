//! Compression of appends and snapshots, and compressed input that a node must reject.

use bytes::Bytes;
use futures::stream;
use openconsensus::{RaftNetwork, snapshot_stream};
use openconsensus_harness::Proxy;
use openconsensus_network_grpc::proto::raft_client::RaftClient;
use openconsensus_network_grpc::proto::{MessagesRequest, messages_request};

use crate::common::*;

/// A sender, a receiver that does not compress itself, and the link between them.
async fn pair(compresses: bool) -> (Node, Node, Proxy) {
    let (mut a, b) = (Node::start(1).await, Node::start(2).await);
    if compresses {
        a.network = a.network.with_compression();
    }
    let tunnel = Proxy::to(&b.address).await.unwrap();
    (a, b, tunnel)
}

#[tokio::test(flavor = "multi_thread")]
async fn appends_are_compressed_only_if_enabled() {
    // Small appends share a request, and large ones have their own.
    for (compresses, count, bytes) in [(false, 10, 100_000), (true, 10, 100_000), (true, 200, 5_000)] {
        let (a, b, tunnel) = pair(compresses).await;
        a.network.send(2, Some(&tunnel.address), (1..=count).map(|index| append(index, bytes)).collect());
        b.recorder
            .until("all appends", |received| {
                received.bulk.get(&1).is_some_and(|bulk| bulk.iter().copied().eq(1..=count))
            })
            .await;
        assert!(1_000_000 <= b.recorder.received().bulk_bytes);
        assert_eq!(tunnel.bytes() < 100_000, compresses, "{} bytes were sent", tunnel.bytes());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshots_arrive_whole_and_never_grow_much() {
    let random = std::iter::repeat_with(|| fastrand::u8(..)).take(1_000_000).collect();
    for (image, sent_max) in [(b"0123456789".repeat(100_000), 100_000), (random, 1_010_000)] {
        let (a, b, tunnel) = pair(true).await;
        let data = snapshot_stream(stream::iter([Ok(Bytes::from(image.clone()))]));
        let response =
            a.network.send_snapshot(2, &tunnel.address, install_snapshot(1, Some(1_000_000)), data).await;
        assert_eq!(response.unwrap().installed, Some(50));
        assert!(b.recorder.received().snapshots == [Ok(image)]);
        assert!(tunnel.bytes() < sent_max, "{} bytes were sent", tunnel.bytes());
    }
}

fn compressed_request(frame: &[u8]) -> MessagesRequest {
    MessagesRequest { kind: Some(messages_request::Kind::CompressedBatch(Bytes::copy_from_slice(frame))) }
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_compressed_requests_get_an_error() {
    let node = Node::start(2).await;
    let compress = |bytes: &[u8]| zstd::bulk::compress(bytes, 1).unwrap();
    for (frame, phrase) in [
        (b"plain".to_vec(), "not a zstd frame"),
        (compress(&vec![0; 5 << 20]), "the limit is 4194304"),
        (compress(&[0xff; 100]), "cannot be decoded"),
    ] {
        let mut client = RaftClient::connect(format!("http://{}", node.address)).await.unwrap();
        let requests = stream::iter([start(hello()), compressed_request(&frame)]);
        let mut responses = client.messages(requests).await.unwrap().into_inner();
        responses.message().await.expect("the welcome");
        let status = responses.message().await.unwrap_err();
        assert!(status.message().contains(phrase), "{status}");
    }
}
