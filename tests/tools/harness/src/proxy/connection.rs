//! One connection through a proxy.

use std::io;
use std::mem::DropGuard;
use std::pin::pin;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, sleep_until};

use super::{Controls, ProxyState, Shared};

const PACKET_BYTES: usize = 64 << 10;

/// A shaped link reads smaller packets, so that it paces them evenly.
const SHAPED_PACKET_BYTES: usize = 16 << 10;

pub(super) struct Connection {
    pub(super) number: usize,
    pub(super) target: String,
    pub(super) shared: Arc<Shared>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Requests,
    Responses,
}

/// Bytes, and when they arrive.
type Packet = (Vec<u8>, Instant);

impl Connection {
    /// Forwards until both sides have closed the connection, or the test has.
    pub(super) async fn run(self, client: TcpStream) {
        let is_closed =
            |controls: &Controls| controls.state == ProxyState::Cut || self.number < controls.reset_below;
        tokio::select! {
            biased;
            _ = self.until(is_closed) => {}
            // The endpoints handle a broken connection.
            _ = self.connect_and_forward(client) => {}
        }
    }

    async fn connect_and_forward(&self, mut client: TcpStream) -> io::Result<()> {
        let options = &self.shared.options;
        let mut held = Vec::new();
        while options.hold_until.is_some_and(|is_complete| !is_complete(&held)) {
            if client.read_buf(&mut held).await? == 0 {
                return Ok(());
            }
        }
        pause_until(Instant::now() + options.connect_delay).await;
        self.until(is_forwarding).await;
        let server = TcpStream::connect(&self.target).await?;
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        let (from_client, to_client) = client.into_split();
        let (from_server, to_server) = server.into_split();
        let requests = async {
            self.shared.traffic().open += 1;
            let _open = DropGuard::new(&self.shared, |shared| shared.traffic().open -= 1);
            self.forward(held.as_slice().chain(from_client), to_server, Direction::Requests).await
        };
        let responses = self.forward(from_server, to_client, Direction::Responses);
        // It outlives the `select!`, so that a frozen connection keeps its sockets.
        let both = pin!(async { tokio::try_join!(requests, responses) });
        tokio::select! {
            biased;
            _ = self.until(|controls| self.number < controls.frozen_below) => std::future::pending().await,
            result = both => result.map(drop),
        }
    }

    /// Forwards one direction, and then closes only that. An error closes both.
    async fn forward(
        &self,
        from: impl AsyncRead + Unpin,
        mut to: OwnedWriteHalf,
        direction: Direction,
    ) -> io::Result<()> {
        let packets_max = if self.shared.options.shape.is_some() { Semaphore::MAX_PERMITS } else { 1 };
        let (packets, mut in_flight) = mpsc::channel::<Packet>(packets_max);
        let deliver = async move {
            while let Some((bytes, arrival)) = in_flight.recv().await {
                pause_until(arrival).await;
                if to.write_all(&bytes).await.is_err() {
                    break;
                }
            }
            Ok(())
        };
        tokio::try_join!(self.transmit(from, packets, direction), deliver).map(drop)
    }

    async fn transmit(
        &self,
        mut from: impl AsyncRead + Unpin,
        packets: mpsc::Sender<Packet>,
        direction: Direction,
    ) -> io::Result<()> {
        let shape = self.shared.options.shape;
        let mut buffer = vec![0; if shape.is_some() { SHAPED_PACKET_BYTES } else { PACKET_BYTES }];
        let shape = shape.unwrap_or_default();
        let mut busy_until = Instant::now();
        let mut sent = Sent::default();
        while !sent.is_cut
            && let Ok(slot) = packets.reserve().await
            && let Ok(count @ 1..) = from.read(&mut buffer).await
        {
            let state = self.until(is_forwarding).await;
            if let ProxyState::Slow(delay) = state {
                tokio::time::sleep(delay).await; // paces the bytes
                self.until(is_forwarding).await;
            }
            match direction {
                Direction::Requests => sent.record(&buffer[..count], &self.shared)?,
                Direction::Responses if state == ProxyState::LosesResponses => continue,
                Direction::Responses => {}
            }
            busy_until = busy_until.max(Instant::now()) + shape.per_byte * count as u32;
            slot.send((buffer[..count].to_vec(), busy_until + shape.delay));
            if shape.backpressure {
                pause_until(busy_until).await;
            }
        }
        Ok(())
    }

    /// Waits for `condition`, and returns the state at that time.
    async fn until(&self, condition: impl Fn(&Controls) -> bool) -> ProxyState {
        self.shared.controls.subscribe().wait_for(condition).await.expect("`self` holds the sender").state
    }
}

/// What the client of a connection has sent.
#[derive(Default)]
struct Sent {
    bytes: u64,
    /// The latest bytes, in which the text of `cut_at` may have begun.
    tail: Vec<u8>,
    /// The latest packet has reached a count of `cut_after`, and is the last to pass.
    is_cut: bool,
}

impl Sent {
    /// Counts `packet`, or fails if it completes the text of `cut_at`.
    fn record(&mut self, packet: &[u8], shared: &Shared) -> io::Result<()> {
        let mut traffic = shared.traffic();
        if let Some(text) = shared.options.cut_at {
            self.tail.extend(packet);
            if self.tail.windows(text.len()).any(|window| window == text.as_bytes()) {
                traffic.cuts += 1;
                return Err(io::ErrorKind::ConnectionAborted.into());
            }
            self.tail.drain(..self.tail.len().saturating_sub(text.len()));
        }
        self.bytes += packet.len() as u64;
        traffic.bytes += packet.len() as u64;
        if traffic.planned_cuts.pop_front_if(|bytes| *bytes <= self.bytes).is_some() {
            traffic.cuts += 1;
            self.is_cut = true;
        }
        Ok(())
    }
}

fn is_forwarding(controls: &Controls) -> bool {
    match controls.state {
        ProxyState::Open | ProxyState::Slow(_) | ProxyState::LosesResponses => true,
        ProxyState::Stalled | ProxyState::Cut => false,
    }
}

/// Sets no timer for a time that has come, which would still take up to a millisecond.
async fn pause_until(time: Instant) {
    if Instant::now() < time {
        sleep_until(time).await; // paces the bytes
    }
}
