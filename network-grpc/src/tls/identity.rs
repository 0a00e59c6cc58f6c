//! The local certificate and key: parsing, validity, and whether a new pair may replace them.

use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use tokio_rustls::rustls::{CertificateError, Error};
use webpki::EndEntityCert;

use super::certificate::Certificate;
use super::chain::Side;
use super::explain::defect;
use super::files::provider;
use super::sections::{self, CERTIFICATE};
use super::trust::Trust;

/// A certificate and its intermediate CAs.
pub(super) struct Identity {
    pub(super) leaf: Certificate,
    pub(super) intermediates: Vec<Certificate>,
}

impl Identity {
    pub(super) fn parse(file: &[u8]) -> Result<Self, String> {
        let sections = sections::split(file)?.into_iter().filter(|section| section.label == CERTIFICATE);
        let mut chain = sections.map(|section| {
            Certificate::parse(&section.decode()?).map_err(|_| section.error("invalid X.509 certificate"))
        });
        let leaf = chain.next().ok_or("no certificate found")??;
        EndEntityCert::try_from(&leaf.der).map_err(|error| {
            format!(
                "unsupported certificate ({error}); expected X.509 version 3 with subject alternative names"
            )
        })?;
        Ok(Self { leaf, intermediates: chain.collect::<Result<_, _>>()? })
    }

    pub(super) fn chain(&self) -> Vec<CertificateDer<'static>> {
        [&self.leaf]
            .into_iter()
            .chain(&self.intermediates)
            .map(|certificate| certificate.der.clone())
            .collect()
    }

    /// Fails if peers will reject it. An unknown issuer passes, because their CA files may differ from the
    /// local one.
    pub(super) fn check(&self, trust: &Trust, side: Side) -> Result<(), String> {
        match trust.verify(&self.chain(), side, UnixTime::now()) {
            Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => Ok(()),
            verified => verified.map_err(|error| format!("the certificate {}", defect(&error))),
        }
    }

    /// Fails if `self` cannot do everything that `old` can do now.
    pub(super) fn check_replaces(&self, old: &Self, trust: &Trust, cluster: &str) -> Result<(), String> {
        let [old_leaf, new_leaf] =
            [old, self].map(|it| EndEntityCert::try_from(&it.leaf.der).map_err(|error| error.to_string()));
        let (old_leaf, new_leaf) = (old_leaf?, new_leaf?);
        let suffix = format!(".{cluster}.openconsensus");
        for name in old_leaf.valid_dns_names().filter(|name| name.to_ascii_lowercase().ends_with(&suffix)) {
            if name.try_into().is_ok_and(|name| new_leaf.verify_is_valid_for_subject_name(&name).is_err()) {
                return Err(format!(
                    "the certificate lacks the name {name}, which the one in use has; a change of identity needs a restart"
                ));
            }
        }
        for side in [Side::Server, Side::Client] {
            let verify = |identity: &Self| trust.verify(&identity.chain(), side, UnixTime::now());
            if verify(old).is_ok() {
                verify(self).map_err(|error| format!("the certificate {}", defect(&error)))?;
            } else if old.check(trust, side).is_ok() {
                self.check(trust, side)?;
            }
        }
        Ok(())
    }
}

pub(super) fn private_key(file: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    const LABELS: [&str; 3] = ["PRIVATE KEY", "RSA PRIVATE KEY", "EC PRIVATE KEY"];
    let sections = sections::split(file)?;
    let plain =
        sections.iter().find(|section| LABELS.contains(&section.label.as_str()) && !section.is_encrypted());
    let Some(section) = plain else {
        return Err(match sections.iter().find(|section| section.is_encrypted()) {
            Some(key) => {
                key.error("the private key is encrypted; decrypt it with `openssl pkey -in FILE -out NEW`")
            }
            None => "no unencrypted private key in PEM format found".into(),
        });
    };
    let key: PrivateKeyDer<'static> = section.decode()?;
    provider().key_provider.load_private_key(key.clone_key()).map_err(|_| {
        section.error(
            "unsupported or corrupt private key; use ECDSA P-256 or P-384 (not P-521), Ed25519, or RSA of 2048 to 4096 bits",
        )
    })?;
    Ok(key)
}
