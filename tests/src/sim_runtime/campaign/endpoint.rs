//! `Endpoint`: a machine's network, which is either its links themselves or a `RequestNetwork` over them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::Either;
use openconsensus::{
    BoxFuture, InstallSnapshot, InstallSnapshotResponse, MaybeSend, Message, NetworkError, RaftNetwork,
    RequestNetwork, RequestNetworkLimits, RequestTransport, Schema, SnapshotStream, Tuning,
};

use super::links::Filtered;
use super::state::RankedKv;
use crate::sim_runtime::hosts::lock;
use crate::sim_runtime::program::Process;
use crate::sim_runtime::runtime::SimRuntime;

/// The longest slow connect, and the longest delay of a late request or response.
const CONNECT_MS_MAX: u64 = 1200;
const LATE_MS_MAX: u64 = 400;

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
        let calls = Calls { links: links.clone(), runtime: runtime.clone(), idle: Mutex::default() };
        let requests =
            links.features.has_requests.then(|| RequestNetwork::new(runtime.clone(), calls, limits));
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

/// A pool of connections. A call that fails or is cancelled closes its own.
struct Calls {
    links: Arc<Filtered>,
    runtime: SimRuntime,
    /// The number of idle connections to each peer.
    idle: Mutex<BTreeMap<u64, u64>>,
}

impl Calls {
    /// Returns whether there was an idle connection.
    fn take_connection(&self, peer: u64) -> bool {
        let mut idle = lock(&self.idle);
        let count = idle.entry(peer).or_default();
        0 < std::mem::replace(count, count.saturating_sub(1))
    }

    /// On a rough link, one in `odds` of these takes up to `ms_max`.
    async fn delay(&self, peer: u64, odds: u64, ms_max: u64) {
        if self.links.inner.is_rough(peer) && self.runtime.random().is_multiple_of(odds) {
            let delay = Duration::from_millis(self.runtime.random() % ms_max);
            self.runtime
                .note(format_args!("a call from {} to {peer} is delayed by {delay:?}", self.links.host));
            self.runtime.let_pass(delay).await;
        }
    }
}

impl RequestTransport<RankedKv> for Calls {
    async fn deliver(
        &self,
        peer: u64,
        _: &u32,
        mut messages: Vec<Message<RankedKv>>,
    ) -> Result<(), NetworkError> {
        self.links.retain(peer, &mut messages);
        if !self.take_connection(peer) {
            self.delay(peer, 2, CONNECT_MS_MAX).await;
        }
        self.delay(peer, 20, LATE_MS_MAX).await;
        self.links.inner.call(peer, messages).await?;
        self.delay(peer, 20, LATE_MS_MAX).await;
        *lock(&self.idle).entry(peer).or_default() += 1;
        Ok(())
    }

    async fn deliver_snapshot(
        &self,
        peer: u64,
        node: &u32,
        request: InstallSnapshot<RankedKv>,
        data: SnapshotStream,
    ) -> Result<InstallSnapshotResponse, NetworkError> {
        self.links.send_snapshot(peer, node, request, data).await
    }
}
