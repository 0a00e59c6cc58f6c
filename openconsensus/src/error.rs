//! Errors: one flat enum per call, a variant per different reaction of the caller.

mod change;
mod compare;
mod join;
mod panic;

use std::collections::BTreeSet;

use anyerror::AnyError;

use crate::types::{Index, LogId, Term, TypeConfig};

pub(crate) use change::check_member;
pub use change::{ChangeMembershipError, TransferError};
pub use compare::CompareError;
pub use join::JoinError;
pub use panic::panic_message;
pub(crate) use panic::panic_text;

/// The node has stopped and must be restarted. Later calls that reach the node return the same value.
///
/// [`RaftMetrics::fatal`](crate::RaftMetrics::fatal) shows it, and [`Raft::stopped`](crate::Raft::stopped)
/// waits for it. The other nodes continue if they have a quorum.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub enum Fatal {
    /// The node was shut down, its last handle was dropped, or the executor dropped one of its tasks.
    #[error("the node has been shut down")]
    Stopped,
    /// The log storage failed, for example on a full or faulty disk. A write in flight may or may not be
    /// durable.
    ///
    /// Fix the cause, and restart from the same store. If the data is lost or corrupt,
    /// [replace the node](crate::guide::membership#replacing-a-node). If a newer program wrote it, upgrade.
    #[error("log storage failed: {0}")]
    LogStorage(AnyError),
    /// The state machine failed or broke its contract, or this build lacks the schema version of an entry or
    /// snapshot.
    ///
    /// Proceed as for [`LogStorage`](Self::LogStorage), but in two cases keep the node's data and do not
    /// replace it. If one command fails on every node after every restart, [correct
    /// `apply`](crate::guide::state_machine#when-apply-fails). If the build lacks a schema version, run a
    /// newer one.
    #[error("state machine failed: {0}")]
    StateMachine(AnyError),
    /// A task of the node panicked, from a bug in this crate or in a trait implementation. A panic in `apply`
    /// names the entry.
    ///
    /// In that case, keep the data and [correct `apply`](crate::guide::state_machine#when-apply-fails).
    /// Otherwise report the bug, and restart. If it recurs at once, keep the directory for diagnosis, and
    /// replace the node.
    #[error("the node panicked: {0}")]
    Panicked(String),
    /// The leader contradicts an entry that is committed here. Other nodes have lost data, and this one may
    /// have the only copy of acknowledged writes, so keep its stores and leave it stopped. See [the
    /// guide](crate::guide::failures#conflicting-histories).
    #[error("{0}")]
    HistoryConflict(String),
    /// This node's cluster was restored or recovered as the named one. Or this node was restored or recovered
    /// from the named cluster, which still has a leader. It does not start again until you [lift the
    /// fence](crate::guide::failures#fencing).
    #[error(
        "this node is fenced: cluster {0} serves in place of its own, and one of the two was restored or recovered from the other. \
         Keep this node's data, which may have writes that the other lacks. To serve that data instead, stop the other cluster, and \
         recover from this node"
    )]
    Fenced(crate::types::ClusterId),
}

/// Why a follower has stopped whose `leader` names an entry that contradicts one up to `committed`.
pub(crate) fn contradiction(
    leader: impl std::fmt::Display,
    term: Term,
    named: LogId,
    committed: Index,
) -> String {
    format!(
        "conflicting histories: node {leader} leads in term {term} and says that its log has {named}, which \
         contradicts what is committed here, up to index {committed}. Keep this node's data: it may have \
         acknowledged writes that the other nodes have lost"
    )
}

/// Why a follower has stopped again, after a restart, that a leader had contradicted with the entry `named`.
pub(crate) fn unverifiable_snapshot(leader: impl std::fmt::Display, named: LogId) -> String {
    format!(
        "conflicting histories: a leader has contradicted this node's committed entries with {named}, and a snapshot of node {leader} \
         would now replace them. Keep this node's data: it may have acknowledged writes that the other nodes have lost"
    )
}

