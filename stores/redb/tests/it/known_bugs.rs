//! Regression tests for bugs of other Raft stores. Each describes the bug, and what prevents it here.

use std::assert_matches;
use std::path::Path;

use fastrand::Rng;
use futures::executor::block_on;
use openconsensus::{
    Entries, Entry, HardState, LogId, Payload, PostcardCodec, RaftLogStorage, RaftStateMachine,
};
use openconsensus_memstore::kv::Kv;
use openconsensus_redb::kv::{KvApplication, KvReader};
use openconsensus_redb::{Identity, OpenError, Options, RedbLog, RedbStateMachine};

use crate::disk::Disk;
use crate::helpers::{
    append, apply, batch_after, entries, identity, numbered, open as open_stores, open_log, open_state,
    pairs, put, read, read_all,
};

fn open(disk: &Disk) -> RedbLog<Kv> {
    RedbLog::open_on_with_codec("disk", disk.clone(), &identity(), PostcardCodec, &Options::default())
        .unwrap()
}

/// For each crash point: the disk without its unsynced writes, and two disks with random subsets of them.
fn crashes(disk: &Disk) -> Vec<(usize, Disk)> {
    let mut random = Rng::with_seed(1);
    let points = disk.take_crash_points();
    assert!(2 < points.len(), "too few fsyncs were recorded");
    let each = |point: crate::disk::CrashPoint| {
        let torn: Vec<Disk> = (0..2).map(|_| point.torn(&mut random)).collect();
        std::iter::once(point.strict()).chain(torn).map(move |disk| (point.mark, disk)).collect::<Vec<_>>()
    };
    points.into_iter().flat_map(each).collect()
}

/// The terms of all entries.
fn terms(log: &RedbLog<Kv>) -> Vec<u64> {
    read_all(log).iter().map(|entry| entry.log_id.term).collect()
}

fn files(dir: &Path) -> Vec<(String, Vec<u8>)> {
    let mut found: Vec<_> = std::fs::read_dir(dir)
        .unwrap()
        .map(|file| file.unwrap())
        .filter(|file| file.path().is_file())
        .map(|file| (file.file_name().into_string().unwrap(), std::fs::read(file.path()).unwrap()))
        .collect();
    found.sort();
    found
}

// ---- the log ----

/// etcd-io/etcd#5230, #4903, #11488, #14093 and #4012, rabbitmq/ra#589, ROCm/spur#635.
///
/// A crash during a write left half a record, zeros after a length, or a later page without an earlier one.
/// The node then failed to start, although no acknowledged data was lost. Here an append is one atomic
/// transaction, so the log always opens.
#[test]
fn log_opens_after_a_torn_append() {
    let large = |index| {
        Entry::new(
            LogId::new(1, index),
            Payload::Command(put(format!("key {index}"), vec![index as u8; 20_000])),
        )
    };
    let disk = Disk::default();
    let mut log = open(&disk);
    disk.record();
    for index in 1..=6 {
        disk.mark(index as usize);
        append(&mut log, vec![large(index)].into());
    }
    for (mark, crashed) in crashes(&disk) {
        let mut log = open(&crashed);
        let last = log.opened_state().last.index;
        assert!(mark as u64 <= last + 1, "{last} entries are left of {mark}");
        let expected: Entries<Kv> = (1..=last).map(large).collect::<Vec<_>>().into();
        assert_eq!(read_all(&log), expected);
        append(&mut log, vec![large(last + 1)].into());
    }
}

/// baidu/braft#119, sofastack/sofa-jraft#1188, rabbitmq/ra#557 and #558, nats-io/nats-server#3870 and #3911,
/// canonical/raft#450.
///
/// A suffix was truncated front to back, so a crash left a gap followed by stale entries. Or the truncation
/// was only in memory, and the stale entries reappeared after the new ones. Here a truncation is one
/// transaction, and opening checks that the log has no gap and no decreasing term.
#[test]
fn truncated_entries_do_not_reappear() {
    let disk = Disk::default();
    let mut log = open(&disk);
    append(&mut log, entries(1, 1..10));
    disk.record();
    let mut allowed = vec![vec![1; 9]];
    for (term, from) in [(2, 4), (3, 3), (4, 8)] {
        disk.mark(allowed.len());
        let kept = allowed.last().unwrap()[..from - 1].to_vec();
        block_on(log.truncate(from as u64)).unwrap();
        allowed.push(kept.clone());
        disk.mark(allowed.len());
        let first = kept.len() as u64 + 1;
        append(&mut log, entries(term, first..first + 6));
        allowed.push([kept, vec![term; 6]].concat());
    }
    for (mark, crashed) in crashes(&disk) {
        let log = open(&crashed);
        let found = terms(&log);
        let candidates = &allowed[mark.saturating_sub(1)..=mark.min(allowed.len() - 1)];
        assert!(candidates.contains(&found), "after step {mark}: {found:?} is none of {candidates:?}");
        assert_eq!(log.opened_state().last.index, found.len() as u64);
    }
}

