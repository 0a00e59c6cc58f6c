//! The events that a node's handles and tasks send to its worker. Writes use the write queue instead.

use std::collections::BTreeMap;
use std::io;
use std::time::Instant;

use futures::channel::oneshot;

use crate::engine::{Input, Reply};
use crate::error::{CompareError, ReadError, WriteError};
use crate::message::Message;
use crate::monitoring::health::HealthFault;
use crate::network::NetworkError;
use crate::runtime::SnapshotStream;
use crate::storage::Snapshot;
use crate::types::compare::Comparison;
use crate::types::{Index, LogId, Schema, SessionWrite, TypeConfig};

use super::backlog::Counted;

/// An event in a node's inbox.
pub(crate) enum Event<C: TypeConfig> {
    /// A linearizable read.
    Read {
        reader: Reader<C>,
        /// The client accepts a lease read.
        by_lease: bool,
        /// When the client issued the read.
        since: Instant,
    },
    /// A read that waits until `index` is applied.
    ReadEntry { reader: Reader<C>, index: Index },
    /// Messages from a peer. They count against the backlog until the engine has processed them.
    Receive { from: C::NodeId, messages: Vec<Message<C>>, counted: Counted },
    /// A request that expects a reply from the engine. Rare variants are boxed to keep the enum small.
    Request(Box<Request<C>>),
    /// A change of the membership that fails if it already holds.
    ChangeOnce(Box<Request<C>>),
    /// A call that is to be explained if it takes long.
    Call(Box<Call<C>>),
    /// A client was waiting for `entry`, but a different entry was applied at its index.
    Superseded { entry: LogId },
    /// Opens the current snapshot.
    OpenSnapshot(SnapshotReader<C>, OpenFor),
    /// The application is about to ask for a snapshot, so the node must not remove it.
    KeepSnapshot,
    /// `install_snapshot` has returned. The reply confirms that it has not replaced the log.
    CheckLog(oneshot::Sender<()>),
    /// Queries the schemas of other nodes for a handle.
    Schemas(Box<SchemaQuery<C>>),
    /// The result of one of the leader's schema checks.
    SchemaReport(Box<SchemaReport<C>>),
    /// Looks up the responses of earlier session writes.
    Recall(Recall<C>),
    /// Starts or joins a replica comparison.
    Compare(Box<CompareCall<C>>),
    /// Clears the verdict that this node has diverged.
    ClearDivergence(oneshot::Sender<()>),
    /// An order or a question of the node's host.
    Host(FromHost<C>),
    /// An engine input that expects no reply.
    Input(Box<Input<C>>),
}

impl<C: TypeConfig> Event<C> {
    pub(crate) fn input(input: Input<C>) -> Self {
        Self::Input(Box::new(input))
    }
}

/// A leader's commit index, and the voters to which leadership could best go, with their match indexes.
pub(crate) type Successors<C> = (Index, Vec<(<C as TypeConfig>::NodeId, Index)>);

/// What a host wants of one of its nodes.
pub(crate) enum FromHost<C: TypeConfig> {
    /// The logs of all groups are too large.
    ReleaseLog {
        keep_bytes: u64,
    },
    /// Call the store that could stall with this fault.
    Probe(HealthFault),
    Successors(oneshot::Sender<Successors<C>>),
    /// Forward this change of the membership, whatever `forward_writes` is.
    Change(Box<Request<C>>),
}

/// Responds to a read with the applied index. It is dropped unused only if the node stops.
pub(crate) type Reader<C> = oneshot::Sender<Result<Index, ReadError<C>>>;

/// Who needs the snapshot that is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OpenFor {
    Peer,
    Application,
}

/// Responds with the current snapshot. It is dropped unused only if the node stops.
pub(crate) type SnapshotReader<C> = oneshot::Sender<io::Result<Snapshot<C>>>;

/// An administrative request, or a leader's request to install a snapshot.
pub(crate) struct Request<C: TypeConfig> {
    /// The worker fills in its request id.
    pub(crate) input: Input<C>,
    /// The snapshot's data, which the worker holds until the engine decides to install it.
    pub(crate) data: Option<SnapshotStream>,
    /// Dropped unused only if the node stops.
    pub(crate) reply: oneshot::Sender<Reply<C>>,
}

/// The schema of each node, or why it is unknown.
pub(crate) type Schemas<C> = BTreeMap<<C as TypeConfig>::NodeId, Result<Schema, NetworkError>>;

/// A request for the schemas of other nodes.
pub(crate) struct SchemaQuery<C: TypeConfig> {
    /// Nodes that may be about to join, or `None` for the members.
    pub(crate) candidates: Option<BTreeMap<C::NodeId, C::Node>>,
    pub(crate) reply: oneshot::Sender<Schemas<C>>,
}

/// The result of one of the leader's checks.
pub(crate) enum SchemaReport<C: TypeConfig> {
    Members {
        check: u64,
        members: Schemas<C>,
    },
    /// `members` is empty unless the verdict depends on them.
    Newcomers {
        check: u64,
        newcomers: Schemas<C>,
        members: Schemas<C>,
    },
}

/// A call of `compare_replicas`.
pub(crate) struct CompareCall<C: TypeConfig> {
    pub(crate) deadline: Instant,
    pub(crate) reply: oneshot::Sender<Result<Comparison<C>, CompareError<C>>>,
}

/// The first response of a session write, or `None` if it was never applied.
pub(crate) type Recalled<C> = Result<Option<<C as TypeConfig>::Response>, WriteError<C>>;

/// A look-up in the session table, with one item for each command.
pub(crate) struct Recall<C: TypeConfig> {
    pub(crate) writes: Vec<Option<SessionWrite>>,
    pub(crate) reply: oneshot::Sender<Vec<Recalled<C>>>,
}

/// What a call needs in order to end.
#[derive(Clone, Copy)]
pub(crate) enum Awaited<C: TypeConfig> {
    /// A leader and its quorum.
    Cluster,
    /// The catch-up of this new member.
    Learner(C::NodeId),
    /// The responses of the nodes of a new cluster.
    Handshake,
    /// The end of the start wait.
    StartWait,
    /// The state digests of the members.
    Digests,
    /// A call of this node's own stores.
    Stores,
}

/// An administrative call that has begun.
pub(crate) struct Call<C: TypeConfig> {
    pub(crate) name: &'static str,
    pub(crate) awaited: Awaited<C>,
    /// Cancelled once the call has ended.
    pub(crate) running: oneshot::Sender<()>,
}
