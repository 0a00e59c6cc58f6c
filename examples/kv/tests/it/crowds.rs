//! Clients that ask for too much, or do not take what they asked for, against clusters of real processes: the leader goes on
//! leading, and others are served.

use std::convert::Infallible;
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
use kv::proto::{ApplyRequest, ApplyResponse, CommandResponse, ScanRequest};
use openconsensus_memstore::kv::TOLD_BYTES_MAX;
use prost::Message as _;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service as _, http};
use tonic::transport::{Channel, Endpoint};

use crate::nodes::scrape::{Scrape, metrics_address};
use crate::nodes::{Cluster, Node, PATIENCE, until};

/// The election timeout in milliseconds. A machine that is busy with other tests must not cost a leader its leadership: that would
/// say nothing of the clients. So it is long, unless `CROWDS_ELECTION_MS` says otherwise.
static ELECTION_MS: LazyLock<String> =
    LazyLock::new(|| std::env::var("CROWDS_ELECTION_MS").unwrap_or_else(|_| "5000".into()));

/// How nodes are started, with `more` arguments.
fn patient<'a>(more: &[&'a str]) -> Vec<&'a str> {
    [&["--election-timeout-ms", ELECTION_MS.as_str(), "--metrics", "127.0.0.1:0"], more].concat()
}

const MIB: usize = 1 << 20;

/// The bytes of a long value.
const LONG: usize = 100 << 10;

/// So many long values do not fit into the windows of a connection.
const MUCH: usize = 40;

/// What a node may take, in a build for tests, when clients take no room that they have a limit for.
const MEMORY_MAX: usize = 256 * MIB;

/// Asks a leader all the time how long ago it has heard of a quorum.
struct ContactWatch {
    /// What it has said, in seconds.
    said: Arc<Mutex<Vec<f64>>>,
    is_over: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl ContactWatch {
    fn of(node: &Node) -> Self {
        let (said, is_over) = <(Arc<Mutex<Vec<f64>>>, Arc<AtomicBool>)>::default();
        let (address, series) =
            (metrics_address(node), format!("openconsensus_quorum_contact_seconds{{node=\"{}\"}}", node.id));
        let watch = {
            let (said, is_over) = (said.clone(), is_over.clone());
            move || {
                while !is_over.load(Ordering::Relaxed) {
                    let contact = Scrape::of(&address).value(&series);
                    said.lock().unwrap().push(contact);
                    std::thread::sleep(Duration::from_millis(200)); // paces the questions
                }
            }
        };
        Self { said, is_over, thread: Some(std::thread::spawn(watch)) }
    }

    /// The longest time so far. Waits for an answer that was given after this was called.
    #[track_caller]
    fn longest(&self) -> f64 {
        let before = self.said.lock().unwrap().len();
        until("the metrics of the leader", || {
            let said = self.said.lock().unwrap();
            if before + 1 < said.len() {
                Ok(said.iter().copied().fold(0.0, f64::max))
            } else {
                Err("none".into())
            }
        })
    }
}

impl Drop for ContactWatch {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
        // It has panicked where the node has ended, and has said so.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// A leader that must still lead in the end, in the same term.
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
        let options = ClientOptions { timeout: PATIENCE, ..ClientOptions::default() };
        Client::new(vec![self.node.address.clone()], options)
    }

    async fn put_much(&self) {
        let put = |number| Command::Put { key: format!("k{number}"), value: vec![b'x'; LONG] };
        self.client().apply_many((10..10 + MUCH).map(put).collect()).await.unwrap();
    }

    async fn channel(&self) -> Channel {
        // Small windows: what nobody reads stays with the node.
        let endpoint = Endpoint::from_shared(format!("http://{}", self.node.address)).unwrap();
        endpoint.initial_stream_window_size(1 << 16).connect().await.unwrap()
    }

