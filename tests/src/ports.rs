//! Allocates loopback ports that stay free while their node is stopped.

// `tests/tools/harness` compiles this file too, so it may use only `std`, `fastrand` and `tokio::net`.

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

use tokio::net::TcpSocket;

/// Ports are never returned twice, because a node that is down or not yet started does not hold its port.
static ALLOCATED: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());

/// Returns the first of `count` consecutive ports among `ports` that are free now, if it finds any.
pub(crate) fn allocate(ports: Range<u16>, count: u16) -> Option<u16> {
    let mut allocated = ALLOCATED.lock().unwrap_or_else(PoisonError::into_inner);
    let is_free = |port| {
        ports.contains(&port)
            && !allocated.contains(&port)
            && probe(SocketAddrV4::new(Ipv4Addr::LOCALHOST, port)).is_ok()
    };
    let mut candidates = std::iter::repeat_with(|| fastrand::u16(ports.clone())).take(ports.len());
    let first = candidates.find(|first| (*first..first.saturating_add(count)).all(is_free))?;
    allocated.extend(first..first + count);
    Some(first)
}

/// Binds `address` without listening. A child that another thread is spawning holds a copy of the socket
/// until it executes its program, and the copy of a listener would block the port.
pub(crate) fn probe(address: SocketAddrV4) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(cfg!(unix))?;
    socket.bind(address.into()).map(|()| socket)
}
