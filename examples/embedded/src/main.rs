//! A key-value server that drives the sans-I/O engine itself, with threads, sockets and files. `README.md`
//! shows how to run it.

mod clients;
mod frame;
mod handle;
mod node;
mod state;
mod store;
mod transport;

use std::hash::{BuildHasher, RandomState};
use std::net::TcpListener;
use std::path::Path;
use std::{env, thread};

use anyhow::{Context, bail};

use handle::Handle;
use node::Node;
use transport::Transport;

fn main() -> anyhow::Result<()> {
    let args: Vec<String> = env::args().skip(1).collect();
    let [id, dir, peers, clients, advertised @ ..] = &args[..] else {
        bail!("usage: embedded ID DIRECTORY PEER_ADDRESS CLIENT_ADDRESS [ADVERTISED_PEER_ADDRESS]");
    };
    let id = id.parse().context("the id must be a number")?;
    let bind = |address| TcpListener::bind(address).with_context(|| format!("cannot listen on {address}"));
    let (peers, clients) = (bind(peers)?, bind(clients)?);
    let ready = format!("peers {} clients {}", peers.local_addr()?, clients.local_addr()?);
    let advertised = advertised.first().map_or(Ok(peers.local_addr()?), |address| address.parse());
    let advertised = advertised.context("the advertised address must be IP:PORT")?;

    let (handle, events) = Handle::new();
    let transport = Transport::start(id, advertised, peers, handle.clone());
    let node = Node::start(id, Path::new(dir), transport, handle.clone())?;
    thread::spawn(move || clients::serve(&clients, &handle));
    println!("{ready}");
    // After a failure of the store, the process exits. The next start repairs what that leaves.
    node.run(&events)
}

/// The standard library keys `RandomState` from the operating system's randomness.
fn random_bits() -> u128 {
    let [high, low] = [0, 1].map(|half| u128::from(RandomState::new().hash_one(half)));
    high << 64 | low
}
