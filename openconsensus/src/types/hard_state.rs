//! The hard state: what a node stores beside its log.

#[cfg(feature = "serde")]
mod serde_form;

use super::identity::{ClusterId, StoreId};
use super::ids::{Index, LogId, Term};
use super::type_config::TypeConfig;

/// A node's persistent state other than its log.
///
/// A log stores it whole, in its [byte form](crate::ByteForm) or with serde. Both forms are versioned, and read what any release has
/// written, also in a positional format such as postcard. Build a value with `..HardState::default()`, because it can gain fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HardState<C: TypeConfig> {
    /// The latest term that this node has seen. Never decreases.
    pub term: Term,
    /// This node's vote in `term`. Changes only with the term, or from `None`.
    pub voted_for: Option<C::NodeId>,
    /// A lower bound on the commit index.
    pub commit: Index,
    /// A random id, generated when a node starts with an empty store. It changes only when the node learns that it has
    /// lost data.
    pub store: StoreId,
    /// The cluster that has claimed this node, or [`ClusterId::NONE`]. It counts until a committed membership records the store.
    pub cluster: ClusterId,
    /// The length of the longest lease promise that may still bind this node, or 0.
    pub promise_ms: u64,
    /// An entry by which a leader of this cluster has shown that their histories conflict. A sole voter then never starts again. Any other
    /// node installs no snapshot, until it leads or a leader proves to have its committed entries.
    pub contradicted_at: Option<LogId>,
    /// The index at which a majority found that this replica's state differs.
    pub diverged_at: Option<Index>,
    /// By how much [log time](crate::guide::reads#log-time) lags the wall clocks for good, because no majority has confirmed a downtime.
    /// It exceeds any real lag while a split-off group has yet to compare its clocks.
    pub forfeited_ms: u64,
}

impl<C: TypeConfig> HardState<C> {
    /// The `forfeited_ms` with which a split-off group starts.
    pub(crate) const UNKNOWN_FORFEIT_MS: u64 = 1 << 53;

    /// The oldest version of the stored forms that holds this value. Version 1 has the fields up to `store`, and version 2 has all.
    pub fn version(&self) -> u8 {
        let Self { term, voted_for, commit, store, .. } = *self;
        if *self == (Self { term, voted_for, commit, store, ..Self::default() }) { 1 } else { 2 }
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
            forfeited_ms: 0,
        }
    }
}
