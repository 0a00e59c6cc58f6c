//! A TCP proxy between two nodes that can be cut, stalled, slowed and reset.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

/// A proxy for the connections that one node opens to another. Those connections carry all Raft messages in that
/// direction, and none in the other.
///
/// Dropping it closes its connections.
#[derive(Debug)]
pub struct Link {
    address: SocketAddr,
    state: watch::Sender<LinkState>,
    /// Counts the resets.
    resets: watch::Sender<u64>,
    task: JoinHandle<()>,
}

/// How a link treats traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkState {
    /// Bytes are forwarded at once.
    Open,
    /// Bytes are forwarded after this delay.
    Slow(Duration),
    /// Bytes are held, and connections stay open. They are delivered when the link opens, however old they are.
    Stalled,
    /// Bytes are dropped. Existing connections are closed, and so are new ones.
    Cut,
}

impl Link {
    /// Opens a link to `target`, which does not have to listen yet.
    ///
    /// # Errors
    ///
    /// No port is free.
    pub async fn new(target: SocketAddr) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = listener.local_addr()?;
        let state = watch::Sender::new(LinkState::Open);
        let resets = watch::Sender::new(0);
        let task = tokio::spawn(accept(listener, target, state.subscribe(), resets.subscribe()));
        Ok(Self { address, state, resets, task })
    }

    /// The address that the sender connects to.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The current state.
    pub fn state(&self) -> LinkState {
        *self.state.borrow()
    }

    /// Changes the state, also for existing connections.
    pub fn set(&self, state: LinkState) {
        self.state.send_replace(state);
    }

    /// Closes all connections. New ones are accepted at once.
    pub fn reset(&self) {
        self.resets.send_modify(|resets| *resets += 1);
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Accepts connections. Aborting the task closes them all.
async fn accept(
    listener: TcpListener,
    target: SocketAddr,
    state: watch::Receiver<LinkState>,
    mut resets: watch::Receiver<u64>,
) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => {
                if let Ok((from, _)) = accepted {
                    connections.spawn(connection(from, target, state.clone()));
                }
            }
            // Reap finished connections.
            Some(_) = connections.join_next() => {}
            Ok(()) = resets.changed() => connections.abort_all(),
        }
    }
}

/// Proxies one connection until either side closes it, a socket fails, or the link is cut.
async fn connection(mut from: TcpStream, target: SocketAddr, mut state: watch::Receiver<LinkState>) {
    let mut cut = state.clone();
    let proxy = async {
        wait_forwarding(&mut state).await?;
        let mut to = TcpStream::connect(target).await.ok()?;
        from.set_nodelay(true).ok()?;
        to.set_nodelay(true).ok()?;
        let (from_read, from_write) = from.split();
        let (to_read, to_write) = to.split();
        let reverse_state = state.clone();
        tokio::select! {
            ended = forward(from_read, to_write, state) => ended,
            ended = forward(to_read, from_write, reverse_state) => ended,
        }
    };
    tokio::select! {
        _ = proxy => {}
        // An error means that the link was dropped.
        _ = cut.wait_for(|state| *state == LinkState::Cut) => {}
    }
}

/// Forwards one direction of a connection, and returns `None` when it closes.
async fn forward(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    mut state: watch::Receiver<LinkState>,
) -> Option<()> {
    let mut buffer = vec![0; 64 << 10];
    loop {
        let read = from.read(&mut buffer).await.ok()?;
        if read == 0 {
            return None;
        }
        if let LinkState::Slow(delay) = wait_forwarding(&mut state).await? {
            tokio::time::sleep(delay).await; // paces the bytes
            wait_forwarding(&mut state).await?;
        }
        to.write_all(&buffer[..read]).await.ok()?;
    }
}

/// Waits until the link forwards bytes. Returns `None` if the link was dropped.
async fn wait_forwarding(state: &mut watch::Receiver<LinkState>) -> Option<LinkState> {
    let is_forwarding = |state: &LinkState| match state {
        LinkState::Open | LinkState::Slow(_) => true,
        LinkState::Stalled | LinkState::Cut => false,
    };
    state.wait_for(is_forwarding).await.ok().map(|state| *state)
}

#[cfg(test)]
mod tests {
    use std::future::Future;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(20);

    async fn with_timeout<T>(future: impl Future<Output = T>) -> T {
        tokio::time::timeout(TIMEOUT, future).await.expect("timed out")
    }

    /// Whether no byte arrives within 100 ms.
    async fn is_silent(stream: &mut TcpStream) -> bool {
        tokio::time::timeout(Duration::from_millis(100), stream.read_u8()).await.is_err()
    }

    async fn connected() -> (Link, TcpListener, TcpStream, TcpStream) {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let link = Link::new(listener.local_addr().unwrap()).await.unwrap();
        let (client, server) = with_timeout(async {
            let client = TcpStream::connect(link.address()).await.unwrap();
            (client, listener.accept().await.unwrap().0)
        })
        .await;
        (link, listener, client, server)
    }

    #[tokio::test]
    async fn forwards_bytes_and_close() {
        let (_link, _listener, mut client, mut server) = connected().await;
        client.write_u8(1).await.unwrap();
        assert_eq!(with_timeout(server.read_u8()).await.unwrap(), 1);
        server.write_u8(2).await.unwrap();
        assert_eq!(with_timeout(client.read_u8()).await.unwrap(), 2);
        drop(client);
        assert!(with_timeout(server.read_u8()).await.is_err());
    }

    #[tokio::test]
    async fn stalled_bytes_arrive_when_link_opens() {
        let (link, _listener, mut client, mut server) = connected().await;
        link.set(LinkState::Stalled);
        client.write_u8(1).await.unwrap();
        server.write_u8(2).await.unwrap();
        assert!(is_silent(&mut server).await && is_silent(&mut client).await);
        link.set(LinkState::Open);
        assert_eq!(with_timeout(server.read_u8()).await.unwrap(), 1);
        assert_eq!(with_timeout(client.read_u8()).await.unwrap(), 2);
    }

    #[tokio::test]
    async fn cut_closes_old_and_new_connections() {
        let (link, listener, mut client, mut server) = connected().await;
        link.set(LinkState::Cut);
        assert!(with_timeout(client.read_u8()).await.is_err());
        assert!(with_timeout(server.read_u8()).await.is_err());
        let mut rejected = TcpStream::connect(link.address()).await.unwrap();
        assert!(with_timeout(rejected.read_u8()).await.is_err());
        link.set(LinkState::Open);
        let again = TcpStream::connect(link.address()).await.unwrap();
        assert!(with_timeout(listener.accept()).await.is_ok());
        drop(again);
    }

    #[tokio::test]
    async fn reset_allows_reconnecting() {
        let (link, listener, mut client, mut server) = connected().await;
        link.reset();
        assert!(with_timeout(client.read_u8()).await.is_err());
        assert!(with_timeout(server.read_u8()).await.is_err());
        let again = TcpStream::connect(link.address()).await.unwrap();
        assert!(with_timeout(listener.accept()).await.is_ok());
        drop(again);
    }

    #[tokio::test]
    async fn slow_link_delays_bytes() {
        let (link, _listener, mut client, mut server) = connected().await;
        let delay = Duration::from_millis(50);
        link.set(LinkState::Slow(delay));
        let begin = tokio::time::Instant::now();
        client.write_u8(1).await.unwrap();
        assert_eq!(with_timeout(server.read_u8()).await.unwrap(), 1);
        assert!(delay <= begin.elapsed());
    }
}
