//! Snapshot transfer and log compaction.

mod slow_peers;
mod stored_once;
mod triggers;

use std::assert_matches;
use std::time::Duration;

use openconsensus::monitoring::ProgressName;
use openconsensus::{Config, LogId, PurgeError, SnapshotError, SnapshotPolicy, Tuning};
use openconsensus_tests::{Cluster, ClusterOptions, Load, SnapshotFaults, StateKind, eventually, put};

use crate::{options, other_than, run_clock, run_for_ms, shorten_leader_timeout, write_bulk};

/// A lower bound on the size of the snapshots in these tests.
const SNAPSHOT_BYTES_MIN: u64 = 10_000;

/// Builds snapshots only on request, and keeps no entries that a snapshot covers.
fn config() -> Config {
    Config {
        snapshot_after_entries: None,
        log_keep_entries: 0,
        tuning: Tuning { log_hold_entries_max: 100_000, ..ClusterOptions::config().tuning },
        ..ClusterOptions::config()
    }
}

/// A cluster of three with a crashed follower that needs a snapshot. Returns the cluster, the leader and that
/// follower.
async fn with_lagging_follower(state: StateKind) -> (Cluster, u64, u64) {
    let options = ClusterOptions { config: config(), state, ..ClusterOptions::default() };
    let cluster = Cluster::of_voters(3, options).await;
    let leader = cluster.leader().await;
    let lagging = other_than(&cluster, leader);
    cluster.crash(lagging).await;
    write_bulk(&cluster, leader, "missed", 1000).await;
    for id in cluster.running() {
        snapshot_and_purge(&cluster, id).await;
    }
    (cluster, leader, lagging)
}

/// Builds a snapshot on `id` and purges the log up to it, even if a follower still needs those entries.
async fn snapshot_and_purge(cluster: &Cluster, id: u64) {
    let meta = cluster.raft(id).snapshot().await.unwrap();
    assert!(meta.size_bytes.is_some_and(|bytes| SNAPSHOT_BYTES_MIN < bytes), "{meta:?}");
    assert_eq!(cluster.raft(id).purge_log(meta.last.index).await, Ok(meta.last));
}

async fn check_converged(cluster: &Cluster, lagging: u64) {
    cluster.client().must_write(put("after", "1")).await;
    cluster.wait_equal(&[1, 2, 3]).await;
    assert_eq!(cluster.reader(lagging).len(), 201);
}

