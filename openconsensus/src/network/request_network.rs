//! A network over any request/response transport, with queues, ordering, backoff and unreachable reports.

mod addresses;
mod call;
mod contacts;
mod delivery;
mod lane;
pub(crate) mod lanes;
mod late;
mod routes;
#[cfg(test)]
mod tests;
mod timeout;
mod window;

use std::fmt;
use std::future::{Future, ready};
use std::marker::PhantomData;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::codec::CommandGuard;
use crate::config::RECONNECT_DELAY;
use crate::error::Fatal;
use crate::host::Host;
use crate::message::{InstallSnapshot, InstallSnapshotResponse, Message};
use crate::network::receiver::Receiver;
use crate::network::{NetworkError, RaftNetwork, no_schema_exchange};
use crate::raft::Raft;
use crate::runtime::{AsyncRuntime, Binding, BoxFuture, MaybeSend, MaybeSync, SnapshotStream};
use crate::sync::lock;
use crate::types::{Schema, TypeConfig};

use addresses::Addresses;
use lanes::{Batch, Capacity, Carrier, Lanes};

/// A request/response transport with its own encoding. [`RequestNetwork`] turns it into a [`RaftNetwork`].
///
/// A [`ByteTransport`](crate::ByteTransport) is less work, and has lower latency under load.
pub trait RequestTransport<C: TypeConfig>: MaybeSend + MaybeSync + 'static {
    /// Delivers messages in order, and resolves when the peer's [`Raft::receive`] has returned.
    ///
    /// The network waits for at most three calls per peer: for small messages, bulk data, and responses
    /// without an address. A [late call](crate::guide::custom_parts#late-calls) may stay open beside the
    /// next, which may wait for it, as for a connection under a mutex. Bulk data needs a connection of its
    /// own, so two per peer are enough. The future is dropped on timeout. Failed calls are not retried,
    /// because Raft retransmits.
    ///
    /// Send `messages` in their [`ByteForm`](crate::ByteForm), which encodes entries once for all peers,
    /// along with this node's id and address. The receiver passes those to [`RequestNetwork::remember`],
    /// without which a joining node cannot respond.
    fn deliver(
        &self,
        peer: C::NodeId,
        node: &C::Node,
        messages: Vec<Message<C>>,
    ) -> impl Future<Output = Result<(), NetworkError>> + MaybeSend;

    /// Streams a snapshot to the peer's [`Raft::receive_snapshot`] and returns the response. If this future
    /// is dropped or the connection breaks, the peer's stream must end with an error.
    fn deliver_snapshot(
        &self,
        peer: C::NodeId,
        node: &C::Node,
        request: InstallSnapshot<C>,
        data: SnapshotStream,
    ) -> impl Future<Output = Result<InstallSnapshotResponse, NetworkError>> + MaybeSend;

    /// See [`ByteTransport::forget`](crate::ByteTransport::forget).
    fn forget(&self, peer: C::NodeId, node: &C::Node) {
        let _ = (peer, node);
    }

    /// See [`RaftNetwork::command_guard`].
    fn command_guard(&self) -> Option<CommandGuard<C>>;

    /// The size limit of one call of [`deliver`](Self::deliver). See [`RaftNetwork::message_bytes_max`].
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
        ready(Err(no_schema_exchange()))
    }
}

