//! The log that a node retains beyond its snapshot: for a slow or absent peer, and for its own state machine.

use std::cell::Cell;

use openconsensus::engine::{Input, ValidConfig};
use openconsensus::wire::Body;
use openconsensus::{Config, MembershipChange, SnapshotPolicy, Standing, Tuning};
use openconsensus_internal_tests::engines::{Cluster, ELECTION_TIMEOUT_MS, Letter};

use super::{manual, with_commands, write};

/// The size of an entry with a command.
const ENTRY_BYTES: u64 = 56;

/// Limits the retained log to the size of 20 entries, and not by their number.
fn limit_held_log(cluster: &mut Cluster, id: u64) {
    let config = holding(Config { tuning: Tuning::default(), ..manual() }, 20 * ENTRY_BYTES);
    cluster.step(id, Input::Reconfigure { config: Box::new(config) });
}

/// Node 3 has missed 10 entries, which the snapshots of the others cover.
fn with_absent_member(cluster: fn(u64, Config) -> Cluster) -> Cluster {
    let config = Config { tuning: Tuning::default(), ..manual() };
    let mut cluster = cluster(3, config.clone());
    // An engine knows no free space, so only a limit lets it retain the log.
    let config = holding(config, 1 << 30);
    (1..=3).for_each(|id| cluster.step(id, Input::Reconfigure { config: Box::new(config.clone()) }));
    cluster.sends_advisories = true;
    cluster.elect(1);
    cluster.crash(3);
    cluster.run(20 * ELECTION_TIMEOUT_MS);
    write(&mut cluster, 10);
    cluster.run(ELECTION_TIMEOUT_MS);
    for id in [1, 2] {
        cluster.build_snapshot(id);
        assert!(10 <= held(&cluster, id), "node {id}");
    }
    cluster
}

fn held(cluster: &Cluster, id: u64) -> u64 {
    cluster.metrics(id).snapshot.index - cluster.metrics(id).purged.index
}

/// The engine knows no free space, so it retains only `log_keep_bytes` for an absent member.
#[test]
fn member_that_is_silent_for_a_second_after_its_snapshot_keeps_its_log() {
    let tuning = Tuning { log_keep_bytes: 0, ..Tuning::default() };
    let mut cluster = Cluster::with_config(3, Config { tuning, ..manual() });
    cluster.sends_advisories = true;
    cluster.elect(1);
    cluster.isolate(&[3]);
    write(&mut cluster, 10);
    cluster.run(10 * ELECTION_TIMEOUT_MS);
    cluster.build_snapshot(1);
    write(&mut cluster, 10);
    cluster.heal();
    let installed = cluster.metrics(1).snapshot;
    let has_entries = |letter: &Letter| {
        letter.to == 3 && matches!(letter.body(), Some(Body::Append { entries, .. }) if !entries.is_empty())
    };
    cluster.run_but(2 * ELECTION_TIMEOUT_MS, has_entries);
    assert_eq!(cluster.metrics(3).applied, installed);

    cluster.isolate(&[3]);
    cluster.run(1_000);
    cluster.build_snapshot(1);
    assert_eq!(held(&cluster, 1), 10);
    cluster.run(Tuning::default().write_stall_timeout_ms);
    assert_eq!(held(&cluster, 1), 0);
}

#[test]
fn each_voter_keeps_its_own_limit_for_an_absent_member() {
    let mut cluster = with_absent_member(Cluster::with_config);
    write(&mut cluster, 20);
    limit_held_log(&mut cluster, 2);
    cluster.build_snapshot(2);
    assert_eq!(held(&cluster, 2), 20);
    limit_held_log(&mut cluster, 1);
    cluster.build_snapshot(1);
    assert_eq!(held(&cluster, 1), 0, "node 3 needs a snapshot anyway");
    cluster.run(manual().heartbeat_interval_ms());
    assert_eq!(held(&cluster, 2), 0);
}

