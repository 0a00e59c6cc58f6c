//! The settings that are not part of the exhaustive `Config`.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Config, SNAPSHOT_AFTER_BYTES, Settings, SnapshotPolicy, ValidConfig};

/// Without a report of the free space, a node may hold this many snapshot intervals.
const HELD_INTERVALS: u64 = 4;

/// How many former members a membership records. With 64-bit ids, they take under 4 KiB.
const FORMER_MEMBERS_MAX: usize = 128;

/// Settings of a node in addition to its [`Config`].
///
/// Pass them to [`Raft::start_with`](crate::Raft::start_with), to [`HostOptions::nodes`](crate::HostOptions::nodes), or for an
/// engine to [`ValidConfig::with_options`].
///
/// ```
/// use openconsensus::{NodeOptions, ValidConfig};
///
/// let options = NodeOptions::default().log_hold_bytes_max(20 << 30);
/// assert_eq!(ValidConfig::default().with_options(options.clone()).options(), &options);
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeOptions {
    pub(crate) log_hold_bytes_max: Option<u64>,
    pub(crate) follower_batching_ms: Option<u64>,
    priorities_by_address: Option<BTreeMap<String, u32>>,
    pub(super) snapshot_policy: Option<SnapshotPolicy>,
    pub(crate) lacks_load_control: bool,
    pub(crate) keeps_slow_leader: bool,
    former_members_max: Option<usize>,
}

impl NodeOptions {
    /// Limits the [log that slow nodes keep on this disk](crate::guide::disk#the-held-log), for a node or for all nodes of a
    /// [`Host`](crate::Host) together. Any number; [`u64::MAX`] means no limit.
    ///
    /// A voter retains at most this much for lagging or absent peers, in addition to
    /// [`log_keep_bytes`](crate::Tuning::log_keep_bytes). A follower whose apply lags by more accepts no
    /// entries until it has caught up that far. Up to [`uncommitted_bytes_max`](crate::Config::uncommitted_bytes_max), that takes a
    /// lag of an election timeout too.
    ///
    /// The default is a quarter of the sum of the held bytes and the [free space](crate::RaftLogStorage::free_space). If the log does
    /// not report that, it is four times the larger of [`snapshot_after_bytes`](crate::Config::snapshot_after_bytes) and
    /// `log_keep_bytes`, which makes 1 GiB. Of that, absent peers get at most `log_keep_bytes`.
    #[must_use]
    pub fn log_hold_bytes_max(mut self, bytes: u64) -> Self {
        self.log_hold_bytes_max = Some(bytes);
        self
    }

    /// Lets followers apply a steady stream of writes in batches, once in this time, which saves CPU time. The default is 6 ms, or 80 ms
    /// on a [`Host`](crate::Host), and 0 disables it. It is capped at half the heartbeat interval, and at a quarter of
    /// [`write_stall_timeout_ms`](crate::Tuning::write_stall_timeout_ms).
    ///
    /// The leader also waits up to half this time for an append that can carry its commit index. So a follower's state lags by up to
    /// one and a half times this much, and a [`Freshness::Entry`](crate::Freshness::Entry) read there waits up to half of it.
    /// Linearizable reads and forwarded writes do not wait, nor does a write after a pause.
    #[must_use]
    pub fn follower_batching_ms(mut self, ms: u64) -> Self {
        self.follower_batching_ms = Some(ms);
        self
    }

    /// Takes the place of [`TypeConfig::election_priority`](crate::TypeConfig::election_priority) if `Node` is `String`.
    /// Other addresses get 0. The service crate needs it, because the application owns the `TypeConfig`.
    #[doc(hidden)]
    #[must_use]
    pub fn priorities_by_address(mut self, priorities: BTreeMap<String, u32>) -> Self {
        self.priorities_by_address = Some(priorities);
        self
    }

    /// The election priority of `node`, if these options decide it.
    pub(crate) fn priority_of(&self, node: &dyn Any) -> Option<u32> {
        let priorities = self.priorities_by_address.as_ref()?;
        Some(priorities.get(node.downcast_ref::<String>()?).copied().unwrap_or(0))
    }

