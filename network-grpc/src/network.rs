//! `GrpcNetwork`: the sending side.

use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::marker::PhantomData;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use openconsensus::{
    AnyError, BoxFuture, CodecError, CommandGuard, ConfigError, EntryCodec, InstallSnapshot,
    InstallSnapshotResponse, Message, NetworkError, PostcardCodec, RaftNetwork, Receiver, Schema,
    SnapshotStream, TypeConfig,
};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::config::GrpcConfig;
use crate::connection::connector::Connector;
use crate::connection::endpoint::{AddressError, Endpoint};
use crate::receive::calls::Calls;
use crate::receive::raft_service::GrpcService;
use crate::receive::rejections::{Refused, RefusedCalls};
use crate::send::lane::LaneTask;
use crate::send::peer::{Lane, Peer, PeerError, PeerStatus};
use crate::send::reporter::Reporter;
use crate::send::routes::Routes;
use crate::send::snapshot::SnapshotTransfer;
use crate::wire::handshake::Local;

/// The sending side of the transport, and the maker of the receiving side. Cheap to clone; all clones share the
/// connections, which are closed when the last clone and the last [`GrpcService`] are gone.
///
/// Each peer is sent to over two connections, opened when there is something to send: one for appends, one for all
/// other messages. A snapshot has a third one while it travels.
pub struct GrpcNetwork<C: TypeConfig, K = PostcardCodec> {
    shared: Arc<Shared<C>>,
    codec: PhantomData<fn() -> K>,
}

/// What the network and its service have in common.
pub(crate) struct Shared<C: TypeConfig> {
    pub(crate) local: Arc<Local<C>>,
    peers: Mutex<BTreeMap<C::NodeId, Arc<Routes<C>>>>,
    /// Of those who speak to this node.
    pub(crate) calls: Arc<Calls<C>>,
    pub(crate) refused: Arc<Refused>,
    reporter: Arc<Reporter<C>>,
    runtime: Handle,
    /// Dropped with this, which ends the tasks.
    alive: watch::Sender<()>,
}

/// Peers that are in no membership are remembered up to this number, so that nobody can fill the memory by
/// introducing himself under many names.
const PEERS_MAX: usize = 4096;

