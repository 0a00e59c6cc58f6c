//! Verifies certificates against the CAs and CRLs of the CA file.

use std::sync::Arc;

use tokio_rustls::rustls::client::WebPkiServerVerifier;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::{CertificateDer, CertificateRevocationListDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::server::{VerifierBuilderError, WebPkiClientVerifier};
use tokio_rustls::rustls::{DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme};

use super::sections::{self, CERTIFICATE, CRL};

/// Accepts a certificate chain that leads to a CA and that no CRL revokes.
///
/// webpki consults only the first CRL of an issuer, so each CRL has its own verifier and all of them must accept.
#[derive(Debug)]
pub(super) struct Trust {
    without_crl: Verifiers,
    per_crl: Vec<Verifiers>,
}

#[derive(Debug)]
struct Verifiers {
    servers: Arc<WebPkiServerVerifier>,
    clients: Arc<dyn ClientCertVerifier>,
}

impl Trust {
    pub(super) fn parse(file: &[u8], provider: &Arc<CryptoProvider>) -> Result<Self, String> {
        let (mut roots, mut crls) = (RootCertStore::empty(), Vec::new());
        for section in sections::split(file)? {
            match section.label.as_str() {
                CERTIFICATE => {
                    let added = roots.add(section.decode()?);
                    added.map_err(|error| section.error(format!("invalid CA certificate: {error}")))?;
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
        let per_crl = crls.iter().map(|section| {
            Verifiers::new(&roots, Some(section.decode()?), provider).map_err(|error| {
                section.error(format!(
                    "invalid CRL; expected a complete version 2 CRL with a CRL number: {error}"
                ))
            })
        });
        Ok(Self { without_crl, per_crl: per_crl.collect::<Result<_, _>>()? })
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
        self.per_crl.iter().try_fold(verify(&self.without_crl)?, |_, with| verify(with))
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
        self.per_crl.iter().try_fold(verify(&self.without_crl)?, |_, with| verify(with))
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
