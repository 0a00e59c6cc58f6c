//! In-process clusters with injected network and storage faults.

mod catch_up;
mod churn;
mod durable_stores;
mod failover;
mod foreign_nodes;
mod grpc;
mod host_networks;
mod hosts;
mod known_bugs;
mod limits;
mod linearizability;
mod membership;
mod membership_rejected;
mod names;
mod partition;
mod reads;
mod repair;
mod replace;
mod replication;
mod runtimes;
mod snapshot;
mod storage;
mod transfer;

use openconsensus::{Config, LogId, WriteError};
use openconsensus_memstore::kv::Command;
use openconsensus_tests::{Cluster, ClusterOptions, put};

/// The default options, with `change` applied to the configuration.
fn options(change: impl FnOnce(&mut Config)) -> ClusterOptions {
    let mut options = ClusterOptions::default();
    change(&mut options.config);
    options
}

/// Any running node other than `id`.
fn other_than(cluster: &Cluster, id: u64) -> u64 {
    cluster.running().into_iter().find(|other| *other != id).expect("another node is running")
}

/// Shortens the election timeout of `leader`, which also governs how soon it marks a peer inactive and retries a failed
/// snapshot. Disables check-quorum, so that it stays leader.
fn shorten_leader_timeout(cluster: &Cluster, leader: u64) {
    cluster.reconfigure(leader, |config| {
        config.election_timeout_ms = 300;
        config.tuning.check_quorum = false;
    });
}

/// Writes `entries` entries in large batches, spread over 200 keys that start with `prefix`. Starts at `leader` and
/// follows leader changes.
async fn write_bulk(cluster: &Cluster, leader: u64, prefix: &str, entries: u64) {
    let mut leader = leader;
    let commands: Vec<Command> =
        (0..entries).map(|n| put(format!("{prefix}/{}", n % 200), format!("{n:064}"))).collect();
    for batch in commands.chunks(1000) {
        loop {
            match cluster.raft(leader).write_many(batch.to_vec()).await {
                Ok(_) => break,
                // Definitely not applied, so a retry is safe.
                Err(WriteError::NotLeader { .. } | WriteError::Dropped) => leader = cluster.leader().await,
                Err(error) => panic!("bulk write failed: {error}"),
            }
        }
    }
}

/// The log id of the effective membership on `id`.
fn membership_entry(cluster: &Cluster, id: u64) -> LogId {
    cluster.metrics(id).membership.log_id
}
