//! A member that was absent gets the log instead of a snapshot, whoever leads when it returns.

use std::time::Duration;

use openconsensus::{Config, FreeSpace, SnapshotPolicy, Tuning};

use super::{EXPIRY_MS, MB, Nodes};
use crate::run_for_ms;

/// A state that is stored once, and one with snapshot files of 900 MB.
const KINDS: [Option<u64>; 2] = [None, Some(900 * MB)];
/// The most that a healthy node has before its snapshot, in MB.
const KEPT: u64 = 135;
const ENTRY_MB: u64 = 20;

/// The defaults, except that few commands make a large log.
fn config() -> Config {
    Config { command_bytes_max: ENTRY_MB * MB, ..Config::default() }
}

impl Nodes {
    fn latest_leader(&self) -> u64 {
        let metrics = self.nodes.iter().map(|node| node.raft.metrics().latest());
        metrics.filter_map(|it| Some((it.term, it.leader?))).max().unwrap().1
    }

    /// Writes 500 MB per second. Returns the peak size of any log, in MB.
    async fn load(&self, megabytes: u64) -> u64 {
        let mut peak = 0;
        for _ in 0..megabytes / ENTRY_MB {
            self.raft(self.latest_leader()).write(ENTRY_MB * MB).await.unwrap();
            run_for_ms(40).await;
            peak = self.nodes.iter().map(|node| node.raft.metrics().latest().log_bytes).fold(peak, u64::max);
        }
        peak / MB
    }

    /// The size of the log before the snapshot, in MB.
    fn retained(&self, id: u64) -> u64 {
        self.raft(id).metrics().latest().snapshot.index.saturating_sub(self.purged(id)) * ENTRY_MB
    }

