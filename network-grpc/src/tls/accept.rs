//! The accepting side: the TLS handshake, and the checks of the caller's certificate.

use std::fmt;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::server::TlsStream;
use tonic::Status;

use super::chain::Side;
use super::{Subject, Tls, explain, names};
use crate::connection::connector::ByteStream;
use crate::receive::rejections::Rejections;

/// The first byte of every TLS connection. Plaintext HTTP/2 starts with `P`.
const HANDSHAKE: u8 = 22;

/// An accepted connection. The first read or write drives the handshake, so a slow handshake does not block
/// the accept loop.
pub(crate) enum Transport {
    Handshaking(BoxFuture<'static, io::Result<Self>>),
    Plain(TcpStream),
    Encrypted(Box<TlsStream<TcpStream>>),
    /// The handshake has failed.
    Failed,
}

/// The certificate that the remote end of an inbound connection presented.
pub(crate) struct Credentials {
    /// `None` if the server does not use TLS, and then every check passes.
    tls: Option<Tls>,
    /// Unset on a plaintext connection.
    chain: OnceLock<Vec<CertificateDer<'static>>>,
    /// Unset on a plaintext connection.
    access: OnceLock<Access>,
}

/// What a certificate's names allow in the application's services. They are checked in the handshake, so that
/// no call parses it.
struct Access {
    as_client: Result<(), String>,
    is_admin: bool,
}

/// Wraps an accepted socket. The credentials are filled in when the handshake completes.
pub(crate) fn accept(
    stream: TcpStream,
    tls: Option<&Tls>,
    rejections: &Arc<Rejections>,
) -> (Transport, Arc<Credentials>) {
    let credentials =
        Arc::new(Credentials { tls: tls.cloned(), chain: OnceLock::new(), access: OnceLock::new() });
    let transport = match tls {
        None => Transport::Plain(stream),
        Some(tls) => Transport::Handshaking(Box::pin(handshake(
            stream,
            tls.clone(),
            credentials.clone(),
            rejections.clone(),
        ))),
    };
    (transport, credentials)
}

async fn handshake(
    stream: TcpStream,
    tls: Tls,
    credentials: Arc<Credentials>,
    rejections: Arc<Rejections>,
) -> io::Result<Transport> {
    let mut first = [0];
    stream.peek(&mut first).await?;
    if first != [HANDSHAKE] {
        // Unless TLS is optional, each call on this connection is rejected with an explanation.
        return Ok(Transport::Plain(stream));
    }
    let caller = stream.peer_addr().ok();
    let loaded = tls.loaded().await.inspect_err(|error| rejections.add(caller, &error.to_string()))?;
    let accepted = loaded.acceptor().accept(stream).await;
    let stream = accepted.map_err(|error| {
        let explained = tls.explain(&error);
        if explain::is_rejected_locally(&error) {
            rejections.add(caller, &explained.to_string());
        }
        explained
    })?;
    if let Some(chain @ [leaf, ..]) = stream.get_ref().1.peer_certificates() {
        let cluster = &tls.config().cluster;
        credentials.access.get_or_init(|| Access {
            as_client: names::check_certificate(leaf, Subject::Client, cluster),
            is_admin: names::is_admin(leaf, cluster),
        });
        credentials.chain.get_or_init(|| chain.to_vec());
    }
    Ok(Transport::Encrypted(Box::new(stream)))
}

impl Credentials {
    /// Resolves when the caller's certificate is no longer valid, with the reason.
    pub(crate) async fn invalidated(&self) -> String {
        match &self.tls {
            Some(tls) => tls.invalidated(&self.chain, Side::Client).await,
            None => std::future::pending().await,
        }
    }

    fn has_certificate(&self) -> bool {
        self.chain.get().is_some()
    }

    /// Rejects a plaintext connection if TLS is required.
    pub(crate) fn check_encrypted(&self) -> Result<(), Status> {
        match &self.tls {
            Some(tls) if !tls.config().optional && !self.has_certificate() => Err(Status::unauthenticated(
                "this node speaks only TLS, and the connection is not encrypted: give a certificate, its key and the \
                     CA file",
            )),
            Some(_) | None => Ok(()),
        }
    }

    /// Rejects a caller whose certificate does not name node `id` of this cluster, or any node if they share
    /// an identity.
    pub(crate) fn check_node(&self, id: &str) -> Result<(), Status> {
        self.check_encrypted()?;
        let (Some(tls), Some(chain)) = (&self.tls, self.chain.get()) else { return Ok(()) };
        names::check_certificate(&chain[0], tls.peer_subject(id), &tls.config().cluster)
            .map_err(|reason| rejected(&reason))
    }

    /// Rejects a caller whose certificate does not name a client or admin of this cluster.
    pub(crate) fn check_client(&self) -> Result<(), Status> {
        self.check_encrypted()?;
        let Some(access) = self.access.get() else { return Ok(()) };
        access.as_client.as_ref().copied().map_err(|reason| rejected(reason))
    }

    /// Whether the caller has a certificate that names an admin or a node of this cluster.
    pub(crate) fn is_admin(&self) -> bool {
        self.access.get().is_some_and(|access| access.is_admin)
    }
}

fn rejected(reason: &str) -> Status {
    Status::unauthenticated(format!("the caller is rejected: {reason}"))
}

impl Transport {
    /// Drives the handshake, and then returns the stream.
    fn poll_stream(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Pin<&mut dyn ByteStream>>> {
        if let Self::Handshaking(pending) = self {
            let opened = ready!(pending.as_mut().poll(context));
            *self = Self::Failed;
            *self = opened?;
        }
        Poll::Ready(match self {
            Self::Plain(stream) => Ok(Pin::new(stream)),
            Self::Encrypted(stream) => Ok(Pin::new(&mut **stream)),
            Self::Handshaking(_) | Self::Failed => Err(io::ErrorKind::NotConnected.into()),
        })
    }
}

impl AsyncRead for Transport {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_stream(context))?.poll_read(context, buffer)
    }
}

impl AsyncWrite for Transport {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_stream(context))?.poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_stream(context))?.poll_write_vectored(context, parts)
    }

    /// Both TCP and TLS streams support vectored writes.
    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_stream(context))?.poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_stream(context))?.poll_shutdown(context)
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("has_certificate", &self.has_certificate())
            .finish_non_exhaustive()
    }
}
