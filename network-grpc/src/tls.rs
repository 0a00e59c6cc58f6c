//! `Tls`: mutual TLS between nodes, and between nodes and their clients.
//!
//! rustls checks the issuer, validity period and revocation on both sides. The connecting side also checks
//! the node's name in the handshake. The accepting side learns the caller's id later, so [`Credentials`]
//! checks it at the start of each call.

mod accept;
mod certificate;
mod chain;
mod explain;
mod files;
mod identity;
mod names;
mod sections;
mod status;
mod trust;

use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use futures::FutureExt;
use openconsensus::ConfigError;
use tokio::io::AsyncBufReadExt;
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tonic::transport::{Channel, Endpoint};

use crate::connection::connector::{ByteStream, Connector, open_channel};
use crate::connection::dns::TcpConnector;
use crate::connection::guarded::Guarded;
use chain::Side;
use files::Loaded;

pub(crate) use accept::{Credentials, Transport, accept};
pub use certificate::CertificateSummary;
pub use files::TlsError;
pub use names::{Subject, admin_dns_name};
pub use status::TlsStatus;

/// An open connection is closed if rereading the files for its verification takes longer.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(30);

/// The files and settings of mutual TLS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsConfig {
    /// The cluster name, as in [`GrpcConfig`](crate::GrpcConfig). It is part of the names in certificates, so
    /// only lowercase ASCII letters, digits and hyphens are allowed.
    pub cluster: String,
    /// A PEM file with the certificate of this node or client, followed by any intermediate certificates.
    pub cert: PathBuf,
    /// A PEM file with the unencrypted private key of that certificate.
    pub key: PathBuf,
    /// A file with the trusted CA certificates and any certificate revocation lists (CRLs), in PEM or DER, in
    /// any order. Explanatory text is ignored; truncated or unrecognised encoded content is an error.
    pub ca: PathBuf,
    /// Whether to accept plaintext connections, and to fall back to plaintext for nodes without TLS. Such
    /// connections are not authenticated: use this only while migrating a running cluster to TLS. Beyond
    /// loopback, it needs [`GrpcConfig::insecure`](crate::GrpcConfig::insecure). Default `false`.
    pub optional: bool,
    /// The interval at which the certificates of open connections are verified again, and so the longest
    /// delay of a revocation or an expiry. Connections are also replaced within it where possible, but no
    /// call is cut while the certificates are valid. 1000 to 2,592,000,000; default 600,000 (ten minutes).
    pub connection_age_ms_max: u64,
}

impl TlsConfig {
    /// The defaults, for a cluster and its files.
    pub fn new(
        cluster: impl Into<String>,
        cert: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
        ca: impl Into<PathBuf>,
    ) -> Self {
        Self {
            cluster: cluster.into(),
            cert: cert.into(),
            key: key.into(),
            ca: ca.into(),
            optional: false,
            connection_age_ms_max: 600_000,
        }
    }

    fn validate(&self) -> Result<(), ConfigError> {
        if (1000..=2_592_000_000).contains(&self.connection_age_ms_max) {
            return Ok(());
        }
        Err(ConfigError {
            name: "connection_age_ms_max",
            value: self.connection_age_ms_max,
            reason: "it bounds both the reconnection rate and how long a revoked certificate stays usable",
            allowed: "1000 to 2592000000".into(),
        })
    }
}

/// Mutual TLS for a [`GrpcServer`](crate::GrpcServer), for a [`GrpcNetwork`](crate::GrpcNetwork) (as its
/// [`Connector`]) and for clients. Cheap to clone.
///
/// Certificates identify their owners by [`Subject`], not by host name or address.
///
/// # Reloading
///
/// The files are reread for each new connection. Open connections are verified against them every
/// [`TlsConfig::connection_age_ms_max`]. [`status`](Self::status) reports expiry and the problems below.
///
/// | problem | effect | log level |
/// | --- | --- | --- |
/// | the certificate or key is unusable, or they do not match | the previous pair stays in use | warning |
/// | the new certificate lacks a name of the previous one, or fails a verification that the previous one passes | the same | warning |
/// | the CA file is missing or empty | its previous content stays in use | warning |
/// | the CA file is invalid or unreadable, so it may hide a revocation | every verification fails until it is fixed | error |
///
/// # Chains
///
/// Every CA of a chain must be within its validity period, unrevoked and allowed to sign, including those in
/// the CA file. An intermediate CA there is trusted by itself only if its issuer is absent.
///
/// # Revocation
///
/// Append the CRL to [`TlsConfig::ca`]. A certificate is rejected if any CRL in the file, even an expired
/// one, lists it or its intermediate CA. Each CRL adds a chain verification to every handshake, so remove
/// superseded ones. CRLs are matched to CAs by subject name, so CAs with CRLs need distinct names.
#[doc(alias("mTLS", "CRL", "revocation"))]
#[derive(Clone)]
pub struct Tls {
    shared: Arc<Shared>,
    /// Not in `shared`, so that setting it cannot weaken the checks of an existing clone.
    has_shared_node_identity: bool,
}

