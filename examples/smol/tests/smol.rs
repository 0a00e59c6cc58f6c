//! The example runs, and its transport passes the conformance suite on smol.

use std::sync::Arc;
use std::time::Duration;

use openconsensus::{Receiver, RequestNetwork, RequestNetworkLimits, SmolRuntime};
use openconsensus_memstore::kv::{Command, Kv};
use openconsensus_tests::conformance::{
    KvSamples, NetworkFactory, Samples, Started, address_to_bind, check_network,
};
use smol::Task;
use smol::net::TcpListener;
use smol_cluster::Tcp;

#[test]
fn every_node_of_the_example_reads_the_write() {
    let mut example = smol::process::Command::new(env!("CARGO_BIN_EXE_smol-cluster"));
    let timeout = async {
        smol::Timer::after(Duration::from_mins(1)).await;
        panic!("the example hangs")
    };
    let output = smol::block_on(smol::future::or(example.kill_on_drop(true).output(), timeout)).unwrap();
    let expected = [1, 2, 3].map(|id| format!("node {id} reads hello from smol\n")).concat();
    assert_eq!(String::from_utf8_lossy(&output.stdout), expected, "{output:?}");
}

struct Endpoints;

impl Samples<Kv> for Endpoints {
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

impl NetworkFactory<Kv> for Endpoints {
    type Runtime = SmolRuntime;
    type Network = RequestNetwork<Kv, SmolRuntime, Tcp>;
    type Endpoint = Task<()>;

    fn runtime(&self) -> SmolRuntime {
        SmolRuntime
    }

    async fn start(
        &self,
        id: u64,
        place: Option<&String>,
        receiver: Arc<dyn Receiver<Kv>>,
    ) -> Started<Kv, Self::Network, Task<()>> {
        let tcp = Tcp { cluster: "test".into(), id };
        let listener = TcpListener::bind(address_to_bind(place)).await.unwrap();
        let node = listener.local_addr().unwrap().to_string();
        let endpoint = smol::spawn(tcp.clone().serve(listener, receiver.clone()));
        let network = RequestNetwork::new(SmolRuntime, tcp, RequestNetworkLimits::default());
        network.report_to(move |peer| receiver.report_unreachable(peer));
        Started { network, node, endpoint }
    }

    async fn stop(&self, endpoint: Task<()>) {
        endpoint.cancel().await;
    }
}

#[test]
fn the_tcp_transport_conforms() {
    SmolRuntime::block_on(check_network(&Endpoints)).assert_passed();
}