/// Why a sole voter has stopped that lacks the committed entry `missed`.
pub(crate) fn history_conflict(missed: LogId) -> String {
    format!(
        "conflicting histories: this node has served as the only voter, but another leader of its cluster has committed {missed}, \
         which it lacks. One of the two runs on an old copy of its data. Keep the data of both: each may have acknowledged writes \
         that the other lacks. Stop the copy, and start the other again"
    )
}

impl Fatal {
    /// The details, if this is a [`HistoryConflict`](Self::HistoryConflict).
    pub fn history_conflict(&self) -> Option<&str> {
        match self {
            Self::HistoryConflict(details) => Some(details),
            Self::Stopped
            | Self::LogStorage(_)
            | Self::StateMachine(_)
            | Self::Panicked(_)
            | Self::Fenced(_) => None,
        }
    }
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
    /// Its address, if the local membership lists it.
    pub node: Option<C::Node>,
}

/// `Display` of a hint in error messages.
fn hint<C: TypeConfig>(leader: &Option<LeaderHint<C>>) -> String {
    match leader {
        Some(leader) => format!("the leader is node {}", leader.id),
        None => "no leader is known (an election is in progress, or this node is not initialized, is cut off, was removed or has \
                 lost its data)"
            .into(),
    }
}

/// Names the request by its log entry if that is known, and as `what` otherwise.
fn entry_or(log_id: &LogId, what: &str) -> String {
    if *log_id == LogId::ZERO { what.into() } else { format!("entry {log_id}") }
}

/// An error from [`Raft::start`](crate::Raft::start). The stores are closed, and no message was sent.
#[derive(Clone, Debug, thiserror::Error)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub enum StartError {
    /// A setting is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The log could not be loaded, read, or purged up to an installed snapshot. Check the disk, the
    /// permissions, and whether another process uses the store.
    #[error("log storage failed: {0}")]
    LogStorage(AnyError),
    /// The state could not be read, or restored from its snapshot. Check the same as for
    /// [`LogStorage`](Self::LogStorage).
    #[error("state machine failed: {0}")]
    StateMachine(AnyError),
    /// The stores are corrupt: entries or state are missing or inconsistent. The usual causes are a partial
    /// restore, mixed-up files, or a disk that ignored fsync. Keep the stores, and never delete files to make
    /// the node start. While the other nodes have a quorum, replace the node under a new id, or [remove it
    /// and add it again](crate::guide::membership#reusing-a-node-id).
    #[error("the stored state is corrupt: {0}")]
    #[doc(alias = "Corrupt")]
    Damaged(String),
    /// The stores are intact, but a newer or different program wrote them: their format, codec or schema
    /// version is not supported, or a witness is started as a full replica or the reverse. Keep them, and run
    /// that program.
    ///
    /// Or a codec drops fields of the membership. Keep the stores, and correct the codec.
    #[error("this program cannot read the stored state: {0}")]
    Incompatible(String),
    /// The stores or the network belong to another node or host. The data is intact: correct the id or the
    /// data directory.
    ///
    /// A node gets this error only once its membership has another node. Before that, a mismatch at most logs
    /// `raft.owner_mismatch`.
    #[error("{0}: the data is intact; use the same id for the node, its stores and its network")]
    WrongId(String),
    /// The log is empty, and the state machine has data that no cluster of this library wrote. The data is
    /// intact. [Import it](crate::import_cluster) on one node and start the others empty, or [on every
    /// replica](crate::import_replica).
    #[error(
        "the state machine has data up to entry {applied}, which has not been imported: call `import_replica` on every \
         replica, or `import_cluster` on one node. If another node has called `import_cluster`, start this one with an empty state machine"
    )]
    #[non_exhaustive]
    NotImported {
        /// The last applied entry that the state machine reports.
        applied: LogId,
    },
    /// The node is [fenced](Fatal::Fenced). Its stores are intact, and may have the only copy of acknowledged
    /// writes.
    #[error("{0}")]
    HistoryConflict(String),
}

