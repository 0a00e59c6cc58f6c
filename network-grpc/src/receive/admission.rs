//! Admission control: limits the inbound connections, and evicts one that has made no call when a new one needs its
//! slot.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tonic::transport::server::{Connected, TcpConnectInfo};
use tonic::{Extensions, Status};

use crate::config::GrpcConfig;
use crate::connection::guarded::Guarded;
use crate::connection::keepalive::Keepalive;
use crate::receive::rejections::Rejections;
use crate::tls::{self, Credentials, Tls, Transport};

/// Connection slots in addition to the client limit, for peers and for connections that have made no call yet. They let
/// a peer connect however many clients there are.
const PEER_SLOTS: usize = 64;

/// Assigns slots to inbound connections.
pub(crate) struct Admission {
    slots: Arc<Semaphore>,
    clients: Arc<Semaphore>,
    clients_max: u64,
    first_call_timeout: Duration,
    keepalive: Keepalive,
    tls: Option<Tls>,
    rejections: Arc<Rejections>,
    /// Connections that had made no call when last checked, oldest first. Some may have made one or closed since.
    unidentified: VecDeque<Weak<Caller>>,
}

impl Admission {
    pub(crate) fn new(config: &GrpcConfig, tls: Option<Tls>, rejections: Arc<Rejections>) -> Self {
        let clients = usize::try_from(config.client_connections_max).unwrap_or(Semaphore::MAX_PERMITS / 2);
        Self {
            slots: Arc::new(Semaphore::new(clients + PEER_SLOTS)),
            clients: Arc::new(Semaphore::new(clients)),
            clients_max: config.client_connections_max,
            first_call_timeout: config.keepalive_timeout(),
            keepalive: Keepalive::new(config.keepalive_interval(), config.keepalive_timeout()),
            tls,
            rejections,
            unidentified: VecDeque::new(),
        }
    }

    /// Waits for a slot. If none is free, evicts the oldest connection that has made no call.
    pub(crate) async fn admit(&mut self, stream: TcpStream) -> io::Result<Connection> {
        stream.set_nodelay(true)?;
        self.unidentified.retain(|caller| caller.upgrade().is_some_and(|caller| caller.role.get().is_none()));
        if self.slots.available_permits() == 0
            && let Some(oldest) = self.unidentified.pop_front().and_then(|caller| caller.upgrade())
        {
            oldest.evicted.notify_one();
        }
        let slot = self.slots.clone().acquire_owned().await.map_err(io::Error::other)?;
        let address = stream.connect_info();
        let (transport, credentials) = tls::accept(stream, self.tls.as_ref(), &self.rejections);
        let caller = Arc::new(Caller {
            address,
            credentials,
            clients: self.clients.clone(),
            clients_max: self.clients_max,
            role: OnceLock::new(),
            evicted: Notify::new(),
        });
        self.unidentified.push_back(Arc::downgrade(&caller));
        let (first_call_timeout, keepalive, rejections) =
            (self.first_call_timeout, self.keepalive, self.rejections.clone());
        Ok(Guarded::new(transport, (caller.clone(), slot), |traffic| async move {
            let timed_out = async {
                // A connection can be evicted only until its first call.
                drop(tokio::time::timeout(first_call_timeout, caller.evicted.notified()).await);
                match caller.role.get() {
                    Some(_) => keepalive.dead(traffic).await,
                    None => "no call was made in time".into(),
                }
            };
            tokio::select! {
                biased;
                reason = caller.credentials.invalidated() => {
                    rejections.add(caller.address.remote_addr(), &reason);
                    reason
                }
                reason = timed_out => reason,
            }
        })
        .lingering())
    }
}

/// The remote end of an inbound connection. It is attached to every request as an extension.
pub(crate) struct Caller {
    address: TcpConnectInfo,
    credentials: Arc<Credentials>,
    clients: Arc<Semaphore>,
    clients_max: u64,
    /// Set by the first call.
    role: OnceLock<Role>,
    evicted: Notify,
}

