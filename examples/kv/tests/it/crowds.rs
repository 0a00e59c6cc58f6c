//! Abusive and slow clients against real clusters. The leader must keep its leadership and keep serving other
//! clients.

use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::{join_all, select_all};
use futures::{Stream, StreamExt, stream};
use http_body_util::StreamBody;
use hyper::body::Frame;
use kv::client::{Client, ClientOptions, Command, Response};
use kv::proto::kv_client::KvClient;
use kv::proto::{ApplyRequest, ApplyResponse, CommandResponse, ScanRequest, WatchRequest};
use openconsensus_memstore::kv::TOLD_BYTES_MAX;
use prost::Message as _;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service as _, http};
use tonic::transport::{Channel, Endpoint};

use crate::nodes::scrape::{Scrape, metrics_address};
use crate::nodes::{Cluster, Node, TIMEOUT, until};

/// The election timeout in milliseconds, which `CROWDS_ELECTION_MS` overrides. The default is long, so that
/// load from other tests does not cause an election that would be blamed on the clients.
static ELECTION_MS: LazyLock<String> =
    LazyLock::new(|| std::env::var("CROWDS_ELECTION_MS").unwrap_or_else(|_| "5000".into()));

/// Returns the `kv serve` arguments for these tests, followed by `extra`.
fn serve_args<'a>(extra: &[&'a str]) -> Vec<&'a str> {
    [&["--election-timeout-ms", ELECTION_MS.as_str()], &single_args(extra)[..]].concat()
}

/// Those for a single node, which holds no elections.
fn single_args<'a>(extra: &[&'a str]) -> Vec<&'a str> {
    [&["--metrics", "127.0.0.1:0"], extra].concat()
}

const MIB: usize = 1 << 20;

/// The size of a large value.
const LARGE_BYTES: usize = 100 << 10;

/// This many large values exceed the flow-control windows of a connection.
const LARGE_COUNT: usize = 40;

/// The memory that a node may use in a test build, excluding client buffers that have their own limit.
const MEMORY_MAX: usize = 256 * MIB;

/// Samples the time since a leader last had contact with a quorum, on a background thread.
struct ContactWatch {
    /// In seconds.
    samples: Arc<Mutex<Vec<f64>>>,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl ContactWatch {
    fn of(node: &Node) -> Self {
        let (samples, stop) = <(Arc<Mutex<Vec<f64>>>, Arc<AtomicBool>)>::default();
        let (address, series) =
            (metrics_address(node), format!("openconsensus_quorum_contact_seconds{{node=\"{}\"}}", node.id));
        let watch = {
            let (samples, stop) = (samples.clone(), stop.clone());
            move || {
                while !stop.load(Ordering::Relaxed) {
                    let contact = Scrape::of(&address).value(&series);
                    samples.lock().unwrap().push(contact);
                    std::thread::sleep(Duration::from_millis(200)); // paces the scrapes
                }
            }
        };
        Self { samples, stop, thread: Some(std::thread::spawn(watch)) }
    }

    /// Returns the largest sample so far. Waits for a scrape that started after this call.
    #[track_caller]
    fn longest(&self) -> f64 {
        let before = self.samples.lock().unwrap().len();
        until("the metrics of the leader", || {
            let samples = self.samples.lock().unwrap();
            if before + 1 < samples.len() {
                Ok(samples.iter().copied().fold(0.0, f64::max))
            } else {
                Err("none".into())
            }
        })
    }
}

impl Drop for ContactWatch {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        // The thread panics if the node has exited, and has already printed that panic.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// A leader that must still lead, in the same term, at the end of the test.
struct Leader<'a> {
    cluster: &'a Cluster,
    node: &'a Node,
    term: u64,
    contact: ContactWatch,
}

impl<'a> Leader<'a> {
    fn of(cluster: &'a Cluster) -> Self {
        let node = &cluster.nodes[cluster.leader()];
        let term = cluster.status_of(node.id)["status"]["term"].as_u64().unwrap();
        Self { cluster, node, term, contact: ContactWatch::of(node) }
    }

    fn client(&self) -> Client {
        let options = ClientOptions { timeout: TIMEOUT, ..ClientOptions::default() };
        Client::new(vec![self.node.address.clone()], options)
    }

    async fn put_large_values(&self) {
        let put = |number| Command::Put { key: format!("k{number}"), value: vec![b'x'; LARGE_BYTES] };
        self.client().apply_many((10..10 + LARGE_COUNT).map(put).collect()).await.unwrap();
    }

