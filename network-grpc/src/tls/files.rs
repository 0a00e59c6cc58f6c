//! Loads and reloads the certificate, key and CA files.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use openconsensus::ConfigError;
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use tokio_rustls::rustls::server::NoServerSessionStorage;
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{ClientConfig, Error, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::chain::Side;
use super::identity::{Identity, private_key};
use super::trust::Trust;
use super::{Subject, TlsConfig, names};

/// Enough for a CRL with a million entries. A wrong path may name a database, or a device without an end.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// Why a [`Tls`](super::Tls) cannot be created.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// A setting is out of range.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The cluster name is not valid in a certificate. Rename the cluster.
    #[error("{0}")]
    Name(String),
    /// A file cannot be read. Correct its path or its permissions.
    #[error("cannot read {}: {error}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        error: io::Error,
    },
    /// A file has invalid content.
    #[error("{}: {reason}", path.display())]
    Content {
        /// The file.
        path: PathBuf,
        /// The cause, with the line if it is known.
        reason: String,
    },
}

/// The contents of the files, and the TLS configurations built from them.
pub(super) struct Loaded {
    cert: Vec<u8>,
    key: Vec<u8>,
    ca: Vec<u8>,
    pub(super) identity: Identity,
    pub(super) trust: Arc<Trust>,
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
}

impl Loaded {
    pub(super) fn read(config: &TlsConfig) -> Result<Self, TlsError> {
        Self::parse(config, read(&config.cert)?, read(&config.key)?, read(&config.ca)?)
    }

    fn parse(config: &TlsConfig, cert: Vec<u8>, key: Vec<u8>, ca: Vec<u8>) -> Result<Self, TlsError> {
        let identity = Identity::parse(&cert).map_err(|reason| content(&config.cert, reason))?;
        let private_key = private_key(&key).map_err(|reason| content(&config.key, reason))?;
        let trust = Trust::parse(&ca, &provider()).map_err(|reason| content(&config.ca, reason))?;
        let trust = Arc::new(trust);
        let (client, server) = configs(identity.chain(), private_key, trust.clone()).map_err(|error| {
            content(&config.cert, format!("cannot be used with the key in {}: {error}", config.key.display()))
        })?;
        Ok(Self { cert, key, ca, identity, trust, client: Arc::new(client), server: Arc::new(server) })
    }

    /// Rereads the files. Also returns a warning if the previous version of one stays in use.
    ///
    /// Fails if the CA file may hold a revocation that cannot be read.
    pub(super) fn reload(
        self: &Arc<Self>,
        config: &TlsConfig,
    ) -> Result<(Arc<Self>, Option<TlsError>), TlsError> {
        // The CA file comes first and alone, so that a half-renewed certificate does not delay a revocation.
        let (loaded, warning) = match read_bounded(&config.ca) {
            Ok(ca) if ca == self.ca => (self.clone(), None),
            Ok(ca) if ca.is_empty() => (self.clone(), Some(content(&config.ca, "the file is empty"))),
            Ok(ca) => (Arc::new(Self::parse(config, self.cert.clone(), self.key.clone(), ca)?), None),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                (self.clone(), Some(content(&config.ca, error)))
            }
            Err(error) => return Err(TlsError::Read { path: config.ca.clone(), error }),
        };
        Ok(match loaded.reload_identity(config) {
            Ok(renewed) => (renewed, warning),
            Err(error) => (loaded, Some(error)),
        })
    }

    fn reload_identity(self: &Arc<Self>, config: &TlsConfig) -> Result<Arc<Self>, TlsError> {
        let (cert, key) = (read(&config.cert)?, read(&config.key)?);
        if cert == self.cert && key == self.key {
            return Ok(self.clone());
        }
        let new = Self::parse(config, cert, key, self.ca.clone())?;
        let checked = new.identity.check_replaces(&self.identity, &self.trust, &config.cluster);
        checked.map(|()| Arc::new(new)).map_err(|reason| content(&config.cert, reason))
    }

    /// Whether the local certificate is valid for `subject` on each of `sides`, which must not be empty.
    pub(super) fn check_own(
        &self,
        config: &TlsConfig,
        subject: Subject<'_>,
        sides: &[Side],
    ) -> Result<(), TlsError> {
        names::check_certificate(&self.identity.leaf.der, subject, &config.cluster)
            .and_then(|()| sides.iter().try_for_each(|side| self.identity.check(&self.trust, *side)))
            .map_err(|reason| content(&config.cert, reason))?;
        if self.trust.verify(&self.identity.chain(), sides[0], UnixTime::now()).is_err() {
            tracing::warn!(
                "{} was issued by a CA that is not in {}; peers with the same CA file will reject it",
                config.cert.display(),
                config.ca.display()
            );
        }
        Ok(())
    }

    pub(super) fn connector(&self) -> TlsConnector {
        self.client.clone().into()
    }

    pub(super) fn acceptor(&self) -> TlsAcceptor {
        self.server.clone().into()
    }
}

/// Session resumption is off, because a resumed session skips certificate verification.
fn configs(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    trust: Arc<Trust>,
) -> Result<(ClientConfig, ServerConfig), Error> {
    // rustls calls every custom verifier dangerous. This one only adds checks to those of rustls.
    let mut client = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(trust.clone())
        .with_client_auth_cert(chain.clone(), key.clone_key())?;
    client.alpn_protocols = vec![b"h2".to_vec()];
    client.resumption = Resumption::disabled();

    let mut server = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(trust)
        .with_single_cert(chain, key)?;
    server.alpn_protocols = vec![b"h2".to_vec()];
    server.session_storage = Arc::new(NoServerSessionStorage {});
    server.send_tls13_tickets = 0;
    Ok((client, server))
}

/// The process's default provider, or else ring, which needs only a C compiler to build. ring has no
/// post-quantum key exchange, so an application that needs one installs `aws-lc-rs` as the default.
#[allow(deprecated, reason = "deprecated only for its lack of post-quantum key exchange")]
pub(super) fn provider() -> Arc<CryptoProvider> {
    CryptoProvider::get_default().cloned().unwrap_or_else(|| Arc::new(ring::default_provider()))
}

fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    read_bounded(path).map_err(|error| TlsError::Read { path: path.to_owned(), error })
}

fn read_bounded(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if FILE_BYTES_MAX < File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 {
        let reason = format!("a TLS file may have at most {} MiB; check the path", FILE_BYTES_MAX >> 20);
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, reason));
    }
    Ok(bytes)
}

fn content(path: &Path, reason: impl ToString) -> TlsError {
    TlsError::Content { path: path.to_owned(), reason: reason.to_string() }
}