    /// And has heard of a quorum in time all along, and never taken more memory than `bytes_max`.
    #[track_caller]
    fn serves_others_and_leads_on(&self, bytes_max: usize) {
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
            "the leader had heard of no quorum for {contact} s"
        );
        let most = self.node.peak_bytes();
        assert!(most <= bytes_max, "the node has taken {} MiB, and may take {}", most / MIB, bytes_max / MIB);
    }
}

/// What stands before each message: that it is not compressed, and its length.
fn head_of_message(bytes: usize) -> Bytes {
    Bytes::from([&[0][..], &u32::to_be_bytes(bytes as u32)].concat())
}

/// Sends a request of writes as it stands, and returns how it was refused.
async fn send(mut channel: Channel, request: impl Stream<Item = Bytes> + Send + 'static) -> Status {
    let body = StreamBody::new(request.map(|data| Ok::<_, Infallible>(Frame::data(data))));
    let request = http::Request::post("/kv.v1.Kv/Apply").header("content-type", "application/grpc");
    futures::future::poll_fn(|context| channel.poll_ready(context)).await.unwrap();
    let answer = channel.call(request.body(Body::new(body)).unwrap()).await.unwrap();
    Status::from_header_map(answer.headers()).unwrap()
}

/// Each scan kept a thread, and the state of its moment, for as long as its client did not read: the file of the state grew
/// with every write, and a hundred of them cost a leader its leadership.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run"]
async fn scans_that_nobody_reads_end_and_make_room_for_others() {
    let cluster = Cluster::start(3, &patient(&[]));
    let leader = Leader::of(&cluster);
    leader.put_much().await;
    let node = KvClient::new(leader.channel().await);
    let scan = || {
        let mut node = node.clone();
        async move { node.scan(ScanRequest::default()).await.unwrap().into_inner() }
    };
    let scans = join_all((0..100).map(|_| scan())).await;
    leader.serves_others_and_leads_on(MEMORY_MAX);
    assert_eq!(leader.node.kv(&["scan", "--prefix", "other0"]).ok(), "other0\tserved\n");
    // Who reads on learns what has become of it.
    let mut ended = 0;
    for mut pages in scans {
        while let Some(page) = tokio::time::timeout(PATIENCE, pages.message()).await.expect("a page").unwrap()
        {
            let Some(failure) = page.failure else { continue };
            let is_late = failure.text.contains("after key k");
            assert!(is_late || failure.text.contains("16 scans are running"), "{failure:?}");
            ended += usize::from(is_late);
        }
    }
    assert!(0 < ended, "no scan was ended, and yet there was a place for another one");
}

/// It grew for as long as the client kept its connection.
#[tokio::test(flavor = "multi_thread")]
async fn the_file_of_the_state_grows_no_more_when_a_scan_that_nobody_reads_is_ended() {
    let cluster = Cluster::start(1, &patient(&["--scan-seconds", "1"]));
    let leader = Leader::of(&cluster);
    leader.put_much().await;
    let mut node = KvClient::new(leader.channel().await);
    let _unread = node.scan(ScanRequest::default()).await.unwrap().into_inner();
    let file = leader.node.dir.join("state.redb");
    let length = || std::fs::metadata(&file).unwrap().len();
    // What is replaced can be used again only if nobody looks at it. So more is written than the whole file has room for.
    let (mut last, mut written) = (length(), 0);
    let deadline = Instant::now() + PATIENCE;
    while written <= last {
        assert!(Instant::now() < deadline, "the file has {last} bytes and still grows");
        leader.put_much().await;
        // Which brings all that was written to the file.
        leader.node.kv(&["snapshot"]).ok();
        written += (MUCH * LONG) as u64;
        if last < length() {
            (last, written) = (length(), 0);
        }
    }
}

