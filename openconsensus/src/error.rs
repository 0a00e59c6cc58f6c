//! Errors: one flat enum per call, a variant per different reaction of the caller.

mod change;
mod join;

use std::collections::BTreeSet;

use anyerror::AnyError;

use crate::entry::{Index, LogId, Term};
use crate::type_config::TypeConfig;

pub(crate) use change::check_member;
pub use change::{ChangeMembershipError, TransferError};
pub use join::JoinError;

/// The node has stopped for good. Every later call returns the same value; only a restart of the node helps.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Fatal {
    /// The node was shut down, or its last handle was dropped.
    #[error("the node has been shut down")]
    Stopped,
    /// The log storage failed. What it was doing may or may not have reached the disk.
    #[error("log storage failed: {0}")]
    LogStorage(AnyError),
    /// The state machine failed.
    #[error("state machine failed: {0}")]
    StateMachine(AnyError),
    /// A loop of the node panicked: a bug, here or in a trait's implementation.
    #[error("the node panicked: {0}")]
    Panicked(String),
}

/// A leader and how to reach it, as far as this node knows.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(
    feature = "serde",
    serde(bound(
        serialize = "C::NodeId: serde::Serialize, C::Node: serde::Serialize",
        deserialize = "C::NodeId: serde::Deserialize<'de>, C::Node: serde::Deserialize<'de>"
    ))
)]
pub struct LeaderHint<C: TypeConfig> {
    /// The leader.
    pub id: C::NodeId,
    /// How to reach it; `None` when the membership known here does not name it.
    pub node: Option<C::Node>,
}

/// `Display` of a hint in error messages.
fn hint<C: TypeConfig>(leader: &Option<LeaderHint<C>>) -> String {
    match leader {
        Some(leader) => format!("the leader is node {}", leader.id),
        None => "no leader is known".into(),
    }
}

/// Names what was asked for by its entry, if that is known.
fn entry_or(log_id: &LogId, what: &str) -> String {
    if *log_id == LogId::ZERO { what.into() } else { format!("entry {log_id}") }
}

/// Why [`Raft::start`](crate::Raft::start) refused.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// A value of the configuration is wrong. Correct it.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The log storage could not be read.
    #[error("log storage failed: {0}")]
    LogStorage(AnyError),
    /// The state machine could not be read.
    #[error("state machine failed: {0}")]
    StateMachine(AnyError),
    /// What was read contradicts itself: entries or state are missing. The node must not vote with such a store;
    /// replace it, under a new id.
    #[error("the stored state is damaged: {0}")]
    Damaged(String),
    /// The stores are intact, but a newer or different program wrote them. Keep them, and run that program.
    #[error("this program cannot read the stored state: {0}")]
    Incompatible(String),
}

/// Why a [`Host`](crate::Host) does not open a node. Nothing else on the host is concerned.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError<C: TypeConfig> {
    /// [`Groups::open`](crate::Groups::open) has failed. Do what its error says, and try again.
    #[error("its stores cannot be opened: {0}")]
    Stores(AnyError),
    /// The node cannot start with what is in its stores.
    #[error(transparent)]
    Start(StartError),
    /// The group has another node here. Open that one, or remove it before.
    #[error("the group has node {present} on this host, and {id} is to be opened")]
    OtherNode {
        /// The node that was to be opened.
        id: C::NodeId,
        /// The one that is here.
        present: C::NodeId,
    },
    /// By its name the node belongs on another host. Correct the name, or [`TypeConfig::host`].
    #[error("node {id} belongs on host {}, and this is host {host}", C::host(*id))]
    OtherHost {
        /// The node.
        id: C::NodeId,
        /// This host.
        host: C::NodeId,
    },
    /// The host was shut down, or its runtime has stopped. Start the host anew.
    #[error("the host has stopped: start it anew")]
    Stopped,
}

/// Why there is no new cluster.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RepairError {
    /// There is nothing of which a cluster could be made. Nothing has happened. Give the stores of another node, or
    /// [`initialize`](crate::Raft::initialize) a cluster without data.
    #[error("the stores are empty: there is nothing to make a cluster of")]
    Empty,
    /// A backup is restored into empty stores only. Nothing has happened. Give others.
    #[error("the stores have entries up to {last}: restore into empty ones")]
    NotEmpty {
        /// The last one.
        last: LogId,
    },
    /// The stores, or the backup, could not be read or written, or are damaged.
    #[error(transparent)]
    Stores(#[from] StartError),
}

/// A value of the configuration is outside its range.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{name} is {value}: {reason}; allowed: {allowed}")]
pub struct ConfigError {
    /// The field of [`Config`](crate::Config).
    pub name: &'static str,
    /// What it was set to.
    pub value: u64,
    /// Why that cannot work.
    pub reason: &'static str,
    /// What would be right.
    pub allowed: String,
}

