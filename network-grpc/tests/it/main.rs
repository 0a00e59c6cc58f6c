//! Integration tests of the gRPC transport, mostly over real sockets.

mod admission;
mod cluster;
mod common;
#[cfg(feature = "zstd")]
mod compression;
mod connector;
mod lifetimes;
mod links;
mod messages;
mod oversized;
mod owner;
mod resolver;
mod services;
mod smol;
mod snapshots;
mod streams;
#[cfg(feature = "tls")]
mod tls;
mod validation;
