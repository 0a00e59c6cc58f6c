//! Responses to forwarded writes.

use crate::types::{Index, LogId, Term};

/// Whether a leader has appended commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum WriteResult {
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
    /// Rejected: leadership is being transferred or has ended, the cluster is bootstrapping, or the write has
    /// arrived long after a later one.
    NotLeader,
}

/// Why a leader accepts no such write at present.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum WriteRejection {
    /// Not every member is known to support the commands' schema version.
    SchemaUnsupported {
        /// The nodes that hold it back.
        reason: String,
    },
    /// Fewer zones are up than a commit requires.
    ZonesUnavailable {
        /// The zones that are down, and the remedy.
        reason: String,
    },
}