/// A view of the state that is held keeps its old pages from being used again: however slowly somebody reads, that has an
/// end, and he knows where to go on.
#[tokio::test(flavor = "multi_thread")]
async fn a_scan_that_lasts_too_long_says_how_far_it_has_come() {
    let cluster = Cluster::start(1, &patient(&["--scan-seconds", "0.5"]));
    let leader = Leader::of(&cluster);
    leader.put_much().await;
    let mut node = KvClient::new(leader.channel().await);
    let mut pages = node.scan(ScanRequest::default()).await.unwrap().into_inner();
    let mut seen = String::new();
    let failure = loop {
        let page = pages.message().await.unwrap().expect("a failure, and not the end");
        if let Some(failure) = page.failure {
            break failure;
        }
        seen.clone_from(&page.items.last().unwrap().key);
        tokio::time::sleep(Duration::from_millis(200)).await; // paces the reader
    };
    let expected = format!("the scan was ended after key {seen}: it has lasted 0.5 s, as long as a scan may");
    assert!(failure.text.starts_with(&expected), "{expected} is not in {failure:?}");
}

/// What such a client had written was given the room of the leader, and kept it for as long as the client did not read: the
/// writes of all others stood still.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run"]
async fn a_client_that_reads_no_answers_holds_up_nobody_and_is_given_up() {
    let cluster = Cluster::start(3, &patient(&["--uncommitted-bytes", "4194304"]));
    let leader = Leader::of(&cluster);
    let request = |number: usize| {
        let put =
            |place| Command::Put { key: format!("{number}/{place}"), value: vec![b'x'; TOLD_BYTES_MAX] };
        ApplyRequest {
            commands: (0..1000).map(|place| put(place).into()).collect(),
            ..ApplyRequest::default()
        }
    };
    // The answers to the first hundred are short. Those to the others have all that was there before.
    let requests = stream::iter((0..200).map(move |number| request(number % 100)));
    let mut node = KvClient::new(leader.channel().await).max_decoding_message_size(usize::MAX);
    let mut answers = node.apply_stream(requests).await.unwrap().into_inner();
    for number in 0..100 {
        let answer = answers.message().await.unwrap();
        assert!(answer.is_some(), "request {number} is answered");
    }
    leader.serves_others_and_leads_on(MEMORY_MAX);
    // To read before would let it go on.
    until("the client to be given up", || {
        let log = leader.node.log();
        if log.contains("a client is given up") { Ok(()) } else { Err(log) }
    });
    let status = loop {
        match answers.message().await {
            Ok(answer) => assert!(answer.is_some(), "all were answered"),
            Err(status) => break status,
        }
    };
    assert!(status.message().contains("no response was read for 10 s"), "{status}");
}

/// A short request brought back all that it had deleted or replaced, in one answer: of ten thousand values of a megabyte, ten
/// gigabytes.
#[tokio::test(flavor = "multi_thread")]
async fn the_answer_to_many_writes_does_not_have_the_large_values_that_they_have_replaced() {
    let cluster = Cluster::start(1, &patient(&[]));
    let leader = Leader::of(&cluster);
    leader.put_much().await;
    let deletes =
        (10..10 + MUCH).map(|number| Command::Delete { key: format!("k{number}") }.into()).collect();
    let request = ApplyRequest { commands: deletes, ..ApplyRequest::default() };
    let answer = KvClient::new(leader.channel().await).apply(request).await.unwrap().into_inner();
    assert!(answer.encoded_len() < 1000, "{} bytes", answer.encoded_len());
    let expected = CommandResponse::from(Response::Long { set: true, bytes: LONG as u64 });
    assert_eq!(answer, ApplyResponse { failure: None, responses: vec![expected; MUCH] });
}

