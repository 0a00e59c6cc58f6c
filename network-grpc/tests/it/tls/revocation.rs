//! A CRL in the CA file takes effect, or the file is rejected. It is never skipped.

use openconsensus_network_grpc::Connector;
use tokio_rustls::rustls::pki_types::CertificateRevocationListDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;

use super::*;

/// Node 9, listening, and the CA of its cluster.
struct Server {
    ca: TestCa,
    files: Files,
    node: Node,
}

impl Server {
    async fn start() -> Self {
        let ca = TestCa::new();
        let files = Files::new(ca.node(CLUSTER, 9), &ca.pem());
        let node = start(9, &files.tls(CLUSTER)).await;
        Self { ca, files, node }
    }

    async fn connect_with(&self, identity: (String, String), ca: &str) -> Result<(), String> {
        let files = Files::new(identity, ca);
        files.tls(CLUSTER).connect("9", &self.node.address).await.map(drop).map_err(|error| error.to_string())
    }

    async fn connect_as(&self, id: u64) -> Result<(), String> {
        self.connect_with(self.ca.node(CLUSTER, id), &self.ca.pem()).await
    }
}

#[track_caller]
fn assert_revoked(connected: Result<(), String>, case: &str) {
    let error = connected.expect_err(case);
    assert!(error.contains("has been revoked"), "{case}: {error}");
}

fn der(crl: &str) -> Vec<u8> {
    CertificateRevocationListDer::from_pem_slice(crl.as_bytes()).unwrap().to_vec()
}

#[tokio::test]
async fn every_crl_of_an_issuer_applies_in_any_order() {
    let server = Server::start().await;
    for order in [[1, 2, 9], [9, 2, 1], [2, 9, 1]] {
        let ca = server.ca.pem() + &order.map(|id| server.ca.revoke(id)).concat();
        server.files.write("ca.pem", &ca);
        assert_revoked(server.connect_as(1).await, "client 1");
        assert_revoked(server.connect_as(2).await, "client 2");
        assert_revoked(server.connect_with(server.ca.node(CLUSTER, 3), &ca).await, "the server");
        server.connect_as(3).await.unwrap();
    }
}

#[tokio::test]
async fn crl_applies_in_every_file_format() {
    let server = Server::start().await;
    let (ca, crl) = (server.ca.pem(), server.ca.revoke(1));
    let both = format!("{ca}{crl}");
    let cases: [(&str, Vec<u8>); 10] = [
        ("no final newline", format!("{}{}", ca.trim_end(), crl.trim_end()).into()),
        ("byte order marks", format!("\u{feff}{ca}\u{feff}{crl}").into()),
        ("indented", both.replace('\n', " \n\t  ").into()),
        ("CRLF", both.replace('\n', "\r\n").into()),
        ("CR", both.replace('\n', "\r").into()),
        ("one line", both.replace('\n', " ").into()),
        ("comments", format!("# Zürich\nRoot\n-----\n{ca}Certificate Revocation List (CRL):\n{crl}").into()),
        ("with a key", (server.ca.node(CLUSTER, 9).1 + &both).into()),
        ("DER after PEM", [ca.as_bytes(), &der(&crl)].concat()),
        ("only DER", [der(&crl), server.ca.0.der().to_vec()].concat()),
    ];
    for (case, bytes) in cases {
        server.files.write("ca.pem", &ca);
        server.connect_as(1).await.expect(case);
        fs::write(server.files.path("ca.pem"), bytes).unwrap();
        assert_revoked(server.connect_as(1).await, case);
        server.connect_as(2).await.expect(case);
    }
}

