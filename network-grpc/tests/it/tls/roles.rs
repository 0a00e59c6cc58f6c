//! What each name in a certificate allows: peers with and without a shared node identity, clients and admins.

use openconsensus_network_grpc::{Connector, Services, Serving, is_admin};
use rcgen::{ExtendedKeyUsagePurpose, SanType};
use tonic::{Code, Request, Status};

use super::*;
use crate::common::probe::*;

/// The serial number of the certificates that `issue` returns.
const SERIAL: u64 = 100;

/// A certificate with exactly these names, each followed by `.openconsensus`.
fn issue(ca: &TestCa, names: &[&str]) -> Files {
    let san = |name| SanType::DnsName(format!("{name}.openconsensus").try_into().unwrap());
    let names: Vec<_> = names.iter().map(san).collect();
    Files::new(ca.sign(CLUSTER, SERIAL, |params| params.subject_alt_names.clone_from(&names)), &ca.pem())
}

fn shared(files: &Files) -> Tls {
    files.tls(CLUSTER).with_shared_node_identity()
}

async fn exchange_messages(one: &Node, two: &Node) {
    for (from, to) in [(one, two), (two, one)] {
        let has_arrived = || to.recorder.received().urgent.contains_key(&from.id);
        from.heartbeat_until(to.id, &to.address, "a heartbeat", has_arrived).await;
    }
}

async fn serve(tls: Tls, services: Services) -> Serving {
    let config = GrpcConfig { keepalive_timeout_ms: 60_000, ..config() };
    GrpcServer::bind("127.0.0.1:0").await.unwrap().with_tls(tls).serve_clients(&config, services)
}

async fn call(serving: &Serving, caller: &Files) -> Status {
    match caller.tls(CLUSTER).connect_client(&endpoint(serving.local_addr())).await {
        Ok(channel) => probe(&channel, "A", Request::new(())).await,
        Err(error) => Status::unavailable(format!("{error:?}")),
    }
}

#[tokio::test]
async fn nodes_with_shared_identity_need_no_id_in_their_certificate() {
    let files = issue(&TestCa::new(), &["node.test"]);
    let (one, two) = (start(1, &shared(&files)).await, start(u64::MAX, &shared(&files)).await);
    exchange_messages(&one, &two).await;
    let data = snapshot_stream(stream::iter([Ok(Bytes::from_static(b"state"))]));
    let sent = one.network.send_snapshot(two.id, &two.address, install_snapshot(1, None), data).await;
    assert_eq!(sent.unwrap().installed, Some(50));
    shared(&files).connect("Not a DNS label", &two.address).await.map(drop).unwrap();
}

#[tokio::test]
async fn modes_interoperate_if_certificates_have_both_names() {
    let ca = TestCa::new();
    let files = [1, 2].map(|id| Files::new(ca.node(CLUSTER, id), &ca.pem()));
    exchange_messages(&start(1, &shared(&files[0])).await, &start(2, &files[1].tls(CLUSTER)).await).await;
}

#[tokio::test]
async fn strict_node_requires_the_id_even_if_its_clone_does_not() {
    let ca = TestCa::new();
    let (both, only_shared) =
        (issue(&ca, &["node-1.test", "node-2.test", "node.test"]), issue(&ca, &["node.test"]));
    let strict = both.tls(CLUSTER);
    let relaxed = strict.clone().with_shared_node_identity();
    assert!(relaxed.has_shared_node_identity() && !strict.has_shared_node_identity());
    let lax = shared(&only_shared);
    for (from, to, name) in [(&lax, &strict, "node-1"), (&strict, &lax, "node-2")] {
        let text = rejection(&start(1, from).await, &start(2, to).await).await;
        assert!(text.contains(&format!("\"{name}.test.openconsensus\"")), "{text}");
    }
}

#[tokio::test]
async fn optional_tls_counts_as_plaintext_beyond_loopback() {
    let node = issue(&TestCa::new(), &["node.test"]);
    for optional in [false, true] {
        let tls = Tls::new(TlsConfig { optional, ..node.config(CLUSTER) }).unwrap();
        let server = GrpcServer::bind("0.0.0.0:0").await.unwrap().with_tls(tls);
        assert_eq!(server.check(&config()).is_err(), optional);
    }
}

#[tokio::test]
async fn only_a_node_of_the_cluster_passes_as_a_peer() {
    let ca = TestCa::new();
    let node = issue(&ca, &["node-1.test", "node-2.test", "node.test"]);
    let optional = Tls::new(TlsConfig { optional: true, ..node.config(CLUSTER) }).unwrap();
    for tls in [node.tls(CLUSTER), shared(&node), optional.with_shared_node_identity()] {
        let names = if tls.has_shared_node_identity() { ["node"; 2] } else { ["node-1", "node-2"] };
        for role in ["client.test", "admin.test", "node.bills"] {
            let files = issue(&ca, &[role]);
            let other = shared(&files);
            for ((from, to), name) in [(&other, &tls), (&tls, &other)].into_iter().zip(names) {
                let text = rejection(&start(1, from).await, &start(2, to).await).await;
                assert!(text.contains(&format!("\"{name}.test.openconsensus\"")), "{role}: {text}");
            }
        }
    }
}

