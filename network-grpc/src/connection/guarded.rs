//! A byte stream that a future can close.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A reader yields after so many bytes. HTTP/2 would otherwise read a whole socket buffer before any call can
/// take its frames, and it closes a connection with too many small ones unread.
const BURST_BYTES_MAX: usize = 128 << 10;

/// The activity on a stream since its guard last reset these fields.
#[derive(Default)]
pub(crate) struct Traffic {
    pub(crate) has_read: AtomicBool,
    pub(crate) written: AtomicUsize,
}

/// Counts the bytes of a channel's connections, which tells a dead connection from one that carries a large
/// message. Clones share the counts. See [`Dialer::with_byte_counts`](crate::Dialer::with_byte_counts).
#[derive(Clone, Debug, Default)]
pub struct ByteCounts(Arc<Counts>);

#[derive(Debug, Default)]
struct Counts {
    received: AtomicU64,
    sent: AtomicU64,
}

impl ByteCounts {
    /// The bytes that were received.
    pub fn received(&self) -> u64 {
        self.0.received.load(Ordering::Relaxed)
    }

    /// The bytes that were sent. They may not have arrived yet.
    pub fn sent(&self) -> u64 {
        self.0.sent.load(Ordering::Relaxed)
    }
}

/// Fails all reads and writes once its guard has resolved with a reason.
pub(crate) struct Guarded<S, T = ()> {
    stream: S,
    traffic: Arc<Traffic>,
    counts: Option<ByteCounts>,
    guard: BoxFuture<'static, String>,
    lingers: bool,
    is_shut_down: bool,
    /// What was read since a read last returned `Pending`.
    burst_bytes: usize,
    /// A value that is dropped together with the stream.
    pub(crate) attachment: T,
}

impl<S: Unpin, T> Guarded<S, T> {
    pub(crate) fn new<F>(stream: S, attachment: T, guard: impl FnOnce(Arc<Traffic>) -> F) -> Self
    where
        F: Future<Output = String> + Send + 'static,
    {
        let traffic = Arc::new(Traffic::default());
        Self {
            stream,
            guard: Box::pin(guard(traffic.clone())),
            traffic,
            counts: None,
            lingers: false,
            is_shut_down: false,
            burst_bytes: 0,
            attachment,
        }
    }

    /// Makes a shutdown wait until the other side closes, or the guard resolves. A closed TCP socket responds
    /// to further input, such as a window update, with a reset, which discards the data that it has yet to
    /// send.
    pub(crate) fn lingering(self) -> Self {
        Self { lingers: true, ..self }
    }

    pub(crate) fn counted(self, counts: Option<ByteCounts>) -> Self {
        Self { counts, ..self }
    }

    fn stream(&mut self, context: &mut Context<'_>) -> io::Result<Pin<&mut S>> {
        if let Poll::Ready(reason) = self.guard.as_mut().poll(context) {
            self.guard = Box::pin(std::future::ready(reason.clone()));
            return Err(io::Error::new(io::ErrorKind::TimedOut, reason));
        }
        Ok(Pin::new(&mut self.stream))
    }

    fn wrote(&self, bytes: usize) -> usize {
        self.traffic.written.fetch_add(bytes, Ordering::Relaxed);
        if let Some(counts) = &self.counts {
            counts.0.sent.fetch_add(bytes as u64, Ordering::Relaxed);
        }
        bytes
    }
}

impl<S: AsyncRead + Unpin, T: Unpin> AsyncRead for Guarded<S, T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let (before, burst_bytes) = (buffer.filled().len(), std::mem::take(&mut self.burst_bytes));
        if BURST_BYTES_MAX <= burst_bytes {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        ready!(self.stream(context)?.poll_read(context, buffer))?;
        self.burst_bytes = burst_bytes + buffer.filled().len() - before;
        if let Some(counts) = &self.counts {
            counts.0.received.fetch_add((buffer.filled().len() - before) as u64, Ordering::Relaxed);
        }
        self.traffic.has_read.store(true, Ordering::Relaxed);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin, T: Unpin> AsyncWrite for Guarded<S, T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.stream(context)?.poll_write(context, bytes).map_ok(|bytes| self.wrote(bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.stream(context)?.poll_write_vectored(context, parts).map_ok(|bytes| self.wrote(bytes))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream(context)?.poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.is_shut_down {
            ready!(self.stream(context)?.poll_shutdown(context))?;
            self.is_shut_down = true;
        }
        let mut discarded = [0; 1024];
        while self.lingers {
            let mut buffer = ReadBuf::new(&mut discarded);
            self.lingers =
                ready!(self.as_mut().poll_read(context, &mut buffer)).is_ok() && !buffer.filled().is_empty();
        }
        Poll::Ready(Ok(()))
    }
}
