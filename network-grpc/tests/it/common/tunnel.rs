//! A TCP proxy that limits bandwidth and adds latency.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

/// Applies to each direction of each connection.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Shape {
    per_byte: Duration,
    delay: Duration,
    /// Leaves the backlog in the socket of the sender, instead of buffering it.
    backpressure: bool,
}

pub(crate) const TWO_MBIT: Shape =
    Shape { per_byte: Duration::from_micros(4), delay: Duration::ZERO, backpressure: false };
pub(crate) const TWO_MBIT_UNBUFFERED: Shape = Shape { backpressure: true, ..TWO_MBIT };
pub(crate) const RTT_300_MS: Shape =
    Shape { per_byte: Duration::ZERO, delay: Duration::from_millis(150), backpressure: false };

pub(crate) struct Tunnel {
    pub(crate) address: String,
    attempts: Arc<AtomicUsize>,
    bytes: Arc<AtomicUsize>,
}

impl Tunnel {
    pub(crate) async fn to(target: &str, shape: Shape) -> Self {
        Self::limited(target, shape, usize::MAX).await
    }

    /// Forwards the first `connections` connections, and closes all later ones. Runs until the runtime shuts down.
    pub(crate) async fn limited(target: &str, shape: Shape, connections: usize) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let tunnel = Self {
            address: listener.local_addr().unwrap().to_string(),
            attempts: Arc::default(),
            bytes: Arc::default(),
        };
        let (target, attempts, bytes) = (target.to_owned(), tunnel.attempts.clone(), tunnel.bytes.clone());
        tokio::spawn(async move {
            while let Ok((near, _)) = listener.accept().await {
                if attempts.fetch_add(1, Ordering::SeqCst) < connections
                    && let Ok(far) = TcpStream::connect(&target).await
                {
                    let (near, far) = (near.into_split(), far.into_split());
                    tokio::spawn(forward(near.0, far.1, shape, bytes.clone()));
                    tokio::spawn(forward(far.0, near.1, shape, Arc::default()));
                }
            }
        });
        tunnel
    }

    /// The bytes that were sent towards the target.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::SeqCst)
    }

    pub(crate) fn attempts(&self) -> usize {
        self.attempts.load(Ordering::SeqCst)
    }
}

async fn forward(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, shape: Shape, forwarded: Arc<AtomicUsize>) {
    let (queue, mut queued) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        let (mut buffer, mut sent) = (vec![0; 16 << 10], Instant::now());
        while let Ok(count @ 1..) = from.read(&mut buffer).await {
            forwarded.fetch_add(count, Ordering::SeqCst);
            sent = sent.max(Instant::now()) + shape.per_byte * count as u32;
            if queue.send((sent + shape.delay, buffer[..count].to_vec())).is_err() {
                return;
            }
            if shape.backpressure {
                sleep_until(sent).await;
            }
        }
    });
    while let Some((due, bytes)) = queued.recv().await {
        sleep_until(due).await;
        if to.write_all(&bytes).await.is_err() {
            return;
        }
    }
}