/// canonical/raft#373, #450 and #478.
///
/// After a snapshot at index 100 was installed and the log purged, a crash left a segment that did not record
/// its first index. Its entries 60 to 70 were read as 101 to 111. Here each record's checksum covers its
/// index and term, and purged rows are never read.
#[test]
fn purged_entries_are_not_mistaken_for_later_ones() {
    let disk = Disk::default();
    let mut log = open(&disk);
    // Enough entries that the sweep takes several transactions.
    append(&mut log, entries(1, 1..10_000));
    disk.record();
    let snapshot = LogId::new(2, 20_000);
    block_on(log.purge(snapshot)).unwrap();
    append(&mut log, entries(3, 20_001..20_004));
    for (_, crashed) in crashes(&disk) {
        let mut log = open(&crashed);
        let state = log.opened_state().clone();
        match state.purged {
            LogId::ZERO => assert_eq!(read_all(&log).range(), 1..10_000),
            purged => {
                assert_eq!(purged, snapshot);
                assert!(terms(&log).iter().all(|term| *term == 3), "{:?}", terms(&log));
                assert_eq!(read(&mut log.reader(), 60..71).len(), 0, "purged entries must not be readable");
                append(&mut log, entries(4, state.last.index + 1..state.last.index + 3));
            }
        }
    }
}

/// sofastack/sofa-jraft#1156 and #1128, databendlabs/openraft (fixes cc8af8cd and b390356f).
///
/// A purge deleted all segments, and with them the term of the snapshot's last entry, so the next append
/// referred to "50002 of term 0". Or a purge of only the first entry was stored as "not purged". Here the
/// purge transaction stores the index and term of the last purged entry.
#[test]
fn term_of_the_last_purged_entry_is_stored() {
    for (upto, last) in
        [(LogId::ZERO, 3), (LogId::new(7, 1), 3), (LogId::new(7, 3), 3), (LogId::new(8, 50_002), 0)]
    {
        let dir = tempfile::tempdir().unwrap();
        let mut log = open_log(dir.path());
        append(&mut log, entries(7, 1..4));
        block_on(log.purge(upto)).unwrap();
        drop(log);
        let mut log = open_log(dir.path());
        let expected = if last == 0 { upto } else { LogId::new(7, last) };
        assert_eq!((log.opened_state().purged, log.opened_state().last), (upto, expected));
        assert_eq!(read(&mut log.reader(), 1..2).len(), usize::from(upto == LogId::ZERO));
        append(&mut log, entries(9, expected.index + 1..expected.index + 2));
    }
}

// ---- the hard state ----

/// ClickHouse/ClickHouse#111454, seaweedfs/raft#9, baidu/braft#254, ROCm/spur#635.
///
/// The file with term and vote was truncated before it was rewritten, or renamed without a directory fsync.
/// After a crash the node had no vote or an old one, and voted twice. Here a crash leaves the old or the new
/// vote, and always the new one once the call has returned.
#[test]
fn crash_leaves_the_old_or_the_new_vote() {
    let vote =
        |term: u64| HardState { term, voted_for: Some(term % 3 + 1), commit: 0, ..HardState::default() };
    let disk = Disk::default();
    let mut log = open(&disk);
    disk.record();
    for term in 1..=5 {
        disk.mark(term as usize);
        block_on(log.save_hard_state(vote(term))).unwrap();
        assert_eq!(open(&disk.crash_point().strict()).opened_state().hard_state, vote(term));
    }
    for (mark, crashed) in crashes(&disk) {
        let term = mark as u64;
        let found = open(&crashed).opened_state().hard_state;
        let before = if term < 2 { HardState::default() } else { vote(term - 1) };
        assert!(found == before || found == vote(term), "in the write of term {term}: {found:?}");
    }
}