/// An error from [`Host::open`](crate::Host::open). Other groups are unaffected.
#[derive(Clone, Debug, thiserror::Error)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[cfg_attr(feature = "serde", serde(bound(serialize = "C::NodeId: serde::Serialize")))]
#[non_exhaustive]
pub enum OpenError<C: TypeConfig> {
    /// [`Groups::open`](crate::Groups::open) failed. Fix the cause and retry.
    #[error("its stores cannot be opened: {0}")]
    Stores(AnyError),
    /// The node could not start from its stores.
    #[error(transparent)]
    Start(StartError),
    /// The group has another node on this host. Open that one, or remove it first.
    #[error("cannot open node {id}: the group has node {present} on this host")]
    OtherNode {
        /// The requested node.
        id: C::NodeId,
        /// The existing node.
        present: C::NodeId,
    },
    /// The node was removed from this host, and would come back empty. See
    /// [`Groups::was_removed`](crate::Groups::was_removed). Use a new node or group id. To restore the group,
    /// first create its stores with [`Groups::open`](crate::Groups::open).
    #[error(
        "node {id} was removed from this host: use a new node or group id, or first create its stores with `Groups::open`, as a restore does"
    )]
    Removed {
        /// The requested node.
        id: C::NodeId,
    },
    /// The node has joined no group, and is left over from a creation with other application data.
    /// [Remove](crate::Host::remove) it, and open one with another id.
    #[error("node {id} was created with other application data: remove it, and open a node with another id")]
    OtherData {
        /// The node.
        id: C::NodeId,
    },
    /// The id maps to another host. Correct it or [`TypeConfig::host`].
    #[error("node {id} belongs on host {}, and this is host {host}", C::host(*id))]
    OtherHost {
        /// The node.
        id: C::NodeId,
        /// This host.
        host: C::NodeId,
    },
    /// The application data exceeds [`APPLICATION_DATA_BYTES_MAX`](crate::APPLICATION_DATA_BYTES_MAX). Pass a
    /// key to it instead.
    #[error("the group's application data has {bytes} bytes, and at most {limit} are allowed")]
    DataTooLong {
        /// Its length.
        bytes: usize,
        /// The limit.
        limit: usize,
    },
    /// The host or its runtime has stopped. Start a new host.
    #[error("the host has stopped: start a new one")]
    Stopped,
}

/// An error from [`recover_cluster`](crate::recover_cluster), [`restore_cluster`](crate::restore_cluster),
/// [`import_cluster`](crate::import_cluster) or [`import_replica`](crate::import_replica).
#[derive(Clone, Debug, thiserror::Error)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub enum RepairError {
    /// The stores are empty. Use another survivor's or a backup, or [`initialize`](crate::Raft::initialize) a
    /// new cluster. For data that no cluster wrote, use [`import_cluster`](crate::import_cluster).
    #[error("the stores are empty: there is nothing to recover")]
    Empty,
    /// The restore target is not empty. Nothing changed. Use empty stores.
    #[error("the stores have entries up to {last}: restore into empty ones")]
    NotEmpty {
        /// Its last entry.
        last: LogId,
    },
    /// The term in [`RepairOptions::after_term`](crate::RepairOptions::after_term), or that of an imported
    /// state, is so high that empty nodes could not join. Nothing changed. Pass the term of a fencing token,
    /// not the whole token.
    #[error("cannot start after term {term}: empty nodes could not join; allowed: 0 to {max}")]
    TermTooHigh {
        /// The requested term.
        term: u64,
        /// The highest allowed one.
        max: u64,
    },
    /// The stores or the backup are unreadable, unwritable or corrupt. Fix the cause, and start over with a
    /// fresh copy.
    #[error(transparent)]
    Stores(#[from] StartError),
    /// The stores to import have log entries or a membership. Nothing changed. Start the node on them. If the
    /// membership is another library's, let the state machine return the default one instead.
    #[error(
        "the stores belong to a cluster, and have entries up to {last}: if they are intact, start the node on them; \
         an import needs an empty log and an empty membership"
    )]
    AlreadyInitialized {
        /// Their last entry.
        last: LogId,
    },
    /// Another node of the list restores the backup. Nothing changed, so this node can start empty, and that
    /// one can add it.
    #[error(
        "only node {founder}, which has the lowest id in the list, restores the backup, because each restore creates a cluster \
         of its own: start this node with empty stores, and add it to that node's cluster"
    )]
    NotFounder {
        /// The id of that node.
        founder: String,
    },
    /// The list of a restore lacks this node. Nothing changed. Pass all nodes of the new cluster.
    #[error("the list does not name node {id}: pass all nodes of the new cluster to `restore_cluster`")]
    NotAMember {
        /// This node's id.
        id: String,
    },
    /// The replicas of an import have different states. Nothing changed. Run the old system until all have
    /// applied its whole log, and repeat the reports. Do not copy the state of a majority over the others: it
    /// may be the majority that lags.
    #[error(
        "the replicas differ: {details}; nothing was imported: keep the data of all, run the old system until every replica has \
         applied its whole log, and repeat the reports"
    )]
    ReplicasDiffer {
        /// The nodes that differ from the one that has applied the most entries.
        ids: Vec<String>,
        /// Their last entries and digests, and those of that node.
        details: String,
    },
    /// A [report](crate::ReplicaReport) is missing, outdated or invalid. Nothing changed.
    #[error("{0}; nothing was imported: an import needs one current report of each replica")]
    Reports(String),
}

