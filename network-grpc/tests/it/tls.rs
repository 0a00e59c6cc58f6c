//! Mutual TLS: which peers are accepted, and what happens when certificates change.

mod age;
mod chains;
mod clients;
mod dialer;
mod renewal;
mod revocation;
mod roles;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{assert_matches, fs};

use bytes::Bytes;
use futures::stream;
use openconsensus::{PostcardCodec, RaftNetwork, snapshot_stream};
use openconsensus_harness::Proxy;
use openconsensus_network_grpc::{
    GrpcConfig, GrpcNetwork, GrpcServer, PeerErrorKind, Subject, Tls, TlsConfig, TlsError,
};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType, IsCa,
    KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, SerialNumber, date_time_ymd,
};
use tempfile::TempDir;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use crate::common::*;

/// The cluster name in valid certificates.
const CLUSTER: &str = "test";

fn ca_params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

/// A test CA.
struct TestCa(CertifiedIssuer<'static, KeyPair>);

impl TestCa {
    fn new() -> Self {
        Self::named("root CA")
    }

    fn named(name: &str) -> Self {
        Self(CertifiedIssuer::self_signed(ca_params(name), KeyPair::generate().unwrap()).unwrap())
    }

    /// The CA certificate, for a CA file.
    fn pem(&self) -> String {
        self.0.pem()
    }

    /// A certificate and key for node `id`. The serial number is the id.
    fn node(&self, cluster: &str, id: u64) -> (String, String) {
        self.sign(cluster, id, |_| {})
    }

    fn sign(&self, cluster: &str, id: u64, customize: impl Fn(&mut CertificateParams)) -> (String, String) {
        let id_text = id.to_string();
        let names =
            [Subject::Node(&id_text), Subject::AnyNode].map(|subject| subject.dns_name(cluster).unwrap());
        let mut params = CertificateParams::new(names).unwrap();
        params.serial_number = Some(SerialNumber::from(id));
        customize(&mut params);
        let key = KeyPair::generate().unwrap();
        (params.signed_by(&key, &self.0).unwrap().pem(), key.serialize_pem())
    }

    /// A CRL that revokes the certificate of node `id`.
    fn revoke(&self, id: u64) -> String {
        let revoked = RevokedCertParams {
            serial_number: SerialNumber::from(id),
            revocation_time: date_time_ymd(2025, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let params = CertificateRevocationListParams {
            this_update: date_time_ymd(2025, 1, 1),
            next_update: date_time_ymd(2100, 1, 1),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: vec![revoked],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        params.signed_by(&self.0).unwrap().pem().unwrap()
    }
}

/// The certificate, key and CA files of one node.
struct Files(TempDir);

impl Files {
    fn new((cert, key): (String, String), ca: &str) -> Self {
        let files = Self(tempfile::tempdir().unwrap());
        files.write("cert.pem", &cert);
        files.write("key.pem", &key);
        files.write("ca.pem", ca);
        files
    }

    /// Replaces a file atomically.
    fn write(&self, name: &str, text: &str) {
        let new = self.path("new");
        fs::write(&new, text).unwrap();
        fs::rename(new, self.path(name)).unwrap();
    }

    fn path(&self, name: &str) -> PathBuf {
        let directory: &Path = self.0.path();
        directory.join(name)
    }

    fn config(&self, cluster: &str) -> TlsConfig {
        TlsConfig::new(cluster, self.path("cert.pem"), self.path("key.pem"), self.path("ca.pem"))
    }

    fn tls(&self, cluster: &str) -> Tls {
        Tls::new(self.config(cluster)).unwrap()
    }

    /// TLS with the shortest allowed connection age.
    fn short_lived_tls(&self) -> Tls {
        Tls::new(TlsConfig { connection_age_ms_max: 1000, ..self.config(CLUSTER) }).unwrap()
    }
}

async fn start(id: u64, tls: &Tls) -> Node {
    let server = GrpcServer::bind("127.0.0.1:0").await.unwrap().with_tls(tls.clone());
    let address = server.local_addr().to_string();
    // On a busy machine, handshakes and draining a replaced connection can be slow.
    let config = GrpcConfig { connect_timeout_ms: 20_000, ..config() };
    let network = GrpcNetwork::<Blob, PostcardCodec>::with_connector(config, tls.clone(), id).unwrap();
    let recorder = Recorder::default();
    let serving = server.serve(network.service(recorder.clone()), None);
    Node { id, address, network, recorder, serving }
}

/// Sends from `from` to node 2 until it is rejected, and returns the reason.
async fn rejection(from: &Node, to: &Node) -> String {
    let error = || from.network.last_error(2);
    from.heartbeat_until(2, &to.address, "a rejection", || error().is_some()).await;
    let error = error().unwrap();
    assert_eq!(error.kind, PeerErrorKind::Refused, "{error}");
    assert!(to.recorder.received().urgent.is_empty(), "a message was delivered despite the rejection");
    error.text
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_with_valid_certificates_communicate() {
    let issuer = TestCa::new();
    let files = [1, 2].map(|id| Files::new(issuer.node(CLUSTER, id), &issuer.pem()));
    let (one, two) = (start(1, &files[0].tls(CLUSTER)).await, start(2, &files[1].tls(CLUSTER)).await);
    one.send(&two, vec![heartbeat(1), append(1, 100_000)]);
    two.send(&one, vec![heartbeat(2)]);
    two.recorder.until("both lanes", |received| received.urgent.len() + received.bulk.len() == 2).await;
    one.recorder.until("the reverse direction", |received| received.urgent.contains_key(&2)).await;
    let data = snapshot_stream(stream::iter([Ok(Bytes::from(vec![7; 3 << 20]))]));
    let sent = one.network.send_snapshot(2, &two.address, install_snapshot(1, None), data).await;
    assert_eq!(sent.unwrap().installed, Some(50));
}

/// Without authentication, any process that reaches the port could impersonate a node.
#[tokio::test(flavor = "multi_thread")]
async fn unauthenticated_peer_is_rejected_with_reason() {
    let (issuer, other, same_name) = (TestCa::new(), TestCa::named("other"), TestCa::new());
    let with = |other: &TestCa| issuer.pem() + &other.pem();
    let files = Files::new(issuer.node(CLUSTER, 2), &issuer.pem());
    let two = start(2, &files.tls(CLUSTER)).await;

    let without = Node::start(1).await;
    let text = rejection(&without, &two).await;
    assert!(text.contains("this node speaks only TLS"), "{text}");
    let recorded = two.network.refused_calls().last.expect("a recent rejection").text;
    assert!(recorded.contains("this node speaks only TLS"), "{recorded}");

    let past = |params: &mut CertificateParams| params.not_after = date_time_ymd(2020, 1, 1);
    for (certificate, ca, reason) in [
        (other.node(CLUSTER, 1), other.pem(), "the peer's certificate was issued by a CA that is not in"),
        (
            same_name.node(CLUSTER, 1),
            same_name.pem(),
            "the peer's certificate was issued by a CA that is not in",
        ),
        (other.node(CLUSTER, 1), with(&other), "unknown CA"),
        (same_name.node(CLUSTER, 1), with(&same_name), "unknown CA"),
        (issuer.sign(CLUSTER, 1, past), issuer.pem(), "it has expired"),
        (issuer.node(CLUSTER, 4), issuer.pem(), "not valid for name \"node-1.test.openconsensus\""),
        (issuer.node("bills", 1), issuer.pem(), "not valid for name \"node-1.test.openconsensus\""),
    ] {
        let files = Files::new(certificate, &ca);
        let one = start(1, &files.tls(CLUSTER)).await;
        let text = rejection(&one, &two).await;
        assert!(text.contains(reason), "{reason:?} is not in: {text}");
    }
}

/// The reason must name the missing certificate, and be visible in `refused_calls` as well as in the log.
#[tokio::test(flavor = "multi_thread")]
async fn missing_client_certificate_is_reported_on_both_sides() {
    let issuer = TestCa::new();
    let files = Files::new(issuer.node(CLUSTER, 2), &issuer.pem());
    let two = start(2, &files.tls(CLUSTER)).await;
    let mut roots = RootCertStore::empty();
    roots.add(issuer.0.der().clone()).unwrap();
    #[allow(deprecated, reason = "any crypto provider will do")]
    let mut client = ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
    client.alpn_protocols = vec![b"h2".to_vec()];

    let name = Subject::Node("2").dns_name(CLUSTER).unwrap().try_into().unwrap();
    let stream = TcpStream::connect(&two.address).await.unwrap();
    let mut stream = TlsConnector::from(Arc::new(client)).connect(name, stream).await.unwrap();
    let client_error = stream.read_u8().await.unwrap_err().to_string();
    assert!(client_error.contains("CertificateRequired"), "{client_error}");
    eventually("the rejection to be recorded", || two.network.refused_calls().count == 1).await;
    let recorded = two.network.refused_calls().last.expect("a recent rejection").text;
    assert!(recorded.contains("the peer sent no certificate: it needs one from a CA in"), "{recorded}");
}

/// The address of node 2 leads to another node. The TLS handshake must detect that before any request is
/// sent.
#[tokio::test(flavor = "multi_thread")]
async fn wrong_node_fails_tls_handshake() {
    let issuer = TestCa::new();
    let files = Files::new(issuer.node(CLUSTER, 1), &issuer.pem());
    let one = start(1, &files.tls(CLUSTER)).await;
    for (cluster, id) in [(CLUSTER, 3), ("bills", 2)] {
        let files = Files::new(issuer.node(cluster, id), &issuer.pem());
        let wrong = start(id, &files.tls(cluster)).await;
        let error = || one.network.last_error(2).map_or_default(|error| error.text);
        let expected = format!("only valid for DnsName(\"node-{id}.{cluster}.openconsensus\")");
        one.heartbeat_until(2, &wrong.address, "a rejection", || error().contains(&expected)).await;
        assert!(wrong.recorder.received().urgent.is_empty());
    }
}

/// Rotates all certificates to a new CA, file by file, while messages flow. The sender replaces its
/// connections twice a second. The receiver keeps the default age, because on a busy machine the sender may
/// be late.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run"]
async fn ca_rotation_loses_no_message() {
    let (old, new) = (TestCa::new(), TestCa::new());
    let files = [1, 2].map(|id| Files::new(old.node(CLUSTER, id), &old.pem()));
    let (one, two) = (start(1, &files[0].short_lived_tls()).await, start(2, &files[1].tls(CLUSTER)).await);
    let tunnel = Proxy::to(&two.address).await.unwrap();
    let send = |round| one.network.send(2, Some(&tunnel.address), vec![heartbeat(round)]);
    let mut sent = 0;
    let mut stage = async |what: &str| {
        // The next connection may have read the previous files. The third is dialled after the second has
        // replaced it.
        let (attempts, deadline) = (tunnel.attempts() + 3, tokio::time::Instant::now() + DEADLINE);
        while tunnel.attempts() < attempts {
            assert!(tokio::time::Instant::now() < deadline, "no new connections with {what}");
            sent += 1;
            send(sent);
            tokio::time::sleep(Duration::from_millis(2)).await; // paces the heartbeats
        }
        two.recorder.until(what, |received| received.urgent[&1].last() == Some(&sent)).await;
    };
    send(0);
    two.recorder.until("a first message", |received| received.urgent.contains_key(&1)).await;
    stage("the old CA").await;
    files.iter().for_each(|files| files.write("ca.pem", &(old.pem() + &new.pem())));
    stage("both CAs").await;
    for (files, id) in files.iter().zip([1, 2]) {
        let (cert, key) = new.node(CLUSTER, id);
        // Until the key is written too, the two files do not match.
        files.write("cert.pem", &cert);
        stage("a certificate without its key").await;
        files.write("key.pem", &key);
    }
    stage("new certificates").await;
    files.iter().for_each(|files| files.write("ca.pem", &new.pem()));
    stage("the new CA").await;
    let received = &two.recorder.received().urgent[&1];
    assert!(
        received.iter().copied().eq(0..=sent),
        "{} of {sent} messages arrived, or they are out of order",
        received.len()
    );
    assert_eq!(one.network.last_error(2), None);
}

/// The holder of a stolen certificate will not replace its open connections, so the server must close them.
#[tokio::test(flavor = "multi_thread")]
async fn revocation_closes_open_connection() {
    let issuer = TestCa::new();
    let files = [1, 2].map(|id| Files::new(issuer.node(CLUSTER, id), &issuer.pem()));
    let (one, two) = (start(1, &files[0].tls(CLUSTER)).await, start(2, &files[1].short_lived_tls()).await);
    let has_arrived = || two.recorder.received().urgent.contains_key(&1);
    one.heartbeat_until(2, &two.address, "a first message", has_arrived).await;
    files[1].write("ca.pem", &(issuer.pem() + &issuer.revoke(1)));
    let reason = || one.network.last_error(2).map_or_default(|error| error.text);
    let is_rejected = || reason().contains("it has been revoked");
    one.heartbeat_until(2, &two.address, "the end of the connection", is_rejected).await;
    assert!(!one.network.peers()[&2].urgent_connected);
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_outlasts_connection_age() {
    let issuer = TestCa::new();
    let files = [1, 2].map(|id| Files::new(issuer.node(CLUSTER, id), &issuer.pem()));
    let (one, two) =
        (start(1, &files[0].short_lived_tls()).await, start(2, &files[1].short_lived_tls()).await);
    let data = snapshot_stream(stream::unfold(0, |chunk| async move {
        tokio::time::sleep(Duration::from_millis(250)).await; // paces the chunks
        (chunk < 8).then(|| (Ok(Bytes::from_static(b"slow")), chunk + 1))
    }));
    let sent = one.network.send_snapshot(2, &two.address, install_snapshot(1, None), data).await;
    assert_eq!(sent.unwrap().installed, Some(50));
}

/// While a running cluster migrates to TLS, nodes with optional TLS must exchange messages with plaintext
/// nodes.
#[tokio::test(flavor = "multi_thread")]
async fn optional_tls_interoperates_with_plaintext_and_strict_nodes() {
    let issuer = TestCa::new();
    let files = [1, 2].map(|id| Files::new(issuer.node(CLUSTER, id), &issuer.pem()));
    let optional = Tls::new(TlsConfig { optional: true, ..files[0].config(CLUSTER) }).unwrap();
    let one = start(1, &optional).await;
    let (strict, plain) = (start(2, &files[1].tls(CLUSTER)).await, Node::start(3).await);
    for other in [&strict, &plain] {
        one.send(other, vec![heartbeat(1)]);
        other.send(&one, vec![heartbeat(1)]);
        other.recorder.until("a message", |received| received.urgent.contains_key(&1)).await;
        one.recorder.until("a response", |received| received.urgent.contains_key(&other.id)).await;
    }
}

#[test]
fn error_names_unusable_file() {
    let issuer = TestCa::new();
    let ((cert, key), (_, wrong_key)) = (issuer.node(CLUSTER, 1), issuer.node(CLUSTER, 1));
    let ca = issuer.pem();
    let files = Files::new((cert.clone(), key.clone()), &ca);
    assert!(Tls::new(files.config(CLUSTER)).is_ok());
    for (name, wrong, reason) in [
        ("cert.pem", "", "no certificate found"),
        ("key.pem", cert.as_str(), "no unencrypted private key"),
        ("key.pem", wrong_key.as_str(), "cannot be used with the key"),
        ("ca.pem", key.as_str(), "no certificate found"),
    ] {
        let files = Files::new((cert.clone(), key.clone()), &ca);
        files.write(name, wrong);
        let error = Tls::new(files.config(CLUSTER)).unwrap_err().to_string();
        assert!(error.contains(name) && error.contains(reason), "{reason}: {error}");
    }
    let missing = TlsConfig { ca: "/nowhere/ca.pem".into(), ..files.config(CLUSTER) };
    assert_matches!(Tls::new(missing), Err(TlsError::Read { .. }));
    assert_matches!(Tls::new(files.config("Test")), Err(TlsError::Name(_)));
    let invalid_age = TlsConfig { connection_age_ms_max: 10, ..files.config(CLUSTER) };
    assert_matches!(Tls::new(invalid_age), Err(TlsError::Config(_)));
}
