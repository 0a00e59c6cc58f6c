//! The checks of a certificate chain that OpenSSL makes and rustls omits.
//!
//! rustls trusts the key of every certificate in the CA file, even of one that is expired, revoked or no CA,
//! and it ignores key usage. These checks run after those of rustls, so they can only reject more.

use std::cell::Cell;
use std::sync::Arc;

use tokio_rustls::rustls::crypto::WebPkiSupportedAlgorithms;
use tokio_rustls::rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use tokio_rustls::rustls::{CertificateError, OtherError};
use webpki::{CertRevocationList, EndEntityCert, KeyUsage, VerifiedPath};

use super::certificate::{CRL_SIGN, Certificate, DIGITAL_SIGNATURE};

/// The side of a connection that presents a certificate.
#[derive(Clone, Copy, Debug)]
pub(super) enum Side {
    Server,
    Client,
}

/// A defect of a chain. The text continues "the certificate".
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Defect(&'static str);

fn defect(text: &'static str) -> CertificateError {
    CertificateError::Other(OtherError(Arc::new(Defect(text))))
}

const CA_EXPIRED: &str = "was issued by a CA whose certificate has expired";
const CA_NOT_YET_VALID: &str = "was issued by a CA whose certificate is not valid yet; check the clocks";

/// The content of the CA file.
#[derive(Debug)]
pub(super) struct CaSet {
    /// The certificates that are self-signed, or whose issuer is not in the file, in the order of `anchors`.
    roots: Vec<Certificate>,
    anchors: Vec<TrustAnchor<'static>>,
    intermediates: Vec<Certificate>,
    crls: Vec<CertRevocationList<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl CaSet {
    /// `anchors` has one element for each of `certificates`.
    pub(super) fn new(
        certificates: &[Certificate],
        anchors: &[TrustAnchor<'static>],
        crls: Vec<CertRevocationList<'static>>,
        algorithms: WebPkiSupportedAlgorithms,
    ) -> Self {
        let mut this =
            Self { roots: Vec::new(), anchors: Vec::new(), intermediates: Vec::new(), crls, algorithms };
        for (ca, anchor) in certificates.iter().zip(anchors) {
            if ca.names_as_issuer(ca) || !certificates.iter().any(|other| ca.names_as_issuer(other)) {
                this.roots.push(ca.clone());
                this.anchors.push(anchor.clone());
            } else {
                this.intermediates.push(ca.clone());
            }
        }
        this
    }

    /// Searches for a path to a root that passes every check.
    pub(super) fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        presented: &[CertificateDer<'_>],
        side: Side,
        now: UnixTime,
    ) -> Result<(), CertificateError> {
        let leaf = EndEntityCert::try_from(leaf).map_err(|_| CertificateError::BadEncoding)?;
        let mut intermediates: Vec<_> = self.intermediates.iter().map(|ca| ca.der.clone()).collect();
        intermediates.extend(presented.iter().map(|der| der.clone().into_owned()));
        let usage = match side {
            Side::Server => KeyUsage::server_auth(),
            Side::Client => KeyUsage::client_auth(),
        };
        let rejection = Cell::new(None);
        let check = |path: &VerifiedPath<'_>| {
            self.check_path(path, usage, now.as_secs()).map_err(|error| {
                // Keep the first error. Later candidate paths are detours, and their errors would mislead.
                rejection.set(rejection.take().or(Some(error)));
                webpki::Error::UnknownIssuer
            })
        };
        let verified = leaf.verify_for_usage(
            self.algorithms.all,
            &self.anchors,
            &intermediates,
            now,
            usage,
            None,
            Some(&check),
        );
        verified.map(drop).map_err(|error| {
            rejection.take().unwrap_or_else(|| match error {
                webpki::Error::CertExpired { .. } => defect(CA_EXPIRED),
                webpki::Error::CertNotValidYet { .. } => defect(CA_NOT_YET_VALID),
                error => CertificateError::Other(OtherError(Arc::new(error))),
            })
        })
    }

    fn check_path(&self, path: &VerifiedPath<'_>, usage: KeyUsage, now: u64) -> Result<(), CertificateError> {
        let parse = |der| Certificate::parse(&der).map_err(|_| CertificateError::BadEncoding);
        let leaf = parse(path.end_entity().der())?;
        let intermediates: Vec<_> =
            path.intermediate_certificates().map(|ca| parse(ca.der())).collect::<Result<_, _>>()?;
        // Compare by address, because a renewed root has an equal anchor.
        let at = self.anchors.iter().position(|anchor| std::ptr::eq(anchor, path.anchor()));
        let root = &self.roots[at.ok_or(CertificateError::UnknownIssuer)?];
        if intermediates.iter().chain([&leaf, root]).any(|certificate| self.is_revoked(certificate)) {
            return Err(CertificateError::Revoked);
        }
        let require = |holds: bool, text| holds.ok_or_else(|| defect(text));
        require(leaf.allows(DIGITAL_SIGNATURE), "lacks the key usage digitalSignature")?;
        if leaf.der == root.der {
            // A self-signed certificate that the file lists.
            return Ok(());
        }
        let (purpose, mut below) = (usage.oid_values().map(|part| part as u64).collect(), 0);
        for ca in intermediates.iter().chain([root]) {
            let extensions = &ca.extensions;
            require(now <= ca.not_after, CA_EXPIRED)?;
            require(ca.not_before <= now, CA_NOT_YET_VALID)?;
            require(ca.is_ca(), "has an issuer that lacks CA:TRUE or the key usage keyCertSign")?;
            require(
                extensions.path_length_max.is_none_or(|max| below <= max),
                "has a longer chain than its CA allows",
            )?;
            require(
                extensions.purposes.as_ref().is_none_or(|purposes| purposes.contains(&purpose)),
                "was issued by a CA whose extended key usage forbids this use",
            )?;
            require(
                !extensions.has_unknown_critical,
                "was issued by a CA with an unknown critical extension",
            )?;
            require(
                ca.allows(CRL_SIGN) || self.crls.iter().all(|crl| crl.issuer() != ca.subject),
                "was issued by a CA that has a CRL but lacks the key usage cRLSign",
            )?;
            below += u64::from(ca.issuer != ca.subject);
        }
        Ok(())
    }

    /// The CA file is trusted, so a CRL counts whatever its scope, and even if its issuer's certificate is
    /// absent.
    fn is_revoked(&self, certificate: &Certificate) -> bool {
        let mut crls = self.crls.iter().filter(|crl| crl.issuer() == certificate.issuer);
        crls.any(|crl| !matches!(crl.find_serial(&certificate.serial), Ok(None)))
    }

    /// When the first CA above `leaf` expires, taking the latest renewal of each. `None` if its issuer is
    /// unknown.
    pub(super) fn expiry(&self, leaf: &Certificate, presented: &[Certificate]) -> Option<u64> {
        let intermediates = presented.iter().filter(|ca| !ca.names_as_issuer(ca)).chain(&self.intermediates);
        let all: Vec<_> = intermediates.chain(&self.roots).collect();
        let issuer = |of: &Certificate| {
            all.iter().copied().filter(|ca| of.names_as_issuer(ca)).max_by_key(|ca| ca.not_after)
        };
        std::iter::successors(issuer(leaf), |ca| issuer(ca)).take(all.len()).map(|ca| ca.not_after).min()
    }
}
