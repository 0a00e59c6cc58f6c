//! The transport passes its suite, and so does a cluster on all three parts.

use std::sync::Arc;

use openconsensus::{ByteNetwork, Receiver, TokioRuntime};
use openconsensus_tests::conformance::{
    NetworkFactory, OnDisk, Started, address_to_bind, check_cluster, check_network,
};
use sqlite_cluster::http::{Http, serve};
use sqlite_cluster::{App, Codec};
use tokio::{net::TcpListener, task::JoinHandle};

use crate::Parts;

impl NetworkFactory<App> for Parts {
    type Runtime = TokioRuntime;
    type Network = ByteNetwork<App, Codec>;
    type Endpoint = JoinHandle<()>;

    fn runtime(&self) -> TokioRuntime {
        TokioRuntime
    }

    async fn start(
        &self,
        id: u64,
        address: Option<&String>,
        receiver: Arc<dyn Receiver<App>>,
    ) -> Started<App, Self::Network, JoinHandle<()>> {
        let listener = TcpListener::bind(address_to_bind(address)).await.unwrap();
        let node = listener.local_addr().unwrap().to_string();
        let network = ByteNetwork::new(TokioRuntime, Http::default(), "test", id, node.clone());
        network.attach_receiver(receiver);
        let endpoint = tokio::spawn(serve(listener, network.clone()));
        Started { network, node, endpoint }
    }

    fn abandons_calls(&self) -> bool {
        true
    }

    async fn stop(&self, endpoint: JoinHandle<()>) {
        endpoint.abort();
        let _cancelled = endpoint.await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn network_conforms() {
    check_network(&Parts).await.assert_passed_except(&[]);
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_conforms() {
    check_cluster(&OnDisk(Parts), &OnDisk(Parts), &Parts).await.assert_passed_except(&[]);
}