#[tokio::test(start_paused = true)]
async fn requested_snapshot_covers_applied_entries() {
    let cluster = Cluster::of_voters(1, ClusterOptions::default()).await;
    write_bulk(&cluster, 1, "k", 100).await;
    let applied = cluster.metrics(1).applied;
    let meta = cluster.raft(1).snapshot().await.unwrap();
    assert!(applied.index <= meta.last.index, "{meta:?}");
    assert!(meta.membership.membership.is_voter(1));
    eventually("the metrics to show the snapshot", || {
        let metrics = cluster.metrics(1);
        if metrics.snapshot == meta.last && metrics.counters.snapshots_built == 1 {
            Ok(())
        } else {
            Err(metrics)
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn empty_node_rejects_snapshot_request() {
    let cluster = Cluster::new(ClusterOptions::default());
    assert_eq!(cluster.start(1).await.snapshot().await, Err(SnapshotError::Empty));
}

#[tokio::test(start_paused = true)]
async fn log_is_compacted_automatically() {
    let cluster = Cluster::of_voters(
        3,
        options(|config| {
            config.snapshot_after_entries = Some(200);
            config.snapshot_policy = SnapshotPolicy::Fixed;
            config.log_keep_entries = 50;
        }),
    )
    .await;
    let leader = cluster.leader().await;
    for _ in 0..5 {
        write_bulk(&cluster, leader, "k", 250).await;
    }
    cluster.wait_equal(&[1, 2, 3]).await;
    for id in 1..=3 {
        eventually("the log to be purged", || {
            let metrics = cluster.metrics(id);
            let is_purged = 500 < metrics.purged.index && metrics.purged.index + 50 <= metrics.snapshot.index;
            let stored = cluster.log(id).state().purged;
            if is_purged && stored == metrics.purged { Ok(()) } else { Err((stored, metrics)) }
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn follower_gets_snapshot_for_purged_entries() {
    for state in [StateKind::Volatile, StateKind::Persistent, StateKind::Lagging(50)] {
        let (cluster, leader, lagging) = with_lagging_follower(state).await;
        cluster.start(lagging).await;
        check_converged(&cluster, lagging).await;
        assert_eq!(cluster.metrics(lagging).counters.snapshots_installed, 1);
        eventually("the leader to resume replication", || {
            let metrics = cluster.metrics(leader);
            let is_done = metrics.counters.snapshots_sent == 1
                && metrics.peers[&lagging].progress == ProgressName::Replicate;
            is_done.ok_or(metrics)
        })
        .await;
        // The installed snapshot survives a crash.
        cluster.crash(lagging).await;
        cluster.start(lagging).await;
        cluster.wait_equal(&[1, 2, 3]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn broken_transfer_is_retried() {
    let (cluster, leader, lagging) = with_lagging_follower(StateKind::Volatile).await;
    shorten_leader_timeout(&cluster, leader);
    cluster.network().set_snapshot_faults(SnapshotFaults {
        break_after_bytes: Some(SNAPSHOT_BYTES_MIN / 2),
        chunk_bytes: Some(1000),
        ..SnapshotFaults::default()
    });
    cluster.start(lagging).await;
    wait_for_broken_transfers(&cluster, 2).await;
    assert_eq!(cluster.reader(lagging).len(), 0, "a partial snapshot must not be installed");
    cluster.network().calm();
    check_converged(&cluster, lagging).await;
}

#[tokio::test(start_paused = true)]
async fn stalled_transfer_times_out_and_is_retried() {
    let (cluster, leader, lagging) = with_lagging_follower(StateKind::Volatile).await;
    shorten_leader_timeout(&cluster, leader);
    // Longer than a whole transfer, because the leader sees progress only once a snapshot is complete.
    cluster.reconfigure(leader, |config| config.tuning.snapshot_progress_timeout_ms = 1500);
    cluster.network().set_snapshot_faults(SnapshotFaults {
        stall_after_bytes: Some(SNAPSHOT_BYTES_MIN / 2),
        chunk_bytes: Some(1000),
        ..SnapshotFaults::default()
    });
    cluster.start(lagging).await;
    eventually("a second transfer", || {
        let traffic = cluster.network().traffic();
        if 2 <= traffic.snapshots_started { Ok(()) } else { Err(traffic) }
    })
    .await;
    cluster.network().calm();
    check_converged(&cluster, lagging).await;
}

#[tokio::test(start_paused = true)]
async fn transfer_is_retried_after_receiver_crash() {
    let (cluster, leader, lagging) = with_lagging_follower(StateKind::Volatile).await;
    shorten_leader_timeout(&cluster, leader);
    slow_snapshots(&cluster);
    cluster.start(lagging).await;
    wait_for_snapshot_bytes(&cluster, SNAPSHOT_BYTES_MIN / 4).await;
    cluster.crash(lagging).await;
    wait_for_broken_transfers(&cluster, 1).await;
    cluster.network().calm();
    cluster.start(lagging).await;
    check_converged(&cluster, lagging).await;
}

#[tokio::test(start_paused = true)]
async fn next_leader_resends_snapshot_after_sender_crash() {
    let (cluster, leader, lagging) = with_lagging_follower(StateKind::Volatile).await;
    slow_snapshots(&cluster);
    cluster.start(lagging).await;
    wait_for_snapshot_bytes(&cluster, SNAPSHOT_BYTES_MIN / 4).await;
    cluster.crash(leader).await;
    cluster.network().calm();
    cluster.elect_instead_of(leader).await;
    cluster.start(leader).await;
    check_converged(&cluster, lagging).await;
}

#[tokio::test(start_paused = true)]
async fn transfer_is_retried_after_partition() {
    let (cluster, leader, lagging) = with_lagging_follower(StateKind::Volatile).await;
    shorten_leader_timeout(&cluster, leader);
    slow_snapshots(&cluster);
    cluster.start(lagging).await;
    wait_for_snapshot_bytes(&cluster, SNAPSHOT_BYTES_MIN / 4).await;
    cluster.network().cut(leader, lagging);
    wait_for_broken_transfers(&cluster, 1).await;
    cluster.network().heal();
    cluster.network().calm();
    check_converged(&cluster, lagging).await;
}

#[tokio::test(start_paused = true)]
async fn purge_keeps_entries_after_snapshot_in_flight() {
    let (cluster, leader, lagging) = with_lagging_follower(StateKind::Volatile).await;
    slow_snapshots(&cluster);
    cluster.start(lagging).await;
    wait_for_snapshot_bytes(&cluster, 1).await;
    // Each of these snapshots would purge entries that the follower needs next, if the leader did not retain
    // them.
    for _ in 0..3 {
        write_bulk(&cluster, leader, "missed", 100).await;
        cluster.raft(leader).snapshot().await.unwrap();
    }
    assert_eq!(
        cluster.metrics(lagging).counters.snapshots_installed,
        0,
        "the transfer must still be in flight"
    );
    check_converged(&cluster, lagging).await;
    assert_eq!(cluster.network().traffic().snapshots_started, 1, "one transfer must suffice");
    assert_eq!(cluster.metrics(lagging).counters.snapshots_installed, 1);
}

#[tokio::test(start_paused = true)]
async fn writes_continue_during_snapshot_transfer_and_build() {
    let (cluster, leader, lagging) = with_lagging_follower(StateKind::Volatile).await;
    slow_snapshots(&cluster);
    cluster.machine_faults(leader).slow_down(Duration::from_millis(1));
    cluster.start(lagging).await;
    let _clock = run_clock();
    let load = Load::start(&cluster, "load", 4);
    wait_for_snapshot_bytes(&cluster, 1).await;
    load.acknowledged(20).await;
    let raft = cluster.raft(leader);
    let building = tokio::spawn(async move { raft.snapshot().await });
    load.acknowledged(20).await;
    building.await.unwrap().unwrap();
    cluster.network().calm();
    let history = load.stop().await;
    cluster.wait_equal(&[1, 2, 3]).await;
    history.check(&cluster.reader(lagging).view());
}

/// A failed snapshot build, for example on a full disk, must not stop the node: the cluster would lose a
/// voter over a file that it does not need yet.
#[tokio::test(start_paused = true)]
async fn failed_snapshot_build_is_not_fatal() {
    let cluster =
        Cluster::of_voters(1, ClusterOptions { config: config(), ..ClusterOptions::default() }).await;
    write_bulk(&cluster, 1, "k", 100).await;
    let first = cluster.raft(1).snapshot().await.unwrap();
    // Apply one more entry, so that there is a new snapshot to build. That build is the next write.
    cluster.client().must_write(put("more", "1")).await;
    cluster.machine_faults(1).fail_write(1);
    let error = cluster.raft(1).snapshot().await.unwrap_err();
    assert_matches!(
        &error,
        SnapshotError::Failed(error) if error.to_string().contains("made to fail"),
        "{error}"
    );
    cluster.client().must_write(put("even more", "2")).await;
    eventually("the failure to be counted", || {
        let metrics = cluster.metrics(1);
        let counters = &metrics.counters;
        let is_counted = (counters.snapshots_built, counters.snapshots_failed) == (1, 1);
        if is_counted && metrics.snapshot == first.last { Ok(()) } else { Err(metrics) }
    })
    .await;
    assert_eq!(cluster.metrics(1).fatal, None);
    let second = cluster.raft(1).snapshot().await.unwrap();
    assert!(first.last.index < second.last.index, "{second:?}");
}

#[tokio::test(start_paused = true)]
async fn leader_rebuilds_corrupt_snapshot() {
    for state in [StateKind::Volatile, StateKind::Persistent] {
        let (cluster, leader, lagging) = with_lagging_follower(state).await;
        shorten_leader_timeout(&cluster, leader);
        for id in cluster.running() {
            cluster.machine_disk(id).damage_snapshot();
        }
        // Let the transfer to the crashed follower fail first.
        run_for_ms(10).await;
        let unsent_before = cluster.metrics(leader).counters.snapshots_unsent;
        cluster.start(lagging).await;
        check_converged(&cluster, lagging).await;
        let leader = cluster.metrics(leader);
        let counters = leader.counters;
        assert_eq!((counters.snapshots_damaged, counters.snapshots_built), (1, 2), "{counters:?}");
        assert!(unsent_before < counters.snapshots_unsent, "{counters:?}");
        assert_eq!(leader.fatal, None);
    }
}

#[tokio::test(start_paused = true)]
async fn snapshot_corrupted_in_transit_is_rejected_and_resent() {
    let (cluster, leader, lagging) = with_lagging_follower(StateKind::Persistent).await;
    shorten_leader_timeout(&cluster, leader);
    cluster
        .network()
        .set_snapshot_faults(SnapshotFaults { flip_bit_at: Some(1000), ..SnapshotFaults::default() });
    cluster.start(lagging).await;
    eventually("corrupt snapshots to be rejected", || {
        let metrics = cluster.metrics(lagging);
        if 2 <= metrics.counters.snapshots_refused { Ok(()) } else { Err(metrics) }
    })
    .await;
    let metrics = cluster.metrics(lagging);
    assert_eq!((metrics.snapshot, &metrics.fatal), (LogId::ZERO, &None));
    assert_eq!(cluster.reader(lagging).len(), 0, "the state must be unchanged");
    cluster.network().calm();
    check_converged(&cluster, lagging).await;
    // The leader's own copy was intact.
    assert_eq!(cluster.metrics(leader).counters.snapshots_damaged, 0);
}

/// A persistent state machine does not need its snapshot, and builds a new one for its peers. A volatile one
/// has lost the purged prefix of the log.
#[tokio::test(start_paused = true)]
async fn corrupt_snapshot_prevents_start_unless_state_is_persistent() {
    for (state, starts) in [(StateKind::Persistent, true), (StateKind::Volatile, false)] {
        let (cluster, leader, lagging) = with_lagging_follower(state).await;
        let other = (1..=3).find(|id| *id != leader && *id != lagging).unwrap();
        cluster.crash(other).await;
        cluster.machine_disk(other).damage_snapshot();
        let started = cluster.try_start(other).await;
        if starts {
            cluster.client().must_write(put("after", "1")).await;
            cluster.wait_equal(&[leader, other]).await;
            continue;
        }
        let error = started.map(drop).unwrap_err().to_string();
        assert!(error.contains("is corrupt: its checksum is"), "{error}");
        assert!(error.contains("replace the node, under a new id"), "{error}");
    }
}

/// An operator purges to free disk space. A lagging follower then needs a snapshot.
#[tokio::test(start_paused = true)]
async fn manual_purge_is_durable_and_forces_snapshot_transfer() {
    let config = Config { log_keep_entries: 100_000, ..config() };
    let cluster = Cluster::of_voters(3, ClusterOptions { config, ..ClusterOptions::default() }).await;
    let leader = cluster.leader().await;
    let lagging = other_than(&cluster, leader);
    cluster.crash(lagging).await;
    write_bulk(&cluster, leader, "missed", 1000).await;
    let raft = cluster.raft(leader);
    let upto = cluster.metrics(leader).applied.index;
    let rejected = raft.purge_log(upto).await.unwrap_err();
    assert_eq!(rejected, PurgeError::NotInSnapshot { upto, snapshot: LogId::ZERO });
    let snapshot = raft.snapshot().await.unwrap().last;
    assert_eq!(cluster.log(leader).state().purged.index, 0);
    assert_eq!(raft.purge_log(snapshot.index).await, Ok(snapshot));
    assert_eq!(cluster.log(leader).state().purged, snapshot);
    cluster.start(lagging).await;
    check_converged(&cluster, lagging).await;
    assert_eq!(cluster.metrics(lagging).counters.snapshots_installed, 1);
}

/// Slows a transfer to about half a second.
fn slow_snapshots(cluster: &Cluster) {
    cluster.network().set_snapshot_faults(SnapshotFaults {
        chunk_bytes: Some(200),
        chunk_delay: Duration::from_millis(5),
        ..SnapshotFaults::default()
    });
}

async fn wait_for_snapshot_bytes(cluster: &Cluster, bytes: u64) {
    eventually("snapshot bytes to be transferred", || {
        let traffic = cluster.network().traffic();
        if bytes <= traffic.snapshot_bytes { Ok(()) } else { Err(traffic) }
    })
    .await;
}

async fn wait_for_broken_transfers(cluster: &Cluster, count: u64) {
    eventually("transfers to break", || {
        let traffic = cluster.network().traffic();
        if count <= traffic.snapshots_broken { Ok(()) } else { Err(traffic) }
    })
    .await;
}
