//! Clients of the application's services on a slow link.

use std::future::{Ready, ready};
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use openconsensus_harness::Shape;
use openconsensus_network_grpc::{Dialer, Services};
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::{Grpc, NamedService, UnaryService};
use tonic::transport::Endpoint;
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;

use super::*;

#[derive(Clone, Default)]
struct Echo {
    /// Set when the headers of a call arrive.
    is_called: Arc<AtomicBool>,
}

impl NamedService for Echo {
    const NAME: &'static str = "Echo";
}

impl Service<http::Request<Body>> for Echo {
    type Response = http::Response<Body>;
    type Error = !;
    type Future = BoxFuture<Self::Response, !>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        self.is_called.store(true, Ordering::SeqCst);
        let echo = self.clone();
        Box::pin(async { Ok(Grpc::new(ProstCodec::<Bytes, Bytes>::default()).unary(echo, request).await) })
    }
}

impl UnaryService<Bytes> for Echo {
    type Response = Bytes;
    type Future = Ready<Result<Response<Bytes>, Status>>;

    fn call(&mut self, request: Request<Bytes>) -> Self::Future {
        ready(Ok(Response::new(request.into_inner())))
    }
}

#[tokio::test]
#[ignore = "needs a long run"]
async fn slow_call_outlasts_keepalive_and_connection_age() {
    tokio::join!(echo(TWO_MBIT), echo(TWO_MBIT_UNBUFFERED));
}

async fn echo(shape: Shape) {
    let (ca, name) = (TestCa::new(), Subject::Client.dns_name(CLUSTER).unwrap());
    let name = rcgen::SanType::DnsName(name.try_into().unwrap());
    let files =
        Files::new(ca.sign(CLUSTER, 1, |params| params.subject_alt_names.push(name.clone())), &ca.pem());
    let server = GrpcServer::bind("127.0.0.1:0").await.unwrap().with_tls(files.short_lived_tls());
    let config = GrpcConfig { keepalive_interval_ms: 100, keepalive_timeout_ms: 1500, ..config() };
    let echo = Echo::default();
    let serving = server.serve_clients(&config, Services::default().with(echo.clone()));
    let tunnel = Proxy::shaped(&serving.local_addr().to_string(), shape).await.unwrap();

    let dialer = Dialer::default()
        .with_tls(files.short_lived_tls())
        .with_keepalive(Duration::from_millis(100), Duration::from_millis(1500));
    let endpoint = Endpoint::from_shared(format!("http://{}", tunnel.address)).unwrap();
    // The response fits into the window, and the client sends a window update after the server has written
    // all of it.
    let endpoint = endpoint.initial_stream_window_size(800_000);
    let data = Bytes::from(vec![7; 750_000]);
    let call = async || -> Result<Bytes, Box<dyn std::error::Error>> {
        let mut client = tonic::client::Grpc::new(dialer.connect(endpoint.clone()).await?);
        client.ready().await?;
        let (request, codec) = (Request::new(data.clone()), ProstCodec::<Bytes, Bytes>::default());
        Ok(client.unary(request, "/Echo/Echo".parse()?, codec).await?.into_inner())
    };
    // The server also closes a connection that starts no call within the keepalive timeout, as on a busy
    // machine.
    let deadline = tokio::time::Instant::now() + DEADLINE;
    let mut echoed = call().await;
    while !echo.is_called.load(Ordering::SeqCst) && tokio::time::Instant::now() < deadline {
        echoed = call().await;
    }
    assert!(echoed.unwrap() == data);
}