/// Why there is no network. Nothing has been started.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NewNetworkError {
    /// A value of the configuration is wrong. Correct it.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The codec cannot encode the id of this node. Correct the codec.
    #[error("the id of this node cannot be encoded: {0}")]
    Codec(#[from] CodecError),
    /// There is no tokio runtime. Call it inside one.
    #[error("GrpcNetwork::new must be called inside a tokio runtime")]
    NoRuntime,
    /// Never returned: the constructor takes no address.
    #[deprecated(note = "the constructor takes no address")]
    #[error(transparent)]
    Address(#[from] AddressError),
}

impl<C: TypeConfig, K: EntryCodec<C>> GrpcNetwork<C, K> {
    /// The network of node `id`.
    ///
    /// Its tasks run on the tokio runtime that it is called in.
    ///
    /// # Errors
    ///
    /// See [`NewNetworkError`].
    pub fn new(config: GrpcConfig, id: C::NodeId) -> Result<Self, NewNetworkError> {
        Self::start(config, None, id)
    }

    /// As [`new`](Self::new), with connections that `connector` makes.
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

    /// Overrides the addresses in the membership, for all clones of this network. A membership change needs a quorum, so this is how
    /// a cluster recovers when most of its addresses have changed. It also suits service discovery and tunnels.
    ///
    /// `resolver` gets the peer's id (on a [`Host`](openconsensus::Host), the host id) and its `host:port` in the membership. It returns
    /// the `host:port` to dial instead, or `None`. It is called before every connection attempt and must not block. A changed result
    /// closes no working connection.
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

    fn start(
        config: GrpcConfig,
        connector: Option<Arc<dyn Connector>>,
        id: C::NodeId,
    ) -> Result<Self, NewNetworkError> {
        config.validate()?;
        let runtime = Handle::try_current().map_err(|_| NewNetworkError::NoRuntime)?;
        let shared = Shared {
            local: Arc::new(Local::new::<K>(config, connector, id)?),
            peers: Mutex::default(),
            calls: Arc::default(),
            refused: Arc::default(),
            reporter: Arc::new(Reporter::new()),
            runtime,
            alive: watch::Sender::new(()),
        };
        Ok(Self { shared: Arc::new(shared), codec: PhantomData })
    }

    /// The receiving side, which hands to `receiver` what peers send: a [`Raft`](openconsensus::Raft), usually. From
    /// now on `receiver` is told which peers cannot be reached, too.
    ///
    /// The service holds `receiver` until it is [closed](GrpcService::close) or dropped, and the network does not. So
    /// a node that was given as [`Raft`](openconsensus::Raft) stops when the service is closed and the application has
    /// dropped its own handles; one given by [`downgrade`](openconsensus::Raft::downgrade) stops with the latter alone.
    pub fn service(&self, receiver: impl Receiver<C>) -> GrpcService<C, K> {
        let receiver: Arc<dyn Receiver<C>> = Arc::new(receiver);
        self.shared.reporter.attach(Arc::downgrade(&receiver));
        GrpcService::new(self.shared.clone(), receiver)
    }

    /// The status of every peer that this node has sent to or heard from.
    pub fn peers(&self) -> BTreeMap<C::NodeId, PeerStatus> {
        self.shared.peers().iter().map(|(id, peer)| (*id, peer.status())).collect()
    }

    /// What went wrong with `peer` last, unless a later success has made it obsolete.
    pub fn last_error(&self, peer: C::NodeId) -> Option<PeerError> {
        self.shared.peers().get(&peer)?.status().last_error
    }

    /// Calls to this node that were refused, and who made the last of them.
    pub fn refused_calls(&self) -> RefusedCalls {
        self.shared.refused.calls()
    }

    fn route(&self, peer: C::NodeId, address: &str) -> (Arc<Routes<C>>, Arc<Peer<C>>) {
        let routes = self.shared.peer(&mut self.shared.peers(), peer);
        let peer = routes.at(address, &self.shared.local.config, Instant::now);
        (routes, peer)
    }

    fn start_lane(&self, routes: &Arc<Routes<C>>, peer: &Arc<Peer<C>>, address: &str, lane: Lane) {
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
    /// A peer that has introduced itself. `None` when there are too many already.
    pub(crate) fn introduced(&self, id: C::NodeId) -> Option<Arc<Routes<C>>> {
        let mut peers = self.peers();
        let has_room = peers.len() < PEERS_MAX || peers.contains_key(&id);
        has_room.then(|| self.peer(&mut peers, id))
    }

    fn peer(&self, peers: &mut BTreeMap<C::NodeId, Arc<Routes<C>>>, id: C::NodeId) -> Arc<Routes<C>> {
        peers.entry(id).or_insert_with(|| Arc::new(Routes::new(id))).clone()
    }

    fn peers(&self) -> MutexGuard<'_, BTreeMap<C::NodeId, Arc<Routes<C>>>> {
        self.peers.lock().unwrap_or_else(PoisonError::into_inner)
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
            return self.shared.calls.answer(peer, &messages);
        };
        let (routes, peer) = self.route(peer, node.endpoint());
        if routes.is_connected_elsewhere(&peer) && peer.link(Lane::Urgent).has_failed() {
            // The lane does not report such a peer as unreachable, so the node makes no copies for the inbound route.
            self.shared.calls.answer(peer.id, &messages);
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
        transfer.run::<K>()
    }

    fn owner(&self) -> Option<openconsensus::Owner> {
        Some(openconsensus::Owner::new(&self.shared.local.config.cluster, self.shared.local.id))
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
