//! Accumulates the counters of the nodes of one Raft group, to detect a run whose faults had no effect.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use kv::client::NodeStatus;

/// Events that the nodes have reported. These are lower bounds, because events between two samples can be
/// missed.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Seen {
    /// Each leader, as `(term, node id)`.
    pub leaders: BTreeSet<(u64, u64)>,
    /// The number of snapshots installed.
    pub snapshots_installed: u64,
    /// The number of snapshots built.
    pub snapshots_built: u64,
    /// How often a node truncated entries that conflicted with the leader's log.
    pub truncations: u64,
    /// The number of elections started.
    pub elections: u64,
    /// How often a demoted node was promoted again.
    pub members_restored: u64,
    /// The previous sample of each node.
    last: BTreeMap<u64, NodeStatus>,
}

impl Seen {
    /// Adds a sample of the nodes' statuses.
    #[doc(alias = "sample")]
    pub fn look(&mut self, statuses: impl IntoIterator<Item = NodeStatus>) {
        for status in statuses {
            if status.role == "leader" {
                self.leaders.insert((status.term, status.id));
            }
            // Counters restart with the process, which shows as a lower uptime.
            let before = self.last.get(&status.id).filter(|before| before.uptime_ms <= status.uptime_ms);
            let before = before.and_then(|before| before.counters).unwrap_or_default();
            let now = status.counters.unwrap_or_default();
            self.snapshots_installed += now.snapshots_installed.saturating_sub(before.snapshots_installed);
            self.snapshots_built += now.snapshots_built.saturating_sub(before.snapshots_built);
            self.truncations += now.truncations.saturating_sub(before.truncations);
            self.elections += now.elections_started.saturating_sub(before.elections_started);
            self.last.insert(status.id, status);
        }
    }

    /// The kinds of event that a long run must have, and this one lacks.
    pub fn missing(&self) -> Vec<&'static str> {
        let counts = [
            ("leader changes", self.leaders.len().saturating_sub(1) as u64),
            ("installed snapshots", self.snapshots_installed),
            ("log truncations", self.truncations),
            ("restored members", self.members_restored),
        ];
        counts.into_iter().filter(|(_, count)| *count == 0).map(|(what, _)| what).collect()
    }
}

impl fmt::Display for Seen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            leaders,
            snapshots_installed,
            snapshots_built,
            truncations,
            elections,
            members_restored,
            ..
        } = self;
        write!(
            f,
            "at least {} leaders, {elections} elections, {truncations} log truncations, {snapshots_built} snapshots built, \
             {snapshots_installed} installed, {members_restored} members restored",
            leaders.len()
        )
    }
}

#[cfg(test)]
mod tests {
    use kv::client::Counters;

    use super::*;

    #[test]
    fn counters_accumulate_across_restarts() {
        let status = |uptime_ms, truncations| NodeStatus {
            id: 1,
            uptime_ms,
            counters: Some(Counters { truncations, ..Counters::default() }),
            ..NodeStatus::default()
        };
        let mut seen = Seen::default();
        seen.look([status(10, 2)]);
        seen.look([status(20, 5)]);
        seen.look([status(5, 1)]);
        seen.look([status(9, 1)]);
        assert_eq!(seen.truncations, 6);
        assert_eq!(seen.missing(), ["leader changes", "installed snapshots", "restored members"]);
    }
}
