//! `SimOptions`: the configuration of simulated nodes, disks and links.

use std::ops::Range;
use std::time::Duration;

use openconsensus::{Config, SnapshotPolicy, Tuning};

use crate::network::LinkFaults;

/// The configuration of a [`SimCluster`](super::SimCluster) or of [`SimHosts`](super::SimHosts).
#[derive(Clone, Debug)]
pub struct SimOptions {
    /// Timeouts and limits of every node.
    pub config: Config,
    /// Whether each host gets a [skewed](super::NodeClock::skewed) clock instead of an exact one.
    pub has_skewed_clocks: bool,
    /// The latency of each half of a log write: until it reaches the disk, and from then until it returns.
    pub log_latency: Range<Duration>,
    /// The same for a write of the state machine.
    pub machine_latency: Range<Duration>,
    /// The baseline faults of every link.
    pub link_faults: LinkFaults,
}

impl Default for SimOptions {
    /// A reliable network and disks, each with up to 2 ms of latency, and skewed clocks. The limits are
    /// small, so that snapshots, purges and catch-up are frequent.
    fn default() -> Self {
        let config = Config {
            snapshot_policy: SnapshotPolicy::Fixed,
            snapshot_after_entries: Some(60),
            log_keep_entries: 10,
            tuning: Tuning {
                write_stall_timeout_ms: 1000,
                log_hold_entries_max: 150,
                tail_bytes_max: 4_000,
                append_bytes_max: 2_000,
                snapshot_progress_timeout_ms: 300,
                snapshot_install_timeout_ms: 1000,
                write_outcome_timeout_ms: 500,
                read_timeout_ms: 500,
                ..Tuning::default()
            },
            ..Config::default()
        };
        let up_to = |ms| Duration::ZERO..Duration::from_millis(ms);
        Self {
            config,
            has_skewed_clocks: true,
            log_latency: up_to(2),
            machine_latency: up_to(1),
            link_faults: LinkFaults { delay: up_to(2), ..LinkFaults::default() },
        }
    }
}
