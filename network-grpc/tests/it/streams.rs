//! The limits on the HTTP/2 streams of one connection.

use std::num::NonZeroU32;

use futures::{StreamExt, stream};
use openconsensus::PostcardCodec;
use openconsensus_network_grpc::proto::raft_client::RaftClient;
use openconsensus_network_grpc::{GrpcConfig, GrpcNetwork, GrpcServer};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedReadHalf;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::common::*;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// The kind and payload of the next frame.
async fn next_frame(input: &mut BufReader<OwnedReadHalf>) -> (u8, Vec<u8>) {
    let mut head = [0; 9];
    timeout(DEADLINE, input.read_exact(&mut head)).await.expect("a frame in time").unwrap();
    let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
    input.read_exact(&mut payload).await.unwrap();
    (head[3], payload)
}

#[tokio::test]
async fn server_announces_concurrent_call_limit() {
    const MAX_CONCURRENT_STREAMS: [u8; 2] = [0, 3];
    let node = Node::start(2).await;
    let (input, mut output) = TcpStream::connect(&node.address).await.unwrap().into_split();
    let mut input = BufReader::new(input);
    output.write_all(PREFACE).await.unwrap();
    let (kind, settings) = next_frame(&mut input).await;
    let limit = settings.chunks(6).find_map(|setting| setting.strip_prefix(&MAX_CONCURRENT_STREAMS));
    assert_eq!((kind, limit), (SETTINGS, Some(&10_000_u32.to_be_bytes()[..])));
}

#[tokio::test]
#[ignore = "needs a long run"]
async fn too_many_malformed_calls_close_connection() {
    const END_HEADERS: u8 = 4;
    // POST, http, / and `content-length: x`, from HPACK's static table.
    const MALFORMED: &[u8] = &[0x83, 0x86, 0x84, 0x0f, 0x0d, 1, b'x'];
    let no_timeout = GrpcConfig { keepalive_timeout_ms: 3_600_000, ..config() };
    let node = Node::start_with(2, no_timeout, Recorder::default(), "127.0.0.1:0").await;
    let (input, mut output) = TcpStream::connect(&node.address).await.unwrap().into_split();
    let mut input = BufReader::new(input);
    output.as_ref().set_nodelay(true).unwrap();
    output.write_all(&[PREFACE, &frame(SETTINGS, 0, 0, &[])].concat()).await.unwrap();
    let mut streams = (1..).step_by(2);
    for (calls, expected) in [(100, RST_STREAM); 100].into_iter().chain([(1, GOAWAY)]) {
        let frames = streams.by_ref().take(calls).flat_map(|id| frame(HEADERS, END_HEADERS, id, MALFORMED));
        output.write_all(&frames.collect::<Vec<_>>()).await.unwrap();
        let mut responses = 0;
        while responses < calls {
            if let (kind @ (RST_STREAM | GOAWAY), _) = next_frame(&mut input).await {
                assert_eq!(kind, expected);
                responses += 1;
            }
        }
    }
}

#[tokio::test]
async fn calls_over_the_limit_wait_and_peers_need_only_one() {
    let server =
        GrpcServer::bind("127.0.0.1:0").await.unwrap().with_calls_per_connection_max(NonZeroU32::MIN);
    let (address, recorder) = (server.local_addr().to_string(), Recorder::default());
    let network = GrpcNetwork::<Blob, PostcardCodec>::new(config(), 2).unwrap();
    let _serving = server.serve(network.service(recorder.clone()), None);
    let client = RaftClient::connect(format!("http://{address}")).await.unwrap();
    let call = || {
        let (mut client, (end, ended)) = (client.clone(), oneshot::channel::<()>());
        let requests = stream::iter([start(hello())]).chain(stream::pending()).take_until(ended);
        (end, tokio::spawn(async move { client.messages(requests).await }))
    };
    let (end, first) = call();
    let first = first.await.unwrap().unwrap();
    let (_end, second) = call();
    let peer = Node::start(3).await;
    peer.heartbeat_until(2, &address, "a heartbeat from the peer", || {
        recorder.received().urgent.contains_key(&3)
    })
    .await;
    assert!(!second.is_finished());
    drop((end, first));
    timeout(DEADLINE, second).await.unwrap().unwrap().unwrap();
}
