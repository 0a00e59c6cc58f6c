//! Tests of the network with real sockets.

mod cluster;
mod common;
mod connections;
mod connector;
mod door;
mod links;
mod messages;
mod owner;
mod resolver;
mod snapshots;
mod streams;
#[cfg(feature = "tls")]
mod tls;
