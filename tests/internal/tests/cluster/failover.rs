//! Leader failures, and the outcomes of the writes in flight.

use std::assert_matches;

use futures::future::join_all;
use openconsensus::{RoleName, SnapshotPolicy, WriteError};
use openconsensus_memstore::kv::Kv;
use openconsensus_tests::{Cluster, ClusterOptions, Load, Outcome, StateKind, Writes, eventually, put};
use tokio::task::JoinHandle;

use crate::{options, run_clock};

async fn check_leader_crashes(state: StateKind, seed: u64) {
    let cluster = Cluster::of_voters(3, ClusterOptions { state, seed, ..ClusterOptions::default() }).await;
    let _clock = run_clock();
    let load = Load::start(&cluster, "load", 8);
    for _ in 0..3 {
        load.acknowledged(50).await;
        let leader = cluster.leader().await;
        cluster.crash(leader).await;
        cluster.elect_instead_of(leader).await;
        load.acknowledged(50).await;
        cluster.start(leader).await;
    }
    let history = load.stop().await;
    cluster.wait_equal(&[1, 2, 3]).await;
    for id in 1..=3 {
        history.check(&cluster.reader(id).view());
    }
}

#[tokio::test(start_paused = true)]
async fn leader_crash_loses_no_write_with_volatile_state() {
    check_leader_crashes(StateKind::Volatile, 11).await;
}

#[tokio::test(start_paused = true)]
async fn leader_crash_loses_no_write_with_persistent_state() {
    check_leader_crashes(StateKind::Persistent, 12).await;
}

#[tokio::test(start_paused = true)]
async fn leader_crash_loses_no_write_with_lagging_state() {
    check_leader_crashes(StateKind::Lagging(70), 13).await;
}

/// A background write, which yields its key and outcome.
type Write = JoinHandle<(String, Result<(), WriteError<Kv>>)>;

/// Starts `count` writes at node `id` without awaiting them.
fn write_in_background(cluster: &Cluster, id: u64, count: usize) -> Vec<Write> {
    let raft = cluster.raft(id);
    (0..count)
        .map(|n| {
            let (raft, key) = (raft.clone(), format!("in flight {n}"));
            tokio::spawn(async move {
                let result = raft.write(put(&key, Writes::value_of(&key))).await;
                (key, result.map(|_| ()))
            })
        })
        .collect()
}

