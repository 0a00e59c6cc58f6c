//! Partitions, and networks that drop, delay, duplicate and reorder messages.

use std::assert_matches;
use std::time::Duration;

use openconsensus::{Config, RoleName, SnapshotPolicy, Tuning, WriteError};
use openconsensus_tests::{Cluster, ClusterOptions, LinkFaults, Load, eventually, put};

use crate::{options, run_clock};

async fn check_history(cluster: &Cluster, ids: &[u64], load: Load) {
    let history = load.stop().await;
    cluster.wait_equal(ids).await;
    for id in ids {
        history.check(&cluster.reader(*id).view());
    }
}

#[tokio::test(start_paused = true)]
async fn only_majority_partition_commits() {
    let cluster =
        Cluster::of_voters(5, options(|config| config.tuning.write_outcome_timeout_ms = 30_000)).await;
    let old = cluster.leader().await;
    let (minority, majority): (Vec<u64>, Vec<u64>) = (1..=5).partition(|id| *id == old || *id == old % 5 + 1);
    cluster.network().partition(&[&minority, &majority]);
    let raft = cluster.raft(old);
    let lost = tokio::spawn(async move { raft.write(put("lost", "1")).await });

    cluster.reconfigure(old, |config| config.election_timeout_ms = 300);
    let new = cluster.elect_among(&majority).await;
    cluster.raft(new).write(put("kept", "1")).await.unwrap();
    let stepped_down = || {
        let metrics = cluster.metrics(old);
        if metrics.role == RoleName::Leader { Err(metrics) } else { Ok(()) }
    };
    eventually("the minority's leader to step down", stepped_down).await;
    for id in &minority {
        let result = cluster.raft(*id).write(put("refused", "1")).await;
        assert_matches!(result, Err(WriteError::NotLeader { .. }));
    }

    cluster.network().heal();
    assert_eq!(lost.await.unwrap(), Err(WriteError::Dropped));
    cluster.wait_equal(&[1, 2, 3, 4, 5]).await;
    assert_eq!(cluster.reader(old).scan(.., 9).len(), 1);
}

#[tokio::test(start_paused = true)]
async fn follower_partitioned_from_leader_does_not_disrupt_it() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    let leader = cluster.leader().await;
    let term = cluster.metrics(leader).term;
    let partitioned = crate::other_than(&cluster, leader);
    cluster.network().cut(leader, partitioned);
    cluster.reconfigure(partitioned, |config| config.election_timeout_ms = 300);
    let _clock = run_clock();
    let load = Load::start(&cluster, "load", 2);
    eventually("the partitioned follower to start a pre-vote", || {
        let metrics = cluster.metrics(partitioned);
        if metrics.role == RoleName::PreCandidate { Ok(()) } else { Err(metrics) }
    })
    .await;
    load.acknowledged(100).await;
    assert_eq!((cluster.metrics(leader).role, cluster.metrics(leader).term), (RoleName::Leader, term));
    cluster.network().heal();
    check_history(&cluster, &[1, 2, 3], load).await;
}

#[tokio::test(start_paused = true)]
async fn leader_that_cannot_send_or_receive_is_replaced() {
    for is_sending_cut in [true, false] {
        let cluster = Cluster::of_voters(3, options(|config| config.election_timeout_ms = 300)).await;
        let _clock = run_clock();
        let load = Load::start(&cluster, "load", 4);
        load.acknowledged(50).await;
        let old = cluster.leader().await;
        let others: Vec<u64> = (1..=3).filter(|id| *id != old).collect();
        for id in &others {
            let (from, to) = if is_sending_cut { (old, *id) } else { (*id, old) };
            cluster.network().cut_one_way(from, to);
        }
        cluster.leader_among(&others).await;
        load.acknowledged(50).await;
        cluster.network().heal();
        check_history(&cluster, &[1, 2, 3], load).await;
    }
}

async fn check_faults(seed: u64, faults: LinkFaults, config: Config) {
    let cluster = Cluster::of_voters(3, ClusterOptions { seed, config, ..ClusterOptions::default() }).await;
    cluster.network().set_faults(faults);
    let _clock = run_clock();
    let load = Load::start(&cluster, "load", 16);
    load.acknowledged(400).await;
    cluster.network().calm();
    check_history(&cluster, &[1, 2, 3], load).await;
}

#[tokio::test(start_paused = true)]
async fn tolerates_delayed_messages() {
    let delay = Duration::from_millis(1)..Duration::from_millis(20);
    check_faults(21, LinkFaults { delay, ..LinkFaults::default() }, ClusterOptions::config()).await;
}

#[tokio::test(start_paused = true)]
async fn tolerates_duplicated_messages() {
    let hold = Duration::from_millis(50);
    let faults = LinkFaults { duplicate: 0.5, hold, ..LinkFaults::default() };
    check_faults(22, faults, ClusterOptions::config()).await;
}

#[tokio::test(start_paused = true)]
async fn tolerates_reordered_messages() {
    let hold = Duration::from_millis(30);
    let faults = LinkFaults { reorder: 0.3, hold, ..LinkFaults::default() };
    check_faults(23, faults, ClusterOptions::config()).await;
}

#[tokio::test(start_paused = true)]
async fn tolerates_dropped_messages() {
    check_faults(24, LinkFaults { drop: 0.2, ..LinkFaults::default() }, ClusterOptions::config()).await;
}

#[tokio::test(start_paused = true)]
async fn tolerates_all_link_faults_with_small_limits() {
    let config = Config {
        snapshot_policy: SnapshotPolicy::Fixed,
        snapshot_after_entries: Some(60),
        log_keep_entries: 10,
        tuning: Tuning {
            append_bytes_max: 1024,
            inflight_appends_max: 4,
            inflight_bytes_max: 2048,
            tail_bytes_max: 4096,
            log_hold_entries_max: 100,
            ..ClusterOptions::config().tuning
        },
        ..ClusterOptions::config()
    };
    check_faults(25, LinkFaults::rough(), config).await;
}
