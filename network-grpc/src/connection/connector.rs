//! `Connector`: the extension point for transports other than plain TCP.

use std::error::Error;
use std::io;
use std::task::{Context, Poll};
use std::time::Duration;

use async_trait::async_trait;
use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::codegen::Service;
use tonic::transport::{Channel, Endpoint, Uri};

/// Opens the peer connections of a [`GrpcNetwork`](crate::GrpcNetwork), for example over TLS, a tunnel or a
/// Unix socket. `Tls` (feature `tls`) implements it.
#[async_trait]
pub trait Connector: Send + Sync + 'static {
    /// Connects to node `id` at its [`Endpoint`](crate::Endpoint) address. The future is dropped when the
    /// attempt times out; see [`connect_timeout_ms`](crate::GrpcConfig::connect_timeout_ms).
    ///
    /// # Errors
    ///
    /// Convert an [`Untrusted`] into the error if the remote side is not that node, or rejects this one.
    async fn connect(&self, id: &str, address: &str) -> io::Result<Box<dyn ByteStream>>;

    /// The maximum age of a connection, before which it is replaced without losing messages. The default is
    /// unlimited.
    fn connection_age_max(&self) -> Option<Duration> {
        None
    }

    /// Whether its streams close themselves when the peer's credentials become invalid. A working connection
    /// then outlives [`connection_age_max`](Self::connection_age_max) until it can be replaced. The default
    /// is `false`.
    fn revalidates(&self) -> bool {
        false
    }
}

/// Why a connection was not opened: one side has rejected the other's identity. Nothing was sent on it.
///
/// It converts into an [`io::Error`]. The kind of that error says nothing, because a firewall also causes
/// `PermissionDenied`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Untrusted(pub String);

impl Untrusted {
    /// Whether `error` or one of its sources was made from this type.
    pub fn is_cause_of(error: &(dyn Error + 'static)) -> bool {
        // The `source` of an `io::Error` skips the error that it wraps.
        let wrapped = error.downcast_ref().and_then(io::Error::get_ref);
        error.is::<Self>()
            || wrapped.is_some_and(|wrapped| Self::is_cause_of(wrapped))
            || error.source().is_some_and(Self::is_cause_of)
    }
}

impl From<Untrusted> for io::Error {
    fn from(untrusted: Untrusted) -> Self {
        Self::new(io::ErrorKind::PermissionDenied, untrusted)
    }
}

/// A bidirectional byte stream. Implemented for every type with these bounds.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for T {}

type Dialling = BoxFuture<'static, io::Result<Box<dyn ByteStream>>>;

/// Opens a channel whose connections come from `dial`. Nothing here is generic or `async`, so the HTTP/2
/// client is compiled once, in this crate.
#[inline(never)]
pub(crate) fn open_channel(
    endpoint: Endpoint,
    dial: Box<dyn Fn() -> Dialling + Send + Sync>,
) -> BoxFuture<'static, Result<Channel, tonic::transport::Error>> {
    Box::pin(async move { endpoint.connect_with_connector(Dial(dial)).await })
}

/// Adapts a dial function to the `Service` that tonic expects of a connector.
struct Dial(Box<dyn Fn() -> Dialling + Send + Sync>);

impl Service<Uri> for Dial {
    type Response = TokioIo<Box<dyn ByteStream>>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _uri: Uri) -> Self::Future {
        let dialling = self.0();
        Box::pin(async move { dialling.await.map(TokioIo::new) })
    }
}