enum Role {
    Peer,
    Client { _slot: OwnedSemaphorePermit },
}

impl Caller {
    /// The remote address of a request, if the server that accepted the connection recorded it.
    pub(crate) fn address(request: &Extensions) -> Option<SocketAddr> {
        let accepted_here = request.get::<Arc<Self>>().map(|caller| &caller.address);
        accepted_here.or_else(|| request.get::<TcpConnectInfo>())?.remote_addr()
    }

    /// Rejects a request on a plaintext connection if TLS is required. Call this before reading the request.
    pub(crate) fn check_encrypted(request: &Extensions) -> Result<(), Status> {
        request.get::<Arc<Self>>().map_or(Ok(()), |caller| caller.credentials.check_encrypted())
    }

    /// Checks the id that a peer claims against its certificate. Connections that another server accepted pass, and
    /// that server should use [`GrpcService::with_check`](crate::GrpcService::with_check).
    pub(crate) fn check_peer(request: &Extensions, id: &str) -> Result<(), Status> {
        request.get::<Arc<Self>>().map_or(Ok(()), |caller| caller.credentials.check_node(id))
    }

    /// Marks the request's connection as a peer connection, after a successful handshake.
    pub(crate) fn mark_as_peer(request: &Extensions) {
        if let Some(caller) = request.get::<Arc<Self>>() {
            caller.role.get_or_init(|| Role::Peer);
        }
    }

    /// Marks the request's connection as a client connection. Fails if its certificate is neither a client's nor an
    /// admin's, or the client limit is reached.
    pub(crate) fn admit_client(request: &mut Extensions) -> Result<(), Status> {
        let Some(caller) = request.get::<Arc<Self>>().cloned() else { return Ok(()) };
        caller.credentials.check_client()?;
        if caller.role.get().is_none() {
            let slot = caller.clients.clone().try_acquire_owned().map_err(|_| {
                Status::resource_exhausted(format!(
                    "this node has reached its limit of {} client connections: close or share some, or use \
                     another node",
                    caller.clients_max
                ))
            })?;
            caller.role.get_or_init(|| Role::Client { _slot: slot });
        }
        // `Request::remote_addr` of tonic reads this extension.
        request.insert(caller.address.clone());
        Ok(())
    }
}

/// Whether the caller of an application's service may make admin calls, given the extensions of its HTTP or tonic request.
///
/// True only if the connection uses TLS, and its verified certificate has the name `admin.CLUSTER.openconsensus` or
/// `node.CLUSTER.openconsensus`. Nodes count because they make such calls for each other, though a node's certificate needs the
/// client name too to reach an application's service.
///
/// False on a plaintext connection, also where TLS is optional or the feature `tls` is off, and on a connection that no
/// [`GrpcServer`](crate::GrpcServer) accepted. The names are checked once per connection, which is closed if its certificate expires
/// or is revoked.
///
/// Also false for a request with the metadata [`ON_BEHALF_OF_CLIENT_KEY`].
pub fn is_admin(extensions: &Extensions) -> bool {
    extensions.get::<OnBehalfOfClient>().is_none()
        && extensions.get::<Arc<Caller>>().is_some_and(|caller| caller.credentials.is_admin())
}

/// A metadata key, with any value, by which a caller gives up its admin rights for one request. A node adds it when it proxies the
/// request of a client that is no admin.
pub const ON_BEHALF_OF_CLIENT_KEY: &str = "openconsensus-on-behalf-of-client";

/// The extension of a request that has [`ON_BEHALF_OF_CLIENT_KEY`].
#[derive(Clone)]
pub(crate) struct OnBehalfOfClient;

/// An admitted connection, which holds its slot until it is dropped.
pub(crate) type Connection = Guarded<Transport, (Arc<Caller>, OwnedSemaphorePermit)>;

impl Connected for Connection {
    type ConnectInfo = Arc<Caller>;

    fn connect_info(&self) -> Arc<Caller> {
        self.attachment.0.clone()
    }
}