/// An invalid setting.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[error("{name} is {value}: {reason}; allowed: {allowed}")]
pub struct ConfigError {
    /// The field of [`Config`](crate::Config).
    pub name: &'static str,
    /// Its value.
    pub value: u64,
    /// Why it is invalid.
    pub reason: &'static str,
    /// The allowed values.
    pub allowed: String,
}

/// A failed write. Only with `Unknown` can this attempt have been applied, now or later.
///
/// [`is_retryable`](Self::is_retryable) and [`may_be_applied`](Self::may_be_applied) classify the variants,
/// also those of later releases.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(
    feature = "serde",
    serde(bound(
        serialize = "C::NodeId: serde::Serialize, C::Node: serde::Serialize",
        deserialize = "C::NodeId: serde::Deserialize<'de>, C::Node: serde::Deserialize<'de>"
    ))
)]
#[non_exhaustive]
pub enum WriteError<C: TypeConfig> {
    /// Never appended: no leader is known, forwarding is off, this node is a witness, uninitialized or not a
    /// member, or leadership is being transferred. Retry on `leader`. If that is `None`, wait for about the
    /// maximum election timeout.
    ///
    /// A witness has no state machine to compute the response, and a removed node would not learn the
    /// outcome. So neither forwards writes, even if it knows the leader.
    #[error("not the leader; {}", hint(leader))]
    NotLeader {
        /// Where to retry.
        leader: Option<LeaderHint<C>>,
    },
    /// Never appended: the command is larger than the limit. Send it in parts, or raise the limit on all
    /// nodes.
    #[error(
        "the command has {bytes} bytes, the limit command_bytes_max is {limit} (capped by the network's message_bytes_max)"
    )]
    TooLarge {
        /// Its size.
        bytes: u64,
        /// [`Config::command_bytes_max`](crate::Config::command_bytes_max), or what fits into one message of
        /// the network if that is less.
        limit: u64,
    },
    /// Never appended: the node is overloaded. Back off and retry.
    ///
    /// A write that is willing to wait gets it only if it was forwarded, while other callers time out in the
    /// same queue, or after a long wait on a follower that lags.
    #[error(
        "busy: {bytes} bytes are queued or in flight, the limit uncommitted_bytes_max is {limit} (capped by the node's recent throughput)"
    )]
    Busy {
        /// The bytes queued and in flight.
        bytes: u64,
        /// What the node [admits](crate::guide::writes#backpressure) at present, and at most
        /// [`Config::uncommitted_bytes_max`](crate::Config::uncommitted_bytes_max).
        limit: u64,
    },
    /// Never appended: a leadership transfer, a bootstrap or a sole voter's first election is in progress, or
    /// a quiesced node has yet to hear from its leader. Retry shortly. A write that is willing to wait gets
    /// it only if that lasts longer than the stall timeout.
    #[error("leadership transfer or cluster bootstrap in progress; retry shortly")]
    Transferring,
    /// Never appended: the [precondition](crate::Condition) failed. Read the state again.
    #[error("write precondition failed: the leader is in term {term} and its last index is {last}")]
    #[doc(alias = "PreconditionFailed")]
    Outdated {
        /// The term of the leader.
        term: Term,
        /// The last entry of its log.
        last: Index,
    },
    /// Appended, then superseded by another committed entry: certainly not committed and never will be. Safe
    /// to retry.
    #[error("superseded by an entry of another leader; certainly not committed")]
    Dropped,
    /// Not applied by this request: the [session](crate::Sessions) expired or was evicted, has too many open
    /// writes, or has already released this sequence number. A retry also gets this if its stored response is
    /// discarded or unreadable.
    ///
    /// If an earlier attempt may have committed, check the state. Otherwise retry in a new session.
    #[error("session expired: this request did not apply the command")]
    #[doc(alias = "SessionExpired")]
    SessionOver,
    /// Never appended: the state machine does not store [`sessions`](crate::RaftStateMachine::sessions).
    /// Store them, or write without one.
    #[error("the state machine does not store sessions")]
    NoSessions,
    /// The write may or may not commit, now or later. A retry can apply it twice, unless it is in a
    /// [session](crate::Sessions). Without one, [check the state](crate::guide::writes#unknown-outcomes).
    #[error("outcome unknown: {} may or may not be committed", entry_or(log_id, "the write"))]
    Unknown {
        /// The first undecided entry, or [`LogId::ZERO`] for a forwarded write whose position is unknown.
        log_id: LogId,
    },
    /// The node has stopped. The write was not appended. Retry on another node.
    #[error(transparent)]
    Fatal(#[from] Fatal),
    /// Never appended: the codec cannot encode the command, or would decode it as a different one. Change the
    /// type or the codec.
    #[error("the command does not survive encoding with {reason}")]
    Unencodable {
        /// The codec, and what went wrong.
        reason: String,
    },
    /// Never appended: not every member is known to support the command's [schema
    /// version](TypeConfig::command_version). Upgrade, start or remove the member that `reason` names, or
    /// write an older command.
    #[error("the command needs schema version {version}, but {reason}")]
    SchemaUnsupported {
        /// The version of the command.
        version: u32,
        /// The nodes that hold it back.
        reason: String,
    },
    /// Never appended: fewer zones are up than [`commit_zones`](crate::Membership::commit_zones). Retry when
    /// they are back, or lower it.
    #[error("{reason}")]
    ZonesUnavailable {
        /// The zones that are down, and the remedy.
        reason: String,
    },
    /// Never applied: a [`Session`](crate::Session) cannot write through this node, which is a witness, was
    /// removed or has lost its data. Any write gets this on a node that has
    /// [diverged](crate::guide::failures#when-replicas-differ). Write at another node.
    #[error("{reason}; write at the leader{} or another member", node_in_brackets(leader))]
    WrongNode {
        /// Which of those applies.
        reason: String,
        /// Where to write.
        leader: Option<LeaderHint<C>>,
    },
    /// Never appended: the commands of a [`try_write_many`](crate::Raft::try_write_many) can never be
    /// admitted at once. Split the batch.
    #[error(
        "the batch has {bytes} bytes, the limit uncommitted_bytes_max is {limit}; split it, or use write_many"
    )]
    BatchTooLarge {
        /// Its size.
        bytes: u64,
        /// [`Config::uncommitted_bytes_max`](crate::Config::uncommitted_bytes_max).
        limit: u64,
    },
}