/// Limits of a [`RequestNetwork`] or a [`ByteNetwork`](crate::ByteNetwork).
///
/// Within them, the network chooses the size and the timeout of each call:
///
/// | situation | what the network does |
/// | --- | --- |
/// | A [`RequestTransport`] declares `message_bytes_max` | Fills a batch to a quarter of that limit, which leaves space for a text encoding. Sends a larger message alone, and splits an append that nears the limit |
/// | Large calls fail, because of an undeclared limit or a thin link | Sends smaller calls, down to one entry, and larger ones again after successes |
/// | A single entry keeps failing | Logs `raft.network.oversized`. The peer is unhealthy, and [`network_failure`](crate::MetricsWatch::network_failure) names the size |
/// | A *stray* failure: a call fails now and then whatever its size, as at a busy proxy | Keeps the size of its calls, and does not back off. `ByteNetwork` repeats a failed piece of a large command or snapshot, except a command's last |
///
/// With errors in 5 % of the calls, writes, catch-up and snapshots keep over 70 % of their rate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestNetworkLimits {
    /// The maximum bytes queued per peer, separately for bulk and small messages. Further messages are
    /// dropped. Default 32 MiB.
    pub queue_bytes_max: u64,
    /// The maximum bytes of messages in flight per peer and class. A larger message is sent alone. The
    /// transport's size limit and failed requests lower it.
    /// Default 4 MiB.
    pub request_bytes_max: u64,
    /// When a call without a response is cancelled. The next one begins
    /// [earlier](crate::guide::custom_parts#late-calls).
    /// Default 5000.
    pub request_timeout_ms: u64,
    /// The maximum backoff after the first failure that is not stray. Default 20.
    pub backoff_ms_min: u64,
    /// The backoff doubles with each failure, up to this. Keep it below the election timeout, so that a
    /// returning peer hears from the leader in time. Default 200.
    pub backoff_ms_max: u64,
}

impl RequestNetworkLimits {
    /// The transport may have a backoff of its own, which these limits do not show.
    pub(crate) fn reconnect_delay(&self) -> Duration {
        Duration::from_millis(self.backoff_ms_max).max(RECONNECT_DELAY)
    }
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
///     // Report unreachable peers to the node, and follow its election timeout.
///     network.attach(&raft);
///     Ok(raft)
/// }
/// ```
pub struct RequestNetwork<C: TypeConfig, R, T> {
    inner: Arc<Inner<C, R, T>>,
}

struct Inner<C: TypeConfig, R, T> {
    transport: Arc<T>,
    /// Its trait objects are `R` and `T`, which the other fields account for.
    lanes: AssertUnwindSafe<Lanes<C>>,
    /// The addresses from [`RequestNetwork::remember`].
    remembered: Mutex<Addresses<C>>,
    runtime: PhantomData<R>,
}

impl<C, R, T> RequestNetwork<C, R, T>
where
    C: TypeConfig,
    R: AsyncRuntime,
    T: RequestTransport<C>,
{
    /// A network that delivers through `transport`. Its tasks run on `runtime`, one and up to three for each
    /// peer, and end when they are idle or the last clone is dropped.
    pub fn new(runtime: R, transport: T, limits: RequestNetworkLimits) -> Self {
        let (transport, binding) = (Arc::new(transport), Binding::default());
        let executor = Arc::new(binding.bind(runtime));
        let lanes =
            AssertUnwindSafe(Lanes::new(executor, binding, Arc::new(InOrder(transport.clone())), limits));
        Self {
            inner: Arc::new(Inner {
                transport,
                lanes,
                remembered: Mutex::new(Addresses::new()),
                runtime: PhantomData,
            }),
        }
    }

    /// Reports unreachable peers to `raft`, which then sends them less, and derives the timeouts of calls
    /// from its election timeout. Until then, each call has the whole `request_timeout_ms`. Does not keep the
    /// node alive.
    pub fn attach(&self, raft: &Raft<C>) {
        self.inner.lanes.attach(Arc::new(raft.downgrade()), raft.binding());
    }

    /// As [`attach`](Self::attach), for the host that this network was given to.
    pub fn attach_host(&self, host: &Host<C>) {
        self.inner.lanes.attach_host(host);
    }

    /// As [`attach`](Self::attach), for a test or proxy. The network keeps `receiver` alive, and runs its
    /// tasks on the runtime from which this is called.
    pub fn attach_receiver(&self, receiver: Arc<dyn Receiver<C>>) {
        self.inner.lanes.attach(receiver, &Binding::current());
    }

    /// Reports unreachable peers to a callback instead, which must not block. Every call then has the whole
    /// [`request_timeout_ms`](RequestNetworkLimits::request_timeout_ms).
    pub fn report_to(&self, report: impl Fn(C::NodeId) + MaybeSend + MaybeSync + 'static) {
        self.attach_receiver(Arc::new(Callback(report)));
    }

    /// Sets the address for responses to a peer that the membership does not list, or that has moved. A
    /// joining node needs it to respond to its first leader.
    ///
    /// Take it from your configuration or from the peer's request. The latter also lets a node of another
    /// cluster, which may have a member's id, learn why it is rejected.
    ///
    /// The network keeps at least the 4,096 addresses that were last set or used.
    pub fn remember(&self, peer: C::NodeId, node: C::Node) {
        lock(&self.inner.remembered).set(peer, node);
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
            return self.inner.lanes.send(peer, node, messages);
        }
        let remembered = lock(&self.inner.remembered).look_up(peer);
        self.inner.lanes.respond(peer, remembered, messages);
    }

