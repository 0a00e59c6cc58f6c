//! Write preconditions, and responses to forwarded writes.

use crate::entry::{Index, LogId, Term};

/// A precondition that the leader checks when it appends a command. See [`Raft::write_if`](crate::Raft::write_if).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[doc(alias = "Precondition")]
pub enum Condition {
    /// The leader is in this term. This fences the work of a deposed leader.
    Term(Term),
    /// The log has no entry after this index, not even a new leader's no-op.
    NothingAfter(Index),
}

/// Whether a leader has appended commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[doc(alias = "WriteResult")]
pub enum WriteAnswer {
    /// They are in its log.
    Appended {
        /// The entry of the first one. The others follow it.
        first: LogId,
    },
    /// Rejected: too many bytes are uncommitted.
    Busy {
        /// Bytes of entries that are not committed, or not durable.
        bytes: u64,
        /// The limit.
        limit: u64,
    },
    /// Rejected: the precondition failed.
    #[doc(alias = "PreconditionFailed")]
    Outdated {
        /// The term of the leader.
        term: Term,
        /// The last entry of its log.
        last: Index,
    },
    /// Rejected: leadership is being transferred.
    NotLeader,
}