struct Shared {
    config: TlsConfig,
    tcp: TcpConnector,
    state: Mutex<State>,
}

struct State {
    loaded: Arc<Loaded>,
    /// Why the current files cannot be used. Kept so that each error is logged only once.
    load_error: Option<String>,
}

impl Tls {
    /// Reads the files. Connections need a tokio runtime.
    ///
    /// # Errors
    ///
    /// See [`TlsError`].
    pub fn new(config: TlsConfig) -> Result<Self, TlsError> {
        config.validate()?;
        names::check_label("cluster", &config.cluster).map_err(TlsError::Name)?;
        let loaded = Arc::new(Loaded::read(&config)?);
        let state = Mutex::new(State { loaded, load_error: None });
        let shared = Arc::new(Shared { config, tcp: TcpConnector::default(), state });
        Ok(Self { shared, has_shared_node_identity: false })
    }

    /// Requires only [`Subject::AnyNode`] of peers, in both directions, instead of the name with their id.
    /// Use it where ids are generated after the certificates are issued.
    ///
    /// The holder of any node's certificate can then act as any node of the cluster. The gRPC handshake and
    /// the store ids still detect a wrong node at an address, and the certificate of a client or admin is
    /// still rejected.
    ///
    /// The setting applies to the returned value and its clones. Earlier clones share the loaded files and
    /// the [`status`](Self::status) with it, but stay strict, so call this before you pass the value to the
    /// server and the network.
    #[must_use]
    pub fn with_shared_node_identity(self) -> Self {
        Self { has_shared_node_identity: true, ..self }
    }

    /// Whether [`with_shared_node_identity`](Self::with_shared_node_identity) applies to this value.
    pub fn has_shared_node_identity(&self) -> bool {
        self.has_shared_node_identity
    }

    /// The configuration.
    pub fn config(&self) -> &TlsConfig {
        &self.shared.config
    }

    /// Checks that the local certificate names `subject`, and that neither it nor its CA is expired or
    /// revoked. Call it at start-up: otherwise the node starts, and its peers reject every call. An issuer
    /// that the CA file lacks only logs a warning, because the peers may have other CA files.
    ///
    /// The [admin name](admin_dns_name) passes for [`Subject::Client`]. With a shared node identity, both
    /// node subjects check what peers then require: the name of [`Subject::AnyNode`], for server and client
    /// authentication.
    ///
    /// # Errors
    ///
    /// [`TlsError::Content`], with the reason.
    pub fn check_own(&self, subject: Subject<'_>) -> Result<(), TlsError> {
        const BOTH: &[Side] = &[Side::Server, Side::Client];
        let (subject, sides): (_, &[Side]) = match subject {
            Subject::Node(id) => (self.peer_subject(id), BOTH),
            Subject::AnyNode if self.has_shared_node_identity => (subject, BOTH),
            Subject::AnyNode => (subject, &[Side::Server]),
            Subject::Client => (subject, &[Side::Client]),
        };
        let loaded = self.state().loaded.clone();
        loaded.check_own(self.config(), subject, sides)
    }

    /// Connects a client of the application's own services to the node at `endpoint`, whose scheme must be
    /// `http`. The channel reconnects automatically.
    ///
    /// [`Dialer`](crate::Dialer) adds a keepalive that tolerates slow links.
    ///
    /// # Errors
    ///
    /// The node is unreachable, or one side rejects the other's certificate.
    pub async fn connect_client(&self, endpoint: &Endpoint) -> Result<Channel, tonic::transport::Error> {
        let (tls, uri) = (self.clone(), endpoint.uri().clone());
        let dial = move || {
            let (tls, uri) = (tls.clone(), uri.clone());
            async move {
                let address = uri.authority().map_or("", |authority| authority.as_str());
                tls.connect_to(Subject::AnyNode, address).await
            }
            .boxed()
        };
        open_channel(endpoint.clone(), Box::new(dial)).await
    }

    pub(crate) fn is_required(&self) -> bool {
        !self.config().optional
    }

    pub(crate) fn age_max(&self) -> Duration {
        Duration::from_millis(self.config().connection_age_ms_max)
    }

