//! Adds the administration protocol to a mock server. The unit tests of the demo compile this file too.

use std::task::{Context, Poll};

use bytes::Bytes;
use futures::future::BoxFuture;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use openconsensus_service::proto::ADMIN_SERVICE;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service, http};

/// Serves a call of the administration protocol with the encoded response that `admin` has for its method,
/// and any other with `kv`.
#[derive(Clone)]
pub(crate) struct WithAdmin<S, F> {
    pub(crate) kv: S,
    pub(crate) admin: F,
}

impl<S, F> Service<http::Request<Body>> for WithAdmin<S, F>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = !>,
    S::Future: Send + 'static,
    F: Fn(String) -> BoxFuture<'static, Option<Vec<u8>>>,
{
    type Response = http::Response<Body>;
    type Error = !;
    type Future = BoxFuture<'static, Result<Self::Response, !>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), !>> {
        self.kv.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let method = request.uri().path().strip_prefix(&format!("/{ADMIN_SERVICE}/")).map(str::to_owned);
        let Some(response) = method.map(&self.admin) else { return Box::pin(self.kv.call(request)) };
        Box::pin(async move {
            let _ = request.into_body().collect().await;
            Ok(response.await.map_or_else(|| Status::unimplemented("not needed").into_http(), unary))
        })
    }
}

fn unary(message: Vec<u8>) -> http::Response<Body> {
    let data = [&[0][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), &message].concat();
    let mut trailers = http::HeaderMap::new();
    trailers.insert("grpc-status", 0.into());
    let frames = [Frame::data(Bytes::from(data)), Frame::trailers(trailers)].map(Ok::<_, Status>);
    let body = Body::new(StreamBody::new(futures::stream::iter(frames)));
    http::Response::builder().header("content-type", "application/grpc").body(body).unwrap()
}