/// ClickHouse/ClickHouse#111454, ROCm/spur#635.
///
/// An empty or missing file was treated as a new node, with term 0 and no vote, although the log or state had
/// entries. Here that is corruption, and the node does not start.
#[test]
fn emptied_store_is_not_treated_as_new() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("log.redb");
    let both = || open_stores::<Kv, _>(dir.path(), &identity(), KvApplication);
    let (mut log, mut state) = both().unwrap();
    block_on(log.save_hard_state(HardState {
        term: 4,
        voted_for: Some(2),
        commit: 0,
        ..HardState::default()
    }))
    .unwrap();
    append(&mut log, entries(1, 1..4));
    apply(&mut state, numbered(0..3));
    drop((log, state));
    let original = std::fs::read(&path).unwrap();
    // Empty, truncated, zeroed, and finally missing.
    for left in [vec![], original[..original.len() / 2].to_vec(), vec![0; original.len()]] {
        std::fs::write(&path, &left).unwrap();
        let alone = RedbLog::<Kv>::open_with_codec(&path, &identity(), PostcardCodec, &Options::default())
            .unwrap_err();
        assert_matches!(alone, OpenError::Damaged { .. } | OpenError::Foreign { .. }, "{alone}");
        assert_eq!(std::fs::read(&path).unwrap(), left, "the file must be left unchanged for repair");
    }
    std::fs::remove_file(&path).unwrap();
    assert_matches!(both().unwrap_err(), OpenError::Damaged { .. });
    assert!(!path.exists());
    std::fs::write(&path, &original).unwrap();
    drop(both().unwrap());
}

// ---- the state ----

/// etcd-io/etcd#10508, #13766 and its report #13967; shaj13/raft#27.
///
/// The effect of entry 9 was durable while the applied index was 8, so a restart applied it twice. In the
/// opposite case it was skipped. Here the applied index and the effects are in one transaction.
#[test]
fn applied_index_matches_the_effects_after_any_crash() {
    let options = Options { state_sync_entries_max: 3, state_sync_idle_ms: 1 << 40, ..Options::default() };
    let (disk, dir) = (Disk::default(), tempfile::tempdir().unwrap());
    let open = |disk: &Disk| {
        let name = identity();
        RedbStateMachine::open_on_with_codec(
            "disk",
            disk.clone(),
            dir.path(),
            &name,
            KvApplication,
            PostcardCodec,
            &options,
        )
        .unwrap()
    };
    let mut state = open(&disk);
    disk.record();
    for number in 0..40 {
        // Each entry adds one key.
        apply(&mut state, numbered(number..number + 1));
    }
    drop(state);
    for (_, crashed) in crashes(&disk) {
        let mut state = open(&crashed);
        let applied = block_on(state.applied_state()).unwrap();
        assert_eq!(pairs(&state).len() as u64, applied.last_applied.index);
        // Lost entries are applied again, and none twice.
        let batch = batch_after(&applied, numbered(applied.last_applied.index..40));
        block_on(state.apply(batch)).unwrap();
        assert_eq!(KvReader::new(&state).last_applied().unwrap(), LogId::new(1, 40));
        assert_eq!(pairs(&state).len(), 40);
    }
}