    /// What the certificate of node `id` must name.
    fn peer_subject<'a>(&self, id: &'a str) -> Subject<'a> {
        if self.has_shared_node_identity { Subject::AnyNode } else { Subject::Node(id) }
    }

    /// Reloads the files, and returns the configuration for a new connection.
    async fn loaded(&self) -> io::Result<Arc<Loaded>> {
        let tls = self.clone();
        // A slow disk must not block other connections.
        tokio::task::spawn_blocking(move || tls.reload()).await?.map_err(io::Error::other)
    }

    fn reload(&self) -> Result<Arc<Loaded>, TlsError> {
        let before = self.state().loaded.clone();
        let reloaded = before.reload(self.config());
        let load_error =
            reloaded.as_ref().map_or_else(Some, |(_, warning)| warning.as_ref()).map(TlsError::to_string);
        let mut state = self.state();
        match &load_error {
            _ if load_error == state.load_error => {}
            Some(text) if reloaded.is_err() => {
                tracing::error!("new TLS connections fail until the CA file is fixed: {text}");
            }
            Some(text) => tracing::warn!("cannot reload a TLS file, keeping its previous version: {text}"),
            None => tracing::info!("the TLS files are valid again"),
        }
        state.load_error = load_error;
        let (loaded, _) = reloaded?;
        if !Arc::ptr_eq(&loaded, &before) {
            tracing::info!("reloaded the TLS files: new connections use them");
            state.loaded = loaded.clone();
        }
        Ok(loaded)
    }

    fn state(&self) -> std::sync::MutexGuard<'_, State> {
        // Each field is replaced by one assignment, so the state is consistent even if the lock is poisoned.
        self.shared.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Verifies the peer of an open connection periodically, and resolves with the reason when that fails.
    async fn invalidated(&self, chain: &OnceLock<Vec<CertificateDer<'static>>>, side: Side) -> String {
        loop {
            tokio::time::sleep(self.age_max()).await;
            let Some(chain) = chain.get() else { continue };
            let loaded = match tokio::time::timeout(RELOAD_TIMEOUT, self.loaded()).await {
                Ok(Ok(loaded)) => loaded,
                Ok(Err(error)) => return error.to_string(),
                Err(_) => return "reading the TLS files timed out".into(),
            };
            if let Err(error) = loaded.trust.verify(chain, side, UnixTime::now()) {
                return format!("the peer's certificate {}", explain::defect(&error));
            }
        }
    }

    pub(crate) async fn connect_to(
        &self,
        subject: Subject<'_>,
        address: &str,
    ) -> io::Result<Box<dyn ByteStream>> {
        let name = subject.dns_name(&self.config().cluster).map_err(io::Error::other)?;
        let name = ServerName::try_from(name).map_err(io::Error::other)?;
        match self.open(name, address).await {
            Ok(stream) => {
                let chain =
                    OnceLock::from(stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec());
                let tls = self.clone();
                Ok(Box::new(Guarded::new(stream, (), |_| async move {
                    tls.invalidated(&chain, Side::Server).await
                })))
            }
            Err(OpenError::Handshake(error)) if self.config().optional && !explain::is_rejection(&error) => {
                tracing::debug!("{address} does not speak TLS yet: {error}");
                Ok(Box::new(self.shared.tcp.open(address).await?))
            }
            Err(OpenError::Handshake(error)) => Err(self.explain(&error)),
            Err(OpenError::Unreachable(error)) => Err(error),
        }
    }

    async fn open(
        &self,
        name: ServerName<'static>,
        address: &str,
    ) -> Result<TlsStream<TcpStream>, OpenError> {
        let loaded = self.loaded().await.map_err(OpenError::Unreachable)?;
        let stream = self.shared.tcp.open(address).await.map_err(OpenError::Unreachable)?;
        let mut stream = loaded.connector().connect(name, stream).await.map_err(OpenError::Handshake)?;
        // In TLS 1.3 the server verifies the client's certificate after the client has finished its
        // handshake. An HTTP/2 server sends first, so its first bytes show that it accepted the certificate.
        // Waiting for them reports a rejection before any request is sent.
        let first = stream.fill_buf().await.map_err(OpenError::Handshake)?;
        if first.is_empty() {
            return Err(OpenError::Handshake(io::ErrorKind::UnexpectedEof.into()));
        }
        Ok(stream)
    }
}

enum OpenError {
    Unreachable(io::Error),
    /// The TCP connection opened, but the remote end does not use TLS or a certificate was rejected.
    Handshake(io::Error),
}

#[async_trait]
impl Connector for Tls {
    async fn connect(&self, id: &str, address: &str) -> io::Result<Box<dyn ByteStream>> {
        self.connect_to(self.peer_subject(id), address).await
    }

    fn connection_age_max(&self) -> Option<Duration> {
        Some(self.age_max())
    }

    fn revalidates(&self) -> bool {
        true
    }
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls")
            .field("config", self.config())
            .field("has_shared_node_identity", &self.has_shared_node_identity)
            .finish_non_exhaustive()
    }
}
