//! The gRPC network and the in-memory network.

use std::sync::Arc;
use std::time::Duration;

use openconsensus::{AsyncRuntime, PostcardCodec, Receiver, TokioRuntime};
use openconsensus_memstore::kv::{Command, Kv};
use openconsensus_network_grpc::{GrpcConfig, GrpcNetwork, GrpcServer, Serving};
use openconsensus_tests::conformance::{
    KvSamples, NetworkFactory, NetworkLimits, Samples, Started, address_to_bind, check_network,
    unused_address,
};
use openconsensus_tests::sim_runtime::Sim;
use openconsensus_tests::{MemNetwork, MemNetworkNode};

use crate::memstore::kv_samples;

pub(crate) struct Grpc;

kv_samples!(Grpc);

impl NetworkFactory<Kv> for Grpc {
    type Runtime = TokioRuntime;
    type Network = GrpcNetwork<Kv, PostcardCodec>;
    type Endpoint = Serving;

    fn runtime(&self) -> TokioRuntime {
        TokioRuntime
    }

    async fn start(
        &self,
        id: u64,
        place: Option<&String>,
        receiver: Arc<dyn Receiver<Kv>>,
    ) -> Started<Kv, GrpcNetwork<Kv, PostcardCodec>, Serving> {
        let server = GrpcServer::bind(place.cloned().unwrap_or_else(unused_address)).await;
        let server = server.expect("a free local port");
        let node = server.local_addr().to_string();
        // A connect timeout discards the queued messages. The checks expect no loss, also if the machine
        // pauses.
        let config =
            GrpcConfig { backoff_ms_max: 200, connect_timeout_ms: 20_000, ..GrpcConfig::new("conformance") };
        let network = GrpcNetwork::new(config, id).expect("a valid configuration");
        let endpoint = server.serve(network.service(receiver), None);
        Started { network, node, endpoint }
    }

    async fn stop(&self, endpoint: Serving) {
        endpoint.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn grpc_network_conforms() {
    check_network(&Grpc).await.assert_passed_except(&[]);
}

#[test]
fn a_restart_waits_until_the_last_copy_of_its_listener_is_closed() {
    let address = address_to_bind(None);
    let inherited = std::net::TcpListener::bind(&address).unwrap();
    std::thread::spawn(move || {
        std::thread::sleep(Duration::from_millis(50)); // paces the child's start
        drop(inherited);
    });
    assert_eq!(address_to_bind(Some(&address)), address);
    std::net::TcpListener::bind(&address).unwrap();
}

/// One in-memory network for all nodes, on tokio or in the simulator.
pub(crate) struct InMemory<R> {
    runtime: R,
    network: MemNetwork<Kv>,
}

impl InMemory<TokioRuntime> {
    pub(crate) fn new() -> Self {
        Self { runtime: TokioRuntime, network: MemNetwork::new(1) }
    }
}

impl<R> Samples<Kv> for InMemory<R> {
    fn command(&self, number: u64, bytes: usize) -> Command {
        KvSamples.command(number, bytes)
    }

    fn node_id(&self, number: u64) -> u64 {
        KvSamples.node_id(number)
    }

    fn node(&self, number: u64) -> String {
        KvSamples.node(number)
    }
}

impl<R: AsyncRuntime> NetworkFactory<Kv> for InMemory<R> {
    type Runtime = R;
    type Network = MemNetworkNode<Kv>;
    type Endpoint = u64;

    fn runtime(&self) -> R {
        self.runtime.clone()
    }

    async fn start(
        &self,
        id: u64,
        _place: Option<&String>,
        receiver: Arc<dyn Receiver<Kv>>,
    ) -> Started<Kv, MemNetworkNode<Kv>, u64> {
        self.network.connect_receiver(id, receiver);
        Started { network: self.network.node(id), node: self.node(id), endpoint: id }
    }

    async fn stop(&self, id: u64) {
        self.network.disconnect(id);
    }

    fn limits(&self) -> NetworkLimits {
        // `MemNetwork` has a single lane, and routes by id.
        NetworkLimits { passes_bulk: false, has_addresses: false, ..NetworkLimits::default() }
    }
}

/// The checks that need two lanes or addresses.
const NEED_LANES_OR_ADDRESSES: &[&str] = &[
    "small_messages_pass_bulk_data",
    "a_peer_that_moves_is_followed",
    "a_message_for_another_node_is_refused",
    "an_answer_to_a_stranger_does_not_move_the_member_with_its_id",
];

#[tokio::test(start_paused = true)]
async fn mem_network_conforms() {
    check_network(&InMemory::new()).await.assert_passed_except(NEED_LANES_OR_ADDRESSES);
}

#[test]
fn simulated_network_conforms() {
    for seed in 0..5 {
        let sim = Sim::new(seed);
        let network = MemNetwork::on(sim.world().any(), seed);
        let report = sim.run(check_network(&InMemory { runtime: sim.world(), network }));
        assert!(report.failed().is_empty(), "seed {seed}: {report}");
        report.assert_passed_except(NEED_LANES_OR_ADDRESSES);
    }
}