impl<C: TypeConfig> WriteError<C> {
    /// Whether the write may have been applied, or may be applied later. A repetition outside a
    /// [session](crate::Sessions) could then apply it twice. Otherwise this call has no effect.
    pub fn may_be_applied(&self) -> bool {
        matches!(self, Self::Unknown { .. })
    }

    /// Whether the write was not applied, and the same call is worth
    /// [repeating](crate::guide::writes#retrying-without-a-session) after a pause: the cause is in the
    /// cluster's present state, not in the call.
    ///
    /// That includes [`NotLeader`](Self::NotLeader), which lasts on a node that cannot forward writes. So
    /// follow its hint, or limit the retries.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::NotLeader { .. }
            | Self::Busy { .. }
            | Self::Transferring
            | Self::Dropped
            | Self::SchemaUnsupported { .. }
            | Self::ZonesUnavailable { .. } => true,
            Self::TooLarge { .. }
            | Self::BatchTooLarge { .. }
            | Self::Outdated { .. }
            | Self::SessionOver
            | Self::NoSessions
            | Self::Unknown { .. }
            | Self::Fatal(_)
            | Self::Unencodable { .. }
            | Self::WrongNode { .. } => false,
        }
    }
}

fn node_in_brackets<C: TypeConfig>(leader: &Option<LeaderHint<C>>) -> String {
    leader.as_ref().map_or_default(|leader| format!(" (node {})", leader.id))
}

