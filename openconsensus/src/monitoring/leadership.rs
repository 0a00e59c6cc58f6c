//! Leadership events.

use crate::types::{Index, Term};

/// A change in this node's leadership. Each term that it wins has one `Started`, at most one `Ready` and one
/// `Stopped`, in that order. [`Raft::leadership`](crate::Raft::leadership) skips terms that end before they
/// are observed.
///
/// An event is not a lock: a partitioned leader may already have been replaced. Fence leader-only work with
/// [`write_if`](crate::Raft::write_if).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub enum LeadershipEvent {
    /// This node was elected and accepts writes. It may not yet have applied all entries of earlier terms.
    Started {
        /// The term of the leadership.
        term: Term,
        /// The first entry of its term. When it is applied, so is everything that was committed in earlier
        /// terms.
        ready_at: Index,
    },
    /// This leader has applied all entries of earlier terms. Leader-only work may read the state, and the
    /// membership may change (Raft thesis, 4.1 and 6.4).
    Ready {
        /// The term of the leadership.
        term: Term,
    },
    /// This node stepped down. Another leader may still commit its pending writes.
    Stopped {
        /// The term of the leadership.
        term: Term,
    },
}

impl LeadershipEvent {
    /// The term of the leadership.
    pub fn term(&self) -> Term {
        match self {
            Self::Started { term, .. } | Self::Ready { term } | Self::Stopped { term } => *term,
        }
    }
}