    /// Sets the policy of both snapshot triggers, by entries and by bytes. Without one, a trigger is
    /// [`Proportional`](SnapshotPolicy::Proportional) at its default, and [`Fixed`](SnapshotPolicy::Fixed) at any
    /// other value, so raising it may then build more snapshots of a large state. The node warns of that when it
    /// starts.
    #[must_use]
    pub fn snapshot_policy(mut self, policy: SnapshotPolicy) -> Self {
        self.snapshot_policy = Some(policy);
        self
    }

    /// Keeps leadership on this node even if another voter is [faster](crate::guide::health#a-slow-node). The node
    /// still reports its slow store, and still gives up leadership if it is [stuck](crate::guide::health#the-rules).
    /// Only the leader's setting counts, so set it on each voter that should keep leadership.
    #[must_use]
    pub fn without_slow_leader_transfer(mut self) -> Self {
        self.keeps_slow_leader = true;
        self
    }

    /// Limits the writes in flight by [`uncommitted_bytes_max`](crate::Config::uncommitted_bytes_max) alone, and not by
    /// the measured rates of `apply` and replication. Use it if the application has its own admission control. Without
    /// any, an overloaded node spends most of its time on writes whose callers have timed out.
    #[must_use]
    pub fn without_load_control(mut self) -> Self {
        self.lacks_load_control = true;
        self
    }

    /// Lets a simulation forget former members within its few membership changes. All nodes need the same value. Not a stable API.
    #[doc(hidden)]
    #[must_use]
    pub fn former_members_max(mut self, count: usize) -> Self {
        self.former_members_max = Some(count);
        self
    }
}

impl ValidConfig {
    pub(crate) fn former_members_max(&self) -> usize {
        self.options().former_members_max.unwrap_or(FORMER_MEMBERS_MAX)
    }

    /// This configuration with other options. [`change`](Self::change) keeps them.
    #[must_use]
    pub fn with_options(self, options: NodeOptions) -> Self {
        Self(Arc::new(Settings { config: self.into(), options }))
    }

    /// The options, which are the default unless set [`with_options`](Self::with_options).
    pub fn options(&self) -> &NodeOptions {
        &self.0.options
    }

    /// The limit of the held log, if the free space is unknown.
    pub(crate) fn log_hold_bytes_max(&self) -> u64 {
        self.options().log_hold_bytes_max.unwrap_or_else(|| self.default_log_hold_bytes())
    }

    /// Whether a setting depends on the size of the log in bytes. The default limit of the held log is ignored if nothing else does:
    /// it is then 1 GiB, which no model checker reaches.
    pub(crate) fn limits_log_bytes(&self) -> bool {
        self.snapshot_after_bytes.is_some()
            || self.tuning.log_keep_bytes < u64::MAX
            || self.options().log_hold_bytes_max.is_some()
    }
}

impl Config {
    /// A disk must fit these two sizes anyway, so they indicate its scale.
    fn default_log_hold_bytes(&self) -> u64 {
        let kept = if self.tuning.log_keep_bytes == u64::MAX { 0 } else { self.tuning.log_keep_bytes };
        self.snapshot_after_bytes.unwrap_or(SNAPSHOT_AFTER_BYTES).max(kept).saturating_mul(HELD_INTERVALS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Tuning;

    #[test]
    fn default_hold_limit_scales_with_the_log_and_is_never_unlimited() {
        for (snapshot_after_bytes, log_keep_bytes, expected) in [
            (Some(256 << 20), 128 << 20, 1 << 30),
            (Some(1000), 0, 4000),
            (Some(1000), 2000, 8000),
            (None, u64::MAX, 1 << 30),
        ] {
            let tuning = Tuning { log_keep_bytes, ..Tuning::default() };
            let config = Config { snapshot_after_bytes, tuning, ..Config::default() };
            assert_eq!(config.validate().unwrap().log_hold_bytes_max(), expected);
        }
    }

    #[test]
    fn options_survive_a_change_of_the_configuration() {
        let config = ValidConfig::default().with_options(NodeOptions::default().log_hold_bytes_max(7));
        let changed = config.change(Config { log_keep_entries: 1, ..Config::default() }).unwrap();
        assert_eq!((changed.log_keep_entries, changed.log_hold_bytes_max()), (1, 7));
    }
}
