//! A TCP proxy that delays, stalls, loses and counts the bytes between clients and one server.

mod connection;

use std::collections::VecDeque;
use std::io;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

use connection::Connection;

/// Forwards the connections of a local port to a target. Dropping it closes its connections.
///
/// It runs on the tokio runtime that created it, whose timers round each delay up to a whole millisecond.
#[derive(Debug)]
pub struct Proxy {
    /// The address that clients connect to.
    pub address: String,
    shared: Arc<Shared>,
    task: JoinHandle<()>,
}

/// The fixed properties of a [`Proxy`]. By default, it forwards everything at once.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProxyOptions {
    /// The latency and bandwidth.
    pub shape: Option<Shape>,
    /// How long the proxy waits before it connects a client to the target.
    pub connect_delay: Duration,
    /// The proxy forwards this many connections, and closes all later ones.
    pub connections_max: Option<usize>,
    /// The proxy connects a client only when its bytes satisfy this condition, and delivers them together.
    pub hold_until: Option<fn(&[u8]) -> bool>,
    /// The proxy closes a connection whose client sends this text, before the target has received all of it.
    pub cut_at: Option<&'static str>,
}

/// The latency and bandwidth of each direction of each connection.
#[derive(Clone, Copy, Debug, Default)]
pub struct Shape {
    /// The time to transmit a byte.
    pub per_byte: Duration,
    /// The further time until it arrives.
    pub delay: Duration,
    /// Leaves the backlog in the socket of the sender, instead of buffering it.
    pub backpressure: bool,
}

/// How a [`Proxy`] treats traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxyState {
    /// Bytes are forwarded.
    Open,
    /// The proxy waits this long between each read and its write.
    Slow(Duration),
    /// Bytes are held, and connections stay open. They are delivered when the proxy opens, however old they
    /// are.
    Stalled,
    /// The bytes of clients are forwarded, and those of the target are dropped.
    LosesResponses,
    /// Bytes are dropped. Existing connections are closed, and so are new ones.
    Cut,
}

#[derive(Debug)]
struct Shared {
    options: ProxyOptions,
    controls: watch::Sender<Controls>,
    traffic: Mutex<Traffic>,
}

/// What a test can change. Connections are numbered from 0, in the order in which the proxy accepts them.
#[derive(Debug)]
struct Controls {
    target: String,
    state: ProxyState,
    reset_below: usize,
    frozen_below: usize,
}

#[derive(Debug, Default)]
struct Traffic {
    attempts: usize,
    open: usize,
    bytes: u64,
    cuts: usize,
    /// Byte counts. A connection that has carried the first count breaks, and consumes it.
    planned_cuts: VecDeque<u64>,
}

impl Proxy {
    /// Opens a proxy to `target`, which does not have to listen yet.
    ///
    /// # Errors
    ///
    /// No port is free.
    pub async fn to(target: &str) -> io::Result<Self> {
        Self::with_options(target, ProxyOptions::default()).await
    }

    /// Like [`to`](Self::to), over a long or thin link.
    pub async fn shaped(target: &str, shape: Shape) -> io::Result<Self> {
        Self::with_options(target, ProxyOptions { shape: Some(shape), ..ProxyOptions::default() }).await
    }

    /// Like [`to`](Self::to), with any options.
    pub async fn with_options(target: &str, options: ProxyOptions) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = listener.local_addr()?.to_string();
        let controls =
            Controls { target: target.into(), state: ProxyState::Open, reset_below: 0, frozen_below: 0 };
        let shared =
            Arc::new(Shared { options, controls: watch::Sender::new(controls), traffic: Mutex::default() });
        Ok(Self { address, task: spawn_acceptor(listener, shared.clone()), shared })
    }

    /// Changes the state, also for existing connections.
    pub fn set(&self, state: ProxyState) {
        self.shared.controls.send_modify(|controls| controls.state = state);
    }

    /// Leads new connections to `target`, as a changed DNS record does.
    pub fn retarget(&self, target: &str) {
        self.shared.controls.send_modify(|controls| controls.target = target.into());
    }

    /// Closes all connections. New ones are accepted at once.
    pub fn reset(&self) {
        let accepted = self.attempts();
        self.shared.controls.send_modify(|controls| controls.reset_below = accepted);
    }

    /// Silences existing and new connections for good. Neither side gets an error, or sees the other close.
    pub fn freeze(&self) {
        self.shared.controls.send_modify(|controls| controls.frozen_below = usize::MAX);
    }

    /// Like [`freeze`](Self::freeze), but new connections work, also after an earlier `freeze`.
    pub fn freeze_only_existing(&self) {
        let accepted = self.attempts();
        self.shared.controls.send_modify(|controls| controls.frozen_below = accepted);
    }

    /// Breaks one connection after its client has sent the first byte count, the next after the second, and
    /// so on.
    pub fn cut_after(&self, bytes: &[u64]) {
        self.shared.traffic().planned_cuts.extend(bytes);
    }

    /// The number of connections that [`cut_after`](Self::cut_after) and [`ProxyOptions::cut_at`] have
    /// broken.
    pub fn cuts(&self) -> usize {
        self.shared.traffic().cuts
    }

    /// The number of connections that clients have opened, including those that the proxy closed at once.
    pub fn attempts(&self) -> usize {
        self.shared.traffic().attempts
    }

    /// The number of connections to the target that their clients have not closed.
    pub fn connections(&self) -> usize {
        self.shared.traffic().open
    }

    /// The bytes that were sent towards the target.
    pub fn bytes(&self) -> u64 {
        self.shared.traffic().bytes
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Shared {
    fn traffic(&self) -> MutexGuard<'_, Traffic> {
        self.traffic.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Aborting the task closes all connections. The function is not `async`, so only this crate compiles the
/// task.
fn spawn_acceptor(listener: TcpListener, shared: Arc<Shared>) -> JoinHandle<()> {
    tokio::spawn(async move {
        let mut connections = JoinSet::new();
        loop {
            let Ok((client, _)) = listener.accept().await else { continue };
            // Reap finished connections.
            while connections.try_join_next().is_some() {}
            let target = shared.controls.borrow().target.clone();
            let mut traffic = shared.traffic();
            let number = traffic.attempts;
            traffic.attempts += 1;
            if shared.options.connections_max.is_none_or(|max| number < max) {
                connections.spawn(Connection { number, target, shared: shared.clone() }.run(client));
            }
        }
    })
}

#[cfg(test)]
mod tests;
