//! Limits are enforced, and every pending request gets a response.

use std::assert_matches;
use std::time::Duration;

use futures::future::join_all;
use openconsensus::{
    Config, Fatal, ReadError, RoleName, SnapshotPolicy, TransferError, WaitError, WriteError,
};
use openconsensus_memstore::kv::Kv;
use openconsensus_tests::{Cluster, ClusterOptions, eventually, put};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::{options, run_for_ms};

/// A timeout that only a hung operation reaches.
const LONG: Duration = Duration::from_mins(1);

/// Stalls the followers' logs. Nothing commits any more, but heartbeats continue.
fn stall_followers(cluster: &Cluster, leader: u64) {
    cluster.running().into_iter().filter(|id| *id != leader).for_each(|id| cluster.log_faults(id).stall());
}

fn release_all(cluster: &Cluster) {
    cluster.running().into_iter().for_each(|id| cluster.log_faults(id).release());
}

/// Spawns `count` writers at `id`, each with one command of just over 1000 bytes.
fn writers(cluster: &Cluster, id: u64, count: u64) -> Vec<JoinHandle<Result<(), WriteError<Kv>>>> {
    (0..count)
        .map(|n| {
            let raft = cluster.raft(id);
            tokio::spawn(async move { raft.write(put(format!("key {n}"), vec![0; 1000])).await.map(|_| ()) })
        })
        .collect()
}

#[tokio::test(start_paused = true)]
async fn admission_limit_applies_backpressure() {
    const LIMIT: u64 = 20_000;
    let cluster = Cluster::of_voters(
        3,
        options(|config| {
            config.uncommitted_bytes_max = LIMIT;
            config.command_bytes_max = 5000;
        }),
    )
    .await;
    let leader = cluster.leader().await;
    let before = cluster.wait_equal(&[1, 2, 3]).await;
    stall_followers(&cluster, leader);
    let writers = writers(&cluster, leader, 200);
    // Each command counts as about 1070 bytes.
    let appended = || cluster.metrics(leader).last.index - before;
    eventually("the limit to be reached", || if 15 <= appended() { Ok(()) } else { Err(appended()) }).await;
    // The other writers must stay queued.
    run_for_ms(1000).await;
    assert!(appended() * 1000 <= LIMIT, "{} commands were admitted", appended());
    assert_eq!(cluster.metrics(leader).role, RoleName::Leader);
    release_all(&cluster);
    for result in join_all(writers).await {
        assert_eq!(result.unwrap(), Ok(()));
    }
    cluster.wait_equal(&[1, 2, 3]).await;
    assert_eq!(cluster.reader(leader).len(), 200);
}

