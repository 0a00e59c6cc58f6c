//! gRPC calls on encoded messages. All calls share one instantiation of tonic's machinery, which shortens
//! builds.

use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Buf, BufMut, Bytes};
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, Stream, StreamExt};
use prost::Message;
use tonic::body::Body;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::{Service, http};
use tonic::server::{NamedService, ServerStreamingService, StreamingService};
use tonic::{Request, Response, Status, Streaming};

/// Passes messages through unchanged.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RawCodec;

impl Codec for RawCodec {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.put(item);
        Ok(())
    }
}

impl Decoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, bytes: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(bytes.copy_to_bytes(bytes.remaining())))
    }
}

/// Decodes a protobuf message, with the status that tonic's own codec returns.
pub(crate) fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, Status> {
    M::decode(bytes).map_err(|error| Status::internal(error.to_string()))
}

/// The encoded responses to one request. A unary call has exactly one.
pub(crate) type Responses = BoxStream<'static, Result<Bytes, Status>>;

/// The response of a unary call.
pub(crate) fn unary(response: &impl Message) -> Responses {
    stream::iter([Ok(Bytes::from(response.encode_to_vec()))]).boxed()
}

/// The responses of a streaming call.
pub(crate) fn streaming<M: Message>(
    responses: impl Stream<Item = Result<M, Status>> + Send + 'static,
) -> Responses {
    responses.map(|response| Ok(response?.encode_to_vec().into())).boxed()
}

/// A gRPC service.
pub(crate) trait Methods: Send + Sync + 'static {
    /// The full name of the service.
    const NAME: &'static str;

    /// Serves a call with one request. An unknown `method` must fail with [`unknown_method`].
    fn call(&self, method: &str, request: Bytes) -> impl Future<Output = Result<Responses, Status>> + Send;

    /// As [`call`](Self::call), for a service whose responses may have extensions.
    fn respond(
        &self,
        method: &str,
        request: Bytes,
    ) -> impl Future<Output = Result<Response<Responses>, Status>> + Send {
        self.call(method, request).map(|responses| responses.map(Response::new))
    }

    /// The handler of `method`, if that takes a stream of requests.
    fn stream_handler(self: &Arc<Self>, method: &str) -> Option<StreamHandler> {
        let _ = method;
        None
    }
}

pub(crate) fn unknown_method(method: &str) -> Status {
    Status::unimplemented(format!("there is no method {method}"))
}

/// Serves [`Methods`].
pub(crate) struct RawServer<M> {
    methods: Arc<M>,
    request_bytes_max: usize,
}

impl<M> RawServer<M> {
    pub(crate) fn new(methods: Arc<M>, request_bytes_max: usize) -> Self {
        Self { methods, request_bytes_max }
    }
}

impl<M> Clone for RawServer<M> {
    fn clone(&self) -> Self {
        Self::new(self.methods.clone(), self.request_bytes_max)
    }
}

impl<M: Methods> NamedService for RawServer<M> {
    const NAME: &'static str = M::NAME;
}

impl<M: Methods> Service<http::Request<Body>> for RawServer<M> {
    type Response = http::Response<Body>;
    type Error = !;
    type Future = BoxFuture<'static, Result<Self::Response, !>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let method = Arc::<str>::from(request.uri().path().rsplit('/').next().unwrap_or_default());
        if let Some(handler) = self.methods.stream_handler(&method) {
            return serve_requests(handler, request, self.request_bytes_max);
        }
        let methods = self.methods.clone();
        let handler = Handler(Box::new(move |message| {
            let (methods, method) = (methods.clone(), method.clone());
            async move { methods.respond(&method, message).await }.boxed()
        }));
        serve(handler, request, self.request_bytes_max)
    }
}

/// On the wire, a unary response is a stream of one message.
fn serve(
    handler: Handler,
    request: http::Request<Body>,
    request_bytes_max: usize,
) -> BoxFuture<'static, Result<http::Response<Body>, !>> {
    let mut server = tonic::server::Grpc::new(RawCodec).max_decoding_message_size(request_bytes_max);
    async move { Ok(server.server_streaming(handler, request).await) }.boxed()
}

fn serve_requests(
    handler: StreamHandler,
    request: http::Request<Body>,
    request_bytes_max: usize,
) -> BoxFuture<'static, Result<http::Response<Body>, !>> {
    let mut server = tonic::server::Grpc::new(RawCodec).max_decoding_message_size(request_bytes_max);
    async move { Ok(server.streaming(handler, request).await) }.boxed()
}

/// Serves a call with a stream of requests.
pub(crate) struct StreamHandler(pub(crate) Box<dyn Fn(Request<Streaming<Bytes>>) -> Responses + Send>);

impl StreamingService<Bytes> for StreamHandler {
    type Response = Bytes;
    type ResponseStream = Responses;
    type Future = std::future::Ready<Result<Response<Responses>, Status>>;

    fn call(&mut self, requests: Request<Streaming<Bytes>>) -> Self::Future {
        std::future::ready(Ok(Response::new((self.0)(requests))))
    }
}

type Call = BoxFuture<'static, Result<Response<Responses>, Status>>;

struct Handler(Box<dyn Fn(Bytes) -> Call + Send>);

impl ServerStreamingService<Bytes> for Handler {
    type Response = Bytes;
    type ResponseStream = Responses;
    type Future = BoxFuture<'static, Result<Response<Responses>, Status>>;

    fn call(&mut self, request: Request<Bytes>) -> Self::Future {
        let (_, extensions, message) = request.into_parts();
        let call = (self.0)(message);
        async move {
            // They hold the request's share of the node's byte budget until it is served.
            let _extensions = extensions;
            call.await
        }
        .boxed()
    }
}