    fn send_snapshot(
        &self,
        peer: C::NodeId,
        node: &C::Node,
        request: InstallSnapshot<C>,
        data: SnapshotStream,
    ) -> impl Future<Output = Result<InstallSnapshotResponse, NetworkError>> + MaybeSend + 'static {
        let (transport, address) = (self.inner.transport.clone(), node.clone());
        let call = async move { transport.deliver_snapshot(peer, &address, request, data).await };
        self.inner.lanes.contacts().during(peer, node, call)
    }

    fn failure(&self, peer: C::NodeId) -> Option<NetworkError> {
        self.inner.lanes.failure(peer)
    }

    fn command_guard(&self) -> Option<CommandGuard<C>> {
        self.inner.transport.command_guard()
    }

    fn message_bytes_max(&self) -> Option<u64> {
        self.inner.transport.message_bytes_max()
    }

    fn reconnect_delay(&self) -> Duration {
        self.inner.lanes.limits().reconnect_delay()
    }

    fn peer_schema(
        &self,
        peer: C::NodeId,
        node: &C::Node,
    ) -> BoxFuture<'static, Result<Schema, NetworkError>> {
        let (transport, address) = (self.inner.transport.clone(), node.clone());
        let call = async move { transport.peer_schema(peer, &address).await };
        Box::pin(self.inner.lanes.contacts().during(peer, node, call))
    }
}

impl<C: TypeConfig, R, T> Clone for RequestNetwork<C, R, T> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone() }
    }
}

impl<C: TypeConfig, R, T> fmt::Debug for RequestNetwork<C, R, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RequestNetwork").field("limits", self.inner.lanes.limits()).finish_non_exhaustive()
    }
}

/// Keeps messages in order by making one call at a time.
struct InOrder<T>(Arc<T>);

impl<C: TypeConfig, T: RequestTransport<C>> Carrier<C> for InOrder<T> {
    fn capacity(&self) -> Capacity {
        // The limit applies to an encoding that only the transport knows. JSON takes up to four characters
        // for a byte.
        let limit = self.0.message_bytes_max().unwrap_or(u64::MAX);
        Capacity { calls_max: 1, batch_bytes_max: limit / 4, append_bytes_max: limit - limit / 16 }
    }

    fn carry(self: Arc<Self>, batch: Batch<C>) -> BoxFuture<'static, Result<(), NetworkError>> {
        Box::pin(async move { self.0.deliver(batch.peer, &batch.node, batch.messages).await })
    }

    fn forget(&self, peer: C::NodeId, node: &C::Node) {
        self.0.forget(peer, node);
    }
}

/// A receiver of unreachable reports only.
struct Callback<F>(F);

impl<C: TypeConfig, F: Fn(C::NodeId) + MaybeSend + MaybeSync + 'static> Receiver<C> for Callback<F> {
    fn receive(&self, _: C::NodeId, _: Vec<Message<C>>) -> BoxFuture<'_, Result<(), Fatal>> {
        Box::pin(ready(Err(Fatal::Stopped)))
    }

    fn receive_snapshot(
        &self,
        _: InstallSnapshot<C>,
        _: SnapshotStream,
    ) -> BoxFuture<'_, Result<InstallSnapshotResponse, Fatal>> {
        Box::pin(ready(Err(Fatal::Stopped)))
    }

    fn report_unreachable(&self, peer: C::NodeId) {
        self.0(peer);
    }
}
