//! Node addresses: the `Endpoint` trait, validation, and opening a channel to a peer.

use std::error::Error;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use futures::future::BoxFuture;
use tonic::transport::{Channel, Uri};

use crate::config::GrpcConfig;
use crate::connection::connector::{Connector, Untrusted};
use crate::connection::keepalive::Keepalive;
use crate::send::peer::PeerErrorKind;

/// A [`TypeConfig::Node`](openconsensus::TypeConfig::Node) that contains a gRPC address. For `String`,
/// anything after a `/` is ignored and may hold, for example, a client address. Implement it to store other
/// details in the membership.
pub trait Endpoint {
    /// `host:port`, where host is a name, an IPv4 address or an IPv6 address in brackets.
    fn endpoint(&self) -> &str;
}

impl Endpoint for String {
    fn endpoint(&self) -> &str {
        self.split_once('/').map_or(self, |(endpoint, _)| endpoint)
    }
}

/// An invalid node address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{address:?} is not a node address: {reason}; it should be host:port, as in \"10.0.0.1:7000\"")]
pub struct AddressError {
    /// The address.
    pub address: String,
    /// What is wrong with it.
    pub reason: &'static str,
}

/// Checks that `address` is `host:port`.
pub(crate) fn parse(address: &str) -> Result<Uri, AddressError> {
    let invalid = |reason| AddressError { address: address.to_owned(), reason };
    if address.contains(['/', '@', '?', '#']) {
        return Err(invalid("it has more than a host and a port"));
    }
    let uri: Uri = format!("http://{address}").parse().map_err(|_| invalid("it cannot be parsed"))?;
    if uri.host().is_none_or(str::is_empty) {
        return Err(invalid("the host is missing"));
    }
    let host: Option<IpAddr> = uri.host().and_then(|host| host.trim_matches(['[', ']']).parse().ok());
    if host.is_some_and(|host| host.is_unspecified()) {
        return Err(invalid("a wildcard address cannot be dialled"));
    }
    match uri.port_u16() {
        None | Some(0) => Err(invalid("it has no port from 1 to 65535")),
        Some(_) => Ok(uri),
    }
}

/// Connects to node `id` at `address`.
pub(crate) fn connect<'a>(
    config: &'a GrpcConfig,
    connector: Arc<dyn Connector>,
    id: String,
    address: &'a str,
) -> BoxFuture<'a, Result<Channel, ConnectError>> {
    Box::pin(async move {
        let uri = parse(address)?;
        let window = config.stream_window_u32();
        let endpoint = tonic::transport::Endpoint::from(uri)
            .connect_timeout(config.connect_timeout_max())
            .initial_stream_window_size(window)
            .initial_connection_window_size(window);
        let address = address.to_owned();
        let dial = move || {
            let (connector, id, address) = (connector.clone(), id.clone(), address.clone());
            async move { connector.connect(&id, &address).await }
        };
        Ok(Keepalive::to_peer(config).connect(endpoint, None, dial).await?)
    })
}

/// Why a connection attempt failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectError {
    #[error(transparent)]
    Address(#[from] AddressError),
    #[error("{}", ErrorChain(.0))]
    Transport(#[from] tonic::transport::Error),
}

impl ConnectError {
    /// `Refused` if a side rejected the other's identity, and otherwise `Unreachable`.
    pub(crate) fn kind(&self) -> PeerErrorKind {
        if Untrusted::is_cause_of(self) { PeerErrorKind::Refused } else { PeerErrorKind::Unreachable }
    }
}

/// Displays an error with all its sources. The top-level text of tonic is only "transport error".
pub(crate) struct ErrorChain<'a>(pub(crate) &'a dyn Error);

impl fmt::Display for ErrorChain<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut printed = self.0.to_string();
        f.write_str(&printed)?;
        let mut next = self.0.source();
        while let Some(error) = next {
            let text = error.to_string();
            // A wrapper often includes the text of its source.
            if !printed.contains(&text) {
                write!(f, ": {text}")?;
                printed = text;
            }
            next = error.source();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoint_ignores_suffix_after_slash() {
        assert_eq!("10.0.0.1:7000".to_owned().endpoint(), "10.0.0.1:7000");
        assert_eq!("10.0.0.1:7000/192.168.0.1:80".to_owned().endpoint(), "10.0.0.1:7000");
    }

    #[test]
    fn address_must_be_host_and_port() {
        for valid in ["10.0.0.1:7000", "node-1.example:80", "[::1]:7000"] {
            assert!(parse(valid).is_ok(), "{valid}");
        }
        for (invalid, reason) in [
            ("10.0.0.1", "it has no port from 1 to 65535"),
            ("10.0.0.1:0", "it has no port from 1 to 65535"),
            ("http://10.0.0.1:7000", "it has more than a host and a port"),
            ("", "it cannot be parsed"),
            (":7000", "the host is missing"),
            ("0.0.0.0:7000", "a wildcard address cannot be dialled"),
            ("[::]:7000", "a wildcard address cannot be dialled"),
            ("user@10.0.0.1:7000", "it has more than a host and a port"),
            ("a b:7000", "it cannot be parsed"),
            ("10.0.0.1:70000", "it has no port from 1 to 65535"),
        ] {
            assert_eq!(parse(invalid).unwrap_err().reason, reason, "{invalid}");
        }
        assert_eq!(
            parse("host").unwrap_err().to_string(),
            "\"host\" is not a node address: it has no port from 1 to 65535; it should be host:port, as in \"10.0.0.1:7000\""
        );
    }
}
