//! Application services that describe the calls they receive.

use std::future::{Ready, ready};
use std::net::SocketAddr;
use std::task::{Context, Poll};

use openconsensus_network_grpc::is_admin;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::NamedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

/// The service `A` or `B`. It fails each call with the message `LABEL: admin` or `LABEL: client`.
#[derive(Clone)]
pub(crate) struct Probe<const NAME: char>(pub(crate) &'static str);

impl NamedService for Probe<'A'> {
    const NAME: &'static str = "A";
}

impl NamedService for Probe<'B'> {
    const NAME: &'static str = "B";
}

impl<const NAME: char> Service<http::Request<Body>> for Probe<NAME> {
    type Response = http::Response<Body>;
    type Error = !;
    type Future = Ready<Result<Self::Response, !>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let role = if is_admin(request.extensions()) { "admin" } else { "client" };
        ready(Ok(Status::aborted(format!("{}: {role}", self.0)).into_http()))
    }
}

pub(crate) fn endpoint(address: SocketAddr) -> Endpoint {
    Endpoint::from_shared(format!("http://{address}")).unwrap()
}

/// Calls a service, and returns the status with which the call fails.
pub(crate) async fn probe(channel: &Channel, service: &str, request: Request<()>) -> Status {
    let mut client = tonic::client::Grpc::new(channel.clone());
    client.ready().await.unwrap();
    let codec = tonic_prost::ProstCodec::<(), ()>::default();
    client.unary(request, format!("/{service}/Call").parse().unwrap(), codec).await.unwrap_err()
}
