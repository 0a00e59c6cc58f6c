//! The connections of a server: how many there may be, and which of them gives way to a new one.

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
use crate::receive::rejections::Refused;
use crate::tls::{self, Proof, Tls, Transport};

/// Places beside those of clients, for peers and for new connections that have made no call yet. So a peer finds a place
/// however many clients there are.
const PLACES_FOR_PEERS: usize = 64;

/// Gives places to connections.
pub(crate) struct Connections {
    places: Arc<Semaphore>,
    clients: Arc<Semaphore>,
    clients_max: u64,
    silence_max: Duration,
    keepalive: Keepalive,
    tls: Option<Tls>,
    refused: Arc<Refused>,
    /// The oldest first. Some of them may be known or gone by now.
    newcomers: VecDeque<Weak<Caller>>,
}

impl Connections {
    pub(crate) fn new(config: &GrpcConfig, tls: Option<Tls>, refused: Arc<Refused>) -> Self {
        let clients = usize::try_from(config.client_connections_max).unwrap_or(Semaphore::MAX_PERMITS / 2);
        Self {
            places: Arc::new(Semaphore::new(clients + PLACES_FOR_PEERS)),
            clients: Arc::new(Semaphore::new(clients)),
            clients_max: config.client_connections_max,
            silence_max: config.keepalive_timeout(),
            keepalive: Keepalive::new(config.keepalive_interval(), config.keepalive_timeout()),
            tls,
            refused,
            newcomers: VecDeque::new(),
        }
    }

    /// Waits for a place. If there is none, the connection that has been open longest without a call is closed.
    pub(crate) async fn admit(&mut self, stream: TcpStream) -> io::Result<Connection> {
        stream.set_nodelay(true)?;
        self.newcomers.retain(|caller| caller.upgrade().is_some_and(|caller| caller.role.get().is_none()));
        if self.places.available_permits() == 0
            && let Some(oldest) = self.newcomers.pop_front().and_then(|caller| caller.upgrade())
        {
            oldest.dismissed.notify_one();
        }
        let place = self.places.clone().acquire_owned().await.map_err(io::Error::other)?;
        let address = stream.connect_info();
        let (transport, proof) = tls::accept(stream, self.tls.as_ref(), &self.refused);
        let caller = Arc::new(Caller {
            address,
            proof,
            clients: self.clients.clone(),
            clients_max: self.clients_max,
            role: OnceLock::new(),
            dismissed: Notify::new(),
        });
        self.newcomers.push_back(Arc::downgrade(&caller));
        let (silence_max, keepalive, refused) = (self.silence_max, self.keepalive, self.refused.clone());
        Ok(Guarded::new(transport, (caller.clone(), place), |traffic| async move {
            let silent = async {
                // Until its first call, a connection can be dismissed.
                drop(tokio::time::timeout(silence_max, caller.dismissed.notified()).await);
                match caller.role.get() {
                    Some(_) => keepalive.dead(traffic).await,
                    None => "no call was made in time".into(),
                }
            };
            tokio::select! {
                biased;
                reason = caller.proof.invalidated() => {
                    refused.add(caller.address.remote_addr(), &reason);
                    reason
                }
                reason = silent => reason,
            }
        })
        .lingering())
    }
}

/// Who is at the other end of a connection. Every request carries it.
pub(crate) struct Caller {
    address: TcpConnectInfo,
    proof: Arc<Proof>,
    clients: Arc<Semaphore>,
    clients_max: u64,
    /// Not known before the first call.
    role: OnceLock<Role>,
    dismissed: Notify,
}

enum Role {
    Peer,
    Client { _place: OwnedSemaphorePermit },
}

impl Caller {
    /// Where a request comes from, if whoever accepted its connection says so.
    pub(crate) fn address(request: &Extensions) -> Option<SocketAddr> {
        let accepted_here = request.get::<Arc<Self>>().map(|caller| &caller.address);
        accepted_here.or_else(|| request.get::<TcpConnectInfo>())?.remote_addr()
    }

    /// Refuses a request on a connection that should be encrypted and is not. The first thing to look at.
    pub(crate) fn check_encrypted(request: &Extensions) -> Result<(), Status> {
        request.get::<Arc<Self>>().map_or(Ok(()), |caller| caller.proof.check_encrypted())
    }

    /// Holds what a peer says of itself against what its connection proves. A connection that this crate has not accepted
    /// proves nothing here: [`GrpcService::with_check`](crate::GrpcService::with_check) is for whoever accepted it.
    pub(crate) fn check_peer(request: &Extensions, id: &str) -> Result<(), Status> {
        request.get::<Arc<Self>>().map_or(Ok(()), |caller| caller.proof.check_node(id))
    }

    /// The connection that carried a request is that of a peer: it has introduced itself.
    pub(crate) fn note_peer(request: &Extensions) {
        if let Some(caller) = request.get::<Arc<Self>>() {
            caller.role.get_or_init(|| Role::Peer);
        }
    }

    /// The connection that carries a request is that of a client, if there may be one more.
    pub(crate) fn admit_client(request: &mut Extensions) -> Result<(), Status> {
        let Some(caller) = request.get::<Arc<Self>>().cloned() else { return Ok(()) };
        caller.proof.check_client()?;
        if caller.role.get().is_none() {
            let place = caller.clients.clone().try_acquire_owned().map_err(|_| {
                Status::resource_exhausted(format!(
                    "this node has {} connections of clients, as many as it may: close some, share them, or ask \
                     another node",
                    caller.clients_max
                ))
            })?;
            caller.role.get_or_init(|| Role::Client { _place: place });
        }
        // Where tonic looks for it.
        request.insert(caller.address.clone());
        Ok(())
    }
}

/// A connection that has a place.
pub(crate) type Connection = Guarded<Transport, (Arc<Caller>, OwnedSemaphorePermit)>;

impl Connected for Connection {
    type ConnectInfo = Arc<Caller>;

    fn connect_info(&self) -> Arc<Caller> {
        self.attachment.0.clone()
    }
}