    async fn check_caught_up_by_log(&self) {
        run_for_ms(1000).await;
        assert_eq!(self.network.traffic().snapshots_started, 0);
        assert!(self.has_caught_up(2) && self.has_caught_up(3));
        for id in 1..=3 {
            assert!(self.retained(id) <= KEPT, "node {id}: {}", self.retained(id));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn rolling_restart_under_load_sends_no_snapshot() {
    for kind in KINDS {
        // Without a pause, the next node stops before the previous one has caught up.
        for (order, pause_ms) in [([3, 2, 1], 1000), ([3, 1, 2], 0)] {
            let mut nodes = Nodes::of_kind(config(), kind).await;
            nodes.load(500).await;
            for id in order {
                nodes.stop(id).await;
                run_for_ms(1000).await;
                nodes.load(800).await;
                nodes.restart(id).await;
                if 0 < pause_ms {
                    run_for_ms(pause_ms).await;
                }
            }
            nodes.check_caught_up_by_log().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn follower_that_has_restarted_still_has_the_log_for_an_absent_member() {
    for kind in KINDS {
        let mut nodes = Nodes::of_kind(config(), kind).await;
        nodes.stop(3).await;
        nodes.load(800).await;
        nodes.restart(2).await;
        run_for_ms(EXPIRY_MS).await;
        nodes.stop(1).await;
        run_for_ms(EXPIRY_MS).await;
        nodes.restart(3).await;
        run_for_ms(2000).await;
        assert_eq!(nodes.latest_leader(), 2);
        nodes.restart(1).await;
        nodes.check_caught_up_by_log().await;
    }
}

#[tokio::test(start_paused = true)]
async fn log_for_a_dead_member_is_released_at_the_size_of_the_state_or_at_a_limit() {
    // Each peak includes the entries after the snapshot.
    for (kind, log_hold_entries_max, peak_max) in
        [(Some(300 * MB), 1_000_000, 620), (None, 1_000_000, 1380), (None, 15, 600)]
    {
        let tuning = Tuning { log_hold_entries_max, ..Tuning::default() };
        let nodes = Nodes::of_kind(Config { log_keep_entries: 10, tuning, ..config() }, kind).await;
        nodes.stop(3).await;
        run_for_ms(1000).await;
        let peak = nodes.load(2000).await;
        assert!(peak <= peak_max, "{peak} MB with {kind:?}");
        assert!(nodes.retained(1) <= KEPT && nodes.retained(2) <= KEPT);
    }
}

#[tokio::test(start_paused = true)]
async fn brief_absence_costs_no_snapshot_without_a_gauge() {
    for kind in KINDS {
        let config = Config { log_keep_entries: 0, ..config() };
        let mut nodes = Nodes::with_free_space(config, kind, None).await;
        nodes.stop(3).await;
        run_for_ms(1000).await;
        nodes.load(100).await;
        for id in [1, 2] {
            nodes.raft(id).snapshot().await.unwrap();
        }
        nodes.restart(3).await;
        nodes.check_caught_up_by_log().await;
    }
}

#[tokio::test(start_paused = true)]
async fn log_without_a_gauge_holds_at_most_the_retained_size_for_an_absent_member() {
    for (kind, interval) in KINDS.into_iter().zip([269, 900]) {
        let nodes = Nodes::with_free_space(config(), kind, None).await;
        nodes.stop(3).await;
        run_for_ms(1000).await;
        let peak = nodes.load(2000).await;
        assert!(peak <= (2 * KEPT + interval) * 11 / 10, "{peak} MB with {kind:?}");
        assert!(nodes.retained(1) <= KEPT && nodes.retained(2) <= KEPT);
    }
}

#[tokio::test(start_paused = true)]
async fn changes_of_leader_renew_no_allowance_of_a_dead_member() {
    let nodes = Nodes::with_free_space(config(), None, Some(FreeSpace::new(100_000 * MB))).await;
    nodes.stop(3).await;
    for round in 0..8 {
        let peak = nodes.load(500).await;
        assert!(peak <= if round < 4 { 1380 } else { 450 }, "{peak} MB in round {round}");
        nodes.raft(nodes.latest_leader()).transfer_leadership(None).await.unwrap();
        run_for_ms(1000).await;
    }
}

#[tokio::test(start_paused = true)]
async fn next_leader_holds_the_log_for_a_member_that_has_just_stopped() {
    for gap_ms in [1, 1000, 10_000] {
        let mut nodes = Nodes::new(config()).await;
        nodes.stop(3).await;
        nodes.write(3, 100).await;
        run_for_ms(gap_ms).await;
        nodes.raft(1).transfer_leadership(Some(2)).await.unwrap();
        nodes.load(800).await;
        nodes.restart(3).await;
        nodes.check_caught_up_by_log().await;
    }
}

/// A peer that responds would get these entries, because they are smaller than the snapshot.
#[tokio::test(start_paused = true)]
async fn limit_of_entries_applies_to_an_absent_member_whatever_their_size() {
    let tuning = Tuning { log_hold_entries_max: 15, ..Tuning::default() };
    let nodes = Nodes::new(Config {
        snapshot_policy: SnapshotPolicy::Fixed,
        snapshot_after_entries: Some(5),
        log_keep_entries: 0,
        tuning,
        ..config()
    })
    .await;
    nodes.raft(1).snapshot().await.unwrap();
    nodes.stop(3).await;
    run_for_ms(1000).await;
    nodes.write(12, 100).await;
    assert!(0 < nodes.retained(1));
    nodes.write(12, 100).await;
    assert_eq!([1, 2].map(|id| nodes.retained(id)), [0, 0]);
}

#[tokio::test(start_paused = true)]
async fn healthy_cluster_holds_no_log() {
    for (kind, interval) in KINDS.into_iter().zip([269, 900]) {
        for fsync_ms in [0, 30] {
            let nodes = Nodes::of_kind(config(), kind).await;
            nodes.node(3).log_faults.slow_down(Duration::from_millis(fsync_ms));
            let peak = nodes.load(2400).await;
            assert!(peak <= (KEPT + interval) * 11 / 10, "{peak} MB with {kind:?}, {fsync_ms} ms");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn change_of_leader_during_an_install_repeats_no_snapshot() {
    let mut nodes = Nodes::with_lagging_node(config()).await;
    nodes.disk(3).install_ms = 6000;
    nodes.restart(3).await;
    run_for_ms(1000).await;
    nodes.load(600).await;
    nodes.stop(1).await;
    run_for_ms(1000).await;
    nodes.restart(1).await;
    run_for_ms(10_000).await;
    assert!(nodes.has_caught_up(3));
    assert_eq!((nodes.network.traffic().snapshots_started, nodes.disk(2).builds), (1, 0));
}
