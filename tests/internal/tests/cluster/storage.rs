//! Stores that fail, fill up and stall.

use std::assert_matches;

use openconsensus::{Fatal, ReadError, WriteError};
use openconsensus_tests::{Cluster, ClusterOptions, Load, StateKind, StoreFaults, eventually, put};

use crate::{other_than, run_clock, run_for_ms};

/// Waits until `id` has stopped, and returns the reason.
async fn fatal(cluster: &Cluster, id: u64) -> Fatal {
    eventually("the node to stop", || {
        let metrics = cluster.metrics(id);
        metrics.fatal.clone().ok_or(metrics)
    })
    .await
}

/// Fails one node's store under load. That node must stop, the others must continue, and no write may be
/// missing after the repair.
async fn check_failure(
    is_leader: bool,
    break_store: impl FnOnce(&Cluster, u64),
    repair: impl FnOnce(&Cluster, u64),
) -> Fatal {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    let _clock = run_clock();
    let load = Load::start(&cluster, "load", 4);
    load.acknowledged(50).await;
    let leader = cluster.leader().await;
    let failing = if is_leader { leader } else { other_than(&cluster, leader) };
    break_store(&cluster, failing);
    let reason = fatal(&cluster, failing).await;

    // Later requests fail with the same reason.
    let raft = cluster.raft(failing);
    assert_eq!(raft.write(put("k", "v")).await, Err(WriteError::Fatal(reason.clone())));
    assert_eq!(raft.read().await, Err(ReadError::Fatal(reason.clone())));

    let others: Vec<u64> = (1..=3).filter(|id| *id != failing).collect();
    cluster.elect_among(&others).await;
    load.acknowledged(50).await;
    if !is_leader {
        assert_eq!(
            cluster.leader_among(&others).await,
            leader,
            "a follower's failure must not depose the leader"
        );
    }
    repair(&cluster, failing);
    cluster.stop(failing).await;
    cluster.start(failing).await;
    let history = load.stop().await;
    cluster.wait_equal(&[1, 2, 3]).await;
    for id in 1..=3 {
        history.check(&cluster.reader(id).view());
    }
    reason
}

fn is_full(fatal: &Fatal) -> bool {
    matches!(fatal, Fatal::LogStorage(error) if error.to_string().contains("no space left"))
}

#[tokio::test(start_paused = true)]
async fn full_disk_stops_leader_without_data_loss() {
    let fill = |cluster: &Cluster, id| cluster.log_faults(id).fill();
    let free = |cluster: &Cluster, id| cluster.log_faults(id).free();
    let reason = check_failure(true, fill, free).await;
    assert!(is_full(&reason), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn full_disk_stops_follower_without_data_loss() {
    let fill = |cluster: &Cluster, id| cluster.log_faults(id).fill();
    let free = |cluster: &Cluster, id| cluster.log_faults(id).free();
    let reason = check_failure(false, fill, free).await;
    assert!(is_full(&reason), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn transient_write_failure_is_fatal() {
    for nth in [1, 2, 5] {
        let reason =
            check_failure(true, |cluster, id| cluster.log_faults(id).fail_write(nth), |_, _| {}).await;
        assert_matches!(
            &reason,
            Fatal::LogStorage(error) if error.to_string().contains("made to fail"),
            "{reason}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn state_machine_failure_is_fatal() {
    for is_leader in [true, false] {
        let fail = |cluster: &Cluster, id| cluster.machine_faults(id).fail_write(3);
        let reason = check_failure(is_leader, fail, |_, _| {}).await;
        assert_matches!(reason, Fatal::StateMachine(_), "{reason}");
    }
}

#[tokio::test(start_paused = true)]
async fn full_disk_stops_single_node_without_data_loss() {
    let cluster = Cluster::of_voters(1, ClusterOptions::default()).await;
    let _clock = run_clock();
    let load = Load::start(&cluster, "load", 4);
    load.acknowledged(50).await;
    cluster.log_faults(1).fill();
    fatal(&cluster, 1).await;
    cluster.log_faults(1).free();
    cluster.crash(1).await;
    cluster.start(1).await;
    cluster.elect_among(&[1]).await;
    load.acknowledged(10).await;
    let history = load.stop().await;
    cluster.wait_equal(&[1]).await;
    history.check(&cluster.reader(1).view());
}

/// Stalls one node's store under load. The others must continue, and the node must catch up afterwards.
async fn check_stall(is_leader: bool, faults: impl Fn(&Cluster, u64) -> StoreFaults) {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    let _clock = run_clock();
    let load = Load::start(&cluster, "load", 4);
    load.acknowledged(50).await;
    let leader = cluster.leader().await;
    let stalled = if is_leader { leader } else { other_than(&cluster, leader) };
    cluster.reconfigure(stalled, |config| config.tuning.write_stall_timeout_ms = 500);
    faults(&cluster, stalled).stall();
    load.acknowledged(100).await;
    faults(&cluster, stalled).release();
    let history = load.stop().await;
    cluster.wait_equal(&[1, 2, 3]).await;
    for id in 1..=3 {
        history.check(&cluster.reader(id).view());
    }
}

#[tokio::test(start_paused = true)]
async fn write_is_acknowledged_only_when_durable_on_quorum() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    let leader = cluster.leader().await;
    let before = cluster.wait_equal(&[1, 2, 3]).await;
    let followers: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    followers.iter().for_each(|id| cluster.log_faults(*id).stall());
    let raft = cluster.raft(leader);
    let write = tokio::spawn(async move { raft.write(put("k", "v")).await });
    for id in &followers {
        eventually("the entry to arrive", || {
            let last = cluster.metrics(*id).last.index;
            if before < last { Ok(()) } else { Err(last) }
        })
        .await;
    }
    // A read takes a heartbeat round, so any earlier acknowledgement has reached the leader by then.
    cluster.raft(leader).read().await.unwrap();
    run_for_ms(100).await;
    assert_eq!(cluster.metrics(leader).committed, before, "the entry is durable only on the leader");
    assert!(!write.is_finished());
    cluster.log_faults(followers[0]).release();
    write.await.unwrap().expect("the entry is durable on a quorum");
    cluster.log_faults(followers[1]).release();
    cluster.wait_equal(&[1, 2, 3]).await;
}

#[tokio::test(start_paused = true)]
async fn stalled_leader_log_does_not_block_cluster() {
    check_stall(true, Cluster::log_faults).await;
}

#[tokio::test(start_paused = true)]
async fn stalled_follower_log_does_not_block_cluster() {
    check_stall(false, Cluster::log_faults).await;
}

#[tokio::test(start_paused = true)]
async fn stalled_follower_state_machine_does_not_block_cluster() {
    check_stall(false, Cluster::machine_faults).await;
}

#[tokio::test(start_paused = true)]
async fn slow_disks_cause_no_election() {
    let cluster =
        Cluster::of_voters(3, ClusterOptions { state: StateKind::Persistent, ..ClusterOptions::default() })
            .await;
    let leader = cluster.leader().await;
    let term = cluster.metrics(leader).term;
    for id in 1..=3 {
        cluster.log_faults(id).slow_down(std::time::Duration::from_millis(30));
    }
    let _clock = run_clock();
    let load = Load::start(&cluster, "load", 16);
    load.acknowledged(200).await;
    let history = load.stop().await;
    cluster.wait_equal(&[1, 2, 3]).await;
    history.check(&cluster.reader(leader).view());
    assert_eq!(cluster.metrics(leader).term, term, "slow disks must not cause an election");
}
