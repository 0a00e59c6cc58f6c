//! Nodes that speak TLS: who is accepted, and what happens when certificates change.

mod age;
mod chains;
mod clients;
mod renewal;
mod revocation;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream;
use openconsensus::{RaftNetwork, snapshot_stream};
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

use crate::common::tunnel::{Shape, Tunnel};
use crate::common::*;

/// The cluster of all nodes that belong together.
const CLUSTER: &str = "test";

fn ca_params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

/// Signs certificates.
struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    fn new() -> Self {
        Self::named("authority")
    }

    fn named(name: &str) -> Self {
        Self(CertifiedIssuer::self_signed(ca_params(name), KeyPair::generate().unwrap()).unwrap())
    }

    /// What those have in their `ca` file who trust it.
    fn pem(&self) -> String {
        self.0.pem()
    }

    /// The certificate of node `id`, and its key. Its serial number is the id.
    fn node(&self, cluster: &str, id: u64) -> (String, String) {
        self.sign(cluster, id, |_| {})
    }

    fn sign(&self, cluster: &str, id: u64, spoil: impl Fn(&mut CertificateParams)) -> (String, String) {
        let id_text = id.to_string();
        let names =
            [Subject::Node(&id_text), Subject::AnyNode].map(|subject| subject.dns_name(cluster).unwrap());
        let mut params = CertificateParams::new(names).unwrap();
        params.serial_number = Some(SerialNumber::from(id));
        spoil(&mut params);
        let key = KeyPair::generate().unwrap();
        (params.signed_by(&key, &self.0).unwrap().pem(), key.serialize_pem())
    }

    /// A list that says that the certificate of node `id` is no longer good.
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

/// The files of one node.
struct Files(TempDir);

impl Files {
    fn new((cert, key): (String, String), ca: &str) -> Self {
        let files = Self(tempfile::tempdir().unwrap());
        files.write("cert.pem", &cert);
        files.write("key.pem", &key);
        files.write("ca.pem", ca);
        files
    }

    /// Replaces a file, as careful people do it: nobody finds half of it.
    fn write(&self, name: &str, text: &str) {
        let new = self.path("new");
        fs::write(&new, text).unwrap();
        fs::rename(new, self.path(name)).unwrap();
    }

    fn path(&self, name: &str) -> PathBuf {
        let folder: &Path = self.0.path();
        folder.join(name)
    }

    fn config(&self, cluster: &str) -> TlsConfig {
        TlsConfig::new(cluster, self.path("cert.pem"), self.path("key.pem"), self.path("ca.pem"))
    }

    fn tls(&self, cluster: &str) -> Tls {
        Tls::new(self.config(cluster)).unwrap()
    }

    /// As short-lived as connections can be.
    fn hasty_tls(&self) -> Tls {
        Tls::new(TlsConfig { connection_age_ms_max: 1000, ..self.config(CLUSTER) }).unwrap()
    }
}

async fn start(id: u64, tls: &Tls) -> Node {
    let server = GrpcServer::bind("127.0.0.1:0").await.unwrap().with_tls(tls.clone());
    let address = server.local_addr().to_string();
    // Handshakes take time on a busy machine, and the last messages of a connection that is replaced.
    let config = GrpcConfig { connect_timeout_ms: 20_000, ..config() };
    let network = GrpcNetwork::<Blob>::with_connector(config, tls.clone(), id).unwrap();
    let recorder = Recorder::default();
    let serving = server.serve(network.service(recorder.clone()), None);
    Node { id, address, network, recorder, serving }
}

