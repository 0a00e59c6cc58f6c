//! Catch-up of lagging followers and learners, and the leader's memory use meanwhile.

use std::assert_matches;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openconsensus::{ChangeMembershipError, MembershipChange, MetricsWatch, SnapshotPolicy};
use openconsensus_memstore::kv::Kv;
use openconsensus_tests::{Cluster, ClusterOptions, Load, eventually_within};

use crate::{options, other_than, run_clock, write_bulk};

/// The number of entries that the follower misses.
const MISSED: u64 = 100_000;

/// The limit of the leader's in-memory log tail, a small fraction of the missed entries.
const TAIL_BYTES: u64 = 1 << 20;

/// Returns the peak size of a node's log tail, once the node stops.
fn watch_tail(mut metrics: MetricsWatch<Kv>) -> tokio::task::JoinHandle<u64> {
    tokio::spawn(async move {
        let mut peak = 0;
        loop {
            let latest = metrics.changed().await;
            peak = peak.max(latest.tail_bytes);
            if latest.fatal.is_some() {
                return peak;
            }
        }
    })
}

/// Waits until `id` has applied the current commit index of `leader`.
async fn caught_up(cluster: &Cluster, id: u64, leader: u64) {
    let goal = cluster.metrics(leader).committed;
    eventually_within(Duration::from_mins(1), "a follower to catch up", || {
        let applied = cluster.metrics(id).applied.index;
        if goal <= applied { Ok(()) } else { Err((applied, goal, cluster.clone())) }
    })
    .await;
}

/// Restarts a follower under load after it missed `MISSED` entries. Returns the cluster, the leader and the
/// follower.
async fn miss_and_return(cluster: Cluster) -> (Cluster, u64, u64) {
    let leader = cluster.leader().await;
    let tail = watch_tail(cluster.raft(leader).metrics());
    let lagging = other_than(&cluster, leader);
    cluster.crash(lagging).await;
    write_bulk(&cluster, leader, "missed", MISSED).await;
    let _clock = run_clock();
    let load = Load::start(&cluster, "load", 4);
    load.acknowledged(10).await;
    cluster.start(lagging).await;
    caught_up(&cluster, lagging, leader).await;
    load.acknowledged(10).await;
    let history = load.stop().await;
    cluster.wait_equal(&[1, 2, 3]).await;
    history.check(&cluster.reader(lagging).view());
    assert_eq!(cluster.metrics(leader).leader, Some(leader), "the leader must not change");

    let sent = cluster.metrics(leader).counters;
    let installed = cluster.metrics(lagging).counters;
    tracing::debug!(?sent, ?installed, "caught up");
    cluster.raft(leader).shutdown().await;
    // One batch that is still being written may exceed the limit.
    let limit = TAIL_BYTES + 1000 * 300;
    let peak = tail.await.expect("the watcher panicked");
    assert!(TAIL_BYTES / 4 < peak && peak <= limit, "the tail had {peak} bytes, the limit is {limit}");
    (cluster, leader, lagging)
}

#[tokio::test(start_paused = true)]
async fn follower_catches_up_from_log_under_load() {
    let cluster = Cluster::of_voters(
        3,
        options(|config| {
            config.tuning.tail_bytes_max = TAIL_BYTES;
            config.snapshot_after_entries = None;
        }),
    )
    .await;
    let (cluster, leader, lagging) = miss_and_return(cluster).await;
    assert!(10 < cluster.metrics(leader).counters.catch_up_reads, "old entries must come from the log store");
    assert_eq!(cluster.metrics(lagging).counters.snapshots_installed, 0);
}

#[tokio::test(start_paused = true)]
#[ignore = "needs a long run"]
async fn follower_catches_up_from_snapshot_under_load() {
    let cluster = Cluster::of_voters(
        3,
        options(|config| {
            config.tuning.tail_bytes_max = TAIL_BYTES;
            config.snapshot_after_entries = Some(20_000);
            config.snapshot_policy = SnapshotPolicy::Fixed;
            config.log_keep_entries = 1000;
            config.tuning.log_hold_entries_max = 10_000;
        }),
    )
    .await;
    let (cluster, leader, lagging) = miss_and_return(cluster).await;
    assert!(MISSED / 2 < cluster.metrics(leader).purged.index, "the log must have been purged");
    assert_eq!(cluster.metrics(lagging).counters.snapshots_installed, 1);
}

#[tokio::test(start_paused = true)]
async fn watch_learner_reports_progress_until_promotable() {
    let cluster = Cluster::of_voters(1, options(|config| config.tuning.promotion_lag_entries_max = 5)).await;
    write_bulk(&cluster, 1, "k", 500).await;
    let raft = cluster.raft(1);
    let long = Duration::from_mins(1);
    let unknown = raft.wait_for_learner(2, long).await.unwrap_err();
    assert_eq!(unknown, ChangeMembershipError::UnknownNode { id: 2, members: [1].into() });
    // The learner responds, but cannot store entries.
    cluster.start(2).await;
    cluster.log_faults(2).stall();
    let late = raft.add_learner(2, Cluster::address(2), Some(Duration::from_millis(50))).await.unwrap_err();
    assert_matches!(late, ChangeMembershipError::StillCatchingUp { id: 2, matched: 0, .. }, "{late}");
    let seen = Arc::new(Mutex::new(Vec::new()));
    let watching = {
        let (raft, seen) = (raft.clone(), seen.clone());
        tokio::spawn(async move {
            raft.watch_learner(2, long, |peer| seen.lock().unwrap().push((peer.matched, peer.lag_entries)))
                .await
        })
    };
    cluster.log_faults(2).release();
    assert_eq!(watching.await.unwrap(), Ok(()));
    let seen = std::mem::take(&mut *seen.lock().unwrap());
    assert!(
        seen.array_windows().all(|[before, after]| before.0 <= after.0),
        "the match index regressed: {seen:?}"
    );
    assert_eq!(seen[0].0, 0);
    assert!(seen.last().is_some_and(|(matched, lag)| 500 < *matched && *lag <= 5), "{seen:?}");
    raft.promote([2]).await.unwrap();
    // Only the leader tracks a learner's progress.
    let error = cluster.raft(2).wait_for_learner(2, long).await.unwrap_err();
    assert_matches!(
        &error,
        ChangeMembershipError::NotLeader { leader: Some(hint) } if hint.id == 1,
        "{error}"
    );
}

#[tokio::test(start_paused = true)]
async fn wait_for_learner_fails_when_learner_is_removed() {
    let cluster = Cluster::of_voters(1, ClusterOptions::default()).await;
    let raft = cluster.raft(1);
    cluster.start(2).await;
    cluster.log_faults(2).stall();
    raft.add_learner(2, Cluster::address(2), None).await.unwrap();
    let waiting = {
        let raft = raft.clone();
        tokio::spawn(async move { raft.wait_for_learner(2, Duration::from_mins(1)).await })
    };
    tokio::task::yield_now().await;
    raft.change_membership(MembershipChange::Remove([2].into()), None).await.unwrap();
    let error = waiting.await.unwrap().unwrap_err();
    assert_eq!(error, ChangeMembershipError::UnknownNode { id: 2, members: [1].into() });
}
