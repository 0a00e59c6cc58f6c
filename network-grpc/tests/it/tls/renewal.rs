//! Expiry is visible, and a reload never replaces a good certificate by a worse one.

use std::time::SystemTime;

use openconsensus_network_grpc::Connector;

use super::*;

fn year(year: i32) -> SystemTime {
    date_time_ymd(year, 1, 1).into()
}

fn until(ca: &TestCa, year: i32) -> (String, String) {
    ca.sign(CLUSTER, 2, |params| params.not_after = date_time_ymd(year, 1, 1))
}

fn install(files: &Files, (cert, key): &(String, String)) {
    files.write("cert.pem", cert);
    files.write("key.pem", key);
}

#[tokio::test]
async fn bad_reload_keeps_certificate_and_is_reported() {
    let (ca, next) = (TestCa::new(), TestCa::named("next"));
    let files = Files::new(until(&ca, 2200), &(ca.pem() + &ca.revoke(7)));
    let (tls, peer) = (files.tls(CLUSTER), Files::new(ca.node(CLUSTER, 1), &ca.pem()));
    let node = start(2, &tls).await;
    let server_only = vec![rcgen::ExtendedKeyUsagePurpose::ServerAuth];
    for (pair, reason) in [
        (ca.node(CLUSTER, 3), "lacks the name node-2.test.openconsensus"),
        (ca.node("bills", 2), "lacks the name node-2.test.openconsensus"),
        (until(&ca, 2020), "has expired"),
        (ca.sign(CLUSTER, 2, |params| params.not_before = date_time_ymd(2200, 1, 1)), "not valid yet"),
        (ca.sign(CLUSTER, 2, |params| params.serial_number = Some(7.into())), "has been revoked"),
        (
            ca.sign(CLUSTER, 2, |params| params.extended_key_usages = server_only.clone()),
            "client authentication",
        ),
        (until(&next, 2300), "not in the CA file"),
    ] {
        install(&files, &pair);
        peer.tls(CLUSTER).connect("2", &node.address).await.expect(reason);
        let status = tls.status().await;
        assert!(status.reload_error.as_ref().is_some_and(|error| error.contains(reason)), "{status:?}");
        assert_eq!((status.certificate_expires, status.error), (year(2200), None));
    }
    // The last certificate was rejected only because its CA was not in the file yet.
    files.write("ca.pem", &(ca.pem() + &next.pem()));
    let status = tls.status().await;
    assert_eq!((status.certificate_expires, status.reload_error), (year(2300), None));
}

#[tokio::test]
async fn expiry_and_revocation_are_errors_until_renewal() {
    let ca = TestCa::new();
    let ca_until = |year| {
        let mut params = ca_params("root CA");
        params.not_after = date_time_ymd(year, 1, 1);
        params.self_signed(ca.0.key()).unwrap().pem()
    };
    let files = Files::new(until(&ca, 2020), &ca.pem());
    let tls = files.tls(CLUSTER);
    let fails = async |reason: &str| {
        let status = tls.status().await;
        assert!(status.error.as_ref().is_some_and(|error| error.contains(reason)), "{status:?}");
        assert!(tls.check_own(Subject::Node("2")).unwrap_err().to_string().contains(reason));
        status
    };
    assert_eq!(fails("cert.pem: the certificate has expired").await.certificate_expires, year(2020));
    install(&files, &until(&ca, 2200));
    files.write("ca.pem", &ca_until(2021));
    assert_eq!(fails("a CA whose certificate has expired").await.ca_expires, Some(year(2021)));
    files.write("ca.pem", &(ca.pem() + &ca.revoke(2)));
    fails("has been revoked").await;
    files.write("ca.pem", &ca.pem()[..100]);
    assert!(tls.status().await.error.unwrap().contains("no matching END line"));

    files.write("ca.pem", &(ca_until(2021) + &ca_until(2150) + &TestCa::named("other").pem()));
    let status = tls.status().await;
    assert_eq!((status.error, status.ca_expires), (None, Some(year(2150))));
    tls.check_own(Subject::Node("2")).unwrap();
}
