//! Admission control: limits the inbound connections, and evicts one that is neither a peer's nor a client's
//! when a new one needs its slot.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use tokio::net::TcpStream;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tonic::metadata::MetadataValue;
use tonic::transport::server::{Connected, TcpConnectInfo};
use tonic::{Extensions, Status};

use crate::config::GrpcConfig;
use crate::connection::guarded::Guarded;
use crate::connection::keepalive::Keepalive;
use crate::receive::rejections::Rejections;
use crate::tls::{self, Credentials, Tls, Transport};

/// Connection slots in addition to the client limit, for peers and for connections without a role. They let a
/// peer connect however many clients there are.
const PEER_SLOTS: usize = 64;

/// The maximum exempt calls in flight on connections without a role. Each may pin a connection, so each has a
/// slot of its own.
const EXEMPT_CALLS_MAX: usize = 16;

/// The least time between two warnings about the client limit.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// A metadata key of the status with which a server at its limit of client connections rejects a call. That
/// call had no effect.
pub const CONNECTION_LIMIT_KEY: &str = "openconsensus-connection-limit";

/// Assigns slots to inbound connections.
pub(crate) struct Admission {
    slots: Arc<Semaphore>,
    limits: Arc<Limits>,
    first_call_timeout: Duration,
    keepalive: Keepalive,
    tls: Option<Tls>,
    rejections: Arc<Rejections>,
    /// Connections that had no role when last checked, oldest first. Some may have got one or closed since.
    without_role: Vec<Weak<Caller>>,
}

/// The limits that the connections of one port share.
struct Limits {
    clients: Arc<Semaphore>,
    clients_max: u64,
    exempt_calls: Arc<Semaphore>,
    warned: Mutex<Option<Instant>>,
}

impl Admission {
    pub(crate) fn new(config: &GrpcConfig, tls: Option<Tls>, rejections: Arc<Rejections>) -> Self {
        let clients = usize::try_from(config.client_connections_max).unwrap_or(Semaphore::MAX_PERMITS / 2);
        let exempt_calls = if 0 < clients { EXEMPT_CALLS_MAX } else { 0 };
        Self {
            slots: Arc::new(Semaphore::new(clients + exempt_calls + PEER_SLOTS)),
            limits: Arc::new(Limits {
                clients: Arc::new(Semaphore::new(clients)),
                clients_max: config.client_connections_max,
                exempt_calls: Arc::new(Semaphore::new(exempt_calls)),
                warned: Mutex::default(),
            }),
            first_call_timeout: config.keepalive_timeout(),
            keepalive: Keepalive::new(config.keepalive_interval(), config.keepalive_timeout()),
            tls,
            rejections,
            without_role: Vec::new(),
        }
    }

    /// Waits for a slot. If none is free, evicts a connection.
    pub(crate) async fn admit(&mut self, stream: TcpStream) -> io::Result<Connection> {
        stream.set_nodelay(true)?;
        self.without_role
            .retain(|caller| caller.upgrade().is_some_and(|caller| caller.state().role.is_none()));
        if self.slots.available_permits() == 0 {
            self.evict();
        }
        let slot = self.slots.clone().acquire_owned().await.map_err(io::Error::other)?;
        let address = stream.connect_info();
        let (transport, credentials) = tls::accept(stream, self.tls.as_ref(), &self.rejections);
        let caller = Arc::new(Caller {
            address,
            credentials,
            limits: self.limits.clone(),
            state: Mutex::default(),
            evicted: Notify::new(),
        });
        self.without_role.push(Arc::downgrade(&caller));
        let (first_call_timeout, keepalive, rejections) =
            (self.first_call_timeout, self.keepalive, self.rejections.clone());
        Ok(Guarded::new(transport, (caller.clone(), slot), |traffic| async move {
            let timed_out = async {
                tokio::time::sleep(first_call_timeout).await;
                let has_called = caller.state().has_called;
                if has_called { keepalive.dead(traffic).await } else { "no call was made in time".into() }
            };
            tokio::select! {
                biased;
                reason = caller.credentials.invalidated() => {
                    rejections.add(caller.address.remote_addr(), &reason);
                    reason
                }
                () = caller.evicted.notified() => "a new connection needs the slot".into(),
                reason = timed_out => reason,
            }
        })
        .lingering())
    }

    /// Closes the oldest connection without a role or a call in flight. Rejected clients go first, because
    /// they keep reconnecting, and would otherwise displace a peer or an operator before its first call.
    fn evict(&self) {
        let callers = || self.without_role.iter().filter_map(Weak::upgrade);
        for caller in callers().filter(|caller| caller.state().was_rejected).chain(callers()) {
            let mut state = caller.state();
            if state.role.is_none() && state.exempt_calls == 0 && !state.is_evicted {
                state.is_evicted = true;
                return caller.evicted.notify_one();
            }
        }
    }
}