/// camunda/zeebe#3573, #6907, #4399 and #6894, nats-io/nats-server#7556 and #4410.
///
/// The latest snapshot was corrupt. The node fell back to an older one that the log did not continue. Or it
/// treated the corruption as "no data", deleted everything, and rejoined as an empty voter. Here a corrupt
/// snapshot is reported, and neither it nor an older one is used. The state is authoritative and stays
/// unchanged.
#[test]
fn corrupt_snapshot_causes_no_fallback_or_reset() {
    let dir = tempfile::tempdir().unwrap();
    let mut state = open_state(dir.path());
    let snapshot_dir = dir.path().join("snapshots");
    let mut older = Vec::new();
    for round in 0..3 {
        apply(&mut state, numbered(10 * round..10 * round + 10));
        block_on(state.build_snapshot()).unwrap();
        let current = files(&snapshot_dir);
        assert_eq!(current.len(), 1, "only one is kept");
        older.extend(current);
    }
    drop(state);
    let (name, content) = older.pop().unwrap();
    let reopen = || {
        let (path, name) = (dir.path().join("state.redb"), identity());
        RedbStateMachine::<Kv, _>::open_with_codec(
            path,
            &snapshot_dir,
            &name,
            KvApplication,
            PostcardCodec,
            &Options::default(),
        )
        .unwrap()
    };
    // Put the older snapshots back, as an operator might.
    for (old_name, old) in &older {
        std::fs::write(snapshot_dir.join(old_name), old).unwrap();
    }
    for corrupted in [vec![], content[..content.len() - 1].to_vec(), vec![0; content.len()]] {
        std::fs::write(snapshot_dir.join(&name), &corrupted).unwrap();
        let mut state = reopen();
        let error = block_on(state.current_snapshot()).unwrap_err();
        assert!(error.to_string().contains(&name), "{error}");
        assert_eq!(
            files(&snapshot_dir),
            [(name.clone(), corrupted)],
            "the corrupt file is kept until it is replaced"
        );
        assert_eq!(block_on(state.applied_state()).unwrap().last_applied.index, 30);
        assert_eq!(pairs(&state).len(), 30);
    }
    std::fs::remove_file(snapshot_dir.join(&name)).unwrap();
    let mut state = reopen();
    assert_eq!(block_on(state.current_snapshot()).unwrap_err().kind(), std::io::ErrorKind::NotFound);
    assert_eq!(block_on(state.build_snapshot()).unwrap().last.index, 30);
    drop(state);
    assert!(block_on(reopen().current_snapshot()).unwrap().is_some());
}

/// An I/O error may be transient, so the store must not treat the snapshot as corrupt.
#[cfg(unix)]
#[test]
fn unreadable_snapshot_fails_the_open_and_loses_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let mut state = open_state(dir.path());
    apply(&mut state, numbered(0..10));
    block_on(state.build_snapshot()).unwrap();
    drop(state);
    let snapshot_dir = dir.path().join("snapshots");
    let (name, _) = files(&snapshot_dir).pop().unwrap();
    let (snapshot, saved) = (snapshot_dir.join(&name), dir.path().join("saved"));
    std::fs::rename(&snapshot, &saved).unwrap();
    // A symlink loop makes the file unreadable even for root, which ignores permissions.
    std::os::unix::fs::symlink(&snapshot, &snapshot).unwrap();
    let path = dir.path().join("state.redb");
    let reopen = || {
        RedbStateMachine::<Kv, _>::open_with_codec(
            &path,
            &snapshot_dir,
            &identity(),
            KvApplication,
            PostcardCodec,
            &Options::default(),
        )
    };
    let error = reopen().unwrap_err();
    assert!(error.to_string().contains(&name), "{error}");

    std::fs::rename(&saved, &snapshot).unwrap();
    let mut state = reopen().unwrap();
    assert!(block_on(state.current_snapshot()).unwrap().is_some());
    assert_eq!(pairs(&state).len(), 10);
}

// ---- failing disks ----

/// lavinmq/lavinmq#2151, tarantool/tarantool#12292.
///
/// Writes to a removed device appeared to succeed, because the result of the fsync was ignored. 17,000
/// entries vanished at the next restart. Here nothing is acknowledged before its fsync, and the log stops
/// after the first failure.
#[test]
fn nothing_is_acknowledged_before_its_fsync() {
    let empty = Disk::default();
    drop(open(&empty));
    let disk = empty.with_space(Some(60_000));
    let mut log = open(&disk);
    let mut acknowledged = 0;
    let mut failures = 0;
    for round in 0..200 {
        match block_on(log.append(entries(1, acknowledged + 1..acknowledged + 11), 0)) {
            Ok(()) => {
                assert_eq!(failures, 0, "round {round}: a write succeeded after a failure");
                acknowledged += 10;
                let crashed = open(&disk.crash_point().strict().with_space(None));
                assert_eq!(crashed.opened_state().last.index, acknowledged);
            }
            Err(_) => failures += 1,
        }
    }
    assert!(0 < acknowledged && 100 < failures, "{acknowledged}, {failures}");
}

// ---- votes, appends and identity ----

