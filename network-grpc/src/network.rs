//! `GrpcNetwork`: implements `RaftNetwork`, and owns the state that the sending and receiving sides share.

use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::marker::PhantomData;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_compat::CompatExt as _;
use openconsensus::{
    AnyError, BoxFuture, CodecError, CommandGuard, ConfigError, EntryCodec, InstallSnapshot,
    InstallSnapshotResponse, Message, NetworkError, RaftNetwork, Receiver, Schema, SnapshotStream,
    TypeConfig,
};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::config::GrpcConfig;
use crate::connection::connector::Connector;
use crate::connection::endpoint::Endpoint;
use crate::receive::calls::Calls;
use crate::receive::raft_service::GrpcService;
use crate::receive::rejections::{RefusedCalls, Rejections};
use crate::send::lane::LaneTask;
use crate::send::peer::{Lane, Peer, PeerError, PeerStatus};
use crate::send::reporter::Reporter;
use crate::send::routes::Routes;
use crate::send::snapshot::SnapshotTransfer;
use crate::wire::handshake::LocalNode;

/// The sending side of the transport. [`service`](Self::service) creates the receiving side. Cheap to clone.
/// Clones share the connections, which close when the last clone and the last [`GrpcService`] are dropped.
///
/// Create one with [`with_codec`](Self::with_codec).
///
/// There are two connections to each peer, opened on demand: one for appends, and one for all other messages.
/// A snapshot transfer opens a third.
pub struct GrpcNetwork<C: TypeConfig, K> {
    shared: Arc<Shared<C>>,
    codec: PhantomData<fn() -> K>,
}

/// The state that the network shares with its service.
pub(crate) struct Shared<C: TypeConfig> {
    pub(crate) local: Arc<LocalNode<C>>,
    peers: Mutex<BTreeMap<C::NodeId, Arc<Routes<C>>>>,
    /// The inbound calls of peers.
    pub(crate) calls: Arc<Calls<C>>,
    pub(crate) rejections: Arc<Rejections>,
    reporter: Arc<Reporter<C>>,
    runtime: Handle,
    /// Dropping this ends the lane tasks.
    alive: watch::Sender<()>,
}

/// An inbound call adds a peer only below this count, so that a caller cannot exhaust memory by claiming many
/// ids.
const PEERS_MAX: usize = 4096;

/// From this count on, each new peer displaces those that are no longer in use. They have probably left the
/// cluster.
const UNUSED_PEERS_MAX: usize = 128;

/// Why a [`GrpcNetwork`] cannot be created. No task has been started.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NewNetworkError {
    /// A setting is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The codec cannot encode the id of this node.
    #[error("the id of this node cannot be encoded: {0}")]
    Codec(#[from] CodecError),
    /// The constructor was called outside a tokio runtime.
    #[error("a GrpcNetwork must be created inside a tokio runtime, or through with_tokio")]
    NoRuntime,
}

