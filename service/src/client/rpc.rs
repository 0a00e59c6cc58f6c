//! Calls by method name.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, Stream, StreamExt};
use prost::Message;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Request, Response, Status, Streaming};

use super::call::Plan;
use super::parts::Parts;
use super::{ClientError, Connection, Stub};
use crate::grpc::raw::{RawCodec, decode};
use crate::proto::{ADMIN_SERVICE, Failure, Fallible};

/// An encoded response and its failure, so that the retry loop is compiled once for all message types.
struct Encoded {
    bytes: Bytes,
    failure: Option<Failure>,
}

impl Fallible for Encoded {
    fn take_failure(&mut self) -> Option<Failure> {
        self.failure.take()
    }

    fn failure(&self) -> Option<&Failure> {
        self.failure.as_ref()
    }
}

/// The path of a method of the administration protocol.
pub(super) fn admin_path(method: &str) -> String {
    format!("/{ADMIN_SERVICE}/{method}")
}

impl Connection {
    /// Calls the unary method at `path`.
    pub(crate) async fn unary<R: Message + Default + Fallible>(
        &self,
        plan: Plan<'_>,
        path: &str,
        request: Request<impl Message>,
    ) -> Result<R, ClientError> {
        let request = request.map(|message| Bytes::from(message.encode_to_vec()));
        let failure = |bytes| Ok(decode::<R>(bytes)?.take_failure());
        let response = self.unary_encoded(plan, path, request, failure).await?;
        decode(response.bytes).map_err(|status| ClientError::Failed(status.message().into()))
    }

    fn unary_encoded<'a>(
        &'a self,
        plan: Plan<'a>,
        path: &'a str,
        request: Request<Bytes>,
        failure: fn(Bytes) -> Result<Option<Failure>, Status>,
    ) -> BoxFuture<'a, Result<Encoded, ClientError>> {
        let (metadata, _, message) = request.into_parts();
        let attempt = move |node| {
            let request = Request::from_parts(metadata.clone(), tonic::Extensions::new(), message.clone());
            async move {
                let response = send_unary(node, path, request).await?;
                let failure = failure(response.get_ref().clone())?;
                Ok(response.map(|bytes| Encoded { bytes, failure }))
            }
        };
        async move { self.retrying_when_busy().call(plan, attempt).await }.boxed()
    }

    /// Calls the streaming method at `path`, and retries until its first response is no failure.
    pub(crate) async fn stream<P: Message + Default + Fallible + 'static>(
        &self,
        plan: Plan<'_>,
        path: &str,
        request: &impl Message,
    ) -> Result<Parts<P>, ClientError> {
        let request = &Bytes::from(request.encode_to_vec());
        let attempt = |node| async move {
            Parts::begin_encoded(send(node, path, Request::new(request.clone())).await?).await
        };
        self.retrying_when_busy().call(plan, attempt).await
    }

    /// Calls `BeginSession`, the cheapest method: it needs no leader or disk, and stores nothing.
    pub(super) fn ping(&self, node: Stub) -> BoxFuture<'static, Result<Response<Bytes>, Status>> {
        let path = admin_path("BeginSession");
        async move { send_unary(node, &path, Request::new(Bytes::new())).await }.boxed()
    }
}

/// One attempt of a unary call.
pub(crate) async fn send_unary(
    node: Stub,
    path: &str,
    request: Request<Bytes>,
) -> Result<Response<Bytes>, Status> {
    let (metadata, mut messages, extensions) = send(node, path, request).await?.into_parts();
    let message = messages.message().await?.ok_or_else(|| Status::internal("the response is missing"))?;
    // Reads the final status. Dropping the stream earlier would reset it.
    messages.trailers().await?;
    Ok(Response::from_parts(metadata, message, extensions))
}

async fn send(node: Stub, path: &str, request: Request<Bytes>) -> Result<Response<Streaming<Bytes>>, Status> {
    send_stream(node, path, request.map(|message| EncodedRequests(stream::iter([message]).boxed()))).await
}

/// Opens a call with any number of requests.
pub(super) async fn send_stream(
    node: Stub,
    path: &str,
    requests: Request<EncodedRequests>,
) -> Result<Response<Streaming<Bytes>>, Status> {
    let path = PathAndQuery::try_from(path).map_err(|error| Status::invalid_argument(error.to_string()))?;
    let mut client = Grpc::new(node).max_decoding_message_size(usize::MAX);
    client.ready().await.map_err(|error| Status::unknown(format!("the connection is not ready: {error}")))?;
    client.streaming(requests, path, RawCodec).await
}

/// Hides the lifetime of the box, with which the compiler cannot prove that a call is `Send`.
pub(super) struct EncodedRequests(pub(super) BoxStream<'static, Bytes>);

impl Stream for EncodedRequests {
    type Item = Bytes;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        self.0.poll_next_unpin(context)
    }
}
