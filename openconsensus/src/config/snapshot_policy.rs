//! Whether the snapshot triggers also wait for a log as large as the snapshot.

use super::{SNAPSHOT_AFTER_BYTES, ValidConfig};

/// The default triggers. Their odd values tell them from the round numbers that programs set.
pub(super) const DEFAULT_ENTRIES: u64 = 100_001;
pub(super) const DEFAULT_BYTES: u64 = SNAPSHOT_AFTER_BYTES + 1;

/// When [`snapshot_after_entries`](crate::Config::snapshot_after_entries) and
/// [`snapshot_after_bytes`](crate::Config::snapshot_after_bytes) start a snapshot. Set it with
/// [`NodeOptions::snapshot_policy`](crate::NodeOptions::snapshot_policy). It has no effect on a state that is
/// [stored once](crate::guide::disk#a-state-that-is-stored-once).
///
/// ```
/// use openconsensus::{Config, NodeOptions, SnapshotPolicy};
///
/// // After a million entries, or later if the state is larger than they are.
/// let config = Config { snapshot_after_entries: Some(1_000_000), snapshot_after_bytes: None, ..Config::default() };
/// let options = NodeOptions::default().snapshot_policy(SnapshotPolicy::Proportional);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SnapshotPolicy {
    /// A trigger [also waits](crate::guide::disk#when-a-node-builds-a-snapshot) until the applied entries are
    /// as large as the latest snapshot, or as the limit of the held log if that is less. Up to that limit, the
    /// cost of a write does not grow with the state.
    Proportional,
    /// A trigger ignores the size of the state. The log stays short, and restarts fast.
    Fixed,
}

impl ValidConfig {
    pub(crate) fn snapshot_policy_for_entries(&self) -> SnapshotPolicy {
        self.snapshot_policy(self.snapshot_after_entries, DEFAULT_ENTRIES)
    }

    pub(crate) fn snapshot_policy_for_bytes(&self) -> SnapshotPolicy {
        self.snapshot_policy(self.snapshot_after_bytes, DEFAULT_BYTES)
    }

    /// Whether an enabled trigger is fixed only because the program has changed it.
    pub(crate) fn lacks_snapshot_policy(&self) -> bool {
        self.options().snapshot_policy.is_none()
            && (self.snapshot_after_entries.is_some_and(|entries| entries != DEFAULT_ENTRIES)
                || self.snapshot_after_bytes.is_some_and(|bytes| bytes != DEFAULT_BYTES))
    }

    /// Without a named policy, a trigger that the program has set means exactly its value.
    fn snapshot_policy(&self, trigger: Option<u64>, default: u64) -> SnapshotPolicy {
        let implied =
            if trigger == Some(default) { SnapshotPolicy::Proportional } else { SnapshotPolicy::Fixed };
        self.options().snapshot_policy.unwrap_or(implied)
    }
}
