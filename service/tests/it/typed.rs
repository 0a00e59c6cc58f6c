//! The typed client and its protocol.

mod crowds;
mod failover;
mod merging;
mod oversized;
mod payloads;
mod pipelining;
mod shedding;
mod status;
mod subscriptions;

use std::assert_matches;
use std::collections::BTreeMap;
use std::sync::{Condvar, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::{BoxFuture, Ready, join_all, ready};
use openconsensus_harness::{Proxy, ProxyState, poll};
use openconsensus_service::unstable::NodeHandleExt as _;
use openconsensus_service::unstable::metrics::Scrape;
use openconsensus_service::{
    Application, BoxError, Client, ClientError, ClientOptions, Freshness, InMemory, Node, NodeBuilder,
    NodeHandle, Recorded, Service, Services, Stamp, State,
};
use prost::Message;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tonic::body::Body;
use tonic::codegen::http;
use tonic::server::{NamedService, UnaryService};
use tonic::transport::Endpoint;
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;

use crate::common::{Add, Cluster, Counters, INTERVAL, TIMEOUT, add, addresses, options};

/// The state of `Counters` with other queries. The same store type needs no second driver.
struct Probe;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Query {
    /// Counts itself in `BLOCKED`, and waits for `RELEASED`.
    Block,
    Panic,
    Echo(Echo),
    /// Counts itself in `LINGERING` when it begins, and again when it ends half a second later.
    Linger,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Echo {
    #[serde(alias = "old_name")]
    name: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    children: Vec<Self>,
    by_number: BTreeMap<u64, bool>,
    /// JSON has no such keys.
    by_pair: BTreeMap<(u8, u8), bool>,
    maybe: Option<Option<u8>>,
    tagged: Option<Tagged>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Tagged {
    Circle { radius: f64 },
}

static BLOCKED: Semaphore = Semaphore::const_new(0);
static LINGERING: Semaphore = Semaphore::const_new(0);
static RELEASED: (Mutex<bool>, Condvar) = (Mutex::new(false), Condvar::new());

impl Application for Probe {
    const NAME: &str = "probe";
    type Store = InMemory<Counters>;
    type Query = Query;
    type Output = Echo;

    fn query(_: &Counters, query: Query) -> Result<Echo, BoxError> {
        match query {
            Query::Block => {
                BLOCKED.add_permits(1);
                drop(
                    RELEASED.1.wait_timeout_while(RELEASED.0.lock().unwrap(), TIMEOUT, |released| !*released),
                );
                Ok(Echo::default())
            }
            Query::Linger => {
                LINGERING.add_permits(1);
                // Unlike parking, this does not end early on a thread that an earlier task has unparked.
                let (_sender, never) = std::sync::mpsc::channel::<()>();
                never.recv_timeout(Duration::from_millis(500)).unwrap_err();
                LINGERING.add_permits(1);
                Ok(Echo::default())
            }
            Query::Panic => panic!("query bug"),
            Query::Echo(echo) if echo.name == "pair" => Ok(Echo { by_pair: [((1, 2), true)].into(), ..echo }),
            Query::Echo(echo) => Ok(echo),
        }
    }

    fn validate(command: &Add) -> Result<(), BoxError> {
        if command.name.is_empty() { Err("the name is empty".into()) } else { Ok(()) }
    }
}

/// A client of `Counters` that expects another response type. No node runs it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Mismatched;

impl State for Mismatched {
    type Command = Add;
    type Response = String;

    fn apply(&mut self, _: &Add, _: Stamp) -> String {
        unreachable!()
    }
}

impl Application for Mismatched {
    const NAME: &str = "counters";
    type Store = InMemory<Self>;
    type Query = ();
    type Output = ();

    fn query(_: &Self, (): ()) -> Result<(), BoxError> {
        unreachable!()
    }
}

type Store = Recorded<InMemory<Counters>>;

/// Builders for the nodes of one cluster, so that a test can restart them.
fn builders<P: Service<Store = Store>>(
    store: impl Fn() -> Store,
    addresses: &[String],
) -> (TempDir, Vec<NodeBuilder<P>>) {
    let dir = tempfile::tempdir().unwrap();
    let builders = (1..).zip(addresses).map(|(id, address)| {
        let builder = NodeBuilder::new(store(), "test", dir.path().join(format!("{id}")), address);
        let builder = builder.disk_reserve_bytes(0).log_segment_bytes(1 << 20);
        builder.id(id).initial_members((1..).zip(addresses.to_vec()))
    });
    let builders = builders.collect();
    (dir, builders)
}

/// A cluster of one node.
async fn single<P: Service<Store = Store>>() -> (TempDir, Node<P>) {
    let (dir, builders) = builders(Store::default, &addresses(1));
    let node = builders[0].start().await.unwrap();
    poll(TIMEOUT, INTERVAL, async || node.raft().read().await).await.unwrap();
    (dir, node)
}

/// As [`single`], after a restart that lets it add members.
async fn first_of_several() -> (TempDir, Node<Counters>) {
    let (dir, mut builders) = builders(Store::default, &addresses(1));
    let first: NodeBuilder<Counters> = builders.remove(0);
    let node = first.start().await.unwrap();
    poll(TIMEOUT, INTERVAL, async || node.raft().read().await).await.unwrap();
    node.shutdown().await;
    let node = first.wait_to_be_added().start().await.unwrap();
    poll(TIMEOUT, INTERVAL, async || node.raft().read().await).await.unwrap();
    (dir, node)
}

/// A client that gives up on no attempt because the machine is loaded.
fn client<A: Application>(endpoints: impl IntoIterator<Item = impl Into<String>>) -> Client<A> {
    Client::with_options(endpoints, ClientOptions { attempt_timeout: TIMEOUT / 4, ..options() })
}

/// A unary call as a client in another language makes it.
async fn call<R: Message + Default + 'static>(
    address: &str,
    path: &'static str,
    request: impl Message + 'static,
) -> R {
    let channel = Endpoint::from_shared(format!("http://{address}")).unwrap().connect().await.unwrap();
    let mut client = tonic::client::Grpc::new(channel);
    client.ready().await.unwrap();
    let path = http::uri::PathAndQuery::from_static(path);
    client.unary(Request::new(request), path, ProstCodec::default()).await.unwrap().into_inner()
}

#[tokio::test]
async fn write_whose_response_is_lost_is_applied_and_published_once() {
    let (_dir, node) = single::<Counters>().await;
    let proxy = Proxy::to(node.address()).await.unwrap();
    let direct = client::<Counters>([node.address()]);
    let relayed = client::<Counters>([&proxy.address]);
    let mut subscription = direct.subscribe(None).await.unwrap();
    assert_eq!(relayed.write(&add("a", 1)).await, Ok(1));
    assert_eq!(subscription.next().await.unwrap().response, 1);

    proxy.set(ProxyState::LosesResponses);
    let commands = [add("a", 10), add("a", 100)];
    let (responses, last) = tokio::join!(relayed.write_many(&commands), async {
        assert_eq!(subscription.next().await.unwrap().response, 11);
        let last = subscription.next().await.unwrap();
        proxy.reset();
        proxy.set(ProxyState::Open);
        last
    });
    assert_eq!(responses, Ok(vec![11, 111]));
    assert!(0 < relayed.unknown_attempts());

    assert_eq!(direct.write(&add("a", 1000)).await, Ok(1111));
    let next = subscription.next().await.unwrap();
    assert_eq!((next.command, next.response), (add("a", 1000), 1111));
    assert!(last.index + 2 < next.index, "the retry is in the log");
    node.shutdown().await;
}

#[tokio::test]
async fn each_read_mode_asks_for_no_more_than_it_needs() {
    let mut cluster = Cluster::start(2, |builder| builder).await;
    let (writer, name) = (client::<Counters>(&cluster.addresses), "a".to_owned());
    let reader = client::<Counters>([&cluster.addresses[1]]);
    let mut index = 0;
    for sum in 1..=4 {
        index = writer.write_indexed(&add("a", 1)).await.unwrap().1;
        let modes = [
            Freshness::Latest,
            Freshness::LatestByLease,
            Freshness::Within(Duration::ZERO),
            Freshness::Entry(index),
        ];
        let (output, read) = reader.query_indexed(&name, modes[sum - 1]).await.unwrap();
        assert!(output == sum as i64 && index <= read, "{:?}: {output} at {read}", modes[sum - 1]);
    }
    assert_eq!(reader.query(&"b".into()).await, Err(ClientError::Failed("there is no counter b".into())));
    assert_eq!(cluster.nodes[1].query(name.clone()).await.unwrap(), 4);

    // Without a quorum, only the weaker modes succeed.
    let survivor = client::<Counters>([&cluster.addresses[1]]);
    survivor.query_with(&name, Freshness::Within(Duration::ZERO)).await.unwrap();
    cluster.nodes.remove(0).shutdown().await;
    for mode in [Freshness::Local, Freshness::Entry(index), Freshness::Within(TIMEOUT * 10)] {
        assert_eq!(survivor.query_with(&name, mode).await, Ok(4), "{mode:?}");
    }
    assert_eq!(cluster.nodes[0].read(|state| state.0[&name]).unwrap(), 4);
    let brief = survivor.with_timeout(Duration::from_millis(200));
    let modes = [
        Freshness::Latest,
        Freshness::LatestByLease,
        Freshness::Within(Duration::ZERO),
        Freshness::Entry(index + 100),
    ];
    for result in join_all(modes.map(|mode| brief.query_with(&name, mode))).await {
        assert_matches!(result, Err(ClientError::Unavailable { .. }));
    }
}

#[tokio::test]
async fn removed_node_serves_no_backup_of_its_frozen_state() {
    let cluster = Cluster::start(2, |builder| builder).await;
    let admin = client::<Counters>(&cluster.addresses);
    admin.write(&add("a", 1)).await.unwrap();
    let (leader, removed) = match cluster.nodes[0].raft().metrics().latest().leader {
        Some(1) => (&cluster.nodes[0], &cluster.nodes[1]),
        _ => (&cluster.nodes[1], &cluster.nodes[0]),
    };
    admin.member_remove(&[removed.id()]).await.unwrap();
    let is_removed = async || removed.raft().metrics().latest().is_removed(removed.id()).ok_or("a member");
    poll(TIMEOUT, INTERVAL, is_removed).await.unwrap();
    let brief = admin.with_timeout(Duration::from_millis(300));
    let error = async || match brief.backup_local(removed.address()).await {
        Err(error) if error.to_string().contains("was removed") => Ok(()),
        other => Err(format!("{:?}", other.map(drop))),
    };
    poll(TIMEOUT, INTERVAL, error).await.unwrap();
    admin.backup_local(leader.address()).await.unwrap();
    cluster.shutdown().await;
}

#[tokio::test]
async fn queries_that_panic_or_block_leave_the_node_running() {
    let (_dir, node) = single::<Probe>().await;
    let client = client::<Probe>([node.address()]);
    let panicked = ClientError::Failed("the application panicked: query bug".into());
    assert_eq!(client.query(&Query::Panic).await, Err(panicked));
    assert_eq!(client.write(&add("a", 1)).await, Ok(1));

    let requests = |outcome: &str| {
        let mut scrape = Scrape::default();
        node.admin().outcomes().add_to(&mut scrape, 1);
        let is_wanted = |line: &&str| line.contains(r#"call="query""#) && line.contains(outcome);
        scrape.encode().lines().find(is_wanted).unwrap().rsplit(' ').next().unwrap().parse::<u64>().unwrap()
    };
    let (outputs, ()) = tokio::join!(join_all((0..65).map(|_| client.query(&Query::Block))), async {
        BLOCKED.acquire_many(64).await.unwrap().forget();
        // The runtime has one thread, which no query occupies.
        assert_eq!(client.status(node.address()).await.unwrap().role, "leader");
        let rejected = async || if 0 < requests("not_ready") { Ok(()) } else { Err("no query was rejected") };
        poll(TIMEOUT, INTERVAL, rejected).await.unwrap();
        assert_eq!(BLOCKED.available_permits(), 0);
        // Neither a write nor a read on that thread, as of a leader task, waits for them.
        assert_eq!(client.write(&add("a", 1)).await, Ok(2));
        assert_eq!(node.read(|state| state.0["a"]).unwrap(), 2);
        *RELEASED.0.lock().unwrap() = true;
        RELEASED.1.notify_all();
    });
    assert!(outputs.iter().all(Result::is_ok), "{outputs:?}");
    assert_eq!((requests("done"), requests("failed")), (65, 1));
    node.shutdown().await;
}

#[tokio::test]
async fn shutdown_waits_for_a_query_whose_caller_has_left() {
    let (_dir, node) = single::<Probe>().await;
    client::<Probe>([node.address()]).write(&add("a", 1)).await.unwrap();
    tokio::select! {
        biased;
        begun = LINGERING.acquire() => begun.unwrap().forget(),
        output = node.query(Query::Linger) => panic!("{output:?}"),
    }
    node.shutdown().await;
    assert_eq!(LINGERING.available_permits(), 1);
}

#[tokio::test]
async fn dropped_node_stops_although_a_handle_exists() {
    let (_dir, node) = single::<Probe>().await;
    let handle = NodeHandle::clone(&node);
    drop(node);
    let read = handle.raft().read().await;
    assert_matches!(read, Err(openconsensus::ReadError::Fatal(_)));
}

#[test]
fn client_serves_other_runtimes_while_that_of_its_first_caller_is_idle() {
    let servers = tokio::runtime::Runtime::new().unwrap();
    let (_dir, node) = servers.block_on(single::<Probe>());
    let (client, command) = (client::<Probe>([node.address()]), add("a", 1));
    let new_runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let runtimes = [new_runtime(), new_runtime(), new_runtime()];
    for runtime in runtimes.iter().chain(&runtimes) {
        // All but the first of concurrent writes use the stream.
        let outcomes = runtime.block_on(join_all((0..3).map(|_| client.write(&command))));
        assert!(outcomes.iter().all(Result::is_ok), "{outcomes:?}");
    }
    assert_eq!(client.unknown_attempts(), 0);
    servers.block_on(node.shutdown());
}

/// A tonic service as an application generates it: `Get` returns the counter that the request names.
#[derive(Clone)]
struct Own(NodeHandle<Counters>);

impl NamedService for Own {
    const NAME: &str = "test.Own";
}

impl UnaryService<String> for Own {
    type Response = i64;
    type Future = Ready<Result<Response<i64>, Status>>;

    fn call(&mut self, request: Request<String>) -> Self::Future {
        ready(Ok(Response::new(self.0.read(|state| state.0[request.get_ref()]).unwrap())))
    }
}

impl tonic::codegen::Service<http::Request<Body>> for Own {
    type Response = http::Response<Body>;
    type Error = !;
    type Future = BoxFuture<'static, Result<Self::Response, !>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let own = self.clone();
        Box::pin(async move { Ok(tonic::server::Grpc::new(ProstCodec::default()).unary(own, request).await) })
    }
}

#[tokio::test]
async fn own_service_shares_the_port_with_the_typed_one() {
    let own = |node: &NodeHandle<Counters>| Services::default().with(Own(node.clone()));
    let cluster = Cluster::start(1, |builder| builder.services(own)).await;
    let client = client::<Counters>(&cluster.addresses);
    client.write(&add("a", 7)).await.unwrap();
    assert_eq!(call::<i64>(&cluster.addresses[0], "/test.Own/Get", "a".to_owned()).await, 7);
    // The recording wrapper forwards the digest.
    assert!(client.compare(TIMEOUT).await.unwrap().replicas[0].digest.is_some());
    cluster.shutdown().await;
}
