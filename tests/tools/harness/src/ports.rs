//! Allocates loopback ports for child processes to listen on.

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

use tokio::net::TcpSocket;

/// Below the ephemeral range, so that no outgoing connection takes the port of a killed node before it restarts.
/// Above the ports that the golden data names, whose tests run beside others.
const PORTS: Range<u16> = 19_500..32_000;

/// Ports are never returned twice, because a node that is down or not yet started does not hold its port.
static ALLOCATED: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());

/// Returns the first of `count` consecutive ports that are free now. Another process may still take one before it is bound.
///
/// # Errors
///
/// No such ports were found.
pub fn free_ports(count: u16) -> io::Result<u16> {
    let mut allocated = ALLOCATED.lock().unwrap_or_else(PoisonError::into_inner);
    let is_free = |port| PORTS.contains(&port) && !allocated.contains(&port) && probe(port).is_ok();
    let mut candidates = std::iter::repeat_with(|| fastrand::u16(PORTS)).take(PORTS.len());
    let Some(first) = candidates.find(|first| (*first..first.saturating_add(count)).all(is_free)) else {
        let message = format!("found no {count} free ports from {} to {}", PORTS.start, PORTS.end - 1);
        return Err(io::Error::new(io::ErrorKind::AddrInUse, message));
    };
    allocated.extend(first..first + count);
    Ok(first)
}

/// Binds `port` without listening. A child that another thread is spawning holds a copy of the socket until it
/// executes its program, and the copy of a listener would block the port.
pub(crate) fn probe(port: u16) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(cfg!(unix))?;
    socket.bind((Ipv4Addr::LOCALHOST, port).into()).map(|()| socket)
}

/// Returns `count` distinct loopback addresses that are free now.
///
/// # Errors
///
/// Too few ports are free.
pub fn free_addresses(count: usize) -> io::Result<Vec<SocketAddr>> {
    (0..count).map(|_| Ok((Ipv4Addr::LOCALHOST, free_ports(1)?).into())).collect()
}
