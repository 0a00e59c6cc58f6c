//! The network trait. Its modules have the networks that the core builds on an application's calls, and the
//! destination of what any network receives.

pub(crate) mod byte_network;
pub(crate) mod fair_queue;
pub(crate) mod panics;
pub(crate) mod receiver;
pub(crate) mod request_network;

use std::future::Future;
use std::time::Duration;

use anyerror::AnyError;

use crate::codec::CommandGuard;
use crate::config::RECONNECT_DELAY;
use crate::message::{InstallSnapshot, InstallSnapshotResponse, Message};
use crate::runtime::{BoxFuture, MaybeSend, MaybeSync, SnapshotStream};
use crate::types::{Schema, TypeConfig};

/// Sends messages and snapshots to peers.
///
/// Messages may be lost, duplicated or reordered without affecting safety. A message that arrives must be
/// unchanged in every field, as must a snapshot's header and response. Send them in their
/// [`ByteForm`](crate::ByteForm), or with serde.
///
/// The receiver calls [`Raft::receive`](crate::Raft::receive) or
/// [`Raft::receive_snapshot`](crate::Raft::receive_snapshot). Another node may have taken over a peer's
/// address, so it first checks the target's node id and the sender's cluster name, for example in a
/// handshake.
///
/// [`ByteNetwork`](crate::ByteNetwork) does all that is listed here, and
/// [`RequestNetwork`](crate::RequestNetwork) a part. [The guide](crate::guide::custom_parts#the-network)
/// compares them.
///
/// # Requirements
///
/// * **Preserve order** per peer, separately for bulk messages ([`Message::is_bulk`]) and the rest. A
///   reordered append costs a round trip.
/// * **Avoid head-of-line blocking.** A heartbeat queued after 16 MiB of entries can miss the election
///   timeout. Use two connections per peer; two streams on one connection still stall together.
/// * **Apply backpressure.** Read nothing more from a connection until `Raft::receive` has returned.
/// * **Report unreachable peers** with [`Raft::report_unreachable`](crate::Raft::report_unreachable), so that
///   the leader probes instead of wasting bandwidth, and a follower soon stops waiting for the writes that it
///   has forwarded.
/// * **Back off between connection attempts**, for less than the election timeout, and reconnect at once when
///   the peer makes contact. The leader keeps sending heartbeats to unreachable peers, so stop dialling a
///   peer for which no more messages come.
/// * **Carry the largest message**: [`append_bytes_max`](crate::Tuning::append_bytes_max) or
///   [`command_bytes_max`](crate::Config::command_bytes_max), whichever is larger, plus overhead.
/// * **Route responses without an address**, as [`send`](Self::send) describes.
///
/// # A network that panics
///
/// Once the node runs, a panic in a method or future of the network or its transport fails only that call, as
/// an error would. That includes a future that panics when it is dropped. The node logs
/// `raft.network.panicked` and calls the network again, so a panic must not leave it unusable, as a poisoned
/// mutex would. For a transport's messages, [`network_failure`](crate::MetricsWatch::network_failure) has the
/// text of the panic.
///
/// A node whose network only panics could never reach a peer. So it stops with
/// [`Fatal::Panicked`](crate::Fatal::Panicked) if every call since its start has panicked, for 10 seconds,
/// while messages from peers keep arriving. A sole voter keeps serving. Once one call has ended without a
/// panic, no later panic stops the node, so a transport that panics on each connection error survives an
/// outage.
pub trait RaftNetwork<C: TypeConfig>: MaybeSend + MaybeSync + 'static {
    /// Queues messages for one peer, in order. Must not block: drop what does not fit.
    ///
    /// `node` is the peer's address in the effective membership. It is `None` if that is unknown or may be
    /// stale: when a new node responds to its first leader, or for copies sent to an unreachable peer that
    /// may have moved. Send such messages back by the peer's inbound route: its connection, or a return
    /// address that it sent. Drop them only if there is none. A network that always drops them cannot form a
    /// cluster or add a node. They must not change the member's normal route, because a node of another
    /// cluster may have the same id.
    ///
    /// For example, if one of three nodes is down and one has moved, the third must be able to vote for it.
    /// Otherwise no leader can commit the new address.
    fn send(&self, peer: C::NodeId, node: Option<&C::Node>, messages: Vec<Message<C>>);

    /// Streams a snapshot to a peer and resolves when the peer has installed or rejected it. Dropping the
    /// future aborts the transfer, and the peer's stream must then end with an error.
    ///
    /// Give the transfer its own connection. After an interruption, the leader calls this with an empty
    /// stream to learn the peer's offset, and then sends the rest.
    ///
    /// * **Mark the end explicitly.** A broken connection must end the receiver's stream with an error. Use
    ///   `ErrorKind::InvalidData` for corrupt bytes.
    /// * **Apply backpressure.** Read `data` no faster than the peer consumes it.
    /// * **Set no timeout.** An install may take minutes. The node drops the future after
    ///   [`snapshot_progress_timeout_ms`](crate::Tuning::snapshot_progress_timeout_ms) or
    ///   [`snapshot_install_timeout_ms`](crate::Tuning::snapshot_install_timeout_ms).
    /// * **Await the response while you upload**, because the peer may reject the snapshot unread, or stop.
    /// * **Drain the connection after you respond.** Closing it with unread data could discard the response.
    fn send_snapshot(
        &self,
        peer: C::NodeId,
        node: &C::Node,
        request: InstallSnapshot<C>,
        data: SnapshotStream,
    ) -> impl Future<Output = Result<InstallSnapshotResponse, NetworkError>> + MaybeSend + 'static;

    /// The cluster name and id that this network presents to peers, which are [checked](crate::Owner) once,
    /// at start. The default, `None`, skips the check. A wrapper must forward it.
    fn owner(&self) -> Option<crate::Owner> {
        None
    }

    /// Why a peer is unreachable, if known. It appears in the error when adding that peer fails, and in
    /// [`network_failure`](crate::MetricsWatch::network_failure). Must not block. The default is `None`.
    fn failure(&self, peer: C::NodeId) -> Option<NetworkError> {
        let _ = peer;
        None
    }

    /// How this network encodes commands, so that the node rejects those that would not arrive intact. Called
    /// once, at start.
    ///
    /// Return `Some(CommandGuard::of::<K>())` for the codec `K`, or `CommandGuard::of_serde_format`. Return
    /// `None` only if the network passes messages on without encoding them.
    fn command_guard(&self) -> Option<CommandGuard<C>>;

    /// The largest encoded message that this network carries. The node rejects a command that would not fit
    /// into one. Called once, at start. The default, `None`, means no limit, so a command that is too large
    /// for the network stalls replication. A wrapper must forward it.
    fn message_bytes_max(&self) -> Option<u64> {
        None
    }

    /// The longest pause between this network's attempts to reach a peer that is down. A node expects the
    /// same of its peers' networks, and derives its [start wait](crate::guide::membership#the-start-wait)
    /// from it. Called at start. The default is one second. A wrapper must forward it.
    fn reconnect_delay(&self) -> Duration {
        RECONNECT_DELAY
    }

    /// The [schema](TypeConfig::SCHEMA) of the process that runs `peer` now. During an upgrade it may be
    /// called for every write, so cache the result for the life of a connection, and fail at once while the
    /// peer is known to be down. A network that implements it exchanges schemas as text in its handshake, and
    /// rejects a peer that fails [`Schema::check_peer`] before it delivers that peer's messages.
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

/// A failure to reach a peer or deliver a snapshot. The leader retries.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub enum NetworkError {
    /// The peer could not be reached at all.
    #[error("peer cannot be reached: {0}")]
    Unreachable(AnyError),
    /// One side rejected the handshake. The message says what to correct.
    #[error("refused: {0}")]
    Refused(AnyError),
    /// The transfer was interrupted.
    #[error("transfer interrupted: {0}")]
    Aborted(AnyError),
}
