//! Certificate chains with one defect each, verified in real handshakes and by OpenSSL.

use std::process::{Command, Output, Stdio};

use openconsensus_network_grpc::Connector;
use rcgen::{CustomExtension, ExtendedKeyUsagePurpose, GeneralSubtree, NameConstraints};

use super::*;

/// The serial number that every CRL lists.
const REVOKED: u64 = 66;
const POSITIONS: [&str; 3] = ["root", "intermediate", "leaf"];

type Change = fn(&mut CertificateParams);

/// A change, and whether the chain is valid with it at each of the `POSITIONS`. `None` where it does not
/// apply.
const CHANGES: [(&str, Change, [Option<bool>; 3]); 13] = [
    ("intact", |_| {}, [Some(true), None, None]),
    ("expired", |it| it.not_after = date_time_ymd(2020, 1, 1), [Some(false); 3]),
    ("not valid yet", |it| it.not_before = date_time_ymd(2200, 1, 1), [Some(false); 3]),
    ("revoked", |it| it.serial_number = Some(REVOKED.into()), [Some(false); 3]),
    ("CA:FALSE", |it| it.is_ca = IsCa::ExplicitNoCa, [Some(false), Some(false), Some(true)]),
    (
        "pathlen 0",
        |it| it.is_ca = IsCa::Ca(BasicConstraints::Constrained(0)),
        [Some(false), Some(true), None],
    ),
    ("pathlen 1", |it| it.is_ca = IsCa::Ca(BasicConstraints::Constrained(1)), [Some(true), Some(true), None]),
    ("only cRLSign", |it| it.key_usages = vec![KeyUsagePurpose::CrlSign], [Some(false); 3]),
    ("no key usage", |it| it.key_usages.clear(), [Some(true); 3]),
    (
        "code signing",
        |it| it.extended_key_usages = vec![ExtendedKeyUsagePurpose::CodeSigning],
        [Some(false); 3],
    ),
    ("unknown critical extension", add_critical_extension, [Some(false), Some(false), None]),
    ("constrained to the cluster", |it| constrain(it, "test.openconsensus"), [Some(true), Some(true), None]),
    ("constrained to another", |it| constrain(it, "bills.openconsensus"), [Some(false), Some(false), None]),
];

fn add_critical_extension(params: &mut CertificateParams) {
    let mut extension = CustomExtension::from_oid_content(&[2, 999, 1], vec![5, 0]);
    extension.set_criticality(true);
    params.custom_extensions.push(extension);
}

fn constrain(params: &mut CertificateParams, domain: &str) {
    let permitted_subtrees = vec![GeneralSubtree::DnsName(domain.into())];
    params.name_constraints = Some(NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() });
}

/// A certificate and key of node 1, and the CA file to verify it against.
struct Case {
    name: String,
    identity: (String, String),
    ca: String,
    is_valid: bool,
}

fn cases() -> Vec<Case> {
    let mut cases = Vec::new();
    for (change_name, change, valid) in CHANGES {
        for (position, is_valid) in POSITIONS.into_iter().zip(valid) {
            let Some(is_valid) = is_valid else { continue };
            let change_at = |name| if name == position { change } else { |_: &mut CertificateParams| {} };
            let [root, middle] = ["root", "intermediate"].map(|name| {
                let mut params = ca_params(name);
                change_at(name)(&mut params);
                params
            });
            let root = TestCa(CertifiedIssuer::self_signed(root, KeyPair::generate().unwrap()).unwrap());
            let middle =
                TestCa(CertifiedIssuer::signed_by(middle, KeyPair::generate().unwrap(), &root.0).unwrap());
            let (cert, key) = middle.sign(CLUSTER, 1, change_at("leaf"));
            let ca = root.pem() + &root.revoke(REVOKED) + &middle.revoke(REVOKED);
            // The third case tries to reverse the result: a valid chain loses its intermediate, and an
            // invalid one has it twice.
            for (presented, in_ca_file) in [(true, false), (false, true), (!is_valid, !is_valid)] {
                let with_middle = |text: &str, has: bool| text.to_owned() + &middle.pem().repeat(has.into());
                cases.push(Case {
                    name: format!("{position} {change_name}; intermediate presented: {presented}, in the CA file: {in_ca_file}"),
                    identity: (with_middle(&cert, presented), key.clone()),
                    ca: with_middle(&ca, in_ca_file),
                    is_valid: is_valid && (presented || in_ca_file),
                });
            }
        }
    }
    cases
}

/// Whether a node with the CA file `ca` accepts `identity` from a client, and from a server.
async fn accepts(identity: &(String, String), ca: &str) -> [bool; 2] {
    let own = TestCa::named("judge");
    let files = [Files::new(identity.clone(), &own.pem()), Files::new(own.node(CLUSTER, 2), ca)];
    let [one, two] = files.each_ref().map(|files| files.tls(CLUSTER));
    let nodes = (start(1, &one).await, start(2, &two).await);
    [one.connect("2", &nodes.1.address).await.is_ok(), two.connect("1", &nodes.0.address).await.is_ok()]
}