/// What became of a write that did not return a response. Only `Unknown` leaves open whether it happened or will.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WriteError<C: TypeConfig> {
    /// Never appended. No leader is known, or this node does not pass writes on to it, or the leader is handing over. Safe to retry: on
    /// `leader`, or in a moment.
    #[error("not the leader; {}", hint(leader))]
    NotLeader {
        /// Where to retry.
        leader: Option<LeaderHint<C>>,
    },
    /// Never appended: the command is larger than the limit. Send it in parts, or raise the limit.
    #[error(
        "the command has {bytes} bytes, the limit command_bytes_max is {limit} (capped by the network's message_bytes_max)"
    )]
    TooLarge {
        /// Its size.
        bytes: u64,
        /// [`Config::command_bytes_max`](crate::Config::command_bytes_max), or what fits into one message of the network if that is less.
        limit: u64,
    },
    /// Never appended: the commands that are queued and under way take all the room there is, and the caller did not want
    /// to wait. Try again when writes have been answered, or slow down. Only calls that do not wait return this, such as
    /// `try_write`.
    #[error(
        "busy: with this write {bytes} bytes would be under way, the limit uncommitted_bytes_max is {limit}"
    )]
    Busy {
        /// The bytes of all commands that are not answered, queued or under way, and those of this call on top.
        bytes: u64,
        /// [`Config::uncommitted_bytes_max`](crate::Config::uncommitted_bytes_max).
        limit: u64,
    },
    /// Never appended: leadership is being transferred, or the node has rested and does not know yet whether its leader is still there,
    /// or the first nodes of a new cluster do not all vote yet. The caller did not want to wait for the end of that. Try again in a moment: here, or where `NotLeader` then points to. Only what was asked
    /// not to wait is told so.
    #[error("it will soon be clear who leads, or a new cluster is not complete yet: try again in a moment")]
    Transferring,
    /// Never appended: the [condition](crate::Condition) of the write does not hold. Look at the state again, and decide anew.
    #[error(
        "the condition of the write does not hold: its leader leads in term {term}, and has entries up to {last}"
    )]
    Outdated {
        /// The term of the leader.
        term: Term,
        /// The last entry of its log.
        last: Index,
    },
    /// Appended, then superseded by another committed entry: certainly not committed and never will be. Safe to retry.
    #[error("superseded by an entry of another leader; certainly not committed")]
    Dropped,
    /// Committed, and not carried out: its [session](crate::Sessions) is over, because it was not used for an hour or because many
    /// others are. Or it has too many open writes, or the client had said that it wants no answer to this one any more. If an
    /// earlier request for this write had an unknown outcome, only a read of the state can tell whether that one was carried out.
    /// Otherwise begin another session, and write again.
    #[error("the session of the write is over: the command was not carried out by this request")]
    SessionOver,
    /// Never appended: the write belongs to a [session](crate::Sessions), and the state machine of this node keeps none. See
    /// [`RaftStateMachine::sessions`](crate::RaftStateMachine::sessions).
    #[error("the state machine keeps no sessions")]
    NoSessions,
    /// It may be committed, now or later, or never. Only a read of the state can tell; a blind retry may apply it
    /// twice, unless it is a write in a [session](crate::Sessions).
    #[error("outcome unknown: {} may or may not be committed", entry_or(log_id, "the write"))]
    Unknown {
        /// The entry that would carry it (for many commands, the first whose outcome is open). [`LogId::ZERO`] if another node was
        /// to write it, and has not said where.
        log_id: LogId,
    },
    /// The node has stopped. The write was not appended.
    #[error(transparent)]
    Fatal(#[from] Fatal),
    /// Never appended: the codec cannot encode the command, or would decode it as a different one. Change the type or the codec.
    #[error("the command does not survive encoding with {reason}")]
    Unencodable {
        /// The codec, and what went wrong.
        reason: String,
    },
    /// Never appended: not every member is known to support the command's [schema version](TypeConfig::command_version). Retry when the
    /// upgrade is complete, or write an older command.
    #[error("the command needs schema version {version}, but {reason}")]
    SchemaUnsupported {
        /// The version of the command.
        version: u32,
        /// The nodes that hold it back.
        reason: String,
    },
}

/// Why a linearizable read is not allowed now. Nothing has happened; reads are always safe to retry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError<C: TypeConfig> {
    /// No leader has confirmed the read within `read_timeout_ms`: there is none, or it cannot reach a quorum, or this
    /// node cannot reach it.
    #[error("no leader confirmed the read in time; {}", hint(leader))]
    NotConfirmed {
        /// The leader this node knows of.
        leader: Option<LeaderHint<C>>,
    },
    /// A leader has confirmed the read, but this node has not applied as much within another `read_timeout_ms`: its state
    /// machine is slow, or it has been removed from the cluster. Read at another node.
    #[error("this node has applied entries up to {applied}, the read needs {needed}; read at another node")]
    Behind {
        /// The index that must be applied first.
        needed: Index,
        /// What is applied.
        applied: Index,
    },
    /// The node has stopped.
    #[error(transparent)]
    Fatal(#[from] Fatal),
}