#[test]
fn lag_that_comes_and_goes_causes_at_most_one_report_per_heartbeat() {
    const INTERVALS: u64 = 10;
    let mut cluster = with_commands(3, Config { tuning: Tuning::default(), ..manual() }, 0, &[]);
    cluster.sends_advisories = true;
    let reports = Cell::new(0);
    let count = |letter: &Letter| {
        let is_report =
            letter.to == 2 && letter.body().is_some_and(|body| matches!(body, Body::NeededEntries { .. }));
        reports.set(reports.get() + u64::from(is_report));
        false
    };
    for command in 0..INTERVALS * manual().heartbeat_interval_ms() / 5 {
        cluster.slow_disk(3);
        cluster.write(1, command);
        cluster.run_but(5, count);
        cluster.speed_up(3);
        cluster.settle_but(count);
        // A read makes the leader check the lag again.
        cluster.read(1);
        cluster.settle_but(count);
    }
    assert!((2..=INTERVALS + 1).contains(&reports.get()), "{reports:?}");
}

#[test]
fn follower_releases_the_log_if_its_leader_reports_nothing() {
    for cluster in [Cluster::with_config, Cluster::of_hosts] {
        let mut cluster = with_absent_member(cluster);
        cluster.sends_advisories = false;
        cluster.run(40 * ELECTION_TIMEOUT_MS);
        assert!(10 <= held(&cluster, 1) && held(&cluster, 2) == 0);
    }
}

#[test]
fn follower_that_catches_up_at_once_keeps_its_unapplied_log_within_the_limit() {
    let tuning = Tuning { append_bytes_max: 1024, ..manual().tuning };
    let config = Config { uncommitted_bytes_max: 1024, command_bytes_max: 100, tuning, ..manual() };
    let mut cluster = with_commands(3, config.clone(), 0, &[]);
    let config = holding(config, 1024);
    cluster.step(3, Input::Reconfigure { config: Box::new(config) });
    cluster.node_mut(3).is_machine_slow = true;
    write(&mut cluster, 200);
    let metrics = cluster.metrics(3);
    assert!((metrics.last.index - metrics.applied.index) * ENTRY_BYTES < 2048, "{metrics:?}");
}

#[test]
fn log_held_for_a_slow_peer_is_limited_in_bytes_by_default() {
    let tuning = Tuning { log_keep_bytes: 0, snapshot_jitter_percent: 0, ..Tuning::default() };
    let config = Config {
        snapshot_policy: SnapshotPolicy::Fixed,
        snapshot_after_bytes: Some(10 * ENTRY_BYTES),
        tuning,
        ..manual()
    };
    let mut cluster = with_commands(3, config, 5, &[]);
    for command in 0..100 {
        cluster.write(1, command);
        cluster.settle_but(is_data_for_node_3);
    }
    assert_eq!(held(&cluster, 1), 40, "four snapshot intervals");
}

#[test]
fn slow_peer_gets_only_the_held_log_that_a_slow_state_machine_leaves() {
    let mut cluster = with_slow_member();
    cluster.node_mut(1).is_machine_slow = true;
    cluster.write_many(1, &[8; 15]);
    cluster.run_but(2 * ELECTION_TIMEOUT_MS, is_data_for_node_3);
    assert_eq!(held(&cluster, 1), 5);
}

/// Node 3 responds to heartbeats, but lacks 15 entries that the leader's snapshot covers.
fn with_slow_member() -> Cluster {
    let mut cluster = with_commands(3, manual(), 5, &[]);
    limit_held_log(&mut cluster, 1);
    cluster.write_many(1, &[7; 15]);
    cluster.settle_but(is_data_for_node_3);
    cluster.build_snapshot(1);
    assert_eq!(held(&cluster, 1), 15);
    cluster
}

fn is_data_for_node_3(letter: &Letter) -> bool {
    letter.to == 3 && (letter.is_append() || letter.is_snapshot())
}

#[test]
fn removed_node_needs_neither_held_log_nor_a_snapshot_to_learn_of_its_removal() {
    let mut cluster = with_slow_member();
    cluster.change(1, MembershipChange::Remove([3].into()));
    cluster.run_but(manual().heartbeat_interval_ms(), is_data_for_node_3);
    assert_eq!(held(&cluster, 1), 0);
    cluster.run_until(2 * ELECTION_TIMEOUT_MS, "node 3 to learn of its removal", |cluster| {
        cluster.metrics(3).standing == Standing::Removed
    });
    assert_eq!(cluster.metrics(3).counters.snapshots_installed, 0);
}

