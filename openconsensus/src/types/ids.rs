//! Terms, indexes, log ids and group ids.

use std::fmt;

/// The id of a Raft group on a host.
pub type GroupId = u64;

/// A period with at most one leader (Raft paper, 5.1). Term 0 is before the first.
pub type Term = u64;

/// The position of an entry in the log. The first entry has index 1; index 0 is before the first entry.
pub type Index = u64;

/// Identifies an entry. Two logs with the same `LogId` are identical up to it (Log Matching, Raft paper 5.3).
///
/// Ordered by term, then index, as in elections (5.4.1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct LogId {
    /// The term of the leader that created the entry.
    pub term: Term,
    /// Its position in the log.
    pub index: Index,
}

impl LogId {
    /// The position before the first entry.
    pub const ZERO: Self = Self { term: 0, index: 0 };

    /// Creates a log id.
    pub const fn new(term: Term, index: Index) -> Self {
        Self { term, index }
    }
}

impl fmt::Display for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}(t{})", self.index, self.term)
    }
}