impl<C, K> GrpcNetwork<C, K>
where
    C: TypeConfig,
    // The compiler quotes the next line if it cannot infer the codec.
    K: EntryCodec<C>, // Name the codec: `GrpcNetwork::with_codec(config, id, MessagePackCodec)`.
{
    /// Creates the network of node `id`, with the codec of its stores: `MessagePackCodec` for a new
    /// application.
    ///
    /// Its tasks run on the current tokio runtime. On another runtime, call it through
    /// [`with_tokio`](crate::with_tokio).
    ///
    /// # Errors
    ///
    /// See [`NewNetworkError`].
    pub fn with_codec(config: GrpcConfig, id: C::NodeId, _codec: K) -> Result<Self, NewNetworkError> {
        Self::new(config, id)
    }

    /// Like [`with_codec`](Self::with_codec), but the type names the codec: `GrpcNetwork::<C, K>::new`.
    ///
    /// # Errors
    ///
    /// See [`NewNetworkError`].
    pub fn new(config: GrpcConfig, id: C::NodeId) -> Result<Self, NewNetworkError> {
        Self::start(config, None, id)
    }

    /// Like [`new`](Self::new), but opens connections through `connector`.
    ///
    /// # Errors
    ///
    /// See [`NewNetworkError`].
    pub fn with_connector(
        config: GrpcConfig,
        connector: impl Connector,
        id: C::NodeId,
    ) -> Result<Self, NewNetworkError> {
        Self::start(config, Some(Arc::new(connector)), id)
    }

    /// Overrides the addresses in the membership, for all clones of this network. A membership change needs a
    /// quorum, so this is how a cluster recovers when most of its addresses have changed. It also suits
    /// service discovery and tunnels.
    ///
    /// `resolver` gets the peer's id (on a [`Host`](openconsensus::Host), the host id) and its `host:port` in
    /// the membership. It returns the `host:port` to dial instead, or `None`. It is called before every
    /// connection attempt and must not block. A changed result closes no working connection, and an empty one
    /// fails the attempt without a warning.
    ///
    /// ```
    /// # use std::collections::BTreeMap;
    /// # use openconsensus::{EntryCodec, TypeConfig};
    /// # use openconsensus_network_grpc::GrpcNetwork;
    /// # fn moved<C: TypeConfig<NodeId = u64>, K: EntryCodec<C>>(network: GrpcNetwork<C, K>) -> GrpcNetwork<C, K> {
    /// let moved = BTreeMap::from([(2, "10.1.0.2:7001".to_owned()), (3, "10.1.0.3:7001".to_owned())]);
    /// network.with_resolver(move |peer, _stored| moved.get(&peer).cloned())
    /// # }
    /// ```
    #[must_use]
    pub fn with_resolver(
        self,
        resolver: impl Fn(C::NodeId, &str) -> Option<String> + Send + Sync + 'static,
    ) -> Self {
        *self.shared.local.resolver() = Some(Arc::new(resolver));
        self
    }

    /// Compresses snapshots and large appends with zstd, for all clones of this network. Call it before the
    /// node starts.
    ///
    /// It applies to each peer that was built with the feature `zstd`, whether or not that peer compresses
    /// too. Other peers get plain data.
    #[cfg(feature = "zstd")]
    #[must_use]
    pub fn with_compression(self) -> Self {
        self.shared.local.compresses.store(true, std::sync::atomic::Ordering::Relaxed);
        self
    }

    fn start(
        config: GrpcConfig,
        connector: Option<Arc<dyn Connector>>,
        id: C::NodeId,
    ) -> Result<Self, NewNetworkError> {
        config.validate()?;
        let runtime = Handle::try_current().map_err(|_| NewNetworkError::NoRuntime)?;
        let shared = Shared {
            local: Arc::new(LocalNode::new::<K>(config, connector, id)?),
            peers: Mutex::default(),
            calls: Arc::default(),
            rejections: Arc::default(),
            reporter: Arc::new(Reporter::new()),
            runtime,
            alive: watch::Sender::new(()),
        };
        Ok(Self { shared: Arc::new(shared), codec: PhantomData })
    }

    /// Creates the receiving side, which delivers inbound messages to `receiver`, usually a
    /// [`Raft`](openconsensus::Raft). From now on the network also reports unreachable peers to `receiver`.
    ///
    /// The service holds `receiver` until it is [closed](GrpcService::close) or dropped, and the network
    /// holds only a weak reference. A node passed as a [`Raft`](openconsensus::Raft) therefore stops once the
    /// service is closed and the application has dropped its handles. A node passed through
    /// [`downgrade`](openconsensus::Raft::downgrade) stops when the application drops its handles.
    pub fn service(&self, receiver: impl Receiver<C>) -> GrpcService<C, K> {
        let receiver: Arc<dyn Receiver<C>> = Arc::new(receiver);
        self.shared.reporter.attach(Arc::downgrade(&receiver));
        GrpcService::new(self.shared.clone(), receiver)
    }

    /// The status of every peer that this node has sent to or received from. Of more than 128, those that are
    /// no longer in use are dropped.
    pub fn peers(&self) -> BTreeMap<C::NodeId, PeerStatus> {
        self.shared.peers().iter().map(|(id, peer)| (*id, peer.status())).collect()
    }

    /// The latest error with `peer`. See [`PeerStatus::last_error`].
    pub fn last_error(&self, peer: C::NodeId) -> Option<PeerError> {
        self.shared.peers().get(&peer)?.status().last_error
    }

    /// The number of inbound calls that this node has rejected, and the latest rejection.
    #[doc(alias = "rejected_calls")]
    pub fn refused_calls(&self) -> RefusedCalls {
        self.shared.rejections.calls()
    }

    fn route(&self, peer: C::NodeId, address: &str) -> (Arc<Routes<C>>, Arc<Peer<C>>) {
        let mut peers = self.shared.peers();
        make_room(&mut peers, peer);
        let routes = self.shared.peer(&mut peers, peer);
        drop(peers);
        let peer = routes.at(address, &self.shared.local.config, Instant::now);
        (routes, peer)
    }

    fn start_lane(&self, routes: &Arc<Routes<C>>, peer: &Arc<Peer<C>>, address: &str, lane: Lane) {
        peer.link(lane).mark_needed();
        if peer.link(lane).must_start() {
            let task = LaneTask::<C, K> {
                local: self.shared.local.clone(),
                routes: routes.clone(),
                peer: peer.clone(),
                address: address.to_owned(),
                lane,
                reporter: self.shared.reporter.clone(),
                network: self.shared.alive.subscribe(),
                codec: PhantomData,
            };
            drop(self.shared.runtime.spawn(task.run()));
        }
    }
}