/// A voter does not campaign during an install. Without a query, it would learn nothing until the install
/// times out.
#[test]
fn voter_learns_of_its_removal_during_an_install() {
    let mut cluster = with_commands(3, manual(), 5, &[3]);
    cluster.build_snapshot(1);
    cluster.heal();
    cluster.node_mut(3).is_installing_slow = true;
    cluster.run_until(1000, "a snapshot to arrive", |cluster| cluster.node(3).installing.is_some());
    cluster.change(1, MembershipChange::Remove([3].into()));
    cluster.run_until(6 * ELECTION_TIMEOUT_MS, "node 3 to learn of its removal", |cluster| {
        cluster.metrics(3).standing == Standing::Removed
    });
    assert!(cluster.metrics(3).is_installing_snapshot);
    cluster.speed_up(3);
    cluster.run(10 * ELECTION_TIMEOUT_MS);
    let metrics = cluster.metrics(3);
    assert_eq!((metrics.standing, metrics.counters.elections_started), (Standing::Removed, 0));
}

#[test]
fn member_catches_up_after_its_removal_is_truncated() {
    let mut cluster = with_slow_member();
    cluster.isolate(&[1]);
    cluster.change(1, MembershipChange::Remove([3].into()));
    cluster.run(manual().heartbeat_interval_ms());
    assert_eq!(held(&cluster, 1), 0, "the removal takes effect before it commits");
    cluster.run_until(20 * ELECTION_TIMEOUT_MS, "node 2 to lead", |cluster| cluster.is_leader(2));
    cluster.heal();
    cluster.run_until(4 * ELECTION_TIMEOUT_MS, "node 3 to be a current voter", |cluster| {
        cluster.membership(1).is_voter(3) && cluster.commands(3).len() == 20
    });
}

#[test]
fn install_is_repeated_only_if_it_outlasts_the_held_log() {
    for (written, installs) in [(15, 1), (40, 2)] {
        let mut cluster = with_commands(3, manual(), 5, &[3]);
        cluster.build_snapshot(1);
        limit_held_log(&mut cluster, 1);
        cluster.heal();
        cluster.node_mut(3).is_installing_slow = true;
        cluster.run_until(1000, "a snapshot to arrive", |cluster| cluster.node(3).installing.is_some());
        write(&mut cluster, written);
        cluster.build_snapshot(1);
        assert_eq!(held(&cluster, 1), written.min(20));
        cluster.recover();
        assert_eq!(cluster.metrics(3).counters.snapshots_installed, installs);
        assert_eq!(cluster.metrics(1).counters.snapshots_unsent, 0, "no transfer is aborted");
        assert_eq!(held(&cluster, 1), 0);
    }
}

#[test]
fn follower_with_stuck_apply_accepts_entries_only_up_to_the_limit() {
    let mut cluster = with_commands(3, manual(), 5, &[]);
    limit_held_log(&mut cluster, 3);
    cluster.node_mut(3).is_machine_slow = true;
    let term = cluster.term(1);
    for _ in 0..60 {
        write(&mut cluster, 1);
        cluster.run(30);
    }
    let stuck = cluster.metrics(3);
    assert_eq!(stuck.last.index - stuck.applied.index, 21);
    assert_eq!(cluster.commands(1).len(), 65, "the others carry on");
    // It resumes by itself, also if nothing can commit without it.
    cluster.isolate(&[2]);
    write(&mut cluster, 1);
    cluster.speed_up(3);
    cluster.run_until(1000, "node 3 to catch up", |cluster| cluster.commands(3).len() == 66);
    assert_eq!((cluster.leader(), cluster.term(1)), (Some(1), term));
}

#[test]
fn brief_apply_backlog_pauses_no_follower() {
    let mut cluster = with_commands(3, manual(), 5, &[]);
    limit_held_log(&mut cluster, 3);
    cluster.node_mut(3).is_machine_slow = true;
    write(&mut cluster, 40);
    assert_eq!(cluster.metrics(3).last, cluster.metrics(1).last);
}

/// Purges for a lagging peer are batched, but a batch must not carry the log past its limit.
#[test]
fn log_held_for_a_peer_within_the_limit_does_not_exceed_it() {
    let config = Config { tuning: Tuning { log_hold_entries_max: 10, ..Tuning::default() }, ..manual() };
    let mut cluster = with_commands(3, config, 50, &[]);
    cluster.slow_disk(3);
    write(&mut cluster, 5);
    cluster.build_snapshot(1);
    assert_eq!(held(&cluster, 1), 5);
}

fn holding(mut config: Config, bytes_max: u64) -> ValidConfig {
    config.tuning.log_hold_bytes_max = Some(bytes_max);
    config.validate().unwrap()
}