/// A failed read. Always safe to retry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(
    feature = "serde",
    serde(bound(
        serialize = "C::NodeId: serde::Serialize, C::Node: serde::Serialize",
        deserialize = "C::NodeId: serde::Deserialize<'de>, C::Node: serde::Deserialize<'de>"
    ))
)]
#[non_exhaustive]
pub enum ReadError<C: TypeConfig> {
    /// No leader has confirmed the read within `read_timeout_ms`: there is none, or it cannot reach a quorum,
    /// or this node cannot reach it. Try another node. If all fail, the cluster has no quorum.
    #[error("no leader confirmed the read in time; {}", hint(leader))]
    NotConfirmed {
        /// The leader this node knows of.
        leader: Option<LeaderHint<C>>,
    },
    /// The read was confirmed, but this node did not apply the read index within another `read_timeout_ms`.
    /// It is slow, lagging or removed. Try another node.
    #[error("this node has applied entries up to {applied}, the read needs {needed}; read at another node")]
    Behind {
        /// The index that must be applied first.
        needed: Index,
        /// The applied index.
        applied: Index,
    },
    /// The node has stopped.
    #[error(transparent)]
    Fatal(#[from] Fatal),
    /// This node is a [witness](crate::Witness). Read at another node.
    #[error("this node is a witness, which has no state; read at another node")]
    Witness,
    /// A [comparison](crate::guide::failures#when-replicas-differ) has found this node's state to differ.
    /// Read at another node.
    #[error("this node's state differs from that of other replicas; read at another node")]
    Diverged,
    /// This node was removed from the cluster, so no leader confirms its reads. Read at a member.
    #[error("this node was removed from the cluster; read at a member")]
    Removed,
}

/// A failed bootstrap. Nothing was written, except with `Incomplete` and possibly `Fatal`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(
    feature = "serde",
    serde(bound(
        serialize = "C::NodeId: serde::Serialize",
        deserialize = "C::NodeId: serde::Deserialize<'de>"
    ))
)]
#[non_exhaustive]
pub enum InitializeError<C: TypeConfig> {
    /// The node already has a log, or follows a leader: it belongs to a cluster. Ignore this error if you
    /// initialize at every start.
    #[error("already initialized: {}; it belongs to a cluster, add nodes to that", membership_evidence(*last))]
    AlreadyInitialized {
        /// Its last entry; [`LogId::ZERO`] when it follows a leader and has none yet.
        last: LogId,
    },
    /// The membership names no voter.
    #[error("the membership is empty: name at least one voter, this node among them")]
    Empty,
    /// The membership does not include this node. Call `initialize` on a listed node.
    #[error("node {id} is not in the membership: initialize on one of its voters")]
    NotAMember {
        /// This node.
        id: C::NodeId,
    },
    /// One of the nodes cannot become a member, or a cluster is calling this one. Fix the cause, and retry.
    #[error(transparent)]
    Join(JoinError<C>),
    /// The cluster exists, but some nodes are not voters yet. Start any that are down. They are promoted once
    /// they catch up, and the leader holds its writes until then.
    #[error(
        "bootstrap is incomplete: nodes {missing:?} do not vote yet; start any that are down, because writes wait \
         until they have caught up"
    )]
    Incomplete {
        /// The nodes that are not voters yet.
        missing: BTreeSet<C::NodeId>,
    },
    /// The node stopped, and the outcome is unknown. Restart it and retry with the same nodes.
    #[error(transparent)]
    Fatal(#[from] Fatal),
}