/// Waits until the last index of `id` is at least `before + count`.
async fn appended(cluster: &Cluster, id: u64, before: u64, count: u64) {
    eventually("writes to be appended", || {
        let last = cluster.metrics(id).last.index;
        if before + count <= last { Ok(()) } else { Err(last) }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn overwritten_writes_of_isolated_leader_are_dropped() {
    let cluster =
        Cluster::of_voters(3, options(|config| config.tuning.write_outcome_timeout_ms = 30_000)).await;
    let old = cluster.leader().await;
    let before = cluster.wait_equal(&[1, 2, 3]).await;
    cluster.network().isolate(old);
    let writes = write_in_background(&cluster, old, 10);
    appended(&cluster, old, before, 10).await;
    let new = cluster.elect_instead_of(old).await;
    cluster.raft(new).write(put("k", "v")).await.unwrap();
    cluster.network().heal();
    for write in join_all(writes).await {
        let (key, result) = write.unwrap();
        assert_eq!(result, Err(WriteError::Dropped), "{key}");
    }
    cluster.wait_equal(&[1, 2, 3]).await;
    assert_eq!(cluster.reader(old).len(), 1, "no dropped write may be applied");
    assert!(1 <= cluster.metrics(old).counters.truncations);
}

#[tokio::test(start_paused = true)]
async fn writes_of_isolated_leader_time_out_as_unknown() {
    let cluster = Cluster::of_voters(3, options(|config| config.tuning.write_outcome_timeout_ms = 50)).await;
    let old = cluster.leader().await;
    let before = cluster.wait_equal(&[1, 2, 3]).await;
    cluster.network().isolate(old);
    cluster.reconfigure(old, |config| config.election_timeout_ms = 300);
    let writes = write_in_background(&cluster, old, 10);
    for (write, n) in join_all(writes).await.into_iter().zip(1..) {
        let (_, result) = write.unwrap();
        let Err(WriteError::Unknown { log_id }) = result else { panic!("{result:?}") };
        assert!((before + 1..=before + 10).contains(&log_id.index), "write {n}: {log_id}");
    }
    assert_ne!(cluster.metrics(old).role, RoleName::Leader, "a leader without a quorum must step down");
}

#[tokio::test(start_paused = true)]
async fn write_committed_by_next_leader_is_acknowledged() {
    let cluster =
        Cluster::of_voters(3, options(|config| config.tuning.write_outcome_timeout_ms = 30_000)).await;
    let old = cluster.leader().await;
    let before = cluster.wait_equal(&[1, 2, 3]).await;
    let followers: Vec<u64> = (1..=3).filter(|id| *id != old).collect();
    // The followers receive the leader's appends, but their responses are lost.
    followers.iter().for_each(|id| cluster.network().cut_one_way(*id, old));
    let writes = write_in_background(&cluster, old, 10);
    for id in &followers {
        appended(&cluster, *id, before, 10).await;
    }
    let new = cluster.elect_instead_of(old).await;
    assert_eq!(cluster.reader(old).len(), 0, "the old leader cannot know of the commit yet");
    cluster.network().heal();
    for write in join_all(writes).await {
        let (key, result) = write.unwrap();
        assert_eq!(result, Ok(()), "{key}");
    }
    cluster.wait_equal(&[1, 2, 3]).await;
    assert_eq!(cluster.reader(new).len(), 10);
}

async fn check_restart_of_all(state: StateKind, is_crash: bool) {
    let options = options(|config| {
        config.snapshot_after_entries = Some(100);
        config.snapshot_policy = SnapshotPolicy::Fixed;
        config.log_keep_entries = 20;
    });
    let cluster = Cluster::of_voters(3, ClusterOptions { state, ..options }).await;
    let _clock = run_clock();
    let load = Load::start(&cluster, "load", 4);
    load.acknowledged(300).await;
    for id in 1..=3 {
        if is_crash { cluster.crash(id).await } else { cluster.stop(id).await }
    }
    for id in 1..=3 {
        cluster.start(id).await;
    }
    cluster.elect_among(&[1, 2, 3]).await;
    load.acknowledged(50).await;
    let history = load.stop().await;
    cluster.wait_equal(&[1, 2, 3]).await;
    for id in 1..=3 {
        history.check(&cluster.reader(id).view());
    }
}

#[tokio::test(start_paused = true)]
async fn crash_of_all_nodes_loses_no_write() {
    for state in [StateKind::Volatile, StateKind::Persistent, StateKind::Lagging(70)] {
        check_restart_of_all(state, true).await;
    }
}

#[tokio::test(start_paused = true)]
async fn restart_of_all_nodes_loses_no_write() {
    for state in [StateKind::Volatile, StateKind::Persistent] {
        check_restart_of_all(state, false).await;
    }
}

#[tokio::test(start_paused = true)]
async fn single_node_crash_loses_no_write() {
    let cluster = Cluster::of_voters(1, ClusterOptions::default()).await;
    let _clock = run_clock();
    let load = Load::start(&cluster, "load", 4);
    for _ in 0..5 {
        load.acknowledged(20).await;
        cluster.crash(1).await;
        cluster.start(1).await;
        cluster.elect_among(&[1]).await;
    }
    let history = load.stop().await;
    cluster.wait_equal(&[1]).await;
    history.check(&cluster.reader(1).view());
}

#[tokio::test(start_paused = true)]
async fn two_voters_need_both_to_commit() {
    let cluster = Cluster::of_voters(2, options(|config| config.tuning.write_outcome_timeout_ms = 100)).await;
    let mut client = cluster.client();
    client.must_write(put("k", "1")).await;
    let leader = cluster.leader().await;
    cluster.crash(3 - leader).await;
    let election_timeout_ms = cluster.raft(leader).config().election_timeout_ms;
    cluster.reconfigure(leader, |config| config.election_timeout_ms = 300);
    let result = cluster.raft(leader).write(put("k", "2")).await;
    assert_matches!(result, Err(WriteError::Unknown { .. }));
    cluster.reconfigure(leader, |config| config.election_timeout_ms = election_timeout_ms);
    cluster.start(3 - leader).await;
    cluster.elect_among(&[1, 2]).await;
    assert_matches!(client.write(put("k", "3")).await, Outcome::Applied(_));
    cluster.wait_equal(&[1, 2]).await;
    assert_eq!(cluster.reader(leader).get("k"), Some(b"3".to_vec()));
}