#[tokio::test(start_paused = true)]
async fn raising_limits_admits_queued_writes() {
    let narrow = |config: &mut Config| {
        config.uncommitted_bytes_max = 20_000;
        config.command_bytes_max = 5000;
        config.snapshot_after_entries = None;
    };
    let cluster = Cluster::of_voters(3, options(narrow)).await;
    let leader = cluster.leader().await;
    let raft = cluster.raft(leader);
    let long = || put("long", vec![0; 6000]);
    let wrong = Config { command_bytes_max: 20_001, ..raft.config() };
    assert_eq!(raft.reconfigure(wrong).unwrap_err().name, "command_bytes_max");
    assert_matches!(raft.write(long()).await, Err(WriteError::TooLarge { limit: 5000, .. }));

    let before = cluster.wait_equal(&[1, 2, 3]).await;
    stall_followers(&cluster, leader);
    let writers = writers(&cluster, leader, 60);
    let appended = |wanted: u64| {
        let cluster = &cluster;
        eventually("writes to be appended", move || match cluster.metrics(leader).last.index - before {
            appended if wanted <= appended => Ok(()),
            appended => Err(appended),
        })
    };
    appended(15).await;
    let wide = Config {
        uncommitted_bytes_max: 64 << 20,
        command_bytes_max: 10_000,
        snapshot_policy: SnapshotPolicy::Fixed,
        snapshot_after_entries: Some(50),
        ..raft.config()
    };
    raft.reconfigure(wide.clone()).unwrap();
    assert_eq!(raft.config(), wide);
    appended(60).await;
    release_all(&cluster);
    for result in join_all(writers).await {
        assert_eq!(result.unwrap(), Ok(()));
    }
    raft.write(long()).await.unwrap();
    raft.wait(LONG).snapshot(before + 40).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn cancelled_writes_free_their_capacity() {
    let cluster = Cluster::of_voters(
        3,
        options(|config| {
            config.uncommitted_bytes_max = 5000;
            config.command_bytes_max = 5000;
        }),
    )
    .await;
    let leader = cluster.leader().await;
    cluster.wait_equal(&[1, 2, 3]).await;
    stall_followers(&cluster, leader);
    let cancelled = writers(&cluster, leader, 50);
    eventually("the limit to be reached", || {
        let last = cluster.metrics(leader).last;
        if cluster.metrics(leader).committed + 3 <= last.index { Ok(()) } else { Err(last) }
    })
    .await;
    cancelled.iter().for_each(JoinHandle::abort);
    join_all(cancelled).await;
    release_all(&cluster);
    for result in join_all(writers(&cluster, leader, 50)).await {
        assert_eq!(result.unwrap(), Ok(()));
    }
}

#[tokio::test(start_paused = true)]
async fn shutdown_fails_all_pending_requests() {
    let cluster = Cluster::of_voters(
        3,
        options(|config| {
            config.uncommitted_bytes_max = 20_000;
            config.command_bytes_max = 5000;
            config.tuning.transfer_timeout_ms = 60_000;
            config.tuning.read_timeout_ms = 60_000;
        }),
    )
    .await;
    let leader = cluster.leader().await;
    let before = cluster.wait_equal(&[1, 2, 3]).await;
    let raft = cluster.raft(leader);
    stall_followers(&cluster, leader);
    let writers = writers(&cluster, leader, 100);
    eventually("writes to be appended", || {
        let last = cluster.metrics(leader).last.index;
        if before + 10 <= last { Ok(()) } else { Err(last) }
    })
    .await;
    let (waiting, changing, transferring) = (raft.clone(), raft.clone(), raft.clone());
    let waiting = tokio::spawn(async move { waiting.wait(LONG).applied(u64::MAX).await });
    let transferring = tokio::spawn(async move { transferring.transfer_leadership(None).await });
    let changing =
        tokio::spawn(async move { changing.add_learner(9, Cluster::address(9), Some(LONG)).await });
    tokio::task::yield_now().await;

    timeout(LONG, raft.shutdown()).await.expect("shutdown hung");
    let mut unknown = 0;
    for result in timeout(LONG, join_all(writers)).await.expect("a write hung") {
        match result.unwrap() {
            Err(WriteError::Unknown { .. }) => unknown += 1,
            Err(WriteError::Fatal(Fatal::Stopped)) => {}
            result => panic!("{result:?}"),
        }
    }
    assert!(10 <= unknown, "appended writes must be unknown, but only {unknown} are");
    assert_eq!(waiting.await.unwrap(), Err(WaitError::Fatal(Fatal::Stopped)));
    let transferred = timeout(LONG, transferring).await.expect("the transfer hung").unwrap();
    assert_matches!(transferred, Err(TransferError::Fatal(Fatal::Stopped)));
    timeout(LONG, changing).await.expect("the change hung").unwrap().expect_err("the change must fail");

    assert_eq!(raft.write(put("k", "v")).await, Err(WriteError::Fatal(Fatal::Stopped)));
    assert_eq!(raft.read().await, Err(ReadError::Fatal(Fatal::Stopped)));
    assert_eq!(raft.metrics().latest().fatal, Some(Fatal::Stopped));
    timeout(LONG, raft.shutdown()).await.expect("the second shutdown hung");
    release_all(&cluster);
}

#[tokio::test(start_paused = true)]
async fn shutdown_fails_reads_awaiting_quorum() {
    let cluster = Cluster::of_voters(3, options(|config| config.tuning.read_timeout_ms = 60_000)).await;
    let leader = cluster.leader().await;
    let raft = cluster.raft(leader);
    cluster.network().isolate(leader);
    let reads: Vec<_> = (0..10)
        .map(|_| {
            let raft = raft.clone();
            tokio::spawn(async move { raft.read().await })
        })
        .collect();
    tokio::task::yield_now().await;
    timeout(LONG, raft.shutdown()).await.expect("shutdown hung");
    for read in reads {
        let result = timeout(LONG, read).await.expect("a read hung").unwrap();
        assert_matches!(result, Err(ReadError::Fatal(Fatal::Stopped)));
    }
}

#[tokio::test(start_paused = true)]
async fn node_stops_when_last_handle_is_dropped() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    let leader = cluster.leader().await;
    let mut metrics = cluster.raft(leader).metrics();
    cluster.forget(leader);
    let stopped = async {
        loop {
            let latest = metrics.changed().await;
            if let Some(fatal) = latest.fatal.clone() {
                return fatal;
            }
        }
    };
    assert_eq!(timeout(LONG, stopped).await.expect("the node did not stop"), Fatal::Stopped);
    cluster.elect_instead_of(leader).await;
}

#[tokio::test(start_paused = true)]
async fn wait_timeout_reports_last_state() {
    let cluster = Cluster::of_voters(1, ClusterOptions::default()).await;
    let wait = cluster.raft(1).wait(Duration::from_millis(30));
    let error = wait.applied(1_000_000).await.unwrap_err();
    let WaitError::TimedOut { condition, waited_ms, last } = &error else { panic!("{error}") };
    assert!(condition.contains("1000000"), "{condition}");
    assert_eq!(*waited_ms, 30);
    assert!(last.contains("leader"), "{last}");
    cluster.raft(1).wait(LONG).applied(1).await.unwrap();
    assert_eq!(cluster.raft(1).wait(LONG).leader().await.unwrap(), 1);
}
