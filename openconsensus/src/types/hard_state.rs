//! The hard state: what a node stores beside its log.

#[cfg(feature = "serde")]
mod serde_form;

use super::identity::{ClusterId, StoreId};
use super::ids::{Index, LogId, Term};
use super::type_config::TypeConfig;

/// A node's persistent state other than its log.
///
/// A log stores it whole, in its [byte form](crate::ByteForm) or with serde. Both forms are versioned, and
/// read what any release has written, also in a positional format such as postcard. Build a value with
/// `..HardState::default()`, because it can gain fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HardState<C: TypeConfig> {
    /// The latest term that this node has seen. Never decreases.
    pub term: Term,
    /// This node's vote in `term`. Changes only with the term, or from `None`.
    pub voted_for: Option<C::NodeId>,
    /// A lower bound on the commit index.
    pub commit: Index,
    /// A random id, generated when a node starts with an empty store. It changes only when the node learns
    /// that it has lost data.
    pub store: StoreId,
    /// The cluster that has claimed this node, or [`ClusterId::NONE`]. It counts until a committed membership
    /// records the store.
    pub cluster: ClusterId,
    /// The length of the longest lease promise that may still bind this node, or 0.
    pub promise_ms: u64,
    /// An entry by which a leader of this cluster has shown that their histories conflict. A sole voter then
    /// never starts again. Any other node installs no snapshot, until it leads or a leader proves to have its
    /// committed entries.
    pub contradicted_at: Option<LogId>,
    /// The index at which this replica's state differed from the majority's, or with `disputed_at` lost to
    /// the leader's.
    pub diverged_at: Option<Index>,
    /// This node's wall clock minus [log time](crate::guide::reads#log-time), from which it estimates log
    /// time after a restart. It exceeds any real offset while the node has no estimate.
    pub clock_offset_ms: i64,
    /// The term in which log time last lost time, or 0. `clock_offset_ms` holds only until the next loss.
    pub clock_epoch: Term,
    /// The cluster that has [fenced](crate::Fatal::Fenced) this node, or [`ClusterId::NONE`].
    pub superseded_by: ClusterId,
    /// The index at which a comparison found that the replicas differ, and that none has a majority.
    pub disputed_at: Option<Index>,
}

impl<C: TypeConfig> HardState<C> {
    /// The `clock_offset_ms` of a node that has no estimate of log time.
    pub(crate) const UNKNOWN_OFFSET_MS: i64 = 1 << 53;

    /// The oldest version of the stored forms that holds this value. Version 1 has the fields up to `store`,
    /// and version 3 has all. Version 2 has those up to `diverged_at`, and one number that is both
    /// `clock_offset_ms` and `clock_epoch`.
    pub fn version(&self) -> u8 {
        let Self {
            term, voted_for, commit, store, cluster, promise_ms, contradicted_at, diverged_at, ..
        } = *self;
        let first = Self { term, voted_for, commit, store, ..Self::default() };
        let (clock_offset_ms, clock_epoch) = (self.clock_epoch.cast_signed(), self.clock_epoch);
        let second =
            Self { cluster, promise_ms, contradicted_at, diverged_at, clock_offset_ms, clock_epoch, ..first };
        1 + u8::from(*self != first) + u8::from(*self != second)
    }
}

impl<C: TypeConfig> Default for HardState<C> {
    fn default() -> Self {
        Self {
            term: 0,
            voted_for: None,
            commit: 0,
            store: StoreId::NONE,
            cluster: ClusterId::NONE,
            promise_ms: 0,
            contradicted_at: None,
            diverged_at: None,
            clock_offset_ms: 0,
            clock_epoch: 0,
            superseded_by: ClusterId::NONE,
            disputed_at: None,
        }
    }
}
