//! Loopback addresses that stay free while their node is stopped.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::ops::Range;
use std::time::{Duration, Instant};

use crate::ports::{allocate, probe};

/// Below the ports that operating systems assign by themselves.
const PORTS: Range<u16> = 10_000..19_000;

/// How long a stopped node's port may stay in use.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns a loopback address with a free TCP port, and never the same one twice.
///
/// Use it instead of port 0 for a node that restarts at its address. While that node is stopped, the
/// operating system would give its port to any other listener or outgoing connection.
///
/// # Panics
///
/// If it finds no free port from 10,000 to 18,999.
pub fn unused_address() -> String {
    let port = allocate(PORTS, 1).unwrap_or_else(|| panic!("found no free port in {PORTS:?}"));
    SocketAddrV4::new(Ipv4Addr::LOCALHOST, port).to_string()
}

/// Returns the address at which [`NetworkFactory::start`](super::NetworkFactory::start) listens. A new node
/// gets an [`unused_address`]. A restarting node gets `place`, which is its previous address.
///
/// A child process that another test spawns holds a copy of the previous listener until it executes its
/// program. So if `place` is an IPv4 address, this function blocks the thread until the port is free. After
/// five seconds, it returns anyway.
///
/// # Panics
///
/// As `unused_address`.
pub fn address_to_bind(place: Option<&String>) -> String {
    let Some(place) = place else { return unused_address() };
    if let Ok(address) = place.parse::<SocketAddrV4>() {
        let deadline = Instant::now() + RELEASE_TIMEOUT;
        while probe(address).is_err() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(1)); // paces the polling
        }
    }
    place.clone()
}
