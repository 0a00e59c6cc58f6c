//! Snapshot policy beyond the paper: when snapshots are built, build and read failures, and log purging.

use std::cell::Cell;

use openconsensus::engine::{Input, Reply, SnapshotId, ValidConfig};
use openconsensus::wire::Body;
use openconsensus::{
    Config, Index, LogId, MembershipChange, PurgeError, SnapshotError, SnapshotPolicy, Tuning,
};
use openconsensus_internal_tests::engines::{Cluster, ELECTION_TIMEOUT_MS, Letter, What, nodes};

/// Builds snapshots only on request, and purges the whole log up to them.
fn manual() -> Config {
    Config {
        snapshot_after_entries: None,
        log_keep_entries: 0,
        tuning: Tuning { log_hold_entries_max: 0, ..Tuning::default() },
        ..Config::default()
    }
}

/// Voters led by node 1, with `count` commands applied on all but the `isolated` nodes.
fn with_commands(voters: u64, config: Config, count: u64, isolated: &[u64]) -> Cluster {
    let mut cluster = Cluster::with_config(voters, config);
    cluster.elect(1);
    cluster.isolate(isolated);
    write(&mut cluster, count);
    cluster
}

/// Writes `count` commands on node 1, settling after each.
fn write(cluster: &mut Cluster, count: u64) {
    for command in 0..count {
        cluster.write(1, command);
        cluster.settle();
    }
}

fn built(cluster: &Cluster, id: u64) -> u64 {
    cluster.metrics(id).counters.snapshots_built
}

/// All nodes apply the same entries at about the same time. Without jitter they would build their snapshots together
/// and slow the whole cluster.
#[test]
fn jitter_staggers_snapshots_without_delaying_them() {
    let config = Config {
        snapshot_policy: SnapshotPolicy::Fixed,
        snapshot_after_entries: Some(100),
        tuning: Tuning { snapshot_jitter_percent: 50, ..manual().tuning },
        ..manual()
    };
    let mut cluster = with_commands(5, config, 30, &[]);
    let mut snapshot_indexes: Vec<Vec<Index>> = vec![Vec::new(); 6];
    for _ in 0..300 {
        let before: Vec<_> = (1..=5).map(|id| cluster.metrics(id).snapshot.index).collect();
        write(&mut cluster, 1);
        for id in 1..=5 {
            let last = cluster.metrics(id).snapshot.index;
            if before[id as usize - 1] != last {
                snapshot_indexes[id as usize].push(last);
            }
        }
    }
    let mut firsts: Vec<_> = snapshot_indexes[1..].iter().map(|indexes| indexes[0]).collect();
    firsts.sort();
    firsts.dedup();
    assert!(3 <= firsts.len(), "the first snapshots of five nodes end at {firsts:?}");
    for indexes in &snapshot_indexes[1..] {
        for pair in indexes.windows(2) {
            assert!((50..=100).contains(&(pair[1] - pair[0])), "{snapshot_indexes:?}");
        }
        // The jitter is redrawn for each snapshot.
        let distances: std::collections::BTreeSet<_> =
            indexes.windows(2).map(|pair| pair[1] - pair[0]).collect();
        assert!(1 < distances.len(), "{snapshot_indexes:?}");
    }
}

/// The policy applies in every role.
#[test]
fn size_and_age_triggers_apply_to_followers_and_learners() {
    let limits = [
        Config {
            snapshot_policy: SnapshotPolicy::Fixed,
            snapshot_after_bytes: Some(56 * 10),
            tuning: Tuning { snapshot_jitter_percent: 0, ..manual().tuning },
            ..manual()
        },
        Config {
            tuning: Tuning { snapshot_after_ms: Some(500), snapshot_jitter_percent: 0, ..manual().tuning },
            ..manual()
        },
    ];
    for config in limits {
        let mut cluster = with_commands(2, config, 3, &[]);
        cluster.add_fresh(3);
        cluster.change(1, MembershipChange::AddLearners(nodes([3])));
        cluster.settle();
        let counts = |cluster: &Cluster| [1, 2, 3].map(|id| built(cluster, id));
        let before = counts(&cluster);
        write(&mut cluster, 12);
        cluster.run(1000);
        let after = counts(&cluster);
        assert!((0..3).all(|position| before[position] < after[position]), "{before:?}, {after:?}");
        // No snapshot is built without new entries.
        cluster.run(10_000);
        assert_eq!(counts(&cluster), after);
    }
}

