//! `Endpoint`: a machine's network, which is either its links themselves or a `RequestNetwork` over them.

use std::sync::Arc;

use futures::future::Either;
use openconsensus::{
    BoxFuture, InstallSnapshot, InstallSnapshotResponse, MaybeSend, Message, NetworkError, RaftNetwork,
    RequestNetwork, RequestNetworkLimits, RequestTransport, Schema, SnapshotStream, Tuning,
};

use super::links::Filtered;
use super::state::RankedKv;
use crate::sim_runtime::program::Process;
use crate::sim_runtime::runtime::SimRuntime;

/// Clones are one network.
#[derive(Clone)]
pub(super) struct Endpoint {
    links: Arc<Filtered>,
    requests: Option<RequestNetwork<RankedKv, SimRuntime, Calls>>,
}

impl Endpoint {
    pub(super) fn new(links: Filtered, runtime: &SimRuntime, tuning: &Tuning) -> Self {
        // A call counts against the receiver's memory, so it shrinks with the node's other limits.
        let mut limits = RequestNetworkLimits::default();
        limits.request_bytes_max =
            limits.request_bytes_max.min(tuning.inflight_bytes_max + tuning.append_bytes_max);
        let links = Arc::new(links);
        let requests = (links.features.has_requests)
            .then(|| RequestNetwork::new(runtime.clone(), Calls(links.clone()), limits));
        Self { links, requests }
    }

    pub(super) fn attach(&self, process: &Process<RankedKv>) {
        match (&self.requests, process) {
            (Some(requests), Process::Node(raft)) => requests.attach(raft),
            (Some(requests), Process::Host(host)) => requests.attach_host(host),
            (None, _) => {}
        }
    }
}

impl RaftNetwork<RankedKv> for Endpoint {
    fn send(&self, peer: u64, node: Option<&u32>, messages: Vec<Message<RankedKv>>) {
        let Some(requests) = &self.requests else { return self.links.send(peer, node, messages) };
        // The links route by id, so any address will do.
        requests.remember(peer, 0);
        requests.send(peer, node, messages);
    }

    fn send_snapshot(
        &self,
        peer: u64,
        node: &u32,
        request: InstallSnapshot<RankedKv>,
        data: SnapshotStream,
    ) -> impl Future<Output = Result<InstallSnapshotResponse, NetworkError>> + MaybeSend + 'static {
        match &self.requests {
            Some(requests) => Either::Left(requests.send_snapshot(peer, node, request, data)),
            None => Either::Right(self.links.send_snapshot(peer, node, request, data)),
        }
    }

    fn peer_schema(&self, peer: u64, node: &u32) -> BoxFuture<'static, Result<Schema, NetworkError>> {
        self.links.peer_schema(peer, node)
    }
}

struct Calls(Arc<Filtered>);

impl RequestTransport<RankedKv> for Calls {
    async fn deliver(
        &self,
        peer: u64,
        _: &u32,
        mut messages: Vec<Message<RankedKv>>,
    ) -> Result<(), NetworkError> {
        self.0.retain(peer, &mut messages);
        self.0.inner.call(peer, messages).await
    }

    async fn deliver_snapshot(
        &self,
        peer: u64,
        node: &u32,
        request: InstallSnapshot<RankedKv>,
        data: SnapshotStream,
    ) -> Result<InstallSnapshotResponse, NetworkError> {
        self.0.send_snapshot(peer, node, request, data).await
    }
}
