//! Merging the application's services, and wrapping them in middleware.

use std::sync::{Arc, Mutex};

use openconsensus::ClusterId;
use openconsensus_network_grpc::cluster::{CLUSTER_ID_KEY, ClusterGuard, format_id, id_in};
use openconsensus_network_grpc::{GrpcConfig, GrpcServer, Services, Serving};
use tonic::codegen::Service;
use tonic::transport::Channel;
use tonic::{Code, Request};

use crate::common::config;
use crate::common::probe::*;

async fn serve(services: Services) -> (Serving, Channel) {
    let config = GrpcConfig { keepalive_timeout_ms: 60_000, ..config() };
    let serving = GrpcServer::bind("127.0.0.1:0").await.unwrap().serve_clients(&config, services);
    let channel = endpoint(serving.local_addr()).connect().await.unwrap();
    (serving, channel)
}

#[tokio::test]
async fn merge_keeps_the_first_service_of_each_name() {
    let other = Services::default().with(Probe::<'A'>("second")).with(Probe::<'B'>("shadowed"));
    let services = Services::default().with(Probe::<'B'>("first")).merge(other);
    assert_eq!(services.names().collect::<Vec<_>>(), ["B", "A"]);
    let (_serving, channel) = serve(services).await;
    assert_eq!(probe(&channel, "B", Request::new(())).await.message(), "first: client");
    assert_eq!(probe(&channel, "A", Request::new(())).await.message(), "second: client");
}

#[tokio::test]
async fn middleware_wraps_only_earlier_services_and_the_last_runs_first() {
    let calls = Arc::new(Mutex::new(Vec::new()));
    let record = |services: Services, label: &'static str| {
        let calls = calls.clone();
        services.intercept(move |request, next| {
            calls.lock().unwrap().push(label);
            next.call(request)
        })
    };
    let inner = record(Services::default().with(Probe::<'A'>("a")), "inner");
    let (_serving, channel) = serve(record(inner.with(Probe::<'B'>("b")), "outer")).await;
    for (service, message, expected) in [
        ("A", "a: client", &["outer", "inner"][..]),
        ("B", "b: client", &["outer"]),
        ("C", "there is no such service on this port", &[]),
    ] {
        assert_eq!(probe(&channel, service, Request::new(())).await.message(), message);
        assert_eq!(std::mem::take(&mut *calls.lock().unwrap()), expected);
    }
}

#[tokio::test]
async fn cluster_guard_protects_intercepted_services() {
    let (own, other) = (ClusterId::new(7), ClusterId::new(8));
    let guard = ClusterGuard::new(move || own);
    let guarded = Services::default()
        .with(Probe::<'A'>("a"))
        .intercept(move |request, next| guard.protect(next).call(request));
    let (_serving, channel) = serve(Services::default().merge(guarded)).await;
    for (cluster, code) in [(own, Code::Aborted), (other, Code::FailedPrecondition)] {
        let mut request = Request::new(());
        request.metadata_mut().insert(CLUSTER_ID_KEY, format_id(cluster).parse().unwrap());
        let status = probe(&channel, "A", request).await;
        assert_eq!((status.code(), id_in(status.metadata())), (code, Some(own)), "{status}");
    }
}
