//! Classifies and explains certificate and handshake errors.

use std::io;

use tokio_rustls::rustls::{AlertDescription, CertificateError as CertError, Error};

use super::chain::Defect;
use super::{Tls, TlsConfig};
use crate::connection::connector::Untrusted;

/// Why a certificate is rejected. The text continues "the certificate".
pub(super) fn defect(error: &Error) -> String {
    let Error::InvalidCertificate(error) = error else { return format!("cannot be verified: {error}") };
    match error {
        CertError::UnknownIssuer | CertError::BadSignature => {
            "was issued by a CA that is not in the CA file, or lacks its intermediate certificates".into()
        }
        CertError::Expired | CertError::ExpiredContext { .. } => "has expired".into(),
        CertError::NotValidYet | CertError::NotValidYetContext { .. } => "is not valid yet; check the clocks".into(),
        CertError::Revoked => "has been revoked".into(),
        CertError::UnsupportedSignatureAlgorithmContext { .. } | CertError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "has an unsupported signature algorithm; its CAs must use ECDSA P-256 or P-384 (not P-521), Ed25519 or RSA, \
             with SHA-256 or SHA-384".into()
        }
        CertError::Other(other) if other.0.is::<Defect>() => other.0.to_string(),
        error => format!("is rejected: {error}"),
    }
}

/// Whether a handshake failed because either side rejected the other's certificate.
pub(super) fn is_rejection(error: &io::Error) -> bool {
    is_rejected_locally(error) || matches!(reason(error), Some(Error::AlertReceived(_)))
}

/// Whether this side rejected the remote certificate, or received none.
pub(super) fn is_rejected_locally(error: &io::Error) -> bool {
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
    /// Rewrites a handshake error to say which certificate was rejected, and why.
    pub(super) fn explain(&self, error: &io::Error) -> io::Error {
        let TlsConfig { cert, ca, .. } = self.config();
        let rejected =
            |reason: &str| format!("the peer rejects the certificate in {}: {reason}", cert.display());
        let text = match reason(error) {
            // `BadSignature` results from a CA with the same name but another key.
            Some(Error::InvalidCertificate(CertError::UnknownIssuer | CertError::BadSignature)) => {
                format!("the peer's certificate was issued by a CA that is not in {}", ca.display())
            }
            Some(error @ Error::InvalidCertificate(_)) => format!("the peer's certificate {}", defect(error)),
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
                rejected("unknown CA")
            }
            Some(Error::AlertReceived(AlertDescription::CertificateExpired)) => {
                rejected("it has expired, or is not valid yet")
            }
            Some(Error::AlertReceived(AlertDescription::CertificateUnknown)) => {
                rejected("its chain is invalid, for example because the CA has expired; see the peer's log")
            }
            Some(Error::AlertReceived(AlertDescription::CertificateRevoked)) => {
                rejected("it has been revoked")
            }
            Some(Error::AlertReceived(alert)) => rejected(&format!("{alert:?}")),
            Some(_) | None => {
                return io::Error::new(
                    error.kind(),
                    format!("the TLS handshake failed; check that the peer uses TLS, and its log: {error}"),
                );
            }
        };
        Untrusted(text).into()
    }
}
