// The modules and exports of the crate.

pub mod cluster;
mod config;
mod connection;
mod network;
pub mod proto;
mod receive;
mod runtime;
mod send;
#[cfg(test)]
mod testing;
#[cfg(feature = "tls")]
mod tls;
#[cfg(not(feature = "tls"))]
#[path = "tls/disabled.rs"]
mod tls;
mod wire;

// The generated stubs refer to `crate::codec`.
use wire::codec;

pub use config::GrpcConfig;
pub use connection::client_dialer::Dialer;
pub use connection::connector::{ByteStream, Connector, Untrusted};
pub use connection::endpoint::{AddressError, Endpoint};
pub use connection::guarded::ByteCounts;
pub use network::{GrpcNetwork, NewNetworkError};
pub use receive::admission::{CONNECTION_LIMIT_KEY, ON_BEHALF_OF_CLIENT_KEY, is_admin};
pub use receive::listener::{BindError, GrpcServer, Serving};
pub use receive::raft_service::GrpcService;
pub use receive::rejections::RefusedCalls;
pub use receive::router::{Next, Services};
pub use runtime::with_tokio;
pub use send::peer::{PeerError, PeerErrorKind, PeerStatus};
#[cfg(feature = "tls")]
pub use tls::{Subject, Tls, TlsConfig, TlsError, TlsStatus, admin_dns_name};
pub use wire::versions::{WIRE_VERSION, WIRE_VERSIONS};

pub use openconsensus::{CodecError, EntryCodec, PostcardCodec, Receiver};

/// What the other crates of this project need. Any release may change it.
#[doc(hidden)]
pub mod unstable {
    pub use crate::receive::socket::Listener;
    #[cfg(feature = "tls")]
    pub use crate::tls::CertificateSummary;
}
