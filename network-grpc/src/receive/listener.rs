//! `GrpcServer`: listens on a port, and serves the Raft service and the application's services on it.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use async_compat::CompatExt as _;
use futures::{Stream, stream};
use openconsensus::{EntryCodec, TypeConfig};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tonic::transport::Server;

use crate::config::GrpcConfig;
use crate::connection::endpoint::ErrorChain;
use crate::connection::keepalive::PING_TIMEOUT;
use crate::proto::raft_server::RaftServer;
use crate::receive::admission::{Admission, Connection};
use crate::receive::raft_service::{AnyService, GrpcService};
use crate::receive::rejections::Rejections;
use crate::receive::router::{Router, Services};
use crate::receive::socket::Listener;
use crate::runtime::with_tokio;
use crate::tls::Tls;

/// A bound listener. Connections wait in its backlog until it is served. Outside tokio, it uses the private
/// runtime of [`with_tokio`].
///
/// On an address other than loopback, it serves only with TLS or [`GrpcConfig::insecure`]. See
/// [`check`](Self::check).
#[derive(Debug)]
pub struct GrpcServer {
    listener: Listener,
    local_addr: SocketAddr,
    tls: Option<Tls>,
    calls_max: NonZeroU32,
    is_exempt: fn(&str) -> bool,
}

/// An error from [`GrpcServer::bind`] or [`GrpcServer::check`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BindError {
    /// The port is in use.
    #[error("cannot listen on {address}: the port is in use; stop what uses it, or choose another port")]
    Occupied {
        /// The requested address.
        address: String,
    },
    /// The address is not local, does not resolve, or is not permitted.
    #[error("cannot listen on {address}: {error}; it should be host:port with an address of this machine")]
    Refused {
        /// The requested address.
        address: String,
        /// The operating system's error.
        error: io::Error,
    },
    /// The server would accept plaintext on an address that other machines can reach.
    #[error(
        "other machines can reach {address}, and without TLS any of them can act as a node: require TLS with \
         `GrpcServer::with_tls`, listen on 127.0.0.1, or set `GrpcConfig::insecure` if the network is trusted"
    )]
    Plaintext {
        /// The bound address.
        address: SocketAddr,
    },
}

/// The largest HTTP/2 frame that is accepted. Each frame costs a system call or two on both sides, so the
/// HTTP/2 default of 16 KiB needs a quarter more CPU time for large requests.
const FRAME_BYTES_MAX: u32 = 256 << 10;

/// How many calls on one connection may be cancelled before the server accepts them. More close the
/// connection. HTTP/2 libraries allow 20, as a defence against rapid reset attacks. That is too few here:
/// while a node is paused, many callers on a shared connection may time out, and closing it would also fail
/// the callers that still wait. Each cancelled call takes a few hundred bytes.
const PENDING_RESETS_MAX: usize = 10_000;

/// The default for [`GrpcServer::with_calls_per_connection_max`]. hyper's 200 would let a client's long-lived
/// streams, such as watches, block its other calls.
const CALLS_MAX: NonZeroU32 = NonZeroU32::new(10_000).unwrap();

/// How many streams the server resets for protocol errors before it closes the connection
/// (RUSTSEC-2024-0003). The count never falls, and includes data that was in flight when its call was
/// rejected. hyper's 1024 would be reached by one burst of rejected calls.
const LOCAL_RESETS_MAX: usize = 10_000;

impl GrpcServer {
    /// Binds to `host:port`. Port 0 picks a free port, which [`local_addr`](Self::local_addr) returns.
    ///
    /// # Errors
    ///
    /// See [`BindError`].
    pub async fn bind(address: impl AsRef<str>) -> Result<Self, BindError> {
        let address = address.as_ref();
        let failed = |error: io::Error| match error.kind() {
            io::ErrorKind::AddrInUse => BindError::Occupied { address: address.to_owned() },
            _ => BindError::Refused { address: address.to_owned(), error },
        };
        let listener = Listener::bind(address).compat().await.map_err(failed)?;
        let local_addr = listener.local_addr().map_err(failed)?;
        Ok(Self { listener, local_addr, tls: None, calls_max: CALLS_MAX, is_exempt: |_| false })
    }

