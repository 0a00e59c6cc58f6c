//! The call by which a recovered cluster tells a node of the old one to stop.
//!
//! Its request and response are `google.protobuf.StringValue`, with the successor's id, and
//! `google.protobuf.Empty`.

use std::future::{Ready, ready};
use std::task::{Context, Poll};

use openconsensus::ClusterId;
use tokio::sync::mpsc;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, InterceptedService, Service, http};
use tonic::server::{NamedService, UnaryService};
use tonic::transport::Channel;
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;

use super::{ClusterGuard, ClusterPin, Protected, format_id, id_in, parse_id};

const PATH: &str = "/openconsensus.v1.Fencing/Fence";
const REQUEST_BYTES_MAX: usize = 1024;

/// Tells the node on `channel` that `successor` has replaced the cluster `old`. Success means that the node
/// has received the call, not that it has stopped. Repeat the call for as long as the node may return.
///
/// # Errors
///
/// The node is unreachable, does not serve [`ClusterGuard::fence_service`], or is not of the cluster `old`.
pub async fn fence(channel: Channel, old: ClusterId, successor: ClusterId) -> Result<(), Status> {
    let mut client = tonic::client::Grpc::new(InterceptedService::new(channel, ClusterPin::new(old)));
    client.ready().await.map_err(|error| Status::from_error(error.into()))?;
    let (request, path) = (Request::new(format_id(successor)), http::uri::PathAndQuery::from_static(PATH));
    client.unary(request, path, ProstCodec::<String, ()>::default()).await.map(drop)
}

impl ClusterGuard {
    /// A service that accepts [`fence`], and a future that then resolves to the successor's id. The
    /// application should record that durably, shut the node down, and not restart it.
    ///
    /// **Any client of this service can stop the node.** Serve it only where clients may administer the
    /// cluster.
    pub fn fence_service(&self) -> (Protected<FenceService>, impl Future<Output = ClusterId> + Send + use<>) {
        let (sender, mut receiver) = mpsc::channel(1);
        let fenced = async move {
            match receiver.recv().await {
                Some(successor) => successor,
                None => std::future::pending().await,
            }
        };
        (self.protect(FenceService(Handler(sender))), fenced)
    }
}

/// The service from [`ClusterGuard::fence_service`].
#[derive(Clone, Debug)]
pub struct FenceService(Handler);

impl NamedService for FenceService {
    const NAME: &'static str = "openconsensus.v1.Fencing";
}

impl Service<http::Request<Body>> for FenceService {
    type Response = http::Response<Body>;
    type Error = !;
    type Future = BoxFuture<Self::Response, !>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let handler = self.0.clone();
        Box::pin(async move {
            if request.uri().path() != PATH {
                return Ok(Status::unimplemented("no such method").into_http());
            }
            let server = tonic::server::Grpc::new(ProstCodec::<(), String>::default());
            Ok(server.max_decoding_message_size(REQUEST_BYTES_MAX).unary(handler, request).await)
        })
    }
}

#[derive(Clone, Debug)]
struct Handler(mpsc::Sender<ClusterId>);

impl UnaryService<String> for Handler {
    type Response = ();
    type Future = Ready<Result<Response<()>, Status>>;

    fn call(&mut self, request: Request<String>) -> Self::Future {
        // The guard has checked the id in the metadata, but it also admits requests without one.
        ready(match (id_in(request.metadata()), parse_id(request.get_ref())) {
            (Some(old), Ok(successor)) if old != successor => {
                // Only the first call matters.
                let _ = self.0.try_send(successor);
                Ok(Response::new(()))
            }
            _ => Err(Status::invalid_argument(
                "fencing needs the ids of two clusters: the old one and its successor",
            )),
        })
    }
}
