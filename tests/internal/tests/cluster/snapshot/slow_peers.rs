//! Peers that receive or install snapshots slowly, and what they cost the leader.

use std::sync::Arc;
use std::time::Duration;

use openconsensus::monitoring::ProgressName;
use openconsensus::{Config, FreeSpace, HealthFault, Host, Raft, SnapshotPolicy, TokioRuntime};
use openconsensus_memstore::kv::Kv;
use openconsensus_memstore::{KvDisk, MemGroups, MemLog, MemStateMachine};
use openconsensus_tests::{
    Cluster, ClusterOptions, FaultyLog, FaultyStateMachine, MemNetwork, SnapshotFaults, StateKind,
    StoreFaults, eventually, put,
};

use super::{check_converged, with_lagging_follower};
use crate::{run_for_ms, write_bulk};

/// Snapshots often, keeps nothing for its own sake, and is patient with a stalled transfer.
fn config() -> Config {
    let mut config = Config {
        snapshot_policy: SnapshotPolicy::Fixed,
        snapshot_after_entries: Some(50),
        log_keep_entries: 0,
        ..ClusterOptions::config()
    };
    config.tuning.heartbeat_interval_ms = None;
    config.tuning.snapshot_progress_timeout_ms = 3_600_000;
    config
}

fn stall_snapshots(network: &MemNetwork<Kv>) {
    network.set_snapshot_faults(SnapshotFaults { stall_after_bytes: Some(0), ..SnapshotFaults::default() });
}

#[tokio::test(start_paused = true)]
async fn install_that_outlasts_its_timeout_catches_up_under_load() {
    let mut config = config();
    config.tuning.snapshot_progress_timeout_ms = 10_000;
    let cluster =
        Cluster::of_voters(1, ClusterOptions { config: config.clone(), ..ClusterOptions::default() }).await;
    write_bulk(&cluster, 1, "k", 100).await;
    run_for_ms(10).await;
    let (network, faults) = (cluster.network(), StoreFaults::new());
    faults.slow_down_installs(Duration::from_secs(700));
    let machine = FaultyStateMachine::new(MemStateMachine::volatile(&KvDisk::new()), faults);
    let learner =
        Raft::start(2, config, TokioRuntime, network.node(2), MemLog::new(), machine).await.unwrap();
    network.connect(learner.clone());
    cluster.raft(1).add_learner(2, Cluster::address(2), None).await.unwrap();
    for round in 1..=40 {
        write_bulk(&cluster, 1, "k", 25).await;
        run_for_ms(20_000).await;
        if [14, 16, 40].contains(&round) {
            let fault = learner.metrics().health().own().fault;
            assert_eq!(fault, (round == 16).then_some(HealthFault::InstallStalled), "round {round}");
        }
    }
    let (leader, learner) = (cluster.metrics(1), learner.metrics().latest());
    assert_eq!((learner.applied, learner.counters.snapshots_installed), (leader.applied, 1));
    assert_eq!(leader.purged, leader.snapshot, "the held log is released");
}

#[tokio::test(start_paused = true)]
async fn voter_gets_its_snapshot_while_learners_hang() {
    let (cluster, leader, lagging) = with_lagging_follower(StateKind::Volatile).await;
    cluster.reconfigure(leader, |config| {
        config.tuning.snapshots_max = 2;
        config.tuning.snapshot_progress_timeout_ms = 3_600_000;
    });
    stall_snapshots(cluster.network());
    for id in 4..=6 {
        cluster.start(id).await.pause_elections(true).unwrap();
        cluster.raft(leader).add_learner(id, Cluster::address(id), None).await.unwrap();
    }
    run_for_ms(500).await;
    assert_eq!(cluster.network().traffic().snapshots_started, 2, "learners hold both permits");
    cluster.network().calm();
    cluster.start(lagging).await;
    check_converged(&cluster, lagging).await;
    assert_eq!(cluster.metrics(6).counters.snapshots_installed, 0, "the third learner still waits");
}

/// Writes about 100 kB, which triggers a snapshot.
async fn write_interval(raft: &Raft<Kv>) {
    raft.write_many(vec![put("k", "x".repeat(2000)); 50]).await.unwrap();
    run_for_ms(10).await;
}

