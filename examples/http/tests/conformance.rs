//! The network over HTTP keeps the contract of networks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use http_cluster::{Http, serve};
use openconsensus::{ByteNetwork, ByteTransport, Config, PostcardCodec, Raft, Receiver, TokioRuntime};
use openconsensus_memstore::kv::{Command, Kv};
use openconsensus_memstore::{MemLog, MemStateMachine};
use openconsensus_tests::conformance::{
    KvSamples, NetworkFactory, NetworkLimits, Samples, Started, address_to_bind, check_network,
};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

type Network = ByteNetwork<Kv, PostcardCodec>;

async fn listen(id: u64, address: Option<&String>) -> Started<Kv, Network, JoinHandle<()>> {
    let listener = TcpListener::bind(address_to_bind(address)).await.unwrap();
    let node = listener.local_addr().unwrap().to_string();
    let network = Network::new(TokioRuntime, Http::default(), "test", id, node.clone());
    Started { endpoint: tokio::spawn(serve(listener, network.clone())), network, node }
}

struct Over;

impl Samples<Kv> for Over {
    fn command(&self, number: u64, bytes: usize) -> Command {
        KvSamples.command(number, bytes)
    }

    fn node_id(&self, number: u64) -> u64 {
        number
    }

    fn node(&self, number: u64) -> String {
        format!("127.0.0.1:{number}")
    }
}

impl NetworkFactory<Kv> for Over {
    type Runtime = TokioRuntime;
    type Network = Network;
    type Endpoint = JoinHandle<()>;

    fn runtime(&self) -> TokioRuntime {
        TokioRuntime
    }

    async fn start(
        &self,
        id: u64,
        place: Option<&String>,
        receiver: Arc<dyn Receiver<Kv>>,
    ) -> Started<Kv, Self::Network, Self::Endpoint> {
        let started = listen(id, place).await;
        started.network.attach_receiver(receiver);
        started
    }

    async fn stop(&self, endpoint: JoinHandle<()>) {
        endpoint.abort();
        let _ended = endpoint.await;
    }

    fn abandons_calls(&self) -> bool {
        true
    }

    fn limits(&self) -> NetworkLimits {
        NetworkLimits { patience: Duration::from_secs(90), ..NetworkLimits::default() }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_network_over_http_conforms() {
    check_network(&Over).await.assert_passed_except(&[]);
}

#[tokio::test]
async fn a_leader_whose_listener_and_inbound_connections_close_is_replaced() {
    let mut nodes = BTreeMap::new();
    for id in 1..=3 {
        let started = listen(id, None).await;
        let network = started.network.clone();
        let raft = Raft::start(
            id,
            Config::default(),
            TokioRuntime,
            network,
            MemLog::new(),
            MemStateMachine::default(),
        );
        let raft = raft.await.unwrap();
        started.network.attach(&raft);
        nodes.insert(id, (raft, started));
    }
    let addresses = nodes.iter().map(|(id, (_, started))| (*id, started.node.clone())).collect();
    nodes[&1].0.skip_start_wait();
    nodes[&1].0.initialize(addresses).await.unwrap();
    let patience = Duration::from_mins(1);
    let leader = nodes[&1].0.wait(patience).leader().await.unwrap();
    let (_still_running, started) = nodes.remove(&leader).unwrap();
    Over.stop(started.endpoint).await;

    for (id, (raft, _)) in &nodes {
        let command = Command::Put { key: id.to_string(), value: Vec::new() };
        let result = tokio::time::timeout(patience, raft.session().write(&command)).await;
        result.expect("the followers elect a leader that they can call").unwrap();
    }
}

#[tokio::test]
async fn bad_and_oversized_bodies_give_an_error() {
    let (server, client) = (listen(1, None).await, Http::default());
    for (bytes, words) in [(0, "checksum"), (2 << 20, "checksum"), ((2 << 20) + 1, "length limit")] {
        let error = ByteTransport::<Kv>::call(&client, 1, &server.node, vec![7; bytes]).await.unwrap_err();
        assert!(error.to_string().contains(words), "{bytes} bytes: {error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run"]
async fn a_snapshot_of_200_megabytes_passes_the_body_limit() {
    let start = async |id| {
        let (Started { network, node, .. }, machine) = (listen(id, None).await, MemStateMachine::default());
        let reader = machine.reader();
        let raft = Raft::start(id, Config::default(), TokioRuntime, network.clone(), MemLog::new(), machine);
        let raft = raft.await.unwrap();
        network.attach(&raft);
        (raft, node, reader)
    };
    let (patience, value) = (Duration::from_mins(5), |key: u8| vec![key; 1_000_000]);
    let (leader, node, _) = start(1).await;
    leader.skip_start_wait();
    leader.initialize([(1, node)].into()).await.unwrap();
    for key in 0..200_u8 {
        leader.write(Command::Put { key: key.to_string(), value: value(key) }).await.unwrap();
    }
    let last = leader.snapshot().await.unwrap().last.index;
    leader.purge_log(last).await.unwrap();

    let (learner, node, reader) = start(2).await;
    leader.add_learner(2, node, Some(patience)).await.unwrap();
    learner.wait(patience).applied(last).await.unwrap();
    assert_eq!(learner.metrics().latest().snapshot.index, last);
    assert!((0..200_u8).all(|key| reader.get(&key.to_string()) == Some(value(key))));
}
