//! Optional features for drivers: lent buffers, delayed commit notifications and restored log sizes.

use std::time::Duration;

use openconsensus::engine::{Effects, Engine, Input};
use openconsensus::{Config, MembershipChange, SnapshotPolicy};
use openconsensus_internal_tests::engines::{Cluster, Test};

fn engine(cluster: &mut Cluster, id: u64) -> &mut Engine<Test> {
    cluster.node_mut(id).engine.as_mut().unwrap()
}

fn with_delayed_commits() -> Cluster {
    let config = Config { lease_clock_drift_ppm_max: Some(1000), ..Config::default() };
    let mut cluster = Cluster::with_config(3, config);
    engine(&mut cluster, 1).delay_commits(Duration::from_millis(5));
    cluster.elect(1);
    assert_eq!(cluster.committed(2), cluster.committed(1), "the first commit of a term is not delayed");
    cluster
}

#[test]
fn engine_returns_lent_buffers() {
    let mut cluster = with_delayed_commits();
    let (now, request) = (cluster.now, cluster.request());
    let leader = engine(&mut cluster, 1);
    let mut effects =
        Effects { messages: Vec::with_capacity(99), replies: Vec::with_capacity(99), ..Effects::default() };
    // The buffers are not drained between the rounds.
    for round in 1..=2 {
        leader.lend_buffers(&mut effects);
        leader.step(now, Input::Write { request, commands: vec![7].into() });
        leader.collect_effects(now, &mut effects);
        assert!(effects.write.take().is_some() && !leader.has_effects());
        assert_eq!((effects.messages.len(), effects.replies.len()), (2 * round, round));
        assert_eq!((effects.messages.capacity(), effects.replies.capacity()), (99, 99));
    }
}

#[test]
fn commit_piggybacks_on_next_append_until_deadline() {
    let mut cluster = with_delayed_commits();
    let commits = |cluster: &Cluster| cluster.metrics(1).counters.sent.commits;
    let before = commits(&cluster);
    for command in 0..4 {
        cluster.write(1, command);
        cluster.run(4);
    }
    assert_eq!((commits(&cluster), cluster.commands(2).len()), (before, 3));
    cluster.run(1);
    assert_eq!((commits(&cluster), cluster.commands(2).len()), (before + 2, 4));
}

#[test]
fn commit_is_not_delayed_for_follower_with_waiting_client() {
    let mut cluster = with_delayed_commits();
    cluster.write(2, 7);
    cluster.settle();
    assert_eq!((cluster.commands(2), cluster.commands(3)), (vec![7], vec![]));
    cluster.read_by_lease(3);
    cluster.settle();
    assert_eq!(cluster.commands(3), [7]);
    cluster.change(2, MembershipChange::Demote([3].into()));
    cluster.settle();
    assert_eq!(cluster.committed(2), cluster.metrics(1).last.index);
}

#[test]
fn recovered_entries_count_towards_the_next_snapshot() {
    let mut cluster = Cluster::with_config(
        1,
        Config {
            snapshot_policy: SnapshotPolicy::Fixed,
            snapshot_after_bytes: Some(10_000),
            ..Config::default()
        },
    );
    cluster.elect(1);
    for restarts in 0..2 {
        assert_eq!(cluster.metrics(1).snapshot.index, 0, "after {restarts} restarts");
        let goal = cluster.metrics(1).log_bytes + 6_000;
        while cluster.metrics(1).log_bytes < goal {
            cluster.write(1, 7);
        }
        let before = cluster.metrics(1);
        cluster.crash(1);
        cluster.restart(1);
        let invalid = [(0, 1), (u64::MAX, 1)];
        engine(&mut cluster, 1).restore_log_sizes(&[
            invalid[0],
            (before.last.index, before.log_bytes),
            invalid[1],
        ]);
        assert_eq!(cluster.metrics(1).log_bytes, before.log_bytes);
        cluster.elect(1);
    }
    assert_ne!(cluster.metrics(1).snapshot.index, 0);
}
