//! `TlsStatus`: expiry and validity of the local certificate, for metrics and health checks.

use std::time::{Duration, SystemTime};

use super::Tls;
use super::chain::Side;

/// The state of the certificate in use, from [`Tls::status`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TlsStatus {
    /// When the certificate expires.
    pub certificate_expires: SystemTime,
    /// When the first CA certificate of its chain expires. `None` if no file contains its issuer.
    pub ca_expires: Option<SystemTime>,
    /// Why new connections fail: the certificate or its CA is expired or revoked, for example, or the CA file
    /// is invalid. A node with this error is not ready.
    pub error: Option<String>,
    /// Why a changed file was rejected. Its previous version stays in use, but only in memory: fix the file
    /// before a restart.
    pub reload_error: Option<String>,
}

impl Tls {
    /// Reloads the files, and verifies the local certificate as a peer would.
    #[doc(alias("expiry", "not_after"))]
    pub async fn status(&self) -> TlsStatus {
        let ca_error = self.loaded().await.err().map(|error| error.to_string());
        let (loaded, load_error) = {
            let state = self.state();
            (state.loaded.clone(), state.load_error.clone())
        };
        let (identity, trust) = (&loaded.identity, &loaded.trust);
        let time = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        // The certificate may be meant for one side only.
        let checked = identity
            .check(trust, Side::Client)
            .or_else(|error| identity.check(trust, Side::Server).or(Err(error)));
        TlsStatus {
            certificate_expires: time(identity.leaf.not_after),
            ca_expires: trust.cas.expiry(&identity.leaf, &identity.intermediates).map(time),
            reload_error: load_error.filter(|_| ca_error.is_none()),
            error: ca_error
                .or(checked.err().map(|reason| format!("{}: {reason}", self.config().cert.display()))),
        }
    }
}
