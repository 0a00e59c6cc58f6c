//! The network over HTTP keeps the contract of networks.

use std::sync::Arc;
use std::time::Duration;

use http_cluster::{Http, serve};
use openconsensus::{Receiver, RequestNetwork, RequestNetworkLimits, TokioRuntime};
use openconsensus_memstore::kv::{Command, Kv};
use openconsensus_tests::conformance::{
    KvSamples, NetworkFactory, NetworkLimits, Samples, Started, check_network,
};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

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
    type Network = RequestNetwork<Kv, TokioRuntime, Http>;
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
        let listener = TcpListener::bind(place.map_or("127.0.0.1:0", String::as_str)).await.unwrap();
        let node = listener.local_addr().unwrap().to_string();
        // On a busy machine, a debug build needs many seconds for the largest messages.
        let limits = RequestNetworkLimits { request_timeout_ms: 30_000, ..RequestNetworkLimits::default() };
        let network = RequestNetwork::new(TokioRuntime, Http::new("test", id), limits);
        let reports = receiver.clone();
        network.report_to(move |peer| reports.report_unreachable(peer));
        let endpoint = tokio::spawn(serve(listener, "test".to_owned(), id, receiver));
        Started { network, node, endpoint }
    }

    async fn stop(&self, endpoint: JoinHandle<()>) {
        endpoint.abort();
        let _ended = endpoint.await;
    }

    fn limits(&self) -> NetworkLimits {
        NetworkLimits { patience: Duration::from_secs(90), ..NetworkLimits::default() }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_network_over_http_conforms() {
    check_network(&Over).await.assert_passed();
}
