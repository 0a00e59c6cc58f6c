//! What a node's handles and tasks send to its worker, except writes.

use std::collections::BTreeMap;
use std::io;
use std::time::Instant;

use futures::channel::oneshot;

use crate::compare::Comparison;
use crate::engine::{Input, Reply};
use crate::entry::{Index, LogId};
use crate::error::{CompareError, ReadError, WriteError};
use crate::message::Message;
use crate::network::NetworkError;
use crate::runtime::SnapshotStream;
use crate::schema::Schema;
use crate::session::SessionWrite;
use crate::storage::Snapshot;
use crate::type_config::TypeConfig;

use super::backlog::Counted;

/// Something for the worker.
pub(crate) enum Item<C: TypeConfig> {
    /// A client wants to read.
    Read {
        reader: Reader<C>,
        /// It takes a lease for proof.
        by_lease: bool,
        /// When it has asked.
        since: Instant,
    },
    /// A client wants to read a state that has this entry.
    ReadEntry { reader: Reader<C>, index: Index },
    /// Messages of a peer, which count until the engine has seen them.
    Receive { from: C::NodeId, messages: Vec<Message<C>>, counted: Counted },
    /// A request that is rare: boxed, so that the others are small.
    Request(Box<Request<C>>),
    /// Another entry than this one, for which somebody waits, was applied at its index.
    Superseded { entry: LogId },
    /// Somebody wants the current snapshot.
    OpenSnapshot(SnapshotReader<C>),
    /// The handle wants the schemas of other nodes.
    Schemas(Box<SchemaQuery<C>>),
    /// The schemas that the leader has asked for.
    SchemaReport(Box<SchemaReport<C>>),
    /// The handle wants the responses of earlier session writes.
    Recall(Recall<C>),
    /// A caller wants the replicas compared.
    Compare(Box<CompareCall<C>>),
    /// Something for the engine.
    Input(Box<Input<C>>),
}

impl<C: TypeConfig> Item<C> {
    /// Boxed, because these are rare: the others stay small.
    pub(crate) fn input(input: Input<C>) -> Self {
        Self::Input(Box::new(input))
    }
}

/// Waits for leave to read. It is dropped without an answer only when the node stops.
pub(crate) type Reader<C> = oneshot::Sender<Result<Index, ReadError<C>>>;

/// Waits for the current snapshot. It is dropped without an answer only when the node stops.
pub(crate) type SnapshotReader<C> = oneshot::Sender<io::Result<Snapshot<C>>>;

/// What an operator or a peer asks for.
pub(crate) struct Request<C: TypeConfig> {
    /// An input with a request, which gets its name from the worker.
    pub(crate) input: Input<C>,
    /// What comes with a snapshot. It stays here until the engine wants it to be installed.
    pub(crate) data: Option<SnapshotStream>,
    /// Dropped without an answer only when the node stops.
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
    /// `None` for a timeout that never ends.
    pub(crate) deadline: Option<Instant>,
    pub(crate) reply: oneshot::Sender<Result<Comparison<C>, CompareError<C>>>,
}

/// The first response of a session write, or `None` if it was never applied.
pub(crate) type Recalled<C> = Result<Option<<C as TypeConfig>::Response>, WriteError<C>>;

/// A look-up in the session table, with one item for each command.
pub(crate) struct Recall<C: TypeConfig> {
    pub(crate) writes: Vec<Option<SessionWrite>>,
    pub(crate) reply: oneshot::Sender<Vec<Recalled<C>>>,
}
