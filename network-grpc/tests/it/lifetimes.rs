//! What the crate assumes of tonic, hyper and h2 about the end of calls, connections and ports. Some of their
//! releases fail these tests.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::join_all;
use openconsensus_harness::{Proxy, Shape};
use openconsensus_network_grpc::{Dialer, GrpcConfig, GrpcServer, Services, Serving};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::NamedService;
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::common::config;
use crate::common::probe::{endpoint, probe};

/// The service `A` or `B`. It holds each call until it is released.
#[derive(Clone)]
pub(crate) struct Held<const NAME: char> {
    arrived: Arc<Semaphore>,
    released: Arc<Semaphore>,
}

impl NamedService for Held<'A'> {
    const NAME: &'static str = "A";
}

impl NamedService for Held<'B'> {
    const NAME: &'static str = "B";
}

impl<const NAME: char> Held<NAME> {
    pub(crate) fn new() -> Self {
        Self { arrived: Semaphore::new(0).into(), released: Semaphore::new(0).into() }
    }

    /// Returns when `count` calls have arrived. Each ends with the message of its status.
    pub(crate) async fn call_many(&self, channel: &Channel, count: u32) -> Vec<JoinHandle<String>> {
        let call =
            async |channel| probe(&channel, &NAME.to_string(), Request::new(())).await.message().to_owned();
        let calls = (0..count).map(|_| tokio::spawn(call(channel.clone()))).collect();
        self.arrived.acquire_many(count).await.unwrap().forget();
        calls
    }

    pub(crate) fn release(&self) {
        self.released.close();
    }
}

impl<const NAME: char> Service<http::Request<Body>> for Held<NAME> {
    type Response = http::Response<Body>;
    type Error = !;
    type Future = BoxFuture<Self::Response, !>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let Self { arrived, released } = self.clone();
        Box::pin(async move {
            http_body_util::BodyExt::collect(request.into_body()).await.ok();
            arrived.add_permits(1);
            released.acquire().await.unwrap_err();
            Ok(Status::aborted("released").into_http())
        })
    }
}

async fn serve(services: Services) -> Serving {
    let config = GrpcConfig { shutdown_grace_ms: 50, keepalive_timeout_ms: 60_000, ..config() };
    GrpcServer::bind("127.0.0.1:0").await.unwrap().serve_clients(&config, services)
}

#[tokio::test]
async fn port_is_free_after_shutdown_although_a_call_is_in_flight() {
    let held = Held::<'A'>::new();
    let serving = serve(Services::default().with(held.clone())).await;
    let address = serving.local_addr();
    let channel = Dialer::default().connect(endpoint(address)).await.unwrap();
    let call = held.call_many(&channel, 1).await.remove(0);
    serving.shutdown().await;
    GrpcServer::bind(address.to_string()).await.unwrap();
    held.release();
    assert_eq!(call.await.unwrap(), "released");
}

/// The responses cross the cancellations on the link, so they arrive for streams that the client has reset.
#[tokio::test]
#[ignore = "needs a long run"]
async fn thousands_of_cancelled_calls_leave_a_shared_connection_open() {
    let (patient, hasty) = (Held::<'A'>::new(), Held::<'B'>::new());
    let serving = serve(Services::default().with(patient.clone()).with(hasty.clone())).await;
    let shape = Shape { per_byte: Duration::ZERO, delay: Duration::from_millis(25), backpressure: false };
    let proxy = Proxy::shaped(&serving.local_addr().to_string(), shape).await.unwrap();
    let channel = Dialer::default().connect(endpoint(proxy.address.parse().unwrap())).await.unwrap();
    let waiting = patient.call_many(&channel, 1).await.remove(0);

    let cancelled = hasty.call_many(&channel, 2000).await;
    hasty.release();
    cancelled.iter().for_each(JoinHandle::abort);
    join_all(cancelled).await;
    // This response follows all the others.
    assert_eq!(hasty.call_many(&channel, 1).await.remove(0).await.unwrap(), "released");
    patient.release();
    assert_eq!((waiting.await.unwrap().as_str(), proxy.attempts()), ("released", 1));
}
