//! A client's connection pool and leader hint.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::FutureExt as _;
use openconsensus_network_grpc::Dialer;
use openconsensus_network_grpc::cluster::ClusterPin;
use tokio::sync::OnceCell;
use tokio::time::Instant;
use tonic::codegen::InterceptedService;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

use super::ClientOptions;
use super::call::{Target, has_connect_timed_out};
use crate::address::for_clients;
use crate::proto::FORWARD_KEY;
use crate::tls::{self, Tls};

/// How long calls for an unreachable leader are proxied before the client tries it again.
const FORWARD_PERIOD: Duration = Duration::from_secs(60);

/// A connection to one node that adds the client's metadata to each request. Pass it to a generated gRPC client.
pub type Stub = InterceptedService<Channel, Metadata>;

/// Adds the cluster id to requests, and asks for proxying while the leader is unreachable.
#[derive(Clone, Debug)]
pub struct Metadata {
    forward_key: &'static str,
    pin: ClusterPin,
    forward: Option<AsciiMetadataValue>,
}

impl Interceptor for Metadata {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(leader) = &self.forward {
            request.metadata_mut().insert(self.forward_key, leader.clone());
        }
        self.pin.call(request)
    }
}

/// One connection per address. Each is opened on first use, and reconnects after a failure.
#[derive(Debug)]
pub(crate) struct Connections {
    endpoints: Vec<String>,
    connect_timeout: Duration,
    tls: Option<Tls>,
    dialer: Dialer,
    forward_key: &'static str,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    nodes: BTreeMap<String, Arc<Node>>,
    /// The address of the last known leader.
    leader: Option<String>,
    /// Selects the endpoint to use while no leader is known, modulo the number of endpoints.
    next: usize,
    /// The last leader that the client could not reach, and when.
    unreachable: Option<(AsciiMetadataValue, Instant)>,
}

/// A lazily opened connection, and a lower bound on the time when it was opened.
#[derive(Debug)]
struct Node {
    channel: OnceCell<Channel>,
    since: Instant,
}

impl Connections {
    pub(super) fn new(endpoints: Vec<String>, options: &ClientOptions, forward_key: &'static str) -> Self {
        let ClientOptions { connect_timeout, tls, .. } = options;
        let mut dialer = Dialer::default();
        if let Some(tls) = tls {
            dialer = tls::secure_dialer(dialer, tls);
        }
        Self {
            endpoints,
            connect_timeout: *connect_timeout,
            tls: tls.clone(),
            dialer,
            forward_key,
            state: Mutex::default(),
        }
    }

    /// For a node that calls the client ports of other nodes.
    pub(crate) fn between_nodes(tls: Option<Tls>) -> Self {
        Self::new(Vec::new(), &ClientOptions { tls, ..ClientOptions::default() }, FORWARD_KEY)
    }

    /// Whether to replace a connection that was opened at `since`, so that certificates are verified again.
    pub(super) fn is_old(&self, since: Instant) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls::connection_age_max(tls) / 2 <= since.elapsed())
    }

    pub(super) fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    /// The known leader, or else the current endpoint. `None` if there is neither.
    pub(super) fn preferred(&self) -> Option<String> {
        let state = self.state();
        state.leader.clone().or_else(|| self.endpoints.get(state.next % self.endpoints.len().max(1)).cloned())
    }

    /// While no leader is known, calls start at the first of the endpoints that are `responsive`.
    pub(super) fn prefer(&self, responsive: &[&str]) {
        if let Some(first) =
            self.endpoints.iter().position(|endpoint| responsive.contains(&endpoint.as_str()))
        {
            self.state().next = first;
        }
    }

    /// Records `address` as the leader.
    pub(super) fn remember_leader(&self, address: &str) {
        let mut state = self.state();
        if state.leader.as_deref() != Some(address) {
            state.leader = Some(address.to_owned());
        }
    }

    pub(super) fn forget_leader(&self) {
        self.state().leader = None;
    }

    /// Records that `address` could not serve a request. Moves on to the next endpoint, unless another leader is known
    /// by now.
    pub(super) fn avoid(&self, address: &str) {
        let mut state = self.state();
        if state.leader.as_deref() == Some(address) {
            state.leader = None;
        }
        if state.leader.is_none() {
            state.next = state.next.wrapping_add(1);
        }
    }

    /// Records a failed connection or call. If `address` is the leader, other nodes are then asked to proxy.
    pub(super) fn mark_unreachable(&self, address: &str) {
        let mut state = self.state();
        if state.leader.as_deref() == Some(address) {
            state.unreachable = for_clients(address).parse().ok().map(|leader| (leader, Instant::now()));
        }
    }

    /// A stub on the [`channel`](Self::channel) to `address`.
    pub(super) async fn node(
        &self,
        address: &str,
        pin: ClusterPin,
        target: Target<'_>,
    ) -> Result<Stub, Status> {
        self.node_within(address, pin, target, self.connect_timeout).await
    }

    /// As [`node`](Self::node), with another connect timeout. With [`Target::Once`], only the caller's deadline limits the wait.
    pub(super) async fn node_within(
        &self,
        address: &str,
        pin: ClusterPin,
        target: Target<'_>,
        timeout: Duration,
    ) -> Result<Stub, Status> {
        let channel = match self.channel_within(address, timeout).await {
            // No other attempt follows. This connection is not shared, because its reconnects have no timeout.
            Err(status) if matches!(target, Target::Once(_)) && has_connect_timed_out(&status) => {
                self.connect(address, None).boxed().await?
            }
            channel => channel?,
        };
        let unreachable =
            self.state().unreachable.clone().filter(|(_, since)| since.elapsed() < FORWARD_PERIOD);
        let forward = unreachable.filter(|_| matches!(target, Target::Leader)).map(|(leader, _)| leader);
        Ok(InterceptedService::new(channel, Metadata { forward_key: self.forward_key, pin, forward }))
    }

    /// Makes the next call to `address` reconnect. Calls in flight continue.
    pub(crate) fn disconnect(&self, address: &str) {
        self.state().nodes.remove(address);
    }

    /// The connection to `address`. It is opened before any request, so after an error nothing was sent.
    pub(crate) async fn channel(&self, address: &str) -> Result<Channel, Status> {
        self.channel_within(address, self.connect_timeout).await
    }

    async fn channel_within(&self, address: &str, timeout: Duration) -> Result<Channel, Status> {
        let node = {
            let mut state = self.state();
            let known = state.nodes.get(address).filter(|node| !self.is_old(node.since)).cloned();
            known.unwrap_or_else(|| {
                let node = Arc::new(Node { channel: OnceCell::new(), since: Instant::now() });
                state.nodes.insert(address.to_owned(), node.clone());
                node
            })
        };
        node.channel.get_or_try_init(|| self.connect(address, Some(timeout))).await.cloned()
    }

    async fn connect(&self, address: &str, timeout: Option<Duration>) -> Result<Channel, Status> {
        let mut endpoint = Endpoint::from_shared(format!("http://{}", for_clients(address)))
            .map_err(|error| Status::invalid_argument(format!("{address} is not host:port: {error}")))?
            .initial_stream_window_size(1 << 20)
            .initial_connection_window_size(8 << 20);
        if let Some(timeout) = timeout {
            endpoint = endpoint.connect_timeout(timeout);
        }
        self.dialer.connect(endpoint).await.map_err(|error| Status::from_error(Box::new(error)))
    }

    /// Ignores poisoning, because no holder of the lock can leave the state inconsistent.
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
