//! Snapshot policy beyond the paper: when snapshots are built, build and read failures, and log purging.

mod held_log;

use std::assert_matches;

use openconsensus::engine::{Input, Reply, SnapshotId};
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

/// All nodes apply the same entries at about the same time. Without jitter they would build their snapshots
/// together and slow the whole cluster.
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
        for [before, after] in indexes.array_windows() {
            assert!((50..=100).contains(&(after - before)), "{snapshot_indexes:?}");
        }
        // The jitter is redrawn for each snapshot.
        let distances: std::collections::BTreeSet<_> =
            indexes.array_windows().map(|[before, after]| after - before).collect();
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
    assert_matches!(cluster.reply(request), Some(Reply::SnapshotBuilt(_)));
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
    assert_matches!(cluster.reply(request), Some(Reply::LogPurged { upto }) if upto.index == 4);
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
    assert_matches!(cluster.reply(request), Some(Reply::SnapshotFailed(SnapshotError::Installing)));
}

/// Neither manual nor automatic purges may rely on a corrupt snapshot. With an in-memory state machine, a
/// crash before the next snapshot would lose both state and log.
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
