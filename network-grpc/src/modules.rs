// The modules and exports of the crate.

mod backoff;
mod calls;
pub mod cluster;
mod codec;
mod config;
mod connections;
mod connector;
mod dialer;
mod endpoint;
mod frames;
mod guarded;
mod hello;
mod keepalive;
mod lane;
mod message;
mod network;
mod peer;
pub mod proto;
mod queue;
mod refused;
mod report;
mod routes;
mod server;
mod service;
mod services;
mod snapshot_receive;
mod snapshot_send;
mod tcp;
#[cfg(test)]
mod testing;
#[cfg(feature = "tls")]
mod tls;
#[cfg(not(feature = "tls"))]
#[path = "no_tls.rs"]
mod tls;
mod undecodable;
mod versions;

pub use config::GrpcConfig;
pub use connector::{ByteStream, Connector};
pub use dialer::Dialer;
pub use endpoint::{AddressError, Endpoint};
pub use network::{GrpcNetwork, NewNetworkError};
pub use peer::{PeerError, PeerErrorKind, PeerStatus};
pub use refused::RefusedCalls;
pub use server::{BindError, GrpcServer, Serving};
pub use service::GrpcService;
pub use services::Services;
#[cfg(feature = "tls")]
pub use tls::{Subject, Tls, TlsConfig, TlsError, TlsStatus};
pub use versions::{WIRE_VERSION, WIRE_VERSIONS};

pub use openconsensus::{CodecError, EntryCodec, PostcardCodec, Receiver};