/// What `from` is told when it wants to reach node 2.
async fn refusal(from: &Node, to: &Node) -> String {
    let error = || from.network.last_error(2);
    from.heartbeat_until(2, &to.address, "a refusal", || error().is_some()).await;
    let error = error().unwrap();
    assert_eq!(error.kind, PeerErrorKind::Refused, "{error}");
    assert!(to.recorder.heard().urgent.is_empty(), "it was listened to");
    error.text
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_with_certificates_of_their_cluster_hear_each_other() {
    let authority = Authority::new();
    let files = [1, 2].map(|id| Files::new(authority.node(CLUSTER, id), &authority.pem()));
    let (one, two) = (start(1, &files[0].tls(CLUSTER)).await, start(2, &files[1].tls(CLUSTER)).await);
    one.send(&two, vec![heartbeat(1), append(1, 100_000)]);
    two.send(&one, vec![heartbeat(2)]);
    two.recorder.until("both lanes", |heard| heard.urgent.len() + heard.bulk.len() == 2).await;
    one.recorder.until("the way back", |heard| heard.urgent.contains_key(&2)).await;
    let data = snapshot_stream(stream::iter([Ok(Bytes::from(vec![7; 3 << 20]))]));
    let sent = one.network.send_snapshot(2, &two.address, install_snapshot(1, None), data).await;
    assert_eq!(sent.unwrap().installed, Some(50));
}

/// Whoever reached the port of a node could speak for any other node.
#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_cannot_prove_who_it_is_is_refused_and_told_why() {
    let (authority, other, namesake) = (Authority::new(), Authority::named("other"), Authority::new());
    let with = |other: &Authority| authority.pem() + &other.pem();
    let files = Files::new(authority.node(CLUSTER, 2), &authority.pem());
    let two = start(2, &files.tls(CLUSTER)).await;

    let without = Node::start(1).await;
    let text = refusal(&without, &two).await;
    assert!(text.contains("this node speaks only TLS"), "{text}");
    let shown = two.network.refused_calls().last.expect("it was just now").text;
    assert!(shown.contains("this node speaks only TLS"), "{shown}");

    let past = |params: &mut CertificateParams| params.not_after = date_time_ymd(2020, 1, 1);
    for (certificate, ca, says) in [
        (other.node(CLUSTER, 1), other.pem(), "the peer's certificate was issued by a CA that is not in"),
        (
            namesake.node(CLUSTER, 1),
            namesake.pem(),
            "the peer's certificate was issued by a CA that is not in",
        ),
        (other.node(CLUSTER, 1), with(&other), "unknown CA"),
        (namesake.node(CLUSTER, 1), with(&namesake), "unknown CA"),
        (authority.sign(CLUSTER, 1, past), authority.pem(), "it has expired"),
        (authority.node(CLUSTER, 4), authority.pem(), "not valid for name \"node-1.test.openconsensus\""),
        (authority.node("bills", 1), authority.pem(), "not valid for name \"node-1.test.openconsensus\""),
    ] {
        let files = Files::new(certificate, &ca);
        let one = start(1, &files.tls(CLUSTER)).await;
        let text = refusal(&one, &two).await;
        assert!(text.contains(says), "{says:?} is not in: {text}");
    }
}

/// The log said that it did not speak TLS, and nobody but the log.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_shows_no_certificate_is_refused_and_both_sides_can_tell_why() {
    let authority = Authority::new();
    let files = Files::new(authority.node(CLUSTER, 2), &authority.pem());
    let two = start(2, &files.tls(CLUSTER)).await;
    let mut authorities = RootCertStore::empty();
    authorities.add(authority.0.der().clone()).unwrap();
    #[allow(deprecated, reason = "the rest of this test does not care which cryptography it is")]
    let mut client = ClientConfig::builder().with_root_certificates(authorities).with_no_client_auth();
    client.alpn_protocols = vec![b"h2".to_vec()];

    let name = Subject::Node("2").dns_name(CLUSTER).unwrap().try_into().unwrap();
    let stream = TcpStream::connect(&two.address).await.unwrap();
    let mut stream = TlsConnector::from(Arc::new(client)).connect(name, stream).await.unwrap();
    let told = stream.read_u8().await.unwrap_err().to_string();
    assert!(told.contains("CertificateRequired"), "{told}");
    eventually("the refusal to be shown", || two.network.refused_calls().count == 1).await;
    let shown = two.network.refused_calls().last.expect("it was just now").text;
    assert!(shown.contains("the peer sent no certificate: it needs one from a CA in"), "{shown}");
}

/// The address of node 2 led to another node. That was found out only by what it answered.
#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_node_at_the_right_address_fails_in_the_handshake() {
    let authority = Authority::new();
    let files = Files::new(authority.node(CLUSTER, 1), &authority.pem());
    let one = start(1, &files.tls(CLUSTER)).await;
    for (cluster, id) in [(CLUSTER, 3), ("bills", 2)] {
        let files = Files::new(authority.node(cluster, id), &authority.pem());
        let wrong = start(id, &files.tls(cluster)).await;
        let error = || one.network.last_error(2).map(|error| error.text).unwrap_or_default();
        let expected = format!("only valid for DnsName(\"node-{id}.{cluster}.openconsensus\")");
        one.heartbeat_until(2, &wrong.address, "a refusal", || error().contains(&expected)).await;
        assert!(wrong.recorder.heard().urgent.is_empty());
    }
}

/// All certificates of a cluster are replaced by those of another authority, file by file, while messages travel. The sender
/// replaces its connections twice a second here. The receiver closes none: on a busy machine it may be late.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run"]
async fn no_message_is_lost_while_the_authority_changes() {
    let (old, new) = (Authority::new(), Authority::new());
    let files = [1, 2].map(|id| Files::new(old.node(CLUSTER, id), &old.pem()));
    let (one, two) = (start(1, &files[0].hasty_tls()).await, start(2, &files[1].tls(CLUSTER)).await);
    let tunnel = Tunnel::to(&two.address, Shape::default()).await;
    let send = |round| one.network.send(2, Some(&tunnel.address), vec![heartbeat(round)]);
    let mut sent = 0;
    let mut stage = async |what: &str| {
        // The next connection may have read the previous files. The third is dialled after the second has replaced it.
        let (attempts, deadline) = (tunnel.attempts() + 3, tokio::time::Instant::now() + DEADLINE);
        while tunnel.attempts() < attempts {
            assert!(tokio::time::Instant::now() < deadline, "no new connections with {what}");
            sent += 1;
            send(sent);
            tokio::time::sleep(Duration::from_millis(2)).await; // paces the heartbeats
        }
        two.recorder.until(what, |heard| heard.urgent[&1].last() == Some(&sent)).await;
    };
    send(0);
    two.recorder.until("a first message", |heard| heard.urgent.contains_key(&1)).await;
    stage("the old authority").await;
    files.iter().for_each(|files| files.write("ca.pem", &(old.pem() + &new.pem())));
    stage("both authorities").await;
    for (files, id) in files.iter().zip([1, 2]) {
        let (cert, key) = new.node(CLUSTER, id);
        // For a moment they do not fit together.
        files.write("cert.pem", &cert);
        stage("a certificate without its key").await;
        files.write("key.pem", &key);
    }
    stage("new certificates").await;
    files.iter().for_each(|files| files.write("ca.pem", &new.pem()));
    stage("the new authority").await;
    let heard = &two.recorder.heard().urgent[&1];
    assert!(heard.iter().copied().eq(0..=sent), "of {sent} messages {} came, or not in order", heard.len());
    assert_eq!(one.network.last_error(2), None);
}