/// Truncated entries do not count, nor do those whose sizes were lost in a restart.
#[test]
fn log_bytes_exclude_truncated_and_recovered_entries() {
    let config =
        Config { snapshot_policy: SnapshotPolicy::Fixed, snapshot_after_bytes: Some(56 * 20), ..manual() };
    let mut cluster = with_commands(3, config, 3, &[]);
    let before = cluster.metrics(3).log_bytes;
    assert_eq!(before, 48 + 3 * 56, "the first entry predates the start and is not counted");
    // Entries that only the old leader has are truncated later.
    cluster.isolate(&[1]);
    cluster.write_many(1, &[7; 15]);
    assert_eq!(cluster.metrics(1).log_bytes, before + 15 * 56);
    cluster.elect_until(2);
    cluster.heal();
    cluster.run(4 * ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.metrics(1).counters.truncations, 1);
    assert_eq!(cluster.metrics(1).log_bytes, before + 48);
    assert_eq!(cluster.metrics(1).log_bytes_since_snapshot, before + 48);
    cluster.crash(1);
    cluster.restart(1);
    assert_eq!(cluster.metrics(1).log_bytes, 0);
    assert_eq!(built(&cluster, 1), 0);
}

/// Otherwise a periodic request would make an idle node rewrite the same gigabytes each time.
#[test]
fn unchanged_state_reuses_snapshot() {
    let mut cluster = with_commands(3, manual(), 3, &[]);
    let ask = |cluster: &mut Cluster| {
        let request = cluster.build_snapshot(2);
        match cluster.reply(request) {
            Some(Reply::SnapshotBuilt(meta)) => meta.clone(),
            other => panic!("{other:?}"),
        }
    };
    let first = ask(&mut cluster);
    assert_eq!(ask(&mut cluster), first);
    assert_eq!(built(&cluster, 2), 1);
    write(&mut cluster, 1);
    assert_eq!(ask(&mut cluster).last.index, first.last.index + 1);
    assert_eq!(built(&cluster, 2), 2);
    // An installed snapshot is reused too.
    cluster.isolate(&[3]);
    write(&mut cluster, 1);
    cluster.build_snapshot(1);
    cluster.heal();
    cluster.run(4 * ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.metrics(3).counters.snapshots_installed, 1);
    let request = cluster.build_snapshot(3);
    assert!(matches!(cluster.reply(request), Some(Reply::SnapshotBuilt(_))));
    assert_eq!(built(&cluster, 3), 0);
}

/// Backoff keeps a disk that corrupts every snapshot from being rewritten continuously.
#[test]
fn corrupt_snapshots_are_rebuilt_with_backoff() {
    let mut cluster = with_commands(3, manual(), 3, &[3]);
    cluster.build_snapshot(1);
    cluster.heal();
    let before = built(&cluster, 1);
    cluster.node_mut(1).is_snapshot_damaged = true;
    cluster.node_mut(1).damages_snapshots = true;
    cluster.run(120_000);
    // Rebuilds happen immediately, then after 2, 4, 8, 16 and 32 seconds, then every 64.
    let metrics = cluster.metrics(1);
    let count = metrics.counters.snapshots_built - before;
    assert!((6..=8).contains(&count), "{count} snapshots were built in two minutes");
    let corrupt = metrics.counters.snapshots_damaged;
    assert!((count..=count + 1).contains(&corrupt), "{corrupt} of {count} were corrupt");
    assert_eq!(cluster.metrics(3).counters.snapshots_installed, 0);
    // The follower catches up once the disk works again.
    cluster.node_mut(1).damages_snapshots = false;
    cluster.run(80_000);
    assert_eq!(cluster.commands(3), [0, 1, 2]);
}