/// The evidence that a node whose last entry is `last` belongs to a cluster.
fn membership_evidence(last: LogId) -> String {
    if last == LogId::ZERO {
        return "the node follows a leader, whose log it does not have yet".to_owned();
    }
    format!("the log reaches {last}, term {}", last.term)
}

/// An error from [`Raft::forget_leader`](crate::Raft::forget_leader).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub enum ForgetLeaderError {
    /// This node is the leader. Use [`transfer_leadership`](crate::Raft::transfer_leadership).
    #[error("this node is the leader; transfer leadership instead")]
    Leading,
    /// Leases are enabled, and forgetting the leader could break its lease. Wait for the election timeout
    /// instead.
    #[error("leases are configured: forgetting the leader could break its lease")]
    Leases,
    /// The node has stopped.
    #[error(transparent)]
    Fatal(#[from] Fatal),
}

/// An error from [`Raft::snapshot`](crate::Raft::snapshot).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub enum SnapshotError {
    /// Nothing has been applied yet.
    #[error("nothing has been applied yet")]
    Empty,
    /// A snapshot from a leader is being installed. Retry later.
    #[error("a snapshot is being installed")]
    Installing,
    /// The build failed, for example on a full disk. The node keeps running with its previous snapshot, and
    /// retries automatic snapshots.
    #[error("the snapshot could not be built: {0}")]
    Failed(AnyError),
    /// The node has stopped.
    #[error(transparent)]
    Fatal(#[from] Fatal),
    /// Only from [`open_snapshot`](crate::Raft::open_snapshot): a
    /// [comparison](crate::guide::failures#when-replicas-differ) has found this node's state to differ. Back
    /// up another node, or clear the verdict.
    #[error(
        "this node's state differs from that of other replicas; back up another node, or clear the verdict to keep this state"
    )]
    Diverged,
}

/// An error from [`Raft::purge_log`](crate::Raft::purge_log). Nothing was purged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub enum PurgeError {
    /// The latest snapshot does not cover `upto`. Purge less, or build a [`snapshot`](crate::Raft::snapshot)
    /// first.
    #[error("entry {upto} is not in the latest snapshot, which ends with {snapshot}")]
    NotInSnapshot {
        /// The requested index.
        upto: Index,
        /// The last entry of the latest snapshot, or [`LogId::ZERO`].
        snapshot: LogId,
    },
    /// A snapshot that ends at `snapshot` is being sent to a peer, which will need the entries that follow.
    /// Purge no more than that, or retry when the peer has caught up.
    #[error("a snapshot up to entry {snapshot} is being sent, so entries up to {upto} are still needed")]
    Sending {
        /// The requested index.
        upto: Index,
        /// The highest index that can be purged.
        snapshot: Index,
    },
    /// A snapshot from a leader is being installed. It purges the log itself.
    #[error("a snapshot is being installed")]
    Installing,
    /// The node has stopped.
    #[error(transparent)]
    Fatal(#[from] Fatal),
}

/// An error from [`Wait`](crate::Wait).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub enum WaitError {
    /// The condition did not hold before the timeout.
    #[error("still waiting for {condition} after {waited_ms} ms; last seen: {last}")]
    TimedOut {
        /// The condition's description.
        condition: String,
        /// The time waited.
        waited_ms: u64,
        /// A summary of the latest metrics.
        last: String,
    },
    /// The node has stopped.
    #[error(transparent)]
    Fatal(#[from] Fatal),
}
