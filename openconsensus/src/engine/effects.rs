//! The work that an engine asks its driver to do.

use std::ops::Range;

use crate::entries::Entries;
use crate::error::{
    ChangeMembershipError, ForgetLeaderError, InitializeError, LeaderHint, PurgeError, SnapshotError,
    TransferError,
};
use crate::message::{InstallSnapshot, InstallSnapshotResponse, Message, SnapshotMeta};
use crate::monitoring::leadership::LeadershipEvent;
use crate::types::{HardState, Index, LogId, Recipient, Term, TypeConfig};

use super::input::RequestId;

/// Identifies a [`LogWrite`]. Ids are consecutive; completing one write completes all earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WriteId(pub u64);

/// Identifies a [`LogRead`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogReadId(pub u64);

/// Identifies a [`SnapshotEffect`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SnapshotId(pub u64);

/// The work that a driver must do. Execute the fields **in declaration order**.
///
/// No field waits for `write` to complete. The engine withholds whatever depends on it until
/// [`Input::Persisted`](super::Input::Persisted).
///
/// No effect creates the store id. [`Recovery`](super::driving::Recovery) does, before the engine starts.
#[doc(alias = "Ready")]
#[derive(Clone, Debug)]
pub struct Effects<C: TypeConfig> {
    /// What to write to the log storage.
    pub write: Option<LogWrite<C>>,
    /// Messages to send now, each with its recipient. [`Engine::address`](super::Engine::address) tells where
    /// that is.
    pub messages: Vec<(C::NodeId, Message<C>)>,
    /// Replies to deliver now.
    pub replies: Vec<(RequestId, Reply<C>)>,
    /// Entries to read from the log storage for lagging peers.
    pub reads: Vec<LogRead>,
    /// Entries to apply. They are committed and locally durable.
    pub apply: Option<Apply<C>>,
    /// Snapshots to build, send, install or cancel. Queue them for the state machine *after* this and all
    /// earlier `apply`.
    pub snapshots: Vec<SnapshotEffect<C>>,
    /// Every change of this node's leadership, in order, even if it began and ended since the last call.
    pub leadership: Vec<LeadershipEvent>,
    /// Whether anything that [`Engine::metrics`](super::Engine::metrics) shows may have changed.
    pub state_changed: bool,
}

impl<C: TypeConfig> Default for Effects<C> {
    fn default() -> Self {
        Self {
            write: None,
            messages: Vec::new(),
            replies: Vec::new(),
            reads: Vec::new(),
            apply: None,
            snapshots: Vec::new(),
            leadership: Vec::new(),
            state_changed: false,
        }
    }
}

impl<C: TypeConfig> Effects<C> {
    /// Whether there is nothing to do.
    pub fn is_empty(&self) -> bool {
        self.write.is_none()
            && self.messages.is_empty()
            && self.replies.is_empty()
            && self.reads.is_empty()
            && self.apply.is_none()
            && self.snapshots.is_empty()
            && self.leadership.is_empty()
            && !self.state_changed
    }
}

/// A write to the log storage. Its parts must become durable **in declaration order**, and before the next
/// write. Adjacent appends may be merged.
#[derive(Clone, Debug)]
pub struct LogWrite<C: TypeConfig> {
    /// The id to report in [`Input::Persisted`](super::Input::Persisted).
    pub id: WriteId,
    /// Save this hard state.
    pub hard_state: Option<HardState<C>>,
    /// Remove the entries at and after this index.
    pub truncate: Option<Index>,
    /// Purge the log up to and including this entry. If it is at or beyond the last entry, the log becomes
    /// empty and continues after it.
    pub purge: Option<LogId>,
    /// Append these entries.
    pub append: Entries<C>,
    /// The commit index now: a hint to be stored with `append`.
    pub commit: Index,
}

/// A read of entries that a peer needs and that are no longer in memory. Complete it with
/// [`Input::LogRead`](super::Input::LogRead). The engine repeats an overdue read with the same id, and uses
/// the first result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogRead {
    /// The effect id.
    pub id: LogReadId,
    /// The entries to read.
    pub range: Range<Index>,
    /// The most bytes to read, as for [`RaftLogReader::read`](crate::RaftLogReader::read).
    pub bytes_max: u64,
}

/// Committed entries for the state machine. If `entries` is empty, read `range` from the log storage in
/// batches.
#[derive(Clone, Debug)]
pub struct Apply<C: TypeConfig> {
    /// The indexes to apply. They directly follow the previous range or installed snapshot.
    pub range: Range<Index>,
    /// All of them, or nothing when they are not in memory.
    pub entries: Entries<C>,
}

/// Work on snapshots.
#[derive(Clone, Debug)]
pub enum SnapshotEffect<C: TypeConfig> {
    /// Build a snapshot. Complete with [`Input::SnapshotBuilt`](super::Input::SnapshotBuilt) or
    /// [`Input::SnapshotBuildFailed`](super::Input::SnapshotBuildFailed).
    Build {
        /// The effect id.
        id: SnapshotId,
    },
    /// Send the current snapshot to a peer. Complete with
    /// [`Input::SnapshotSent`](super::Input::SnapshotSent), or with
    /// [`Input::SnapshotUnreadable`](super::Input::SnapshotUnreadable) if it is corrupt or missing.
    Send {
        /// The effect id.
        id: SnapshotId,
        /// The receiving node.
        peer: C::NodeId,
        /// The term to send it in.
        term: Term,
        /// The store that it is for.
        recipient: Recipient,
    },
    /// Install the snapshot that arrived with `request`. Complete with
    /// [`Input::SnapshotInstalled`](super::Input::SnapshotInstalled). The engine applies no entries until
    /// then.
    Install {
        /// The effect id.
        id: SnapshotId,
        /// The request that it came with.
        request: RequestId,
        /// What it covers.
        snapshot: InstallSnapshot<C>,
    },
    /// Cancel a `Send` or `Install`. An installation may still finish, and needs its completion either way.
    Discard {
        /// The effect id.
        id: SnapshotId,
    },
}