fn openssl(files: &Files, arguments: &str) -> Output {
    let mut command = Command::new("openssl");
    command.args(arguments.split(' ')).current_dir(files.path("")).stdin(Stdio::null());
    command.output().expect("the program openssl")
}

fn run_openssl(files: &Files, arguments: &str) {
    let output = openssl(files, arguments);
    assert!(output.status.success(), "{arguments}: {output:?}");
}

#[tokio::test]
#[ignore = "needs the program openssl"]
async fn handshakes_and_openssl_accept_the_same_chains() {
    let (cases, mut wrong) = (cases(), Vec::new());
    for case in &cases {
        let files = Files::new(case.identity.clone(), &case.ca);
        let by_openssl = ["sslclient", "sslserver"].map(|purpose| {
            let trust = "-no-CApath -no-CAstore -CAfile ca.pem -crl_check_all -untrusted cert.pem";
            openssl(&files, &format!("verify -purpose {purpose} {trust} cert.pem")).status.success()
        });
        let ours = accepts(&case.identity, &case.ca).await;
        if [ours, by_openssl] != [[case.is_valid; 2]; 2] {
            wrong.push(format!("{}: ours {ours:?}, OpenSSL {by_openssl:?}", case.name));
        }
    }
    assert!(wrong.is_empty(), "{} of {} cases: {wrong:#?}", wrong.len(), cases.len());
}

#[tokio::test]
async fn ca_in_ca_file_is_verified() {
    for case in cases().iter().filter(|case| case.name.ends_with("presented: false, in the CA file: true")) {
        assert_eq!(accepts(&case.identity, &case.ca).await, [case.is_valid; 2], "{}", case.name);
    }
}

#[tokio::test]
async fn intermediate_or_self_signed_certificate_can_be_trust_anchor() {
    let (root, mut params) = (TestCa::new(), ca_params("intermediate"));
    params.serial_number = Some(REVOKED.into());
    let middle = TestCa(CertifiedIssuer::signed_by(params, KeyPair::generate().unwrap(), &root.0).unwrap());
    assert_eq!(accepts(&middle.node(CLUSTER, 1), &middle.pem()).await, [true; 2]);
    assert_eq!(accepts(&middle.node(CLUSTER, 1), &(middle.pem() + &root.revoke(REVOKED))).await, [false; 2]);
    let own = rcgen::generate_simple_self_signed([Subject::Node("1").dns_name(CLUSTER).unwrap()]).unwrap();
    assert_eq!(accepts(&(own.cert.pem(), own.signing_key.serialize_pem()), &own.cert.pem()).await, [true; 2]);
}

/// A CA and a certificate of node 1, both made by OpenSSL.
fn issue(ca_key: &str, key: &str) -> Files {
    let files = Files(tempfile::tempdir().unwrap());
    files.write("extensions", "subjectAltName=DNS:node-1.test.openconsensus");
    run_openssl(
        &files,
        &format!("req -x509 -newkey {ca_key} -nodes -subj /CN=ca -keyout ca-key.pem -out ca.pem"),
    );
    run_openssl(&files, &format!("req -newkey {key} -nodes -subj /CN=node -keyout key.pem -out request"));
    run_openssl(
        &files,
        "x509 -req -in request -CA ca.pem -CAkey ca-key.pem -extfile extensions -out cert.pem",
    );
    files
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the program openssl"]
async fn openssl_keys_work_or_are_rejected_with_remedy() {
    let [p256, p384, p521] = [256, 384, 521].map(|bits| format!("ec -pkeyopt ec_paramgen_curve:P-{bits}"));
    for key in [p256.as_str(), &p384, "ed25519", "rsa:2048"] {
        let files = issue(key, key);
        let tls = files.tls(CLUSTER);
        let node = start(1, &tls).await;
        tls.connect("1", &node.address).await.expect(key);
        let options = "-CAfile ca.pem -cert cert.pem -key key.pem -verify_return_error";
        run_openssl(&files, &format!("s_client -connect {} {options}", node.address));
    }
    let rejects = |files: &Files, reason: &str| {
        let error = Tls::new(files.config(CLUSTER)).and_then(|tls| tls.check_own(Subject::Node("1")));
        assert!(error.as_ref().is_err_and(|error| error.to_string().contains(reason)), "{reason}: {error:?}");
    };
    for key in [p521.as_str(), "ed448", "rsa:1024"] {
        rejects(&issue(&p256, key), "key.pem: line 1: unsupported or corrupt private key");
    }
    let files = issue(&p521, &p256);
    rejects(&files, "cert.pem: the certificate has an unsupported signature algorithm");
    for format in ["pkey", "pkey -traditional"] {
        run_openssl(&files, &format!("{format} -in ca-key.pem -aes256 -passout pass:secret -out key.pem"));
        rejects(&files, "key.pem: line 1: the private key is encrypted");
    }
}
