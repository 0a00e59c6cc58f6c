//! The connections of clients: their maximum age, and the types of their errors.

use std::error::Error;

use openconsensus_network_grpc::{Dialer, Services, Untrusted};
use tokio::net::TcpListener;
use tonic::Status;

use super::*;
use crate::common::probe::endpoint;
use crate::lifetimes::Held;

/// The certificate of a node that is also a client.
fn files(ca: &TestCa) -> Files {
    let name = rcgen::SanType::DnsName(Subject::Client.dns_name(CLUSTER).unwrap().try_into().unwrap());
    Files::new(ca.sign(CLUSTER, 1, |params| params.subject_alt_names.push(name.clone())), &ca.pem())
}

#[tokio::test]
async fn call_outlasts_the_maximum_age_of_its_connection() {
    let (files, held) = (files(&TestCa::new()), Held::<'A'>::new());
    let server = GrpcServer::bind("127.0.0.1:0").await.unwrap().with_tls(files.short_lived_tls());
    let config = GrpcConfig { keepalive_timeout_ms: 60_000, ..config() };
    let serving = server.serve_clients(&config, Services::default().with(held.clone()));
    let proxy = Proxy::to(&serving.local_addr().to_string()).await.unwrap();
    let dialer = Dialer::default().with_tls(files.short_lived_tls());
    let channel = dialer.connect(endpoint(proxy.address.parse().unwrap())).await.unwrap();
    let mut calls = held.call_many(&channel, 1).await;
    // Later calls reconnect once the server has declared the connection old.
    while proxy.attempts() < 2 {
        tokio::time::sleep(Duration::from_millis(200)).await; // paces
        let later = tokio::time::timeout(Duration::from_secs(1), held.call_many(&channel, 1)).await;
        calls.extend(later.into_iter().flatten());
        assert!(!calls[0].is_finished());
    }
    held.release();
    assert_eq!(calls.remove(0).await.unwrap(), "released");
}

#[tokio::test]
async fn rejected_certificate_and_connect_timeout_have_their_own_types() {
    let (own, foreign) = (files(&TestCa::new()), files(&TestCa::named("other CA")));
    let server = GrpcServer::bind("127.0.0.1:0").await.unwrap().with_tls(foreign.tls(CLUSTER));
    let serving = server.serve_clients(&config(), Services::default());
    let dialer = Dialer::default().with_tls(own.tls(CLUSTER));
    let rejected = dialer.connect(endpoint(serving.local_addr())).await.unwrap_err();
    assert!(Untrusted::is_cause_of(&Status::from_error(rejected.into())));

    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let dialer = dialer.with_connect_timeout(Duration::from_millis(10));
    let late = dialer.connect(endpoint(silent.local_addr().unwrap())).await.unwrap_err();
    assert!(!Untrusted::is_cause_of(&late));
    assert!(
        std::iter::successors(late.source(), |error| (*error).source())
            .any(|error| error.is::<tonic::ConnectError>())
    );
}
