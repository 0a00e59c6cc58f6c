//! How messages and snapshots get from node to node.

use std::future::Future;

use anyerror::AnyError;

use crate::codec::CommandGuard;
use crate::message::{InstallSnapshot, InstallSnapshotResponse, Message};
use crate::runtime::{BoxFuture, MaybeSend, MaybeSync, SnapshotStream};
use crate::schema::Schema;
use crate::type_config::TypeConfig;

/// Carries messages and snapshots to peers.
///
/// Messages may be lost, repeated or reordered: safety does not depend on the network. Speed does: a good network
/// keeps the order of messages to one peer and lets small ones pass bulk data
/// ([`Message::is_bulk`](crate::Message::is_bulk)).
///
/// The receiving side checks that the sender belongs to the same cluster and meant this node, then calls
/// [`Raft::receive`](crate::Raft::receive) and [`Raft::receive_snapshot`](crate::Raft::receive_snapshot). A network
/// that learns that a peer cannot be reached calls [`Raft::report_unreachable`](crate::Raft::report_unreachable).
///
/// See [the chapter of the guide](crate::guide::network).
pub trait RaftNetwork<C: TypeConfig>: MaybeSend + MaybeSync + 'static {
    /// Hands over messages for one peer, in order. Must not wait: what cannot be queued is dropped.
    ///
    /// `node` says how to reach the peer according to the membership in force. It is `None` where that may be out of date: the messages
    /// then go back the way others have come from a peer of this id, or are dropped. Examples: a fresh node answers the first leader that it
    /// hears of, and a peer that was [reported](crate::Raft::report_unreachable) as unreachable, and may have moved, is sent copies. A
    /// node of another cluster may have the id of a member and ask who this node is, so messages without an address must not change how the
    /// member is reached.
    fn send(&self, peer: C::NodeId, node: Option<&C::Node>, messages: Vec<Message<C>>);

    /// Streams a snapshot to a peer and resolves when the peer has installed or refused it. Dropping the future ends
    /// the transfer; the peer's [`Raft::receive_snapshot`](crate::Raft::receive_snapshot) must then see its stream end
    /// in an error.
    fn send_snapshot(
        &self,
        peer: C::NodeId,
        node: &C::Node,
        request: InstallSnapshot<C>,
        data: SnapshotStream,
    ) -> impl Future<Output = Result<InstallSnapshotResponse, NetworkError>> + MaybeSend + 'static;

    /// Why a peer does not answer, if that is known. Whoever wants to make it a member is told. The default, `None`, is for networks that
    /// do not know.
    fn failure(&self, peer: C::NodeId) -> Option<NetworkError> {
        let _ = peer;
        None
    }

    /// How this network encodes commands, so that the node rejects those that would not arrive intact. Called once, at start. The
    /// default, `None`, suits a network that does not encode. A wrapper must forward it.
    fn command_guard(&self) -> Option<CommandGuard<C>> {
        None
    }

    /// The largest encoded message that this network carries. The node rejects a command that would not fit into one. Called once, at
    /// start. The default, `None`, means no limit. A wrapper must forward it.
    fn message_bytes_max(&self) -> Option<u64> {
        None
    }

    /// The [schema](TypeConfig::SCHEMA) of the process that runs `peer` now. During an upgrade it may be called for every write, so
    /// cache the result for the life of a connection, and fail at once while the peer is known to be down. A network that implements it
    /// also rejects peers that fail [`Schema::check_peer`].
    ///
    /// The default fails, which holds back every version above the oldest. A wrapper must forward it.
    fn peer_schema(
        &self,
        peer: C::NodeId,
        node: &C::Node,
    ) -> BoxFuture<'static, Result<Schema, NetworkError>> {
        let _ = (peer, node);
        Box::pin(std::future::ready(Err(no_schema_exchange())))
    }
}

pub(crate) fn no_schema_exchange() -> NetworkError {
    NetworkError::Refused(AnyError::error("the network does not implement `peer_schema`"))
}

/// Why a peer was not reached, or a snapshot did not arrive. The leader tries again later.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NetworkError {
    /// The peer could not be reached at all.
    #[error("peer cannot be reached: {0}")]
    Unreachable(AnyError),
    /// Somebody answers there, and one side refuses the other: the text says what to correct.
    #[error("refused: {0}")]
    Refused(AnyError),
    /// The transfer began and broke off.
    #[error("transfer broke off: {0}")]
    Aborted(AnyError),
}
