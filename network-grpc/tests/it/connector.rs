//! A custom `Connector` and a custom tonic server. These tests use no sockets.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{assert_matches, io};

use async_trait::async_trait;
use futures::channel::mpsc;
use futures::stream;
use openconsensus::{NetworkError, PostcardCodec, RaftNetwork, snapshot_stream};
use openconsensus_network_grpc::{ByteStream, Connector, GrpcConfig, GrpcNetwork, PeerErrorKind, Untrusted};
use tokio::io::DuplexStream;
use tokio::time::{Instant, sleep};
use tonic::Request;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Server;

use crate::common::*;

/// In-process listeners, by address.
#[derive(Clone, Default)]
struct Pipes(Arc<Mutex<BTreeMap<String, mpsc::UnboundedSender<io::Result<DuplexStream>>>>>);

#[async_trait]
impl Connector for Pipes {
    async fn connect(&self, id: &str, address: &str) -> io::Result<Box<dyn ByteStream>> {
        let (near, far) = tokio::io::duplex(4 << 10);
        let pipes = self.0.lock().unwrap();
        let listener =
            pipes.get(address).ok_or_else(|| io::Error::other(format!("no route to node {id}")))?;
        listener.unbounded_send(Ok(far)).map_err(io::Error::other)?;
        Ok(Box::new(near))
    }
}

impl Pipes {
    /// Starts node `id` at `address`, on a plain tonic server.
    fn start(&self, id: u64, address: &str) -> (GrpcNetwork<Blob, PostcardCodec>, Recorder) {
        let connections = self.listen(address);
        let network = GrpcNetwork::with_connector(config(), self.clone(), id).unwrap();
        let recorder = Recorder::default();
        let service = network.service(recorder.clone()).into_server();
        // The server runs until the test's runtime shuts down.
        drop(tokio::spawn(Server::builder().serve_with_incoming(service, connections)));
        (network, recorder)
    }

    fn listen(&self, address: &str) -> mpsc::UnboundedReceiver<io::Result<DuplexStream>> {
        let (listener, connections) = mpsc::unbounded();
        self.0.lock().unwrap().insert(address.to_owned(), listener);
        connections
    }
}

#[tokio::test(start_paused = true)]
async fn custom_connector_carries_messages_and_snapshots() {
    let pipes = Pipes::default();
    let (first, _) = pipes.start(1, "one:1");
    let (_second, recorder) = pipes.start(2, "two:1");
    let address = "two:1".to_owned();
    first.send(2, Some(&address), vec![heartbeat(7), append(1, 100_000)]);
    recorder.until("a heartbeat", |received| received.urgent.get(&1).is_some_and(|all| *all == [7])).await;
    recorder.until("an append", |received| received.bulk.get(&1).is_some_and(|all| *all == [1])).await;
    let data = snapshot_stream(stream::iter([Ok(vec![3; 100_000].into())]));
    let sent = first.send_snapshot(2, &address, install_snapshot(1, Some(100_000)), data).await.unwrap();
    assert_eq!(sent.installed, Some(50));

    first.send(3, Some(&"three:1".to_owned()), vec![heartbeat(8)]);
    eventually("an error", || first.last_error(3).is_some()).await;
    let error = first.last_error(3).unwrap();
    assert_eq!(error.kind, PeerErrorKind::Unreachable);
    assert!(error.text.contains("no route to node 3"), "{error}");
}

/// Takes this long to connect, and records when each attempt began.
#[derive(Clone, Default)]
struct Slow(Pipes, Duration, Arc<Mutex<Vec<Instant>>>);

#[async_trait]
impl Connector for Slow {
    async fn connect(&self, id: &str, address: &str) -> io::Result<Box<dyn ByteStream>> {
        self.2.lock().unwrap().push(Instant::now());
        sleep(self.1).await; // paces the connection
        self.0.connect(id, address).await
    }
}

#[tokio::test(start_paused = true)]
async fn a_peer_without_messages_is_not_dialled_until_it_has_one() {
    let (dialer, address, began) = (Slow::default(), "two:1".to_owned(), Instant::now());
    let network = GrpcNetwork::<Blob, PostcardCodec>::with_connector(config(), dialer.clone(), 1).unwrap();
    network.send(2, Some(&address), vec![heartbeat(1), append(1, 10)]);
    sleep(Duration::from_mins(10)).await; // paces the messages
    let last = *dialer.2.lock().unwrap().last().unwrap() - began;
    assert!(last < Duration::from_secs(11), "{last:?}");
    assert_eq!(network.last_error(2), None);
    let (_second, recorder) = dialer.0.start(2, &address);
    network.send(2, Some(&address), vec![heartbeat(2)]);
    recorder.until("a heartbeat", |received| received.urgent.contains_key(&1)).await;
}

#[tokio::test(start_paused = true)]
async fn a_connect_beyond_the_timeout_succeeds_at_the_second_attempt() {
    let (dialer, began) =
        (Slow(Pipes::default(), Duration::from_millis(1100), Arc::default()), Instant::now());
    let config = GrpcConfig::new(config().cluster);
    let network = GrpcNetwork::<Blob, PostcardCodec>::with_connector(config, dialer.clone(), 1).unwrap();
    let (_second, recorder) = dialer.0.start(2, "two:1");
    while recorder.received().urgent.is_empty() {
        assert!(began.elapsed() < Duration::from_millis(2500));
        network.send(2, Some(&"two:1".to_owned()), vec![heartbeat(1)]);
        sleep(Duration::from_millis(30)).await; // paces the heartbeats
    }
}

