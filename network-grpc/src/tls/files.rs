//! Loads and reloads the certificate, key and CA files, and explains handshake errors.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use openconsensus::ConfigError;
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::NoServerSessionStorage;
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{AlertDescription, CertificateError, ClientConfig, Error, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::sections::{self, CERTIFICATE};
use super::trust::Trust;
use super::{Subject, Tls, TlsConfig, names};

/// Why a [`Tls`] cannot be created.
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
        /// Which file.
        path: PathBuf,
        /// The error of the operating system.
        error: io::Error,
    },
    /// A file has invalid content.
    #[error("{}: {reason}", path.display())]
    Content {
        /// Which file.
        path: PathBuf,
        /// The cause, with the line if it is known.
        reason: String,
    },
}

/// The files as they were read, and what was made of them.
pub(super) struct Loaded {
    cert: Vec<u8>,
    key: Vec<u8>,
    ca: Vec<u8>,
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
}

impl Loaded {
    pub(super) fn read(config: &TlsConfig) -> Result<Self, TlsError> {
        Self::parse(config, read(&config.cert)?, read(&config.key)?, read(&config.ca)?)
    }

    fn parse(config: &TlsConfig, cert: Vec<u8>, key: Vec<u8>, ca: Vec<u8>) -> Result<Self, TlsError> {
        let chain = certificates(&cert).map_err(|reason| content(&config.cert, reason))?;
        let private_key = private_key(&key).map_err(|reason| content(&config.key, reason))?;
        let trust = Trust::parse(&ca, &provider()).map_err(|reason| content(&config.ca, reason))?;
        let (client, server) = configs(chain, private_key, Arc::new(trust)).map_err(|error| {
            content(&config.cert, format!("cannot be used with the key in {}: {error}", config.key.display()))
        })?;
        Ok(Self { cert, key, ca, client: Arc::new(client), server: Arc::new(server) })
    }

    /// Rereads the files. Also returns a warning if the previous version of one stays in use.
    ///
    /// Fails if the CA file may hold a revocation that cannot be read.
    pub(super) fn reload(
        self: &Arc<Self>,
        config: &TlsConfig,
    ) -> Result<(Arc<Self>, Option<TlsError>), TlsError> {
        // The CA file comes first and alone, so that a half-renewed certificate does not delay a revocation.
        let (loaded, warning) = match fs::read(&config.ca) {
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
        Self::parse(config, cert, key, self.ca.clone()).map(Arc::new)
    }

    /// Whether the certificate of this side names `subject`.
    pub(super) fn check_own(&self, config: &TlsConfig, subject: Subject<'_>) -> Result<(), TlsError> {
        // The first one is that of this side, the others are authorities.
        let chain = certificates(&self.cert).map_err(|reason| content(&config.cert, reason))?;
        names::check_certificate(&chain[0], subject, &config.cluster)
            .map_err(|reason| content(&config.cert, reason))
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
    // rustls calls every custom verifier dangerous. This one only combines those of rustls.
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

/// What the application has chosen for its process, or ring, which is there on every machine with a C compiler. It has no
/// key exchange that withstands quantum computers: an application that wants one installs `aws-lc-rs`.
#[allow(deprecated, reason = "it is deprecated for the lack of that alone")]
fn provider() -> Arc<CryptoProvider> {
    CryptoProvider::get_default().cloned().unwrap_or_else(|| Arc::new(ring::default_provider()))
}

fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    fs::read(path).map_err(|error| TlsError::Read { path: path.to_owned(), error })
}

fn certificates(file: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let mut sections = sections::split(file)?;
    sections.retain(|section| section.label == CERTIFICATE);
    if sections.is_empty() {
        return Err("no certificate found".into());
    }
    sections.iter().map(|section| section.decode()).collect()
}

fn private_key(file: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    const LABELS: [&str; 3] = ["PRIVATE KEY", "RSA PRIVATE KEY", "EC PRIVATE KEY"];
    let key = sections::split(file)?.into_iter().find(|section| LABELS.contains(&section.label.as_str()));
    key.ok_or("no unencrypted private key in PEM format found")?.decode()
}

fn content(path: &Path, reason: impl ToString) -> TlsError {
    TlsError::Content { path: path.to_owned(), reason: reason.to_string() }
}

/// Whether a handshake failed because one side does not accept the certificate of the other.
pub(super) fn is_refusal(error: &io::Error) -> bool {
    is_refused_here(error) || matches!(reason(error), Some(Error::AlertReceived(_)))
}

/// Whether it is this side that does not accept the certificate of the other, or has got none.
pub(super) fn is_refused_here(error: &io::Error) -> bool {
    matches!(
        reason(error),
        Some(
            Error::InvalidCertificate(_)
                | Error::InvalidCertRevocationList(_)
                | Error::NoCertificatesPresented
        )
    )
}

fn reason(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

impl Tls {
    /// A failed handshake in words that say which certificate is refused, and why.
    pub(super) fn explain(&self, error: &io::Error) -> io::Error {
        use CertificateError as Wrong;
        let TlsConfig { cert, ca, .. } = self.config();
        let refused =
            |reason: &str| format!("the peer rejects the certificate in {}: {reason}", cert.display());
        let text = match reason(error) {
            // The second is what an authority of the same name but with another key looks like.
            Some(Error::InvalidCertificate(Wrong::UnknownIssuer | Wrong::BadSignature)) => {
                format!("the peer's certificate was issued by a CA that is not in {}", ca.display())
            }
            Some(Error::InvalidCertificate(Wrong::Expired | Wrong::ExpiredContext { .. })) => {
                "the peer's certificate has expired".into()
            }
            Some(Error::InvalidCertificate(Wrong::Revoked)) => {
                "the peer's certificate has been revoked".into()
            }
            Some(Error::InvalidCertificate(error)) => format!("the peer's certificate is rejected: {error}"),
            Some(Error::InvalidCertRevocationList(error)) => format!(
                "a CRL in {} cannot be verified ({error:?}): replace it, and give each CA its own subject name",
                ca.display()
            ),
            Some(Error::NoCertificatesPresented) => {
                format!(
                    "the peer sent no certificate: it needs one from a CA in {}, and its key",
                    ca.display()
                )
            }
            Some(Error::AlertReceived(AlertDescription::UnknownCA | AlertDescription::DecryptError)) => {
                refused("unknown CA")
            }
            Some(Error::AlertReceived(AlertDescription::CertificateExpired)) => refused("it has expired"),
            Some(Error::AlertReceived(AlertDescription::CertificateRevoked)) => {
                refused("it has been revoked")
            }
            Some(Error::AlertReceived(alert)) => refused(&format!("{alert:?}")),
            Some(_) | None => {
                return io::Error::new(
                    error.kind(),
                    format!("the TLS handshake failed; check that the peer uses TLS, and its log: {error}"),
                );
            }
        };
        io::Error::new(io::ErrorKind::PermissionDenied, text)
    }
}