/// To apply them took so long that the leader was taken for dead.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run"]
async fn a_request_of_three_hundred_thousand_deletes_is_refused() {
    let cluster = Cluster::start(3, &patient(&[]));
    let leader = Leader::of(&cluster);
    let deletes = || (0..300_000).map(|number| Command::Delete { key: number.to_string() }).collect();
    for commands in [deletes(), vec![Command::Batch(deletes())]] {
        // Before there is a connection: it takes so long that the node would take the client for dead.
        let commands = commands.into_iter().map(Into::into).collect();
        let request = ApplyRequest { commands, ..ApplyRequest::default() }.encode_to_vec();
        let request = [head_of_message(request.len()), request.into()];
        let ended = send(leader.channel().await, stream::iter(request)).await;
        assert!(ended.message().contains("more than 10000 operations"), "{ended}");
    }
    leader.serves_others_and_leads_on(MEMORY_MAX);
}

/// They took all file descriptors, until the log needed another segment and the node stopped for good.
#[test]
#[ignore = "needs a long run"]
fn a_thousand_connections_that_say_nothing_leave_files_for_the_log() {
    let folder = tempfile::tempdir().unwrap();
    let nodes = (1..=3).map(|id| Node::new(folder.path(), id)).collect();
    let mut cluster = Cluster { nodes, folder };
    let list = cluster.list();
    for node in &mut cluster.nodes {
        node.start_within("-n 1024", &[&["--init", list.as_str()], &patient(&[])[..]].concat());
    }
    cluster.elect_first();
    let leader = Leader::of(&cluster);
    let connect = |_| TcpStream::connect(&leader.node.address).unwrap();
    let silent: Vec<TcpStream> = (0..1100).map(connect).collect();
    // Many segments of 256 KiB.
    let value = "x".repeat(10_000);
    let lines: String = (0..500).map(|number| format!("k{number}\t{value}\n")).collect();
    cluster.kv_with_input(&["import"], lines.as_bytes()).ok();
    leader.serves_others_and_leads_on(MEMORY_MAX);
    drop(silent);
}

/// Some systems begin with a low limit that a process may raise by itself. Where it may not, it says what is needed.
#[test]
fn a_node_that_is_started_with_few_files_allows_itself_more() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = Node::new(folder.path(), 1);
    node.start_within("-Sn 64", &["--init", &format!("1={}", node.address)]);
    let silent: Vec<TcpStream> = (0..100).map(|_| TcpStream::connect(&node.address).unwrap()).collect();
    node.kv(&["put", "a", "1"]).ok();
    let log = node.log();
    assert!(!log.contains("could not be accepted"), "{log}");
    drop(silent);
    node.terminate();
    node.start_within("-n 64", &[]);
    let log = node.log();
    assert!(log.contains("clients can have 16 connections and not 1000: raise `ulimit -n`"), "{log}");
}

/// Of each request that does not end, a node had kept what had come: more than a gigabyte for one connection.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run"]
async fn requests_that_do_not_end_take_no_more_memory_than_requests_may() {
    /// What may wait in the windows of each connection.
    const WINDOWS: usize = 8 * MIB;
    let room = 64 * MIB;
    let cluster = Cluster::start(3, &patient(&["--request-bytes", &room.to_string()]));
    let leader = Leader::of(&cluster);
    let mut channels = Vec::new();
    for _ in 0..5 {
        channels.push(leader.channel().await);
    }
    // 8 MiB are announced, and 7 of them come.
    let piece = Bytes::from(vec![1; 64 << 10]);
    let half_sent = |place: usize| {
        let pieces =
            std::iter::once(head_of_message(8 * MIB)).chain(std::iter::repeat_n(piece.clone(), 7 * 16));
        send(channels[place % channels.len()].clone(), stream::iter(pieces).chain(stream::pending()))
    };
    let calls = (0..150).map(|place| tokio::spawn(half_sent(place)));
    let first = tokio::time::timeout(PATIENCE, select_all(calls)).await;
    leader.serves_others_and_leads_on(MEMORY_MAX + room + 5 * WINDOWS);
    let (ended, _, _others) = first.expect("half a request is waited for without end");
    let ended = ended.unwrap();
    assert!(ended.message().contains("nothing of the request came for 10 s"), "{ended}");
}