/// The node id that a custom server read from the connection's certificate.
#[derive(Clone)]
struct CertificateOf(u64);

/// Without the check, any certificate of the cluster could impersonate any of its nodes.
#[tokio::test(start_paused = true)]
async fn custom_check_rejects_impersonation() {
    let pipes = Pipes::default();
    let ((one, _), (three, _)) = (pipes.start(1, "one:1"), pipes.start(3, "three:1"));
    let (network, recorder) =
        (GrpcNetwork::<Blob, PostcardCodec>::new(config(), 2).unwrap(), Recorder::default());
    let service = network.service(recorder.clone()).with_check(|connection, id| {
        let CertificateOf(owner) = connection.get().expect("the interceptor adds it");
        if *owner == id { Ok(()) } else { Err(format!("its certificate is that of node {owner}")) }
    });
    let service = InterceptedService::new(service.into_server(), |mut request: Request<()>| {
        request.extensions_mut().insert(CertificateOf(1));
        Ok(request)
    });
    drop(tokio::spawn(Server::builder().serve_with_incoming(service, pipes.listen("two:1"))));

    let address = "two:1".to_owned();
    three.send(2, Some(&address), vec![heartbeat(3)]);
    eventually("a rejection", || three.last_error(2).is_some()).await;
    let error = three.last_error(2).unwrap();
    assert_eq!(error.kind, PeerErrorKind::Refused);
    assert!(error.text.contains("node 2 rejects node 3: its certificate is that of node 1"), "{error}");
    let data = snapshot_stream(stream::iter([Ok(vec![3; 100].into())]));
    let sent = three.send_snapshot(2, &address, install_snapshot(3, Some(100)), data).await;
    assert_matches!(sent, Err(NetworkError::Refused(_)));
    one.send(2, Some(&address), vec![heartbeat(1)]);
    recorder
        .until("the node with the matching certificate", |received| received.urgent.contains_key(&1))
        .await;
    assert!(!recorder.received().urgent.contains_key(&3) && recorder.received().snapshots.is_empty());
    assert!(2 <= network.refused_calls().count);
}

#[tokio::test(start_paused = true)]
async fn panic_of_the_connector_or_resolver_fails_one_connection() {
    let pipes = Pipes::default();
    let ((a, _), (b, _), (_c, recorder)) =
        (pipes.start(1, "a:1"), pipes.start(2, "b:1"), pipes.start(3, "c:1"));
    let table = pipes.0.clone();
    let b = b.with_resolver(move |_, _| table.lock().map(|_| None).unwrap());
    std::panic::catch_unwind(|| pipes.0.lock().map(|_held| panic!("poisons the lock")).is_ok()).unwrap_err();
    for network in [&a, &b] {
        network.send(3, Some(&"c:1".to_owned()), vec![heartbeat(1)]);
        let is_reported = || network.last_error(3).is_some_and(|error| error.text.contains("PoisonError"));
        eventually("the report of the panic", is_reported).await;
    }
    pipes.0.clear_poison();
    [&a, &b].iter().for_each(|network| network.send(3, Some(&"c:1".to_owned()), vec![heartbeat(2)]));
    recorder.until("both heartbeats", |received| received.urgent.len() == 2).await;
}

#[tokio::test(start_paused = true)]
async fn peers_that_have_left_are_dropped_with_their_tasks() {
    let pipes = Pipes::default();
    let ((network, _), _callee, (caller, _)) =
        (pipes.start(1, "a:1"), pipes.start(2, "b:1"), pipes.start(3, "c:1"));
    network.send(2, Some(&"b:1".to_owned()), vec![heartbeat(1)]);
    caller.send(1, Some(&"a:1".to_owned()), vec![heartbeat(1)]);
    for peer in 10..400 {
        network.send(peer, Some(&"gone:1".to_owned()), vec![heartbeat(1)]);
        sleep(Duration::from_millis(200)).await; // paces the peers
    }
    let (peers, tasks) = (network.peers(), tokio::runtime::Handle::current().metrics().num_alive_tasks());
    assert!(peers.len() <= 128 && tasks < 160, "{} peers and {tasks} tasks", peers.len());
    assert!(peers[&2].urgent_connected && peers.contains_key(&3) && peers.contains_key(&360));
}

/// Fails every attempt.
struct Failing(fn() -> io::Error);

#[async_trait]
impl Connector for Failing {
    async fn connect(&self, _: &str, _: &str) -> io::Result<Box<dyn ByteStream>> {
        Err(self.0())
    }
}

#[tokio::test(start_paused = true)]
async fn firewall_is_not_taken_for_a_rejected_identity() {
    for (connector, expected) in [
        (Failing(|| io::ErrorKind::PermissionDenied.into()), PeerErrorKind::Unreachable),
        (Failing(|| Untrusted("another node".into()).into()), PeerErrorKind::Refused),
    ] {
        let network = GrpcNetwork::<Blob, PostcardCodec>::with_connector(config(), connector, 1).unwrap();
        network.send(2, Some(&"two:1".to_owned()), vec![heartbeat(1)]);
        eventually("an error", || network.last_error(2).is_some()).await;
        assert_eq!(network.last_error(2).unwrap().kind, expected);
    }
}