impl<C: TypeConfig> Shared<C> {
    /// Registers a peer that has completed the handshake. Returns `None` if there are too many peers.
    pub(crate) fn register_inbound(&self, id: C::NodeId) -> Option<Arc<Routes<C>>> {
        let mut peers = self.peers();
        make_room(&mut peers, id);
        let has_capacity = peers.len() < PEERS_MAX || peers.contains_key(&id);
        has_capacity.then(|| self.peer(&mut peers, id))
    }

    fn peer(&self, peers: &mut BTreeMap<C::NodeId, Arc<Routes<C>>>, id: C::NodeId) -> Arc<Routes<C>> {
        peers.entry(id).or_insert_with(|| Arc::new(Routes::new(id))).clone()
    }

    fn peers(&self) -> MutexGuard<'_, BTreeMap<C::NodeId, Arc<Routes<C>>>> {
        self.peers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn make_room<C: TypeConfig>(peers: &mut BTreeMap<C::NodeId, Arc<Routes<C>>>, id: C::NodeId) {
    if UNUSED_PEERS_MAX <= peers.len() && !peers.contains_key(&id) {
        peers.retain(|_, routes| !routes.close_if_unused());
    }
}

impl<C, K> RaftNetwork<C> for GrpcNetwork<C, K>
where
    C: TypeConfig,
    C::Node: Endpoint,
    K: EntryCodec<C>,
{
    fn send(&self, peer: C::NodeId, node: Option<&C::Node>, mut messages: Vec<Message<C>>) {
        let Some(node) = node else {
            return self.shared.calls.respond(peer, &messages);
        };
        let (routes, peer) = self.route(peer, node.endpoint());
        if routes.is_connected_elsewhere(&peer) && peer.link(Lane::Urgent).has_failed() {
            // The lane does not report this peer as unreachable, so the node will not fall back to the
            // inbound route by itself.
            self.shared.calls.respond(peer.id, &messages);
        }
        if !messages.iter().all(Message::is_bulk) {
            peer.link(Lane::Urgent).queue.push(messages.extract_if(.., |message| !message.is_bulk()));
            self.start_lane(&routes, &peer, node.endpoint(), Lane::Urgent);
        }
        if !messages.is_empty() {
            peer.link(Lane::Bulk).queue.push(messages);
            self.start_lane(&routes, &peer, node.endpoint(), Lane::Bulk);
        }
    }

    fn send_snapshot(
        &self,
        peer: C::NodeId,
        node: &C::Node,
        request: InstallSnapshot<C>,
        data: SnapshotStream,
    ) -> impl Future<Output = Result<InstallSnapshotResponse, NetworkError>> + Send + 'static {
        let transfer = SnapshotTransfer {
            local: self.shared.local.clone(),
            peer,
            address: self.shared.local.resolve(peer, node.endpoint()),
            request,
            data,
        };
        transfer.run::<K>().compat()
    }

    fn owner(&self) -> Option<openconsensus::Owner> {
        Some(
            openconsensus::Owner::new(&self.shared.local.config.cluster, self.shared.local.id)
                .with_codec(K::NAME),
        )
    }

    fn failure(&self, peer: C::NodeId) -> Option<NetworkError> {
        self.last_error(peer).map(|error| error.kind.with(AnyError::error(error.text)))
    }

    fn command_guard(&self) -> Option<CommandGuard<C>> {
        Some(CommandGuard::of::<K>())
    }

    fn message_bytes_max(&self) -> Option<u64> {
        Some(self.shared.local.config.message_bytes_max)
    }

    fn reconnect_delay(&self) -> Duration {
        Duration::from_millis(self.shared.local.config.backoff_ms_max)
    }

    fn peer_schema(
        &self,
        peer: C::NodeId,
        node: &C::Node,
    ) -> BoxFuture<'static, Result<Schema, NetworkError>> {
        let (routes, peer) = self.route(peer, node.endpoint());
        self.start_lane(&routes, &peer, node.endpoint(), Lane::Urgent);
        Box::pin(async move { peer.link(Lane::Urgent).peer_schema().await })
    }
}

impl<C: TypeConfig, K> Clone for GrpcNetwork<C, K> {
    fn clone(&self) -> Self {
        Self { shared: self.shared.clone(), codec: PhantomData }
    }
}

impl<C: TypeConfig, K> fmt::Debug for GrpcNetwork<C, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GrpcNetwork").field("local", &self.shared.local).finish_non_exhaustive()
    }
}
