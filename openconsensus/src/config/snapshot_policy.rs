//! Whether the snapshot triggers also wait for a log as large as the snapshot.

/// When [`snapshot_after_entries`](crate::Config::snapshot_after_entries) and
/// [`snapshot_after_bytes`](crate::Config::snapshot_after_bytes) start a snapshot. It has no effect on a
/// state that is [stored once](crate::guide::sizing#a-state-that-is-stored-once).
///
/// ```
/// use openconsensus::{Config, SnapshotPolicy};
///
/// // After each thousand entries, however large the state is.
/// let config = Config { snapshot_after_entries: Some(1000), snapshot_policy: SnapshotPolicy::Fixed, ..Config::default() };
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SnapshotPolicy {
    /// A trigger [also waits](crate::guide::sizing#when-a-node-builds-a-snapshot) until the applied entries
    /// are as large as the latest snapshot, or as the limit of the retained log if that is less. Up to that
    /// limit, the cost of a write does not grow with the state.
    Proportional,
    /// A trigger ignores the size of the state. The log stays short, and restarts fast.
    Fixed,
}