#[test]
fn failed_builds_and_installs_are_retried_with_backoff() {
    let config = Config {
        snapshot_policy: SnapshotPolicy::Fixed,
        snapshot_after_entries: Some(2),
        tuning: Tuning { snapshot_jitter_percent: 0, ..manual().tuning },
        ..manual()
    };
    let mut cluster = with_commands(1, config, 1, &[]);
    let before = built(&cluster, 1);
    cluster.node_mut(1).is_building_slow = true;
    write(&mut cluster, 5);
    for _ in 0..12_000 {
        if !cluster.node(1).to_build.is_empty() {
            cluster.fail_building(1);
        }
        cluster.run(10);
    }
    let failed = cluster.metrics(1).counters.snapshots_failed;
    assert!((6..=8).contains(&failed), "{failed} builds failed in two minutes");
    assert_eq!(built(&cluster, 1), before);
    assert_eq!(cluster.commands(1).len(), 6, "the node keeps applying commands");

    let mut cluster = with_commands(3, manual(), 3, &[3]);
    cluster.build_snapshot(1);
    cluster.heal();
    cluster.node_mut(3).is_installing_slow = true;
    for _ in 0..6000 {
        if cluster.node(3).installing.is_some() {
            cluster.fail_installing(3);
        }
        cluster.run(10);
    }
    let (rejected, unsent) =
        (cluster.metrics(3).counters.snapshots_refused, cluster.metrics(1).counters.snapshots_unsent);
    assert!((24..=32).contains(&rejected), "{rejected} snapshots were rejected in a minute");
    assert_eq!(rejected, unsent);
    cluster.node_mut(3).is_installing_slow = false;
    cluster.run(12_000);
    assert_eq!(cluster.commands(3), [0, 1, 2]);
    assert_eq!(cluster.metrics(1).counters.snapshots_sent, 1);
}

#[test]
fn transfer_counts_once_if_an_acknowledgement_overtakes_its_response() {
    let mut cluster = with_commands(3, manual(), 0, &[]);
    cluster.write(1, 7);
    let delayed = cluster.intercept(|letter| letter.to == 3 && letter.is_append()).remove(0);
    cluster.isolate(&[3]);
    write(&mut cluster, 2);
    cluster.build_snapshot(1);
    cluster.heal();
    let mut responses = Vec::new();
    for _ in 0..10 {
        cluster.time_out(1);
        while let Some(letter) = cluster.take_oldest() {
            match letter.what {
                What::SnapshotAnswer { .. } => responses.push(letter),
                What::Message(_) | What::Snapshot { .. } => cluster.deliver(letter),
            }
        }
    }
    assert_eq!((responses.len(), cluster.commands(3).len()), (1, 3));
    cluster.deliver(delayed);
    cluster.settle();
    assert_eq!(cluster.metrics(1).counters.snapshots_sent, 1);
    cluster.deliver(responses.remove(0));
    assert_eq!(cluster.metrics(1).counters.snapshots_sent, 1);
}

/// A corruption report for an older snapshot does not apply to the current one.
#[test]
fn corruption_of_replaced_snapshot_is_ignored() {
    let mut cluster = with_commands(3, manual(), 3, &[3]);
    cluster.build_snapshot(1);
    let old = cluster.metrics(1).snapshot;
    cluster.heal();
    cluster.node_mut(3).is_installing_slow = true;
    cluster.run_until(1000, "a snapshot to arrive", |cluster| cluster.node(3).installing.is_some());
    let id = cluster.node(3).arrivals.values().next().unwrap().id;
    write(&mut cluster, 1);
    cluster.build_snapshot(1);
    let count = built(&cluster, 1);
    cluster.step(1, Input::SnapshotUnreadable { id, last: Some(old) });
    assert_eq!((built(&cluster, 1), cluster.metrics(1).counters.snapshots_damaged), (count, 0));
}

// ---- purging ----

fn purge(cluster: &mut Cluster, id: u64, upto: Index) -> Result<LogId, PurgeError> {
    let request = cluster.purge_log(id, upto);
    match cluster.reply(request) {
        Some(Reply::LogPurged { upto }) => Ok(*upto),
        Some(Reply::PurgeFailed(error)) => Err(error.clone()),
        other => panic!("{other:?}"),
    }
}