/// The response to a request.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Reply<C: TypeConfig> {
    /// The leader has appended the commands of a `Write`, consecutively from `first`. A command has succeeded
    /// if the entry applied at its index has the same term. With another term it will never be applied. On a
    /// follower, that entry may have been applied already. [`Requests`](super::driving::Requests) tells the
    /// outcome.
    Appended {
        /// The entry of the first command.
        first: LogId,
    },
    /// The commands of a `Write` were not appended and never will be.
    NotLeader {
        /// Where to retry.
        leader: Option<LeaderHint<C>>,
    },
    /// The commands of a `Write` were not appended and never will be: too much of the leader's log is
    /// uncommitted or not yet durable. Retry once [`Engine::holds_writes`](super::Engine::holds_writes) is
    /// false.
    Busy {
        /// Bytes of such entries.
        bytes: u64,
        /// [`Config::uncommitted_bytes_max`](crate::Config::uncommitted_bytes_max).
        limit: u64,
    },
    /// The commands of a `Write` were not appended and never will be: their condition does not hold.
    #[doc(alias = "PreconditionFailed")]
    Outdated {
        /// The term of the leader.
        term: Term,
        /// The last entry of its log.
        last: Index,
    },
    /// A `Write` was forwarded and the leader did not respond. Its outcome is unknown.
    WriteUnanswered,
    /// A `Read` may be served once this index is applied.
    ReadReady {
        /// The index.
        index: Index,
    },
    /// A `Read` was not confirmed in time.
    ReadFailed {
        /// The leader, if known.
        leader: Option<LeaderHint<C>>,
    },
    /// The first membership is in the log, durably.
    Initialized,
    /// Bootstrapping the cluster failed.
    InitializeFailed(InitializeError<C>),
    /// The membership change is committed, and any joint consensus has ended.
    MembershipChanged {
        /// The entry of the resulting membership.
        log_id: LogId,
    },
    /// The membership change was rejected, or its outcome is unknown.
    ChangeMembershipFailed(ChangeMembershipError<C>),
    /// The target of the leadership transfer is now the leader.
    Transferred {
        /// The target.
        leader: C::NodeId,
    },
    /// The leadership transfer failed.
    TransferFailed(TransferError<C>),
    /// The node knows no leader until one contacts it.
    LeaderForgotten,
    /// The leader was not forgotten.
    ForgetLeaderFailed(ForgetLeaderError),
    /// A snapshot was built.
    SnapshotBuilt(SnapshotMeta<C>),
    /// No snapshot was built.
    SnapshotFailed(SnapshotError),
    /// The log is purged, durably.
    LogPurged {
        /// The last purged entry: the requested one or a later one.
        upto: LogId,
    },
    /// The log was not purged.
    PurgeFailed(PurgeError),
    /// The response for the leader that sent a snapshot.
    InstallFinished(InstallSnapshotResponse),
    /// The commands of a `Write` were not appended and never will be: a member may lack their schema version.
    /// Only the engine of a [`Raft`](crate::Raft) checks that.
    SchemaUnsupported {
        /// The highest version among the commands.
        version: u32,
        /// The nodes that hold it back.
        reason: String,
    },
    /// The commands of a `Write` were not appended and never will be: too few zones are up.
    ZonesUnavailable {
        /// The zones that are down, and the remedy.
        reason: String,
    },
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::U64;

    /// A custom driver may sleep when `is_empty` is true, and would then lose any field that it overlooks.
    #[test]
    fn is_empty_checks_every_field() {
        let is_empty = |fill: fn(&mut Effects<U64>)| {
            let mut effects = Effects::default();
            fill(&mut effects);
            effects.is_empty()
        };
        assert!(is_empty(|_| {}));
        assert!(!is_empty(|effects| {
            let (id, append) = (WriteId(1), Entries::empty());
            effects.write =
                Some(LogWrite { id, hard_state: None, truncate: None, purge: None, append, commit: 0 });
        }));
        assert!(!is_empty(|effects| {
            effects.messages.push((2, Message::new(1, crate::message::Body::Commit { commit: LogId::ZERO })));
        }));
        assert!(!is_empty(|effects| effects.replies.push((RequestId(1), Reply::Initialized))));
        assert!(!is_empty(|effects| {
            effects.reads.push(LogRead { id: LogReadId(1), range: 1..2, bytes_max: 1 });
        }));
        assert!(!is_empty(|effects| effects.apply = Some(Apply { range: 1..1, entries: Entries::empty() })));
        assert!(!is_empty(|effects| effects.snapshots.push(SnapshotEffect::Build { id: SnapshotId(1) })));
        assert!(!is_empty(|effects| effects.leadership.push(LeadershipEvent::Ready { term: 1 })));
        assert!(!is_empty(|effects| effects.state_changed = true));
    }
}
