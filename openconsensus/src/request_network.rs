//! A network over any request/response transport, with queues, ordering, backoff and unreachable reports.

mod lane;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::codec::CommandGuard;
use crate::host::Host;
use crate::message::{InstallSnapshot, InstallSnapshotResponse, Message};
use crate::network::{NetworkError, RaftNetwork, no_schema_exchange};
use crate::raft::Raft;
use crate::runtime::{AsyncRuntime, BoxFuture, MaybeSend, MaybeSync, SnapshotStream};
use crate::sync::lock;
use crate::types::{Schema, TypeConfig};

use lane::Lane;

/// A request/response transport, such as HTTP. [`RequestNetwork`] turns it into a [`RaftNetwork`].
pub trait RequestTransport<C: TypeConfig>: MaybeSend + MaybeSync + 'static {
    /// Delivers messages in order, and resolves when the peer's [`Raft::receive`] has returned.
    ///
    /// Each peer has at most three calls in flight: for small messages, bulk data, and responses without an address.
    /// The future is dropped on timeout. Failed calls are not retried, because Raft retransmits.
    ///
    /// Send `messages` in their [`ByteForm`](crate::ByteForm), which encodes entries once for all peers, along with this node's id and
    /// address. The receiver passes those to [`RequestNetwork::remember`], without which a joining node cannot respond.
    fn deliver(
        &self,
        peer: C::NodeId,
        node: &C::Node,
        messages: Vec<Message<C>>,
    ) -> impl Future<Output = Result<(), NetworkError>> + MaybeSend;

    /// Streams a snapshot to the peer's [`Raft::receive_snapshot`] and returns the response. If this future is dropped
    /// or the connection breaks, the peer's stream must end with an error.
    fn deliver_snapshot(
        &self,
        peer: C::NodeId,
        node: &C::Node,
        request: InstallSnapshot<C>,
        data: SnapshotStream,
    ) -> impl Future<Output = Result<InstallSnapshotResponse, NetworkError>> + MaybeSend;

    /// See [`RaftNetwork::command_guard`].
    fn command_guard(&self) -> Option<CommandGuard<C>> {
        None
    }

    /// See [`RaftNetwork::message_bytes_max`].
    fn message_bytes_max(&self) -> Option<u64> {
        None
    }

    /// See [`RaftNetwork::peer_schema`].
    fn peer_schema(
        &self,
        peer: C::NodeId,
        node: &C::Node,
    ) -> impl Future<Output = Result<Schema, NetworkError>> + MaybeSend {
        let _ = (peer, node);
        std::future::ready(Err(no_schema_exchange()))
    }
}

/// Limits of a [`RequestNetwork`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestNetworkLimits {
    /// The maximum bytes queued per peer, separately for bulk and small messages. Further messages are dropped. Default
    /// 32 MiB.
    pub queue_bytes_max: u64,
    /// The maximum bytes of messages per request. A larger message is sent alone. Default 4 MiB.
    pub request_bytes_max: u64,
    /// The request timeout. Default 5000.
    pub request_timeout_ms: u64,
    /// The maximum backoff after the first failure. Default 20.
    pub backoff_ms_min: u64,
    /// The backoff doubles with each failure, up to this. Keep it below the election timeout, so that a returning peer
    /// hears from the leader in time. Default 200.
    pub backoff_ms_max: u64,
}

impl Default for RequestNetworkLimits {
    fn default() -> Self {
        Self {
            queue_bytes_max: 32 << 20,
            request_bytes_max: 4 << 20,
            request_timeout_ms: 5000,
            backoff_ms_min: 20,
            backoff_ms_max: 200,
        }
    }
}

/// A [`RaftNetwork`] on top of a [`RequestTransport`]. Cheap to clone; all clones are one network.
///
/// ```
/// # use openconsensus::*;
/// async fn start<C: TypeConfig, R: AsyncRuntime>(
///     id: C::NodeId,
///     runtime: R,
///     transport: impl RequestTransport<C>,
///     log: impl RaftLogStorage<C>,
///     state_machine: impl RaftStateMachine<C>,
/// ) -> Result<Raft<C>, StartError> {
///     let network = RequestNetwork::new(runtime.clone(), transport, RequestNetworkLimits::default());
///     let raft = Raft::start(id, Config::default(), runtime, network.clone(), log, state_machine).await?;
///     // Report unreachable peers to the node.
///     network.attach(&raft);
///     Ok(raft)
/// }
/// ```
pub struct RequestNetwork<C: TypeConfig, R, T> {
    inner: Arc<Inner<C, R, T>>,
}