    async fn channel(&self) -> Channel {
        // With a small window, unread responses stay buffered on the node.
        let endpoint = Endpoint::from_shared(format!("http://{}", self.node.address)).unwrap();
        endpoint.initial_stream_window_size(1 << 16).connect().await.unwrap()
    }

    /// Asserts that other clients are served, that the leader kept its term and its quorum contact
    /// throughout, and that its peak memory is at most `bytes_max`.
    #[track_caller]
    fn assert_unaffected(&self, bytes_max: usize) {
        for number in 0..10 {
            let key = format!("other{number}");
            self.cluster.kv(&["put", &key, "served"]).ok();
            assert_eq!(self.node.kv(&["get", &key]).ok(), "served\n");
        }
        let status = until("the status of the leader", || {
            let status = self.cluster.status_of(self.node.id)["status"].clone();
            if status.is_null() { Err("none".into()) } else { Ok(status) }
        });
        assert_eq!(status["role"], "leader", "{status}");
        assert_eq!(status["term"], self.term, "{status}");
        let contact = self.contact.longest();
        assert!(
            contact * 1000.0 < ELECTION_MS.parse().unwrap(),
            "the leader had no quorum contact for {contact} s"
        );
        let peak = self.node.peak_bytes();
        assert!(peak <= bytes_max, "peak memory is {} MiB, the limit is {}", peak / MIB, bytes_max / MIB);
    }
}

/// Returns the gRPC message prefix: the compression flag, unset, and the length.
fn grpc_prefix(bytes: usize) -> Bytes {
    Bytes::from([&[0][..], &u32::to_be_bytes(bytes as u32)].concat())
}

/// Sends raw bytes as the body of an `Apply` call, and returns the status that rejects it.
async fn send(mut channel: Channel, request: impl Stream<Item = Bytes> + Send + 'static) -> Status {
    let body = StreamBody::new(request.map(|data| Ok::<_, !>(Frame::data(data))));
    let request = http::Request::post("/kv.v1.Kv/Apply").header("content-type", "application/grpc");
    futures::future::poll_fn(|context| channel.poll_ready(context)).await.unwrap();
    let response = channel.call(request.body(Body::new(body)).unwrap()).await.unwrap();
    Status::from_header_map(response.headers()).unwrap()
}

/// A scan holds a thread and a read transaction until its client has read it. Unread scans must be aborted,
/// or they would make the state file grow with every write and could starve the leader.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run"]
async fn unread_scans_are_aborted_and_free_their_slots() {
    let cluster = Cluster::start(3, &serve_args(&[]));
    let leader = Leader::of(&cluster);
    leader.put_large_values().await;
    let node = KvClient::new(leader.channel().await);
    let scan = || {
        let mut node = node.clone();
        async move { node.scan(ScanRequest::default()).await.unwrap().into_inner() }
    };
    let scans = join_all((0..100).map(|_| scan())).await;
    leader.assert_unaffected(MEMORY_MAX);
    assert_eq!(leader.node.kv(&["scan", "--prefix", "other0"]).ok(), "other0\tserved\n");
    // A client that resumes reading learns why its scan ended.
    let mut aborted = 0;
    for mut pages in scans {
        while let Some(page) = tokio::time::timeout(TIMEOUT, pages.message()).await.expect("a page").unwrap()
        {
            let Some(failure) = page.failure else { continue };
            let timed_out = failure.text.contains("after key k");
            assert!(timed_out || failure.text.contains("16 scans are running"), "{failure:?}");
            aborted += usize::from(timed_out);
        }
    }
    assert!(0 < aborted, "a new scan ran although none was aborted");
}

/// The file must not keep growing for as long as the client stays connected.
#[tokio::test(flavor = "multi_thread")]
async fn state_file_stops_growing_after_unread_scan_is_aborted() {
    let cluster = Cluster::start(1, &single_args(&["--scan-seconds", "1"]));
    let leader = Leader::of(&cluster);
    leader.put_large_values().await;
    let mut node = KvClient::new(leader.channel().await);
    let _unread = node.scan(ScanRequest::default()).await.unwrap().into_inner();
    let file = leader.node.dir.join("state.redb");
    let length = || std::fs::metadata(&file).unwrap().len();
    // Overwritten pages can be reused only when no reader holds them. So write until a whole file's worth of
    // data fits without growth.
    let (mut last, mut written) = (length(), 0);
    let deadline = Instant::now() + TIMEOUT;
    while written <= last {
        assert!(Instant::now() < deadline, "the file has {last} bytes and still grows");
        leader.put_large_values().await;
        // A snapshot flushes all writes to the file.
        leader.node.kv(&["snapshot"]).ok();
        written += (LARGE_COUNT * LARGE_BYTES) as u64;
        if last < length() {
            (last, written) = (length(), 0);
        }
    }
}

/// A read transaction prevents the reuse of old pages, so even a scan that makes progress has a time limit.
/// The error names the last key, so that the client can resume.
#[tokio::test(flavor = "multi_thread")]
async fn timed_out_scan_reports_last_key() {
    let cluster = Cluster::start(1, &single_args(&["--scan-seconds", "0.5"]));
    let leader = Leader::of(&cluster);
    leader.put_large_values().await;
    let mut node = KvClient::new(leader.channel().await);
    let mut pages = node.scan(ScanRequest::default()).await.unwrap().into_inner();
    let mut seen = String::new();
    let failure = loop {
        let page = pages.message().await.unwrap().expect("the scan fails before it completes");
        if let Some(failure) = page.failure {
            break failure;
        }
        seen.clone_from(&page.items.last().unwrap().key);
        tokio::time::sleep(Duration::from_millis(200)).await; // paces the reader
    };
    let expected = format!("the scan was ended after key {seen}: it has lasted 0.5 s, as long as a scan may");
    assert!(failure.text.starts_with(&expected), "{expected} is not in {failure:?}");
}

/// A client that reads no responses must not keep its share of the leader's write budget, which would stall
/// the writes of all other clients.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run"]
async fn stalled_client_blocks_no_writes_and_is_disconnected() {
    let cluster = Cluster::start(3, &serve_args(&["--uncommitted-bytes", "4194304"]));
    let leader = Leader::of(&cluster);
    let request = |number: usize| {
        let put =
            |index| Command::Put { key: format!("{number}/{index}"), value: vec![b'x'; TOLD_BYTES_MAX] };
        ApplyRequest {
            commands: (0..1000).map(|index| put(index).into()).collect(),
            ..ApplyRequest::default()
        }
    };
    // The first hundred requests create keys and get short responses. The rest overwrite them, so their
    // responses carry the previous values.
    let requests = stream::iter((0..200).map(move |number| request(number % 100)));
    let mut node = KvClient::new(leader.channel().await).max_decoding_message_size(usize::MAX);
    let mut responses = node.apply_stream(requests).await.unwrap().into_inner();
    for number in 0..100 {
        let response = responses.message().await.unwrap();
        assert!(response.is_some(), "no response to request {number}");
    }
    leader.assert_unaffected(MEMORY_MAX);
    // Reading any earlier would unblock the stream.
    until("the client to be disconnected", || {
        let log = leader.node.log();
        log.contains("a client is given up").ok_or(log)
    });
    let status = loop {
        match responses.message().await {
            Ok(response) => assert!(response.is_some(), "the stream ended without an error"),
            Err(status) => break status,
        }
    };
    assert!(status.message().contains("no response was read for 10 s"), "{status}");
}

/// Otherwise a short request that deletes 10,000 values of 1 MB would get a 10 GB response.
#[tokio::test(flavor = "multi_thread")]
async fn batch_response_omits_large_previous_values() {
    let cluster = Cluster::start(1, &single_args(&[]));
    let leader = Leader::of(&cluster);
    leader.put_large_values().await;
    let deletes =
        (10..10 + LARGE_COUNT).map(|number| Command::Delete { key: format!("k{number}") }.into()).collect();
    let request = ApplyRequest { commands: deletes, ..ApplyRequest::default() };
    let response = KvClient::new(leader.channel().await).apply(request).await.unwrap().into_inner();
    assert!(response.encoded_len() < 1000, "{} bytes", response.encoded_len());
    let expected = CommandResponse::from(Response::Long { set: true, bytes: LARGE_BYTES as u64 });
    assert_eq!(response, ApplyResponse { failure: None, responses: vec![expected; LARGE_COUNT] });
}

/// Applying such a request would block the leader for longer than an election timeout.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run"]
async fn request_with_too_many_operations_is_rejected() {
    let cluster = Cluster::start(3, &serve_args(&[]));
    let leader = Leader::of(&cluster);
    let deletes = || (0..300_000).map(|number| Command::Delete { key: number.to_string() }).collect();
    for commands in [deletes(), vec![Command::Batch(deletes())]] {
        // Encode before connecting: it takes so long that the node would time the connection out.
        let commands = commands.into_iter().map(Into::into).collect();
        let request = ApplyRequest { commands, ..ApplyRequest::default() }.encode_to_vec();
        let request = [grpc_prefix(request.len()), request.into()];
        let status = send(leader.channel().await, stream::iter(request)).await;
        assert!(status.message().contains("more than 10000 operations"), "{status}");
    }
    leader.assert_unaffected(MEMORY_MAX);
}

/// Idle connections must not use up the file descriptors, because the node stops if it cannot open a new log
/// segment.
#[test]
#[ignore = "needs a long run"]
fn idle_connections_leave_file_descriptors_for_the_log() {
    let directory = tempfile::tempdir().unwrap();
    let nodes = (1..=3).map(|id| Node::new(directory.path(), id)).collect();
    let mut cluster = Cluster { nodes, folder: directory };
    let list = cluster.list();
    for node in &mut cluster.nodes {
        node.start_with_ulimit("-n 1024", &[&["--init", list.as_str()], &serve_args(&[])[..]].concat());
    }
    cluster.elect_first();
    let leader = Leader::of(&cluster);
    let connect = |_| TcpStream::connect(&leader.node.address).unwrap();
    let idle: Vec<TcpStream> = (0..1100).map(connect).collect();
    // Enough data for many 256 KiB segments.
    let value = "x".repeat(10_000);
    let lines: String = (0..500).map(|number| format!("k{number}\t{value}\n")).collect();
    cluster.kv_with_input(&["import"], lines.as_bytes()).ok();
    leader.assert_unaffected(MEMORY_MAX);
    drop(idle);
}

/// Some systems have a low soft limit, which the node raises. If the hard limit is too low as well, the node
/// logs what to change.
#[test]
fn node_raises_its_open_file_limit() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = Node::new(directory.path(), 1);
    node.start_with_ulimit("-Sn 64", &["--init", &format!("1={}", node.address)]);
    let idle: Vec<TcpStream> = (0..100).map(|_| TcpStream::connect(&node.address).unwrap()).collect();
    node.kv(&["put", "a", "1"]).ok();
    let log = node.log();
    assert!(!log.contains("could not be accepted"), "{log}");
    drop(idle);
    node.terminate();
    node.start_with_ulimit("-n 64", &[]);
    let log = node.log();
    assert!(log.contains("clients can have 16 connections and not 1000: raise `ulimit -n`"), "{log}");
}

