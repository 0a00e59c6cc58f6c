//! A TCP connector that tolerates slow or failing DNS.
//!
//! Every attempt looks the name up again. The lookup is a task that outlives the attempt, so even one that
//! exceeds every timeout serves a later attempt. While it is slow or fails, the previous result is used.

use std::collections::HashMap;
use std::io;
use std::mem::DropGuard;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::net::{TcpStream, lookup_host};
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use crate::connection::connector::{ByteStream, Connector};

/// The head start of a lookup over its previous result, and of each IP address over the next.
const HEAD_START: Duration = Duration::from_millis(200);
const NAMES_MAX: usize = 4096;

type Lookup = BoxFuture<'static, io::Result<Vec<SocketAddr>>>;

/// Clones share the results of lookups.
#[derive(Clone, Debug, Default)]
pub(crate) struct TcpConnector {
    names: Arc<Mutex<HashMap<String, watch::Sender<Name>>>>,
}

#[derive(Debug, Default)]
struct Name {
    /// The result of the latest successful lookup.
    addresses: Vec<SocketAddr>,
    /// Why the latest lookup failed.
    error: Option<String>,
    /// When the lookup in flight began.
    pending: Option<Instant>,
}

impl TcpConnector {
    pub(crate) async fn open(&self, address: &str) -> io::Result<TcpStream> {
        if let Ok(address) = address.parse() {
            return connect_any(&[address]).await;
        }
        let name = address.to_owned();
        self.open_with(address, async move { Ok(lookup_host(name).await?.collect()) }.boxed()).await
    }

    async fn open_with(&self, address: &str, lookup: Lookup) -> io::Result<TcpStream> {
        let (mut name, began) = self.refresh(address, lookup);
        drop(timeout_at(began + HEAD_START, name.wait_for(|name| name.pending.is_none())).await);
        if name.borrow().addresses.is_empty() {
            drop(name.wait_for(|name| name.pending.is_none()).await);
        }
        let (addresses, failure) = {
            let name = name.borrow();
            (name.addresses.clone(), name.error.clone())
        };
        connect_any(&addresses).await.map_err(|error| match failure {
            Some(failure) => io::Error::new(error.kind(), format!("{error}; DNS error: {failure}")),
            None => error,
        })
    }

    /// Starts `lookup`, unless one is in flight. Returns the start time of the lookup in flight.
    fn refresh(&self, address: &str, lookup: Lookup) -> (watch::Receiver<Name>, Instant) {
        let mut names = self.names.lock().unwrap_or_else(PoisonError::into_inner);
        if NAMES_MAX <= names.len() && !names.contains_key(address) {
            names.clear();
        }
        let name = names.entry(address.to_owned()).or_default();
        if let Some(began) = name.borrow().pending {
            return (name.subscribe(), began);
        }
        let began = Instant::now();
        name.send_modify(|name| name.pending = Some(began));
        // The guard also ends the lookup if its runtime shuts down.
        let pending = DropGuard::new(name.clone(), |name| name.send_modify(|name| name.pending = None));
        let address = address.to_owned();
        drop(tokio::spawn(async move {
            let found = lookup.await;
            tracing::debug!(address, ?found, took = ?began.elapsed(), "DNS lookup finished");
            pending.send_modify(|name| match found {
                Ok(addresses) => (name.addresses, name.error) = (addresses, None),
                Err(error) => name.error = Some(error.to_string()),
            });
            drop(pending);
        }));
        (name.subscribe(), began)
    }
}

/// Races staggered attempts, so that an address that drops packets does not hide the others.
async fn connect_any(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    let (mut untried, mut attempts) = (addresses.iter().copied(), FuturesUnordered::new());
    let mut failure = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    loop {
        attempts.extend(untried.next().map(TcpStream::connect));
        match timeout(HEAD_START, attempts.next()).await {
            Ok(Some(Ok(stream))) => return stream.set_nodelay(true).map(|()| stream),
            Ok(Some(Err(error))) => failure = error,
            Ok(None) => return Err(failure),
            Err(_elapsed) => {}
        }
    }
}

#[async_trait]
impl Connector for TcpConnector {
    async fn connect(&self, _id: &str, address: &str) -> io::Result<Box<dyn ByteStream>> {
        Ok(Box::new(self.open(address).await?))
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};
    use std::net::TcpListener;

    use super::*;

    fn listen() -> (TcpListener, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        (listener, address)
    }

    async fn reached(tcp: &TcpConnector, lookup: Lookup) -> io::Result<SocketAddr> {
        timeout(Duration::from_secs(30), tcp.open_with("node:1", lookup)).await??.peer_addr()
    }

    #[tokio::test]
    async fn slow_lookup_serves_next_attempt() {
        let (tcp, (_listener, address)) = (TcpConnector::default(), listen());
        let (respond, response) = tokio::sync::oneshot::channel();
        assert!(tcp.open_with("node:1", response.map(Result::unwrap).boxed()).now_or_never().is_none());
        respond.send(Ok(vec![address])).unwrap();
        assert_eq!(reached(&tcp, pending().boxed()).await.unwrap(), address);
    }

    #[tokio::test]
    async fn last_result_is_used_while_lookups_fail_or_hang() {
        let (tcp, (_old, old), (_new, new)) = (TcpConnector::default(), listen(), listen());
        let failure = || ready(Err(io::Error::other("no such name"))).boxed();
        assert!(reached(&tcp, failure()).await.unwrap_err().to_string().contains("no such name"));
        assert_eq!(reached(&tcp, ready(Ok(vec![old])).boxed()).await.unwrap(), old);
        let closed = listen().1;
        assert_eq!(reached(&tcp, ready(Ok(vec![closed, new])).boxed()).await.unwrap(), new);
        assert_eq!(reached(&tcp, failure()).await.unwrap(), new);
        assert_eq!(reached(&tcp, pending().boxed()).await.unwrap(), new);
    }
}
