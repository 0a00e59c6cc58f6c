//! The accepting side: the handshake, and what the certificate of a connection proves.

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
use crate::receive::rejections::Refused;

/// The first byte of every TLS connection. HTTP/2 begins with a `P`.
const HANDSHAKE: u8 = 22;

/// A connection that was accepted. The handshake is made by whoever reads or writes first, so that nobody else waits for it.
pub(crate) enum Transport {
    Opening(BoxFuture<'static, io::Result<Self>>),
    Plain(TcpStream),
    Encrypted(Box<TlsStream<TcpStream>>),
    /// The handshake has failed.
    Failed,
}

/// What is known of the other side of a connection beside its own words.
pub(crate) struct Proof {
    /// `None` where TLS is not in use: then nothing is asked.
    tls: Option<Tls>,
    /// Unset where the connection is plain.
    chain: OnceLock<Vec<CertificateDer<'static>>>,
}

/// Begins a connection.
pub(crate) fn accept(
    stream: TcpStream,
    tls: Option<&Tls>,
    refused: &Arc<Refused>,
) -> (Transport, Arc<Proof>) {
    let proof = Arc::new(Proof { tls: tls.cloned(), chain: OnceLock::new() });
    let transport = match tls {
        None => Transport::Plain(stream),
        Some(tls) => {
            Transport::Opening(Box::pin(shake_hands(stream, tls.clone(), proof.clone(), refused.clone())))
        }
    };
    (transport, proof)
}

async fn shake_hands(
    stream: TcpStream,
    tls: Tls,
    proof: Arc<Proof>,
    refused: Arc<Refused>,
) -> io::Result<Transport> {
    let mut first = [0];
    stream.peek(&mut first).await?;
    if first != [HANDSHAKE] {
        // Each of its calls is refused with a text that says why, unless TLS is optional.
        return Ok(Transport::Plain(stream));
    }
    let caller = stream.peer_addr().ok();
    let loaded = tls.loaded().await.inspect_err(|error| refused.add(caller, &error.to_string()))?;
    let accepted = loaded.acceptor().accept(stream).await;
    let stream = accepted.map_err(|error| {
        let explained = tls.explain(&error);
        if explain::is_refused_here(&error) {
            refused.add(caller, &explained.to_string());
        }
        explained
    })?;
    if let Some(chain @ [_, ..]) = stream.get_ref().1.peer_certificates() {
        proof.chain.get_or_init(|| chain.to_vec());
    }
    Ok(Transport::Encrypted(Box::new(stream)))
}

impl Proof {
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

    /// Refuses a connection that should be encrypted and is not.
    pub(crate) fn check_encrypted(&self) -> Result<(), Status> {
        match &self.tls {
            Some(tls) if !tls.config().optional && !self.has_certificate() => Err(Status::unauthenticated(
                "this node speaks only TLS, and the connection is not encrypted: give a certificate, its key and the \
                     CA file",
            )),
            Some(_) | None => Ok(()),
        }
    }

    /// Refuses a caller who says that it is node `id` of this cluster, when its certificate says something else.
    pub(crate) fn check_node(&self, id: &str) -> Result<(), Status> {
        self.check(Subject::Node(id))
    }

    /// Refuses a caller whose certificate is none of a client of this cluster.
    pub(crate) fn check_client(&self) -> Result<(), Status> {
        self.check(Subject::Client)
    }

    fn check(&self, subject: Subject<'_>) -> Result<(), Status> {
        self.check_encrypted()?;
        let (Some(tls), Some(chain)) = (&self.tls, self.chain.get()) else { return Ok(()) };
        names::check_certificate(&chain[0], subject, &tls.config().cluster)
            .map_err(|reason| Status::unauthenticated(format!("the caller is rejected: {reason}")))
    }
}

impl Transport {
    /// The stream, when the handshake is over.
    fn poll_stream(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Pin<&mut dyn ByteStream>>> {
        if let Self::Opening(opening) = self {
            let opened = ready!(opening.as_mut().poll(context));
            *self = Self::Failed;
            *self = opened?;
        }
        Poll::Ready(match self {
            Self::Plain(stream) => Ok(Pin::new(stream)),
            Self::Encrypted(stream) => Ok(Pin::new(&mut **stream)),
            Self::Opening(_) | Self::Failed => Err(io::ErrorKind::NotConnected.into()),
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

    /// Both kinds can.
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

impl fmt::Debug for Proof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Proof").field("has_certificate", &self.has_certificate()).finish_non_exhaustive()
    }
}
