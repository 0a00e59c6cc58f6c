//! In-process clusters with injected network and storage faults.
//!
//! Tests run on tokio's paused clock, so the machine's speed cannot affect their timeouts. Real time is only
//! for tests that need sockets or several threads. A test with clients that never wait for a timer must call
//! [`run_clock`].

mod added_field;
mod apply_failure;
mod catch_up;
mod churn;
mod durable_stores;
mod embedded;
mod failover;
mod fencing;
mod foreign_nodes;
mod grpc;
mod host_networks;
mod hosts;
mod joining;
mod known_bugs;
mod late_leader;
mod limits;
mod linearizability;
mod membership;
mod membership_rejected;
mod names;
mod own_address;
mod partition;
mod reads;
mod register_load;
mod repair;
mod replace;
mod replay;
mod replication;
mod rolled_back_majority;
mod runtimes;
mod snapshot;
mod storage;
mod transfer;

use std::time::Duration;

use openconsensus::{Config, LogId, WriteError};
use openconsensus_memstore::kv::Command;
use openconsensus_tests::{AnyRuntime, Cluster, ClusterOptions, put};
use tokio::task::JoinSet;

/// Advances the paused clock by 4 ms per scheduler round, about the speed of a debug build, until the result
/// is dropped.
///
/// Tokio advances it only when all tasks are idle, which never happens under a closed-loop load. Pacing the
/// load instead would let every fault hit an idle cluster, with no write in flight.
#[must_use]
fn run_clock() -> JoinSet<()> {
    let mut ticker = JoinSet::new();
    ticker.spawn(async {
        loop {
            tokio::time::advance(Duration::from_millis(4)).await;
        }
    });
    ticker
}

/// Lets the cluster run for `ms` milliseconds of virtual time.
async fn run_for_ms(ms: u64) {
    AnyRuntime::tokio().let_pass(Duration::from_millis(ms)).await;
}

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

/// Shortens the election timeout of `leader`, which also governs how soon it marks a peer inactive and
/// retries a failed snapshot. Disables check-quorum, so that it stays leader.
fn shorten_leader_timeout(cluster: &Cluster, leader: u64) {
    cluster.reconfigure(leader, |config| {
        config.election_timeout_ms = 300;
        config.tuning.check_quorum = false;
    });
}

/// Writes `entries` entries in large batches, spread over 200 keys that start with `prefix`. Starts at
/// `leader` and follows leader changes.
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
