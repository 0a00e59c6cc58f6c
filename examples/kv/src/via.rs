//! `Via`: reaches some peers through other addresses than those that the members know.

use std::collections::BTreeMap;
use std::future::Future;

use futures::future::BoxFuture;
use openconsensus::{
    CommandGuard, EntryCodec, InstallSnapshot, InstallSnapshotResponse, Message, NetworkError, PostcardCodec,
    RaftNetwork, Schema, SnapshotStream, TypeConfig,
};
use openconsensus_network_grpc::GrpcNetwork;

use crate::address::NodeList;

pub use crate::address::parse_detour;

/// Says where peers are reached.
pub trait Detours: Send + Sync + 'static {
    /// Where this peer is reached, if that is not `address`, which the members know.
    fn find(&self, peer: u64, address: &str) -> Option<&String>;
}

/// By the ids of peers.
impl Detours for NodeList {
    fn find(&self, peer: u64, _address: &str) -> Option<&String> {
        self.0.get(&peer)
    }
}

/// By their addresses, for those who also ask hosts that they know by nothing else.
impl Detours for BTreeMap<String, String> {
    fn find(&self, _peer: u64, address: &str) -> Option<&String> {
        self.get(address)
    }
}

/// A network that makes these detours.
#[derive(Debug)]
pub struct Via<C: TypeConfig, D> {
    /// What reaches peers.
    pub network: GrpcNetwork<C>,
    /// Where it finds them.
    pub detours: D,
}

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
        // Boxed, so that its type does not name the lifetime of `self`, which it does not hold.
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
    fn a_detour_is_found_by_the_id_or_by_the_address_of_a_peer() {
        let there = "b:2".to_owned();
        let by_id: NodeList = "2=b:2".parse().unwrap();
        assert_eq!((by_id.find(2, "a:1"), by_id.find(3, "a:1")), (Some(&there), None));
        let by_address = BTreeMap::from([parse_detour("a:1=b:2").unwrap()]);
        assert_eq!((by_address.find(7, "a:1"), by_address.find(7, "c:3")), (Some(&there), None));
        assert!(parse_detour("a:1").unwrap_err().contains("host:port=host:port"));
        assert!(parse_detour("a:1=b").unwrap_err().contains("it has no port"));
    }
}