#[test]
fn purge_replies_once_durable() {
    let mut cluster = with_commands(
        3,
        Config {
            log_keep_entries: 100,
            tuning: Tuning { log_hold_entries_max: 100, ..manual().tuning },
            ..manual()
        },
        5,
        &[],
    );
    cluster.build_snapshot(2);
    cluster.slow_disk(2);
    let request = cluster.purge_log(2, 4);
    assert!(cluster.reply(request).is_none());
    assert_eq!(cluster.node(2).disk.purged, LogId::ZERO);
    cluster.complete_write(2);
    assert!(matches!(cluster.reply(request), Some(Reply::LogPurged { upto }) if upto.index == 4));
    assert_eq!(cluster.node(2).disk.purged.index, 4);
    // A crash before the write completes sends no reply and loses nothing.
    let request = cluster.purge_log(2, 5);
    cluster.crash(2);
    assert!(cluster.reply(request).is_none());
    cluster.node_mut(2).is_disk_slow = false;
    cluster.restart(2);
    assert_eq!(cluster.metrics(2).purged.index, 4);
    assert_eq!(purge(&mut cluster, 2, 5).map(|upto| upto.index), Ok(5));
}

/// A purge beyond the snapshot would leave a gap.
#[test]
fn purge_is_rejected_beyond_snapshot_or_during_install() {
    let mut cluster = with_commands(3, manual(), 5, &[3]);
    let none = Err(PurgeError::NotInSnapshot { upto: 1, snapshot: LogId::ZERO });
    assert_eq!(purge(&mut cluster, 1, 1), none);
    cluster.build_snapshot(1);
    let snapshot = cluster.metrics(1).snapshot;
    write(&mut cluster, 2);
    for upto in [snapshot.index + 1, Index::MAX] {
        assert_eq!(purge(&mut cluster, 1, upto), Err(PurgeError::NotInSnapshot { upto, snapshot }));
    }
    assert_eq!(purge(&mut cluster, 1, snapshot.index), Ok(snapshot));
    cluster.heal();
    cluster.node_mut(3).is_installing_slow = true;
    cluster.run_until(1000, "a snapshot to arrive", |cluster| cluster.node(3).installing.is_some());
    assert_eq!(purge(&mut cluster, 3, 1), Err(PurgeError::Installing));
    let request = cluster.build_snapshot(3);
    assert!(matches!(cluster.reply(request), Some(Reply::SnapshotFailed(SnapshotError::Installing))));
}

/// Neither manual nor automatic purges may rely on a corrupt snapshot. With an in-memory state machine, a crash before
/// the next snapshot would lose both state and log.
#[test]
fn corrupt_snapshot_blocks_purging() {
    let tuning = Tuning { log_hold_entries_max: 15, ..Tuning::default() };
    let config = Config { log_keep_entries: 10, tuning, ..manual() };
    let mut cluster = with_commands(3, config, 20, &[]);
    cluster.isolate(&[3]);
    write(&mut cluster, 20);
    cluster.build_snapshot(1);
    // The log is retained for node 3, which is still active.
    let held = cluster.metrics(1).purged;
    cluster.node_mut(1).is_building_slow = true;
    let last = cluster.metrics(1).snapshot;
    cluster.step(1, Input::SnapshotUnreadable { id: SnapshotId(0), last: Some(last) });
    // Node 3 becomes inactive, and lacks more than the limit, which ends the retention.
    cluster.run(4 * ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.metrics(1).purged, held);
    let rejected = PurgeError::NotInSnapshot { upto: last.index, snapshot: LogId::ZERO };
    assert_eq!(purge(&mut cluster, 1, last.index), Err(rejected));
    assert_eq!(cluster.metrics(1).snapshot, LogId::ZERO, "a corrupt snapshot counts as none");
    // The next snapshot is intact.
    cluster.node_mut(1).is_building_slow = false;
    cluster.build_snapshot(1);
    cluster.run(ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.metrics(1).snapshot, last);
    assert_eq!(cluster.metrics(1).purged.index, last.index - 10);
}