/// Why a cluster was not initialized. But for `Fatal`, nothing has been written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InitializeError<C: TypeConfig> {
    /// The node already has a log, or follows a leader: it belongs to a cluster.
    #[error("already initialized: {}; it belongs to a cluster, add nodes to that", membership_seen_by(*last))]
    AlreadyInitialized {
        /// Its last entry; [`LogId::ZERO`] when it follows a leader and has none yet.
        last: LogId,
    },
    /// The membership names no voter.
    #[error("the membership is empty: name at least one voter, this node among them")]
    Empty,
    /// The membership does not name the node that is asked.
    #[error("node {id} is not in the membership: initialize on one of its voters")]
    NotAMember {
        /// The node that was asked.
        id: C::NodeId,
    },
    /// One of the nodes cannot become a member.
    #[error(transparent)]
    Join(JoinError<C>),
    /// The cluster has begun, but not all of its nodes vote yet. They will as soon as they have the log, and writes wait until then.
    /// Start those that do not run; nothing needs to be repeated.
    #[error(
        "the cluster has begun; nodes {missing:?} do not vote yet, and will as soon as they have its log: start those that do \
         not run, because writes wait until then"
    )]
    Incomplete {
        /// Who does not vote.
        missing: BTreeSet<C::NodeId>,
    },
    /// The node has stopped. Whether the membership was written is open: start it again and ask again.
    #[error(transparent)]
    Fatal(#[from] Fatal),
}

/// By what a node that ends with `last` knows that it belongs to a cluster.
fn membership_seen_by(last: LogId) -> String {
    if last == LogId::ZERO {
        return "the node follows a leader, whose log it does not have yet".to_owned();
    }
    format!("the log reaches {last}, term {}", last.term)
}

/// Why a node has not forgotten its leader.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ForgetLeaderError {
    /// This node leads itself. [`transfer_leadership`](crate::Raft::transfer_leadership) ends that gently.
    #[error("this node leads; transfer leadership instead")]
    Leading,
    /// Leases are configured: the leader relies on not being forgotten before they have run out.
    #[error("leases are configured, and a leader relies on not being forgotten before they run out")]
    Leases,
    /// The node has stopped.
    #[error(transparent)]
    Fatal(#[from] Fatal),
}

/// Why there is no new snapshot.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SnapshotError {
    /// Nothing has been applied yet.
    #[error("nothing has been applied yet")]
    Empty,
    /// A snapshot from a leader is being installed. Retry later.
    #[error("a snapshot is being installed")]
    Installing,
    /// The state machine could not build it, because the disk is full, say. The one before it is still there and the node
    /// goes on. Remedy the cause and retry; the node retries by itself too, if it builds snapshots by itself.
    #[error("the snapshot could not be built: {0}")]
    Failed(AnyError),
    /// The node has stopped.
    #[error(transparent)]
    Fatal(#[from] Fatal),
}

/// Why the log was not purged. Nothing has happened.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PurgeError {
    /// What is purged must be in the snapshot, and that goes up to `snapshot` only. Purge less, or build another
    /// [`snapshot`](crate::Raft::snapshot) first.
    #[error("entry {upto} is not in the latest snapshot, which ends with {snapshot}")]
    NotInSnapshot {
        /// What was asked for.
        upto: Index,
        /// The last entry of the latest snapshot, [`LogId::ZERO`] when there is none: the log can be purged so far.
        snapshot: LogId,
    },
    /// A snapshot that ends at `snapshot` is being sent to a peer, which will need the entries that follow. Purge no more
    /// than that, or retry when the peer has caught up.
    #[error("a snapshot up to entry {snapshot} is being sent, so that entries up to {upto} are still needed")]
    Sending {
        /// What was asked for.
        upto: Index,
        /// The log can be purged so far.
        snapshot: Index,
    },
    /// A snapshot from a leader is being installed. It purges the log itself.
    #[error("a snapshot is being installed")]
    Installing,
    /// The node has stopped.
    #[error(transparent)]
    Fatal(#[from] Fatal),
}

/// A condition did not come true before the deadline.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WaitError {
    /// Too slow. `last` describes the metrics at the deadline.
    #[error("still waiting for {condition} after {waited_ms} ms; last seen: {last}")]
    TimedOut {
        /// What was waited for.
        condition: String,
        /// How long.
        waited_ms: u64,
        /// The metrics then.
        last: String,
    },
    /// The node has stopped.
    #[error(transparent)]
    Fatal(#[from] Fatal),
}