struct Inner<C: TypeConfig, R, T> {
    runtime: R,
    transport: Arc<T>,
    limits: RequestNetworkLimits,
    reporter: Arc<Reporter<C>>,
    state: Mutex<State<C>>,
}

struct State<C: TypeConfig> {
    lanes: BTreeMap<(C::NodeId, Kind), Arc<Lane<C>>>,
    /// The addresses from [`RequestNetwork::remember`].
    remembered: BTreeMap<C::NodeId, C::Node>,
    seed: u64,
}

/// The traffic class of a lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    /// Small messages to a member.
    Small,
    /// Bulk data to a member.
    Bulk,
    /// Responses to an address from [`RequestNetwork::remember`]. The node there need not be the member with the same
    /// id, so the member's messages must use other lanes.
    Response,
}

impl<C, R, T> RequestNetwork<C, R, T>
where
    C: TypeConfig,
    R: AsyncRuntime,
    T: RequestTransport<C>,
{
    /// A network that delivers through `transport`. Its tasks run on `runtime`, up to three for each peer, and end when the
    /// last clone is dropped.
    pub fn new(runtime: R, transport: T, limits: RequestNetworkLimits) -> Self {
        let state = State { lanes: BTreeMap::new(), remembered: BTreeMap::new(), seed: runtime.seed() };
        Self {
            inner: Arc::new(Inner {
                runtime,
                transport: Arc::new(transport),
                limits,
                reporter: Arc::default(),
                state: Mutex::new(state),
            }),
        }
    }

    /// Reports unreachable peers to `raft`, which then sends them less. Does not keep the node alive.
    pub fn attach(&self, raft: &Raft<C>) {
        let raft = raft.downgrade();
        self.report_to(move |peer| raft.upgrade().iter().for_each(|raft| raft.report_unreachable(peer)));
    }

    /// As [`attach`](Self::attach), for the host that this network was given to.
    pub fn attach_host(&self, host: &Host<C>) {
        let host = host.downgrade();
        self.report_to(move |peer| host.upgrade().iter().for_each(|host| host.report_unreachable(peer)));
    }

    /// Reports unreachable peers to a callback instead, for a test or proxy. It must not block.
    pub fn report_to(&self, report: impl Fn(C::NodeId) + MaybeSend + MaybeSync + 'static) {
        *lock(&self.inner.reporter.attached) = Some(Box::new(report));
    }

    /// Sets the address for responses to a peer that the membership does not list, or that has moved. A joining node
    /// needs it to respond to its first leader.
    ///
    /// Take it from your configuration or from the peer's request. The latter also lets a node of another cluster,
    /// which may have a member's id, learn why it is rejected.
    pub fn remember(&self, peer: C::NodeId, node: C::Node) {
        lock(&self.inner.state).remembered.insert(peer, node);
    }

    /// Queues messages of one kind for a peer. The first call for a lane spawns its delivery task.
    fn queue(&self, peer: C::NodeId, node: &C::Node, kind: Kind, messages: Vec<Message<C>>) {
        if messages.is_empty() {
            return;
        }
        let inner = &self.inner;
        let mut state = lock(&inner.state);
        let lane = state.lanes.get(&(peer, kind)).cloned().unwrap_or_else(|| {
            state.seed = state.seed.wrapping_add(1);
            let lane = Arc::new(Lane::new());
            state.lanes.insert((peer, kind), lane.clone());
            let delivery = lane::Delivery {
                peer,
                lane: lane.clone(),
                runtime: inner.runtime.clone(),
                transport: inner.transport.clone(),
                limits: inner.limits.clone(),
                reporter: inner.reporter.clone(),
                random: state.seed,
            };
            inner.runtime.spawn(delivery.run());
            lane
        });
        drop(state);
        lane.push(node, messages, inner.limits.queue_bytes_max);
    }
}

