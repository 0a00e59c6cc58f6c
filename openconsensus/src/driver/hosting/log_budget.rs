//! `LogBudget`: keeps the logs of a host's groups within its disk.
//!
//! Each group compacts by its own settings, which by default allow 384 MiB of log. A thousand groups could so
//! fill a disk although none is due for a snapshot. Once their sum exceeds the budget, the host has some of
//! them compact: first those that free the most log per byte of snapshot.

use std::collections::BTreeMap;

use crate::config::ValidConfig;
use crate::driver::shared::retention::{LOG_BYTES_MIN, log_share};
use crate::storage::FreeSpace;
use crate::types::GroupId;

/// If the free space is unknown, the logs may take as much as those of this many single nodes.
const NODES_WITHOUT_GAUGE: u64 = 4;

/// A group that must compact retains this fraction (1/4) of its log.
const KEEP_DIVISOR: u64 = 4;

/// The fsyncs of any snapshot cost about as much as writing this many bytes.
const BUILD_OVERHEAD_BYTES: f64 = 1e6;

/// The host frees this fraction (1/8) of the budget beyond the excess, so that it has no work at most ticks.
const SLACK_DIVISOR: u64 = 8;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    pub(crate) log_bytes: u64,
    /// What the snapshot for a compaction would write.
    pub(crate) build_bytes: u64,
}

#[derive(Default)]
pub(crate) struct LogBudget {
    groups: BTreeMap<GroupId, Usage>,
    total: Usage,
    /// That of the group which has reported last. The groups are assumed to share a disk.
    free_space: Option<FreeSpace>,
}

impl LogBudget {
    pub(crate) fn report(&mut self, group: GroupId, usage: Usage, free_space: Option<&FreeSpace>) {
        let before = if usage == Usage::default() {
            self.groups.remove(&group)
        } else {
            self.groups.insert(group, usage)
        };
        let before = before.unwrap_or_default();
        self.total.log_bytes = self.total.log_bytes - before.log_bytes + usage.log_bytes;
        self.total.build_bytes =
            self.total.build_bytes.wrapping_sub(before.build_bytes).wrapping_add(usage.build_bytes);
        if let Some(free_space) = free_space {
            self.free_space = Some(free_space.clone());
        }
    }

    /// What the logs may take if the free space is unknown. The size of the snapshots is added to that.
    pub(crate) fn allowance(config: &ValidConfig) -> u64 {
        let of_node = config.snapshot_after_bytes.unwrap_or(0).saturating_add(config.tuning.log_keep_bytes);
        of_node.saturating_mul(NODES_WITHOUT_GAUGE)
    }

    /// The groups that must compact, each with the bytes that it may retain.
    pub(crate) fn excess(&self, allowance: u64) -> Vec<(GroupId, u64)> {
        let Usage { mut log_bytes, build_bytes } = self.total;
        let budget = match &self.free_space {
            Some(free) => log_share(free, log_bytes),
            // With less, large states would be written again and again for a few entries.
            None => allowance.saturating_add(build_bytes).max(LOG_BYTES_MIN),
        };
        if log_bytes <= budget {
            return Vec::new();
        }
        let gain = |usage: &Usage| usage.log_bytes as f64 / (usage.build_bytes as f64 + BUILD_OVERHEAD_BYTES);
        let mut groups = Vec::from_iter(&self.groups);
        groups.sort_by(|(_, one), (_, other)| gain(other).total_cmp(&gain(one)));
        let compact = |(group, usage): (&GroupId, &Usage)| {
            let bytes = usage.log_bytes;
            let (keep_bytes, is_needed) = (bytes / KEEP_DIVISOR, budget - budget / SLACK_DIVISOR < log_bytes);
            log_bytes -= bytes - keep_bytes;
            is_needed.then_some((*group, keep_bytes))
        };
        groups.into_iter().map_while(compact).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn logs(mibs: &[u64], build_bytes: u64, free_space: Option<&FreeSpace>) -> LogBudget {
        let mut budget = LogBudget::default();
        for (group, mibs) in (1..).zip(mibs) {
            budget.report(group, Usage { log_bytes: mibs * MIB, build_bytes }, free_space);
        }
        budget
    }

    #[test]
    fn largest_logs_compact_once_all_exceed_a_tenth_of_their_space() {
        let free = FreeSpace::new(1800 * MIB);
        let mut budget = logs(&[40, 100, 60], 0, Some(&free));
        assert_eq!(budget.excess(0), []);
        free.set(1550 * MIB);
        assert_eq!(budget.excess(0), [(2, 25 * MIB)]);
        free.set(800 * MIB);
        assert_eq!(budget.excess(0), [(2, 25 * MIB), (3, 15 * MIB)]);
        budget.report(2, Usage::default(), None);
        budget.report(3, Usage::default(), None);
        assert_eq!(budget.excess(0), []);
    }

    #[test]
    fn large_state_is_not_written_while_small_ones_free_enough() {
        let free = FreeSpace::new(1565 * MIB);
        let mut budget = logs(&[0, 60, 50], 0, Some(&free));
        budget.report(1, Usage { log_bytes: 100 * MIB, build_bytes: 4096 * MIB }, None);
        assert_eq!(budget.excess(0), [(2, 15 * MIB), (3, 50 * MIB / 4)]);
    }

    #[test]
    fn without_a_gauge_the_logs_may_also_be_as_large_as_the_snapshots() {
        assert_eq!(logs(&[40, 100], 0, None).excess(100 * MIB), [(2, 25 * MIB)]);
        assert_eq!(logs(&[40, 100], 20 * MIB, None).excess(100 * MIB), []);
    }
}
