//! Verifies certificates against the CAs and CRLs of the CA file.

use std::sync::Arc;

use tokio_rustls::rustls::client::WebPkiServerVerifier;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::{CertificateDer, CertificateRevocationListDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::server::{VerifierBuilderError, WebPkiClientVerifier};
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme,
};
use webpki::{EndEntityCert, OwnedCertRevocationList};

use super::certificate::Certificate;
use super::chain::{CaSet, Side};
use super::sections::{self, CERTIFICATE, CRL};

/// Accepts a certificate chain that leads to a CA and that no CRL revokes.
///
/// webpki consults only the first CRL of an issuer, so each CRL has its own verifier and all of them must
/// accept.
#[derive(Debug)]
pub(super) struct Trust {
    without_crl: Verifiers,
    per_crl: Vec<Verifiers>,
    pub(super) cas: CaSet,
}

#[derive(Debug)]
struct Verifiers {
    servers: Arc<WebPkiServerVerifier>,
    clients: Arc<dyn ClientCertVerifier>,
}

impl Trust {
    pub(super) fn parse(file: &[u8], provider: &Arc<CryptoProvider>) -> Result<Self, String> {
        let (mut roots, mut certificates, mut crls) = (RootCertStore::empty(), Vec::new(), Vec::new());
        for section in sections::split(file)? {
            match section.label.as_str() {
                CERTIFICATE => {
                    let added = roots.add(section.decode()?);
                    added.map_err(|error| section.error(format!("invalid CA certificate: {error}")))?;
                    let parsed = Certificate::parse(&section.decode()?);
                    certificates.push(parsed.map_err(|_| section.error("invalid CA certificate"))?);
                }
                CRL => crls.push(section),
                // These occur in combined files, and cannot hold a CRL.
                label if [" KEY", " PARAMETERS", " REQUEST"].iter().any(|end| label.ends_with(end)) => {}
                label => {
                    return Err(section
                        .error(format!("unsupported PEM label {label}; expected {CERTIFICATE} or {CRL}")));
                }
            }
        }
        if roots.is_empty() {
            return Err("no certificate found".into());
        }
        let roots = Arc::new(roots);
        let without_crl = Verifiers::new(&roots, None, provider).map_err(|error| error.to_string())?;
        let (mut per_crl, mut lists) = (Vec::new(), Vec::new());
        for section in crls {
            let invalid = |error: &dyn std::fmt::Display| {
                section.error(format!(
                    "invalid CRL; expected a complete version 2 CRL with a CRL number: {error}"
                ))
            };
            let der: CertificateRevocationListDer<'_> = section.decode()?;
            lists.push(OwnedCertRevocationList::from_der(&der).map_err(|error| invalid(&error))?.into());
            per_crl.push(Verifiers::new(&roots, Some(der), provider).map_err(|error| invalid(&error))?);
        }
        let cas = CaSet::new(&certificates, &roots.roots, lists, provider.signature_verification_algorithms);
        Ok(Self { without_crl, per_crl, cas })
    }

    /// Verifies a chain outside a handshake, for any name.
    pub(super) fn verify(
        &self,
        chain: &[CertificateDer<'_>],
        side: Side,
        now: UnixTime,
    ) -> Result<(), Error> {
        let (leaf, intermediates) = chain.split_first().ok_or(Error::NoCertificatesPresented)?;
        if let Side::Client = side {
            return self.verify_client_cert(leaf, intermediates, now).map(drop);
        }
        // rustls verifies a server only together with a name, so this takes one from the certificate.
        let parsed = EndEntityCert::try_from(leaf).map_err(|_| CertificateError::BadEncoding)?;
        let name = parsed.valid_dns_names().find_map(|name| name.replace('*', "node").try_into().ok());
        self.verify_server_cert(
            leaf,
            intermediates,
            &name.ok_or(CertificateError::NotValidForName)?,
            &[],
            now,
        )
        .map(drop)
    }
}

impl Verifiers {
    fn new(
        roots: &Arc<RootCertStore>,
        crl: Option<CertificateRevocationListDer<'static>>,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Self, VerifierBuilderError> {
        // A CA need not publish a CRL.
        let servers = WebPkiServerVerifier::builder_with_provider(roots.clone(), provider.clone())
            .with_crls(crl.clone())
            .allow_unknown_revocation_status()
            .build()?;
        let clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
            .with_crls(crl)
            .allow_unknown_revocation_status()
            .build()?;
        Ok(Self { servers, clients })
    }
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        cert: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verify = |with: &Verifiers| with.servers.verify_server_cert(cert, intermediates, name, ocsp, now);
        let verified = self.per_crl.iter().try_fold(verify(&self.without_crl)?, |_, with| verify(with))?;
        self.cas.verify(cert, intermediates, Side::Server, now)?;
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.without_crl.servers.verify_tls12_signature(message, cert, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.without_crl.servers.verify_tls13_signature(message, cert, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.without_crl.servers.supported_verify_schemes()
    }
}

impl ClientCertVerifier for Trust {
    fn verify_client_cert(
        &self,
        cert: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verify = |with: &Verifiers| with.clients.verify_client_cert(cert, intermediates, now);
        let verified = self.per_crl.iter().try_fold(verify(&self.without_crl)?, |_, with| verify(with))?;
        self.cas.verify(cert, intermediates, Side::Client, now)?;
        Ok(verified)
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.without_crl.clients.root_hint_subjects()
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.without_crl.clients.verify_tls12_signature(message, cert, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.without_crl.clients.verify_tls13_signature(message, cert, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.without_crl.clients.supported_verify_schemes()
    }
}
