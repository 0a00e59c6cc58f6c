//! A TCP proxy that imitates a long or thin network link.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

/// The properties of a link. Unlike the harness's `Proxy`, it uses threads, because the timers of tokio round
/// up to whole milliseconds.
#[derive(Clone, Copy, Debug, Default)]
pub struct Link {
    /// The delay in each direction.
    pub delay: Duration,
    /// The bandwidth towards the target, which all connections share. The reverse direction is unlimited.
    pub bytes_per_second: Option<u64>,
}

/// A link that was idle for up to this long may catch up, which compensates for late wake-ups.
const BURST: Duration = Duration::from_millis(2);

/// The packets in flight in one direction of a connection.
const PACKETS_MAX: usize = 256;

/// A limited link reads small packets, so that it paces them evenly.
const PACED_PACKET_BYTES: usize = 2 << 10;
const PACKET_BYTES: usize = 64 << 10;

/// Bytes, and when they arrive.
type Packet = (Vec<u8>, Instant);

impl Link {
    /// Forwards the connections of the returned address to `target`, until the process exits.
    ///
    /// # Errors
    ///
    /// No port is free.
    pub fn to(self, target: String) -> io::Result<SocketAddr> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let address = listener.local_addr()?;
        let busy_until = Arc::new(Mutex::new(Instant::now()));
        spawn(move || {
            for incoming in listener.incoming().flatten() {
                // The endpoints handle a broken connection.
                let _ = TcpStream::connect(&target).and_then(|outgoing| {
                    self.forward(&incoming, &outgoing, busy_until.clone())?;
                    Self { bytes_per_second: None, ..self }.forward(&outgoing, &incoming, busy_until.clone())
                });
            }
        });
        Ok(address)
    }

    fn forward(self, from: &TcpStream, to: &TcpStream, busy_until: Arc<Mutex<Instant>>) -> io::Result<()> {
        let (from, to) = (from.try_clone()?, to.try_clone()?);
        to.set_nodelay(true)?;
        let (sender, receiver) = sync_channel(PACKETS_MAX);
        spawn(move || self.transmit(from, &sender, &busy_until));
        spawn(move || deliver(&receiver, to));
        Ok(())
    }

    fn transmit(self, mut from: TcpStream, packets: &SyncSender<Packet>, busy_until: &Mutex<Instant>) {
        let mut buffer =
            vec![0; if self.bytes_per_second.is_some() { PACED_PACKET_BYTES } else { PACKET_BYTES }];
        while let Ok(count @ 1..) = from.read(&mut buffer) {
            if let Some(rate) = self.bytes_per_second {
                let mut busy_until = busy_until.lock().unwrap_or_else(PoisonError::into_inner);
                let sent = busy_until.max(Instant::now() - BURST)
                    + Duration::from_secs_f64(count as f64 / rate as f64);
                *busy_until = sent;
                drop(busy_until);
                sleep(sent.saturating_duration_since(Instant::now()));
            }
            if packets.send((buffer[..count].to_vec(), Instant::now() + self.delay)).is_err() {
                return;
            }
        }
    }
}

fn deliver(packets: &Receiver<Packet>, mut to: TcpStream) {
    for (bytes, arrival) in packets {
        sleep(arrival.saturating_duration_since(Instant::now()));
        if to.write_all(&bytes).is_err() {
            break;
        }
    }
    let _ = to.shutdown(Shutdown::Both);
}