    /// Requires mutual TLS from both peers and clients.
    #[cfg(feature = "tls")]
    pub fn with_tls(self, tls: Tls) -> Self {
        Self { tls: Some(tls), ..self }
    }

    /// Limits the concurrent calls on one connection; the default is 10,000. A client delays further calls
    /// until one ends, so keep the limit above the number of its long-lived streams. Peers use a connection
    /// for each stream.
    #[must_use]
    pub fn with_calls_per_connection_max(self, calls_max: NonZeroU32) -> Self {
        Self { calls_max, ..self }
    }

    /// Exempts calls from [`client_connections_max`](GrpcConfig::client_connections_max), so that probes and
    /// admin calls work at the limit. `is_exempt` gets a path, such as `/shop.v1.Admin/Status`.
    ///
    /// A connection that makes only such calls takes no client slot, and may be closed between them when the
    /// port is full. Beyond 16 of them in flight, a call counts like any other.
    #[must_use]
    pub fn with_exempt_calls(self, is_exempt: fn(&str) -> bool) -> Self {
        Self { is_exempt, ..self }
    }

    /// The bound address.
    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// Checks that the server may serve with `config`. [`serve`](Self::serve) panics where this fails, so
    /// call it first if the address comes from an operator.
    ///
    /// # Errors
    ///
    /// [`BindError::Plaintext`], unless the address is loopback, TLS is required, or `config` is
    /// [`insecure`](GrpcConfig::insecure).
    pub fn check(&self, config: &GrpcConfig) -> Result<(), BindError> {
        let requires_tls = self.tls.as_ref().is_some_and(Tls::is_required);
        if requires_tls || config.insecure || self.local_addr.ip().to_canonical().is_loopback() {
            return Ok(());
        }
        Err(BindError::Plaintext { address: self.local_addr })
    }

    /// Serves `service` and the application's services in a task on the current tokio runtime. With `None`,
    /// only peers may connect.
    ///
    /// # Panics
    ///
    /// Before it accepts a connection, if [`check`](Self::check) fails with the configuration of `service`.
    #[track_caller]
    pub fn serve<C: TypeConfig, K: EntryCodec<C>>(
        self,
        service: GrpcService<C, K>,
        for_clients: Option<Services>,
    ) -> Serving {
        let (config, rejections, closing) = (service.config().clone(), service.rejections(), service.clone());
        self.serve_any(
            config,
            AnyService(Box::new(service)),
            for_clients,
            rejections,
            Box::new(move || closing.close()),
        )
    }

    #[track_caller]
    fn serve_any(
        self,
        mut config: GrpcConfig,
        service: AnyService,
        for_clients: Option<Services>,
        rejections: Arc<Rejections>,
        close: Box<dyn Fn() + Send + Sync>,
    ) -> Serving {
        if for_clients.is_none() {
            config.client_connections_max = 0;
        }
        let server = RaftServer::new(service).max_decoding_message_size(config.message_bytes_max_usize());
        let router = Router {
            peers: Services::default().with(server),
            clients: for_clients,
            is_exempt: self.is_exempt,
        };
        self.start(&config, router, rejections, close)
    }

    /// Serves only the application's services, with the limits of `config`, in a task on the current tokio
    /// runtime. Use it to give clients a separate port.
    ///
    /// # Panics
    ///
    /// Before it accepts a connection, if [`check`](Self::check) fails.
    #[track_caller]
    pub fn serve_clients(self, config: &GrpcConfig, services: Services) -> Serving {
        let router =
            Router { peers: Services::default(), clients: Some(services), is_exempt: self.is_exempt };
        self.start(config, router, Arc::default(), Box::new(|| {}))
    }