/// Bootstraps a group on node 1, and adds node 2 as a learner whose snapshot never arrives.
async fn lead_with_stalled_learner(raft: &Raft<Kv>) {
    raft.initialize([(1, Cluster::address(1))].into()).await.unwrap();
    write_interval(raft).await;
    raft.add_learner(2, Cluster::address(2), None).await.unwrap();
    eventually("a transfer", || {
        let progress = raft.metrics().latest().peers.get(&2).map(|peer| peer.progress);
        if progress == Some(ProgressName::Snapshot) { Ok(()) } else { Err(progress) }
    })
    .await;
}

/// The size of the values that the snapshot covers and the log still has.
fn held_bytes(raft: &Raft<Kv>) -> u64 {
    let metrics = raft.metrics().latest();
    (metrics.snapshot.index - metrics.purged.index) * 2000
}

#[tokio::test(start_paused = true)]
async fn held_log_fits_the_free_space_unless_a_limit_is_set() {
    for (bytes_max, limits) in [(None, [400_000, 100_000]), (Some(500_000), [500_000; 2])] {
        let cluster = Cluster::new(ClusterOptions { config: config(), ..ClusterOptions::default() });
        let (network, free) = (cluster.network(), FreeSpace::new(0));
        let (log, machine) =
            (FaultyLog::gauged(MemLog::new(), free.clone()), MemStateMachine::volatile(&KvDisk::new()));
        let raft =
            Raft::start(1, holding(bytes_max), TokioRuntime, network.node(1), log, machine).await.unwrap();
        network.connect(raft.clone());
        stall_snapshots(network);
        cluster.start(2).await;
        lead_with_stalled_learner(&raft).await;
        // The disk had no space at the start, then has some, and then another program takes most of it.
        for (free_bytes, limit) in [1_200_000, 300_000].into_iter().zip(limits) {
            free.set(free_bytes);
            for _ in 0..10 {
                write_interval(&raft).await;
            }
            let held = held_bytes(&raft);
            assert!(limit * 9 / 10 < held && held <= limit, "{held} bytes are held, with {free_bytes} free");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn transfer_ends_once_the_log_after_its_snapshot_is_purged() {
    let mut config = config();
    config.tuning.snapshot_progress_timeout_ms = 10_000;
    config.tuning.snapshot_bytes_per_second_max = Some(220_000);
    config.tuning.log_hold_entries_max = 100;
    let cluster = Cluster::of_voters(1, ClusterOptions { config, ..ClusterOptions::default() }).await;
    let (leader, learner) = (cluster.raft(1), cluster.start(2).await);
    leader
        .write_many(Vec::from_iter((0..130).map(|key| put(key.to_string(), "x".repeat(100_000)))))
        .await
        .unwrap();
    run_for_ms(100).await;
    leader.add_learner(2, Cluster::address(2), None).await.unwrap();
    run_for_ms(1000).await;
    for _ in 0..4 {
        write_bulk(&cluster, 1, "k", 60).await;
    }
    // A transfer takes a minute.
    run_for_ms(80_000).await;
    let learner = learner.metrics().latest();
    assert_eq!((learner.applied, learner.counters.snapshots_installed), (cluster.metrics(1).applied, 1));
}

#[tokio::test(start_paused = true)]
async fn groups_of_a_host_share_the_limit_of_the_held_log() {
    const LIMIT: u64 = 1_000_000;
    let (network, mut hosts) = (MemNetwork::new(1), Vec::new());
    stall_snapshots(&network);
    for id in 1..=2 {
        let host = Host::start(id, holding(Some(LIMIT)), TokioRuntime, network.node(id), MemGroups::new())
            .await
            .unwrap();
        network.connect_receiver(id, Arc::new(host.clone()));
        hosts.push(host);
    }
    let mut leaders = Vec::new();
    for group in 1..=4 {
        hosts[1].open(group, 2).await.unwrap();
        leaders.push(hosts[0].open(group, 1).await.unwrap());
        lead_with_stalled_learner(leaders.last().unwrap()).await;
    }
    for _ in 0..10 {
        for raft in &leaders {
            write_interval(raft).await;
        }
    }
    let held: Vec<u64> = leaders.iter().map(held_bytes).collect();
    assert!(held.iter().sum::<u64>() <= LIMIT && held.iter().all(|bytes| LIMIT / 10 < *bytes), "{held:?}");
}

fn holding(bytes_max: Option<u64>) -> Config {
    let mut config = config();
    config.tuning.log_hold_bytes_max = bytes_max;
    config
}