#[tokio::test]
async fn shared_identity_still_detects_the_wrong_node_at_an_address() {
    let files = issue(&TestCa::new(), &["node.test"]);
    let (one, three) = (start(1, &shared(&files)).await, start(3, &shared(&files)).await);
    let text = rejection(&one, &three).await;
    assert!(text.contains("it wants to reach node 2, this is node 3"), "{text}");
}

#[test]
fn check_own_requires_what_the_other_side_will() {
    let ca = TestCa::new();
    let (node, admin) = (issue(&ca, &["node.test"]), issue(&ca, &["admin.test"]));
    shared(&node).check_own(Subject::Node("1")).unwrap();
    node.tls(CLUSTER).check_own(Subject::Node("1")).unwrap_err();
    node.tls(CLUSTER).check_own(Subject::Client).unwrap_err();
    admin.tls(CLUSTER).check_own(Subject::Client).unwrap();

    let server_only = |params: &mut CertificateParams| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth]
    };
    let server_only = Files::new(ca.sign(CLUSTER, 1, server_only), &ca.pem());
    server_only.tls(CLUSTER).check_own(Subject::AnyNode).unwrap();
    for subject in [Subject::Node("1"), Subject::AnyNode] {
        shared(&admin).check_own(subject).unwrap_err();
        shared(&server_only).check_own(subject).unwrap_err();
    }
}

#[tokio::test]
async fn names_decide_who_is_a_client_or_an_admin() {
    let ca = TestCa::new();
    let node = issue(&ca, &["node.test"]);
    for tls in [node.tls(CLUSTER), shared(&node)] {
        let serving = serve(tls, Services::default().with(Probe::<'A'>("a"))).await;
        for (names, role) in [
            (&["admin.test"][..], "a: admin"),
            (&["admin.test", "client.test"], "a: admin"),
            (&["node.test", "client.test"], "a: admin"),
            (&["client.test"], "a: client"),
            (&["client.test", "node-1.test", "admin.bills", "node.bills"], "a: client"),
        ] {
            assert_eq!(call(&serving, &issue(&ca, names)).await.message(), role, "{names:?}");
        }
        for name in ["admin.bills", "client.bills", "node.test"] {
            let status = call(&serving, &issue(&ca, &[name])).await;
            assert_eq!(status.code(), Code::Unauthenticated, "{name}: {status}");
            assert!(status.message().contains("\"client.test.openconsensus\""), "{status}");
        }
        let foreign = issue(&TestCa::named("other"), &["admin.test"]);
        foreign.write("ca.pem", &ca.pem());
        let status = call(&serving, &foreign).await;
        assert!(status.message().contains("unknown CA"), "{status}");
    }
}

#[tokio::test]
async fn plaintext_caller_is_no_admin_under_optional_tls() {
    let ca = TestCa::new();
    let node = issue(&ca, &["node.test", "admin.test"]);
    let optional = Tls::new(TlsConfig { optional: true, ..node.config(CLUSTER) }).unwrap();
    let serving = serve(optional, Services::default().with(Probe::<'A'>("a"))).await;
    assert_eq!(call(&serving, &node).await.message(), "a: admin");
    let plaintext = endpoint(serving.local_addr()).connect().await.unwrap();
    assert_eq!(probe(&plaintext, "A", Request::new(())).await.message(), "a: client");
    assert!(!is_admin(Request::new(()).extensions()), "a request from another server");
}

#[tokio::test]
async fn revocation_ends_an_admin_call_and_rejects_the_next() {
    let ca = TestCa::new();
    let (node, admin) = (Files::new(ca.node(CLUSTER, 1), &ca.pem()), issue(&ca, &["admin.test"]));
    let (arrived, mut arrivals) = tokio::sync::mpsc::unbounded_channel();
    let never_responds = Services::default().with(Probe::<'A'>("a")).intercept(move |request, _| {
        arrived.send(is_admin(request.extensions())).unwrap();
        Box::pin(std::future::pending())
    });
    let serving = serve(node.short_lived_tls(), never_responds).await;
    let test = async {
        let in_flight = loop {
            let mut attempt = Box::pin(call(&serving, &admin));
            tokio::select! {
                is_admin = arrivals.recv() => {
                    assert_eq!(is_admin, Some(true));
                    break attempt;
                }
                // On a busy machine, the connection may reach its maximum age before its first call.
                _ = &mut attempt => {}
            }
        };
        node.write("ca.pem", &(ca.pem() + &ca.revoke(SERIAL)));
        in_flight.await;
        call(&serving, &admin).await
    };
    let status = tokio::time::timeout(DEADLINE, test).await.expect("both calls should fail in time");
    assert!(status.message().contains("it has been revoked"), "{status}");
}