/// The node buffers the received part of each incomplete request. Without a limit, one connection could pin
/// more than a gigabyte.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run"]
async fn incomplete_requests_stay_within_memory_budget() {
    /// The data that the flow-control windows of one connection can buffer.
    const WINDOWS: usize = 8 * MIB;
    let budget = 64 * MIB;
    let cluster = Cluster::start(3, &serve_args(&["--request-bytes", &budget.to_string()]));
    let leader = Leader::of(&cluster);
    let mut channels = Vec::new();
    for _ in 0..5 {
        channels.push(leader.channel().await);
    }
    // Each request announces 8 MiB and sends only 7.
    let chunk = Bytes::from(vec![1; 64 << 10]);
    let half_sent = |index: usize| {
        let chunks = std::iter::once(grpc_prefix(8 * MIB)).chain(std::iter::repeat_n(chunk.clone(), 7 * 16));
        send(channels[index % channels.len()].clone(), stream::iter(chunks).chain(stream::pending()))
    };
    let calls = (0..150).map(|index| tokio::spawn(half_sent(index)));
    let first = tokio::time::timeout(TIMEOUT, select_all(calls)).await;
    leader.assert_unaffected(MEMORY_MAX + budget + 5 * WINDOWS);
    let (status, _, _others) = first.expect("an incomplete request times out");
    let status = status.unwrap();
    assert!(status.message().contains("nothing of the request came for 10 s"), "{status}");
}

/// With pages of their own, the paused watches would take more than a gigabyte.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run"]
async fn paused_watches_share_one_budget_and_others_are_served() {
    let cluster = Cluster::start(3, &serve_args(&[]));
    let leader = Leader::of(&cluster);
    let watch =
        async |channel| KvClient::new(channel).watch(WatchRequest::default()).await.unwrap().into_inner();
    let shared = leader.channel().await;
    let _paused = join_all((0..1000).map(|_| watch(shared.clone()))).await;
    let mut reader = watch(leader.channel().await).await;
    let read = async {
        let mut changes = 0;
        while changes < LARGE_COUNT {
            let page = reader.message().await.unwrap().unwrap();
            changes += page.entries.iter().map(|entry| entry.keys.len()).sum::<usize>();
        }
    };
    tokio::time::timeout(TIMEOUT, async { tokio::join!(leader.put_large_values(), read) }).await.unwrap();
    leader.assert_unaffected(MEMORY_MAX);
}
