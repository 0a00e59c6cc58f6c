//! `Via`: a network that overrides the addresses of some peers. Deprecated, because the transport does that itself.

#![allow(deprecated, reason = "the module uses its own items")]

use std::collections::BTreeMap;
use std::future::Future;
use std::time::Duration;

use futures::future::BoxFuture;
use openconsensus::{
    CommandGuard, EntryCodec, InstallSnapshot, InstallSnapshotResponse, Message, NetworkError, PostcardCodec,
    RaftNetwork, Schema, SnapshotStream, TypeConfig,
};
use openconsensus_network_grpc::GrpcNetwork;

use crate::address::NodeList;

pub use crate::address::parse_detour;

/// Overrides for the addresses of peers.
#[deprecated(note = "use `GrpcNetwork::with_resolver`")]
pub trait Detours: Send + Sync + 'static {
    /// The address to dial instead of `address`, the peer's address in the membership.
    fn find(&self, peer: u64, address: &str) -> Option<&String>;
}

/// Overrides by node id.
impl Detours for NodeList {
    fn find(&self, peer: u64, _address: &str) -> Option<&String> {
        self.0.get(&peer)
    }
}

/// Overrides by address, for callers that also dial hosts whose ids they do not know.
impl Detours for BTreeMap<String, String> {
    fn find(&self, _peer: u64, address: &str) -> Option<&String> {
        self.get(address)
    }
}

/// A network that applies address overrides.
#[derive(Debug)]
#[deprecated(note = "use `GrpcNetwork::with_resolver`")]
pub struct Via<C: TypeConfig, D> {
    /// The underlying network.
    pub network: GrpcNetwork<C, PostcardCodec>,
    /// The overrides.
    pub detours: D,
}

#[deny(clippy::missing_trait_methods)]
impl<C, D: Detours> RaftNetwork<C> for Via<C, D>
where
    C: TypeConfig<NodeId = u64, Node = String>,
    PostcardCodec: EntryCodec<C>,
{
    fn send(&self, peer: u64, node: Option<&String>, messages: Vec<Message<C>>) {
        self.network.send(peer, node.map(|node| self.detours.find(peer, node).unwrap_or(node)), messages);
    }

    fn send_snapshot(
        &self,
        peer: u64,
        node: &String,
        request: InstallSnapshot<C>,
        data: SnapshotStream,
    ) -> impl Future<Output = Result<InstallSnapshotResponse, NetworkError>> + Send + 'static {
        let node = self.detours.find(peer, node).unwrap_or(node);
        // Boxed, so that the future's type does not capture the lifetime of `self`.
        let transfer: BoxFuture<'static, _> = Box::pin(self.network.send_snapshot(peer, node, request, data));
        transfer
    }

    fn owner(&self) -> Option<openconsensus::Owner> {
        self.network.owner()
    }

    fn command_guard(&self) -> Option<CommandGuard<C>> {
        self.network.command_guard()
    }

    fn message_bytes_max(&self) -> Option<u64> {
        self.network.message_bytes_max()
    }

    fn reconnect_delay(&self) -> Duration {
        self.network.reconnect_delay()
    }

    fn peer_schema(&self, peer: u64, node: &String) -> BoxFuture<'static, Result<Schema, NetworkError>> {
        self.network.peer_schema(peer, self.detours.find(peer, node).unwrap_or(node))
    }

    fn failure(&self, peer: u64) -> Option<NetworkError> {
        self.network.failure(peer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_override_by_id_or_address() {
        let detour = "b:2".to_owned();
        let by_id: NodeList = "2=b:2".parse().unwrap();
        assert_eq!((by_id.find(2, "a:1"), by_id.find(3, "a:1")), (Some(&detour), None));
        let by_address = BTreeMap::from([parse_detour("a:1=b:2").unwrap()]);
        assert_eq!((by_address.find(7, "a:1"), by_address.find(7, "c:3")), (Some(&detour), None));
        assert!(parse_detour("a:1").unwrap_err().contains("host:port=host:port"));
        assert!(parse_detour("a:1=b").unwrap_err().contains("it has no port"));
    }
}