    #[track_caller]
    fn start(
        self,
        config: &GrpcConfig,
        router: Router,
        rejections: Arc<Rejections>,
        close: Box<dyn Fn() + Send + Sync>,
    ) -> Serving {
        if let Err(error) = self.check(config) {
            panic!("{error}");
        }
        let window = config.stream_window_u32();
        let mut builder = Server::builder();
        if let Some(tls) = &self.tls {
            // Asks callers to reconnect, and so to present renewed certificates. Calls in flight continue.
            builder = builder.max_connection_age(tls.age_max() * 3 / 4);
        }
        let server = builder
            .initial_stream_window_size(window)
            // Application calls may share a connection, and one that is not being read must not block the
            // others.
            .initial_connection_window_size(window + window.min(4 << 20))
            .max_frame_size(FRAME_BYTES_MAX)
            // Unless these two are set, tonic overrides hyper's defaults with no limit.
            .max_concurrent_streams(self.calls_max.get())
            .http2_max_local_error_reset_streams(Some(LOCAL_RESETS_MAX))
            .http2_max_pending_accept_reset_streams(Some(PENDING_RESETS_MAX))
            .http2_keepalive_interval(Some(config.keepalive_interval()))
            .http2_keepalive_timeout(Some(PING_TIMEOUT));
        let (stop, stopped) = oneshot::channel::<()>();
        let incoming = incoming(self.listener, Admission::new(config, self.tls, rejections));
        let task = with_tokio(Handle::current).spawn(async move {
            let signal = async move {
                // Dropping the sender is the signal.
                let _stop = stopped.await;
            };
            if let Err(error) = server.serve_with_incoming_shutdown(router, incoming, signal).await {
                tracing::error!("the server stopped: {}", ErrorChain(&error));
            }
        });
        Serving {
            local_addr: self.local_addr,
            grace: Duration::from_millis(config.shutdown_grace_ms),
            close,
            stop: Some(stop),
            task,
        }
    }
}

/// The stream of accepted and admitted connections.
fn incoming(listener: Listener, admission: Admission) -> impl Stream<Item = io::Result<Connection>> + Send {
    stream::unfold((listener, admission), |(listener, mut admission)| async move {
        loop {
            let admitted = match listener.accept().await {
                Ok((stream, _)) => admission.admit(stream).await,
                Err(error) => Err(error),
            };
            match admitted {
                Ok(connection) => return Some((Ok(connection), (listener, admission))),
                Err(error) => {
                    // The usual cause is too many open files, so an immediate retry would fail too.
                    tracing::warn!("a connection could not be accepted: {error}");
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            }
        }
    })
}

/// A running server. It holds the node's handle, which keeps the node alive.
///
/// Dropping it stops the server without waiting for calls in flight, or for the port to close. To bind the
/// port again, await [`shutdown`](Self::shutdown).
#[must_use = "the server stops when this is dropped"]
pub struct Serving {
    local_addr: SocketAddr,
    grace: Duration,
    close: Box<dyn Fn() + Send + Sync>,
    stop: Option<oneshot::Sender<()>>,
    task: JoinHandle<()>,
}

impl Serving {
    /// The bound address.
    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// Closes the port, ends peer calls and drops the node's handle. Waits up to `shutdown_grace_ms` for
    /// application calls; any that remain continue in the background.
    pub async fn shutdown(mut self) {
        self.begin_shutdown();
        let stopped = async { tokio::time::timeout(self.grace, &mut self.task).await };
        if stopped.compat().await.is_err() {
            tracing::warn!("calls were still in flight {} ms after the shutdown", self.grace.as_millis());
        }
    }

    fn begin_shutdown(&mut self) {
        (self.close)();
        drop(self.stop.take());
    }
}

impl Drop for Serving {
    fn drop(&mut self) {
        self.begin_shutdown();
    }
}

impl fmt::Debug for Serving {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Serving").field("local_addr", &self.local_addr).finish_non_exhaustive()
    }
}