/// A certificate was stolen. Connections that it had opened would have gone on for as long as the process lives. The thief
/// does not replace them, so the node has to end them.
#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_certificate_is_good_for_no_longer_than_a_connection_may_live() {
    let authority = Authority::new();
    let files = [1, 2].map(|id| Files::new(authority.node(CLUSTER, id), &authority.pem()));
    let (one, two) = (start(1, &files[0].tls(CLUSTER)).await, start(2, &files[1].hasty_tls()).await);
    let has_arrived = || two.recorder.heard().urgent.contains_key(&1);
    one.heartbeat_until(2, &two.address, "a first message", has_arrived).await;
    files[1].write("ca.pem", &(authority.pem() + &authority.revoke(1)));
    let says = || one.network.last_error(2).map(|error| error.text).unwrap_or_default();
    let is_refused = || says().contains("it has been revoked");
    one.heartbeat_until(2, &two.address, "the end of the connection", is_refused).await;
    assert!(!one.network.peers()[&2].urgent_connected);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_may_take_longer_than_a_connection_may_live() {
    let authority = Authority::new();
    let files = [1, 2].map(|id| Files::new(authority.node(CLUSTER, id), &authority.pem()));
    let (one, two) = (start(1, &files[0].hasty_tls()).await, start(2, &files[1].hasty_tls()).await);
    let data = snapshot_stream(stream::unfold(0, |chunk| async move {
        tokio::time::sleep(Duration::from_millis(250)).await; // paces the chunks
        (chunk < 8).then(|| (Ok(Bytes::from_static(b"slow")), chunk + 1))
    }));
    let sent = one.network.send_snapshot(2, &two.address, install_snapshot(1, None), data).await;
    assert_eq!(sent.unwrap().installed, Some(50));
}

/// The way of a running cluster to TLS: nodes that speak it already must reach those that do not yet, and be reached by them.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_to_which_tls_is_optional_speaks_with_plain_nodes_and_with_strict_ones() {
    let authority = Authority::new();
    let files = [1, 2].map(|id| Files::new(authority.node(CLUSTER, id), &authority.pem()));
    let optional = Tls::new(TlsConfig { optional: true, ..files[0].config(CLUSTER) }).unwrap();
    let one = start(1, &optional).await;
    let (strict, plain) = (start(2, &files[1].tls(CLUSTER)).await, Node::start(3).await);
    for other in [&strict, &plain] {
        one.send(other, vec![heartbeat(1)]);
        other.send(&one, vec![heartbeat(1)]);
        other.recorder.until("a message", |heard| heard.urgent.contains_key(&1)).await;
        one.recorder.until("an answer", |heard| heard.urgent.contains_key(&other.id)).await;
    }
}

#[test]
fn files_that_cannot_be_used_are_named() {
    let authority = Authority::new();
    let ((cert, key), (_, wrong_key)) = (authority.node(CLUSTER, 1), authority.node(CLUSTER, 1));
    let ca = authority.pem();
    let files = Files::new((cert.clone(), key.clone()), &ca);
    assert!(Tls::new(files.config(CLUSTER)).is_ok());
    for (name, wrong, says) in [
        ("cert.pem", "", "no certificate found"),
        ("key.pem", cert.as_str(), "no unencrypted private key"),
        ("key.pem", wrong_key.as_str(), "cannot be used with the key"),
        ("ca.pem", key.as_str(), "no certificate found"),
    ] {
        let files = Files::new((cert.clone(), key.clone()), &ca);
        files.write(name, wrong);
        let error = Tls::new(files.config(CLUSTER)).unwrap_err().to_string();
        assert!(error.contains(name) && error.contains(says), "{says}: {error}");
    }
    let missing = TlsConfig { ca: "/nowhere/ca.pem".into(), ..files.config(CLUSTER) };
    assert!(matches!(Tls::new(missing), Err(TlsError::Read { .. })));
    assert!(matches!(Tls::new(files.config("Test")), Err(TlsError::Name(_))));
    let hasty = TlsConfig { connection_age_ms_max: 10, ..files.config(CLUSTER) };
    assert!(matches!(Tls::new(hasty), Err(TlsError::Config(_))));
}
