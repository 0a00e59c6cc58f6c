//! The messages of a replica comparison.

use crate::types::Index;
use crate::types::compare::{Layouts, StateDigest};

/// A message of [`Raft::compare_replicas`](crate::Raft::compare_replicas). The driver handles it, and the
/// engine ignores it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
#[expect(clippy::large_enum_variant, reason = "comparisons are rare, and their messages are boxed")]
pub enum Compare {
    /// The leader asks a member for its `Status`, and shows that it still waits.
    Poll,
    /// The leader asks for a digest of the state at `index`. It replaces any request with a lower number.
    Request {
        /// Above 0, and grows with each request of one leader.
        number: u64,
        /// The last entry that the state must contain.
        index: Index,
    },
    /// A member's response to a poll, a request or a verdict.
    Status {
        /// The request of the current term that it holds, or 0.
        number: u64,
        /// The newest schema version that it supports.
        schema: u32,
        /// The progress of that request.
        status: DigestStatus,
        /// Those of its digest.
        #[cfg_attr(feature = "serde", serde(default))]
        layouts: Box<Layouts>,
    },
    /// The leader reports whether the member has the state of the majority.
    Verdict {
        /// As in the request.
        number: u64,
        /// Whether the member's state has diverged.
        has_diverged: bool,
    },
    /// The leader reports that replicas differ, and no state has a majority.
    NoMajority {
        /// As in the request.
        number: u64,
    },
}

/// The progress of a [`Compare::Request`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
#[expect(clippy::large_enum_variant, reason = "comparisons are rare, and their messages are boxed")]
pub enum DigestStatus {
    /// The member is applying entries up to the index, or computing the digest.
    Pending,
    /// The digest.
    Done(StateDigest),
    /// The member's state was already past the index.
    Missed,
    /// Its state machine has no digests.
    Unsupported,
    /// Its state machine returned this error.
    Failed(String),
    /// It has recorded the verdict.
    Recorded,
}