/// The stricter limit applies, but neither purges entries that an active peer needs.
#[test]
fn retained_log_respects_entry_and_byte_limits() {
    for (entries, bytes, kept) in
        [(10, u64::MAX, 10), (1000, 56 * 10, 10), (10, 56 * 5 + 55, 5), (0, 0, 0), (5, 0, 0)]
    {
        let config = Config {
            log_keep_entries: entries,
            tuning: Tuning { log_keep_bytes: bytes, log_hold_entries_max: 1000, ..manual().tuning },
            ..manual()
        };
        let mut cluster = with_commands(3, config, 40, &[]);
        for id in 1..=3 {
            cluster.build_snapshot(id);
            let metrics = cluster.metrics(id);
            assert_eq!(
                metrics.snapshot.index - metrics.purged.index,
                kept,
                "{entries} entries, {bytes} bytes"
            );
        }
    }
    let config = Config {
        log_keep_entries: 1000,
        tuning: Tuning { log_keep_bytes: 0, log_hold_entries_max: 1000, ..manual().tuning },
        ..manual()
    };
    let mut cluster = with_commands(3, config, 5, &[]);
    // Node 3 responds to heartbeats but receives no appends.
    for command in 0..20 {
        cluster.write(1, command);
        cluster.settle_but(|msg| msg.to == 3 && Letter::is_append(msg));
    }
    cluster.build_snapshot(1);
    let matched = cluster.metrics(1).peers[&3].matched;
    assert!(cluster.metrics(1).purged.index <= matched, "{matched}");
}

/// The size of an entry with a command.
const ENTRY_BYTES: u64 = 56;

/// Limits the held log to the size of 20 entries, and not by their number.
fn limit_held_log(cluster: &mut Cluster, id: u64) {
    let config = holding(Config { tuning: Tuning::default(), ..manual() }, 20 * ENTRY_BYTES);
    cluster.step(id, Input::Reconfigure { config: Box::new(config) });
}

/// Node 3 has missed 10 entries, which the snapshots of the others cover.
fn with_absent_member(cluster: fn(u64, Config) -> Cluster) -> Cluster {
    let config = Config { tuning: Tuning::default(), ..manual() };
    let mut cluster = cluster(3, config.clone());
    // An engine knows no free space, so only a limit lets it hold the log.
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

/// The engine knows no free space, so it holds only `log_keep_bytes` for an absent member.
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
fn new_leader_ends_a_transfer_that_its_predecessor_has_left_unfinished() {
    let mut cluster = with_commands(3, manual(), 10, &[3]);
    cluster.build_snapshot(1);
    cluster.node_mut(3).is_machine_slow = true;
    cluster.heal();
    cluster.run_until(1000, "an install", |cluster| cluster.metrics(3).is_installing_snapshot);
    cluster.crash(1);
    cluster.run_until(5000, "the log of node 2", |cluster| cluster.committed(3) > 12);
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

fn held_entries(cluster: &Cluster) -> u64 {
    let metrics = cluster.metrics(1);
    metrics.snapshot.index - metrics.purged.index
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
        cluster.settle_but(|msg| msg.to == 3 && (msg.is_append() || msg.is_snapshot()));
    }
    assert_eq!(held_entries(&cluster), 40, "four snapshot intervals");
}

#[test]
fn slow_peer_gets_only_the_held_log_that_a_slow_state_machine_leaves() {
    let mut cluster = with_commands(3, manual(), 5, &[]);
    limit_held_log(&mut cluster, 1);
    let is_lost = |msg: &Letter| msg.to == 3 && (msg.is_append() || msg.is_snapshot());
    cluster.write_many(1, &[7; 15]);
    cluster.settle_but(is_lost);
    cluster.build_snapshot(1);
    assert_eq!(held_entries(&cluster), 15);
    cluster.node_mut(1).is_machine_slow = true;
    cluster.write_many(1, &[8; 15]);
    cluster.run_but(2 * ELECTION_TIMEOUT_MS, is_lost);
    assert_eq!(held_entries(&cluster), 5);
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
        assert_eq!(held_entries(&cluster), written.min(20));
        cluster.recover();
        assert_eq!(cluster.metrics(3).counters.snapshots_installed, installs);
        assert_eq!(cluster.metrics(1).counters.snapshots_unsent, 0, "no transfer is aborted");
        assert_eq!(held_entries(&cluster), 0);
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
    let metrics = cluster.metrics(1);
    assert_eq!(metrics.snapshot.index - metrics.purged.index, 5);
}

fn holding(mut config: Config, bytes_max: u64) -> ValidConfig {
    config.tuning.log_hold_bytes_max = Some(bytes_max);
    config.validate().unwrap()
}