impl<C, R, T> RaftNetwork<C> for RequestNetwork<C, R, T>
where
    C: TypeConfig,
    R: AsyncRuntime,
    T: RequestTransport<C>,
{
    fn send(&self, peer: C::NodeId, node: Option<&C::Node>, messages: Vec<Message<C>>) {
        if let Some(node) = node {
            let (bulk, small) = messages.into_iter().partition(Message::is_bulk);
            self.queue(peer, node, Kind::Small, small);
            self.queue(peer, node, Kind::Bulk, bulk);
            return;
        }
        let remembered = lock(&self.inner.state).remembered.get(&peer).cloned();
        match remembered {
            Some(node) => self.queue(peer, &node, Kind::Response, messages),
            None => {
                tracing::debug!(name: "raft.network.unknown", %peer, "the peer has no known address")
            }
        }
    }

    fn send_snapshot(
        &self,
        peer: C::NodeId,
        node: &C::Node,
        request: InstallSnapshot<C>,
        data: SnapshotStream,
    ) -> impl Future<Output = Result<InstallSnapshotResponse, NetworkError>> + MaybeSend + 'static {
        let (transport, node) = (self.inner.transport.clone(), node.clone());
        async move { transport.deliver_snapshot(peer, &node, request, data).await }
    }

    fn failure(&self, peer: C::NodeId) -> Option<NetworkError> {
        let state = lock(&self.inner.state);
        state.lanes.iter().filter(|((id, _), _)| *id == peer).find_map(|(_, lane)| lane.failure())
    }

    fn command_guard(&self) -> Option<CommandGuard<C>> {
        self.inner.transport.command_guard()
    }

    fn message_bytes_max(&self) -> Option<u64> {
        self.inner.transport.message_bytes_max()
    }

    fn peer_schema(
        &self,
        peer: C::NodeId,
        node: &C::Node,
    ) -> BoxFuture<'static, Result<Schema, NetworkError>> {
        let (transport, node) = (self.inner.transport.clone(), node.clone());
        Box::pin(async move { transport.peer_schema(peer, &node).await })
    }
}

impl<C: TypeConfig, R, T> Clone for RequestNetwork<C, R, T> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone() }
    }
}

impl<C: TypeConfig, R, T> fmt::Debug for RequestNetwork<C, R, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RequestNetwork").field("limits", &self.inner.limits).finish_non_exhaustive()
    }
}

impl<C: TypeConfig, R, T> Drop for Inner<C, R, T> {
    fn drop(&mut self) {
        lock(&self.state).lanes.values().for_each(|lane| lane.close());
    }
}

/// The destination of unreachable reports.
struct Reporter<C: TypeConfig> {
    attached: Mutex<Option<Box<dyn Report<C>>>>,
}

/// A report callback, as a trait so that it can be boxed with or without `Send`.
trait Report<C: TypeConfig>: MaybeSend + MaybeSync {
    fn call(&self, peer: C::NodeId);
}

impl<C: TypeConfig, F: Fn(C::NodeId) + MaybeSend + MaybeSync> Report<C> for F {
    fn call(&self, peer: C::NodeId) {
        self(peer);
    }
}

impl<C: TypeConfig> Reporter<C> {
    fn report(&self, peer: C::NodeId) {
        if let Some(attached) = &*lock(&self.attached) {
            attached.call(peer);
        }
    }
}

impl<C: TypeConfig> Default for Reporter<C> {
    fn default() -> Self {
        Self { attached: Mutex::new(None) }
    }
}

/// The backoff after `failures` consecutive failures: it doubles each time, and `random` picks a point in its upper
/// half, so that peers that failed together do not retry together.
fn backoff(limits: &RequestNetworkLimits, failures: u32, random: u64) -> Duration {
    let doubled = limits.backoff_ms_min.saturating_mul(1 << failures.saturating_sub(1).min(20));
    let longest = Duration::from_millis(doubled.min(limits.backoff_ms_max));
    let half = longest / 2;
    half + half.mul_f64((random >> 11) as f64 / (1_u64 << 53) as f64)
}