/// A vote was granted before it was durable, or stored in a file that the next write replaced. After a power
/// loss the voter had lost its vote or term, and voted again. Here term and vote are one record that is
/// fsynced before the call returns. A crash leaves the last acknowledged record, or the one in flight.
///
/// `bakwc/PySyncObj#98`, `NodeDB-Lab/nodedb#165`; Raft thesis 3.8.
#[test]
fn vote_is_durable_when_the_call_returns() {
    let mut random = Rng::with_seed(7);
    let disk = Disk::default();
    let mut log = open(&disk);
    disk.record();
    let states: Vec<HardState<Kv>> = (1..40)
        .map(|number| HardState {
            term: number / 2 + 1,
            voted_for: (number % 2 == 1).then_some(number),
            commit: 0,
            ..HardState::default()
        })
        .collect();
    for (number, state) in states.iter().enumerate() {
        block_on(log.save_hard_state(*state)).unwrap();
        disk.mark(number + 1);
        assert_eq!(open(&disk.crash_point().strict()).opened_state().hard_state, *state);
    }
    drop(log);
    let mut points = 0;
    for point in disk.take_crash_points() {
        for crashed in [point.strict(), point.torn(&mut random)] {
            let found = open(&crashed).opened_state().hard_state;
            let mut allowed =
                vec![point.mark.checked_sub(1).map_or(HardState::default(), |last| states[last])];
            allowed.extend(states.get(point.mark));
            assert!(allowed.contains(&found), "{found:?}, not one of {allowed:?}");
            points += 1;
        }
    }
    assert!(states.len() < points, "{points} crashes");
}

/// A node that had lost its log restarted as new under its old id. It voted for a candidate that lacked
/// entries it had acknowledged, and those entries were lost. Here a directory with a state but no log, or the
/// reverse, is corrupt and is not reinitialized.
///
/// `lni/dragonboat#256`, `nats-io/nats-server#7567`
#[test]
fn node_that_lost_its_log_is_not_treated_as_new() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, mut state) = open_stores::<Kv, _>(dir.path(), &identity(), KvApplication).unwrap();
    append(&mut log, entries(1, 1..21));
    apply(&mut state, (0..20).map(|i| put(format!("key {i}"), "value")));
    drop((log, state));
    std::fs::remove_file(dir.path().join("log.redb")).unwrap();
    for _ in 0..2 {
        let error = open_stores::<Kv, _>(dir.path(), &identity(), KvApplication).map(|_| ()).unwrap_err();
        assert_matches!(error, OpenError::Damaged { .. }, "{error}");
        assert!(!dir.path().join("log.redb").exists(), "no new log may be created");
    }
}

/// A non-contiguous append was accepted, which left a gap or duplicate entries. Here the store rejects it and
/// all later writes, because its caller has lost track of the log.
///
/// `willemt/raft#118`, `bakwc/PySyncObj#202`
#[test]
fn non_contiguous_append_changes_nothing() {
    for range in [1..3, 5..8, 3..4, 8..9] {
        let dir = tempfile::tempdir().unwrap();
        let mut log = open_log(dir.path());
        append(&mut log, entries(1, 1..6));
        let result = block_on(log.append(entries(2, range.clone()), 0));
        assert!(result.is_err(), "{range:?}");
        drop(log);
        let log = open_log(dir.path());
        assert_eq!((log.opened_state().last, read_all(&log)), (LogId::new(1, 5), entries(1, 1..6)));
    }
}

/// Two clusters were bootstrapped by accident, and a node of one was started on data of the other. It adopted
/// that term and log. Here a directory records its cluster and node, and opens for no other.
///
/// `eBay/NuRaft#233`, `databendlabs/openraft#1557`
#[test]
fn data_of_another_cluster_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    drop(open_stores::<Kv, _>(dir.path(), &Identity::new("first", 2), KvApplication).unwrap());
    for other in [Identity::new("second", 2), Identity::new("first", 3)] {
        let error = open_stores::<Kv, _>(dir.path(), &other, KvApplication).map(|_| ()).unwrap_err();
        assert_matches!(error, OpenError::WrongIdentity { .. }, "{error}");
    }
    open_stores::<Kv, _>(dir.path(), &Identity::new("first", 2), KvApplication).unwrap();
}