impl Limits {
    fn reject(&self) -> Status {
        let limit = format!("this node has reached its limit of {} client connections", self.clients_max);
        let mut warned = self.warned.lock().unwrap_or_else(PoisonError::into_inner);
        if warned.is_none_or(|warned| WARNING_INTERVAL <= warned.elapsed()) {
            *warned = Some(Instant::now());
            tracing::warn!(
                "{limit}, and rejects new clients: raise the limit, or find the client that leaks them"
            );
        }
        let mut status =
            Status::resource_exhausted(format!("{limit}: close or share some, or use another node"));
        status.metadata_mut().insert(CONNECTION_LIMIT_KEY, MetadataValue::from(self.clients_max));
        status
    }
}

/// The remote end of an inbound connection. It is attached to every request as an extension.
pub(crate) struct Caller {
    address: TcpConnectInfo,
    credentials: Arc<Credentials>,
    limits: Arc<Limits>,
    state: Mutex<State>,
    evicted: Notify,
}

#[derive(Default)]
struct State {
    /// Set by the first admitted call that is not exempt.
    role: Option<Role>,
    has_called: bool,
    was_rejected: bool,
    exempt_calls: usize,
    is_evicted: bool,
}

enum Role {
    Peer,
    Client { _slot: OwnedSemaphorePermit },
}

/// A call in flight that takes no client slot. It keeps its connection from being evicted.
pub(crate) struct ExemptCall {
    caller: Arc<Caller>,
    _permit: OwnedSemaphorePermit,
}

impl Drop for ExemptCall {
    fn drop(&mut self) {
        self.caller.state().exempt_calls -= 1;
    }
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

    /// Checks the id that a peer claims against its certificate. Connections that another server accepted
    /// pass, and that server should use [`GrpcService::with_check`](crate::GrpcService::with_check).
    pub(crate) fn check_peer(request: &Extensions, id: &str) -> Result<(), Status> {
        request.get::<Arc<Self>>().map_or(Ok(()), |caller| caller.credentials.check_node(id))
    }

    /// Marks the request's connection as a peer connection, after a successful handshake.
    pub(crate) fn mark_as_peer(request: &Extensions) {
        if let Some(caller) = request.get::<Arc<Self>>() {
            let mut state = caller.state();
            state.has_called = true;
            state.role.get_or_insert(Role::Peer);
        }
    }

    /// Admits a call to an application's service. Unless it is exempt, its connection becomes a client's.
    /// Fails if the certificate is neither a client's nor an admin's, or the client limit is reached.
    pub(crate) fn admit_client(
        request: &mut Extensions,
        is_exempt: bool,
    ) -> Result<Option<ExemptCall>, Status> {
        let Some(caller) = request.get::<Arc<Self>>().cloned() else { return Ok(None) };
        caller.credentials.check_client()?;
        // `Request::remote_addr` of tonic reads this extension.
        request.insert(caller.address.clone());
        let (limits, mut state) = (&caller.limits, caller.state());
        if state.role.is_some() {
            return Ok(None);
        }
        if state.is_evicted {
            return Err(limits.reject());
        }
        if is_exempt && let Ok(permit) = limits.exempt_calls.clone().try_acquire_owned() {
            (state.has_called, state.exempt_calls) = (true, state.exempt_calls + 1);
            return Ok(Some(ExemptCall { caller: caller.clone(), _permit: permit }));
        }
        let Ok(slot) = limits.clients.clone().try_acquire_owned() else {
            state.was_rejected = true;
            return Err(limits.reject());
        };
        (state.has_called, state.role) = (true, Some(Role::Client { _slot: slot }));
        Ok(None)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether the caller of an application's service may make admin calls, given the extensions of its HTTP or
/// tonic request.
///
/// True only if the connection uses TLS, and its verified certificate has the name
/// `admin.CLUSTER.openconsensus` or `node.CLUSTER.openconsensus`. Nodes count because they make such calls
/// for each other, though a node's certificate needs the client name too to reach an application's service.
///
/// False on a plaintext connection, also where TLS is optional or the feature `tls` is off, and on a
/// connection that no [`GrpcServer`](crate::GrpcServer) accepted. The names are checked once per connection,
/// which is closed if its certificate expires or is revoked.
///
/// Also false for a request with the metadata [`ON_BEHALF_OF_CLIENT_KEY`].
pub fn is_admin(extensions: &Extensions) -> bool {
    extensions.get::<OnBehalfOfClient>().is_none()
        && extensions.get::<Arc<Caller>>().is_some_and(|caller| caller.credentials.is_admin())
}

/// A metadata key, with any value, by which a caller gives up its admin rights for one request. A node adds
/// it when it proxies the request of a client that is no admin.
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