#[test]
fn content_that_may_hide_a_crl_is_rejected_with_file_and_line() {
    let issuer = TestCa::new();
    let (ca, crl) = (issuer.pem(), issuer.revoke(1));
    let files = Files::new(issuer.node(CLUSTER, 1), &ca);
    let mut cases: Vec<(Vec<u8>, &str)> = vec![
        (crl.replace("X509 CRL", "PKCS7").into(), "unsupported PEM label"),
        (crl.replace("END X509 CRL", "END CERTIFICATE").into(), "no matching END line"),
        (format!("{}\n{crl}", &crl[..60]).into(), "no matching END line"),
        (crl.replace("-----", "\u{2014}").into(), "malformed PEM boundary"),
        (format!("crl: {crl}").into(), "malformed PEM boundary"),
        (crl.split_once('\n').unwrap().1.into(), "base64 outside"),
        (crl.replacen('M', "?", 1).into(), "invalid base64"),
        (ca.replace("CERTIFICATE", "X509 CRL").into(), "invalid CRL"),
        (crl.replace("X509 CRL", "CERTIFICATE").into(), "invalid CA certificate"),
        (crl.encode_utf16().flat_map(u16::to_le_bytes).collect(), "UTF-16"),
        ("Certificate Revocation List (CRL):\n    Serial Number: 01\n".into(), "text dump"),
    ];
    // Every truncation. The first byte of DER alone is the text "0".
    for whole in [crl.trim_end().as_bytes(), &der(&crl)] {
        cases.extend((2..whole.len()).map(|length| (whole[..length].to_vec(), "")));
    }
    let place = format!("ca.pem: line {}: ", ca.lines().count() + 1);
    for (appended, cause) in cases {
        fs::write(files.path("ca.pem"), [ca.as_bytes(), &appended].concat()).unwrap();
        let error =
            Tls::new(files.config(CLUSTER)).expect_err(&String::from_utf8_lossy(&appended)).to_string();
        assert!(error.contains(&place) && error.contains(cause), "{cause}: {error}");
    }
}

#[tokio::test]
async fn invalid_ca_file_blocks_new_connections() {
    let server = Server::start().await;
    let (ca, crl) = (server.ca.pem(), server.ca.revoke(1));
    let optional = Tls::new(TlsConfig { optional: true, ..server.files.config(CLUSTER) }).unwrap();
    server.files.write("ca.pem", &format!("{ca}{}", &crl[..100]));
    server.connect_as(1).await.unwrap_err();
    let shown = server.node.network.refused_calls().last.unwrap().text;
    assert!(shown.contains("ca.pem: line"), "{shown}");
    let error = optional.connect("9", &server.node.address).await.map(drop).unwrap_err();
    assert!(error.to_string().contains("ca.pem: line"), "{error}");
    server.files.write("ca.pem", &(ca + &crl));
    server.connect_as(2).await.unwrap();
}

#[tokio::test]
async fn crl_applies_while_other_files_are_replaced() {
    let server = Server::start().await;
    server.files.write("key.pem", &server.ca.node(CLUSTER, 9).1);
    server.files.write("ca.pem", &(server.ca.pem() + &server.ca.revoke(1)));
    let check = async |case| {
        assert_revoked(server.connect_as(1).await, case);
        server.connect_as(2).await.expect(case);
    };
    check("a key without its certificate").await;
    server.files.write("ca.pem", "");
    check("an empty CA file").await;
    fs::remove_file(server.files.path("ca.pem")).unwrap();
    check("no CA file").await;
}

#[tokio::test]
async fn revoking_an_intermediate_ca_revokes_its_certificates() {
    let server = Server::start().await;
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "intermediate");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.serial_number = Some(SerialNumber::from(50));
    let intermediate =
        TestCa(CertifiedIssuer::signed_by(params, KeyPair::generate().unwrap(), &server.ca.0).unwrap());
    let (cert, key) = intermediate.node(CLUSTER, 1);
    let (identity, ca) = ((cert + &intermediate.pem(), key), server.ca.pem());
    server.files.write("ca.pem", &(server.ca.pem() + &server.ca.revoke(49)));
    server.connect_with(identity.clone(), &ca).await.unwrap();
    server.files.write("ca.pem", &(server.ca.pem() + &server.ca.revoke(50)));
    assert_revoked(server.connect_with(identity, &ca).await, "the intermediate CA");
}

#[tokio::test]
async fn error_names_crl_with_bad_signature() {
    let server = Server::start().await;
    let ca = server.ca.pem() + &TestCa::new().revoke(5);
    let error = server.connect_with(server.ca.node(CLUSTER, 1), &ca).await.unwrap_err();
    assert!(error.contains("a CRL in") && error.contains("BadSignature"), "{error}");
}

#[tokio::test]
async fn commented_out_ca_is_not_trusted() {
    let (server, other) = (Server::start().await, TestCa::named("other"));
    server.files.write("ca.pem", &format!("{}# {}", server.ca.pem(), other.pem().replace('\n', "\n# ")));
    server.connect_with(other.node(CLUSTER, 1), &server.ca.pem()).await.unwrap_err();
    server.connect_as(1).await.unwrap();
}
