//! Allocates loopback ports for child processes to listen on.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;

use crate::allocator::allocate;

/// Below the ephemeral range, so that no outgoing connection takes the port of a killed node before it
/// restarts. Above the ports that the golden data names, whose tests run beside others. Below those of
/// `openconsensus_service::testing`, which would take the port of a stopped node.
const PORTS: Range<u16> = 19_500..28_000;

/// Returns the first of `count` consecutive ports that are free now. Another process may still take one
/// before it is bound.
///
/// # Errors
///
/// No such ports were found.
pub fn free_ports(count: u16) -> io::Result<u16> {
    allocate(PORTS, count).ok_or_else(|| {
        let message = format!("found no {count} free ports from {} to {}", PORTS.start, PORTS.end - 1);
        io::Error::new(io::ErrorKind::AddrInUse, message)
    })
}

/// Returns `count` distinct loopback addresses that are free now.
///
/// # Errors
///
/// Too few ports are free.
pub fn free_addresses(count: usize) -> io::Result<Vec<SocketAddr>> {
    (0..count).map(|_| Ok((Ipv4Addr::LOCALHOST, free_ports(1)?).into())).collect()
}
