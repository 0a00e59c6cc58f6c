//! Opening a node's data directory: the log and the state must both exist and be consistent.

use std::assert_matches;
use std::path::Path;

use futures::executor::block_on;
use openconsensus::{LogId, PostcardCodec, RaftLogStorage, RaftStateMachine};
use openconsensus_memstore::kv::Kv;
use openconsensus_redb::kv::KvApplication;
use openconsensus_redb::{OpenError, RedbLog, RedbStateMachine};

use crate::helpers::{append, apply, entries, identity, open, put};

type Stores = (RedbLog<Kv>, RedbStateMachine<Kv, KvApplication>);

fn try_open(dir: &Path) -> Result<Stores, OpenError> {
    open(dir, &identity(), KvApplication)
}

/// Stores ten entries in `dir`, and applies the first `applied`.
fn with_entries(dir: &Path, applied: u64) {
    let (mut log, mut state) = try_open(dir).unwrap();
    append(&mut log, entries(1, 1..11));
    apply(&mut state, (0..applied).map(|i| put(format!("key {i}"), "value")));
}

#[track_caller]
fn assert_corrupt(dir: &Path, file: &str, expected: &str) {
    let error = try_open(dir).unwrap_err();
    assert_matches!(&error, OpenError::Damaged { file: found, .. } if found.ends_with(file), "{error}");
    assert!(error.to_string().contains(expected), "{error}");
}

#[test]
fn reopens_log_and_state() {
    let dir = tempfile::tempdir().unwrap();
    with_entries(dir.path(), 4);
    let (log, mut state) = try_open(dir.path()).unwrap();
    assert_eq!(log.opened_state().last, LogId::new(1, 10));
    assert_eq!(block_on(state.applied_state()).unwrap().last_applied, LogId::new(1, 4));
    let mut names: Vec<_> = std::fs::read_dir(dir.path())
        .unwrap()
        .map(|e| e.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    assert_eq!(names, ["log.redb", "snapshots", "state.redb"]);
}

#[test]
fn default_log_is_the_wal() {
    let dir = tempfile::tempdir().unwrap();
    let open = || {
        openconsensus_redb::StoresBuilder::with_codec(dir.path(), &identity(), PostcardCodec)
            .open::<Kv, _>(KvApplication)
    };
    let (mut log, mut state) = open().unwrap();
    block_on(log.append(entries(1, 1..11), 0)).unwrap();
    apply(&mut state, (0..4).map(|i| put(format!("key {i}"), "value")));
    drop((log, state));
    let (log, mut state) = open().unwrap();
    assert_eq!(log.opened_state().last, LogId::new(1, 10));
    assert_eq!(block_on(state.applied_state()).unwrap().last_applied, LogId::new(1, 4));
    drop((log, state));
    std::fs::remove_dir_all(dir.path().join("log")).unwrap();
    let error = open().map(drop).unwrap_err();
    assert_matches!(&error, OpenError::Damaged { file, .. } if file.ends_with("log"), "{error}");
}

/// Opening with the wrong log type must not create an empty log, which would lack the vote and the
/// acknowledged entries.
#[test]
fn wrong_log_type_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    with_entries(dir.path(), 0);
    let error = openconsensus_redb::StoresBuilder::with_codec(dir.path(), &identity(), PostcardCodec)
        .open::<Kv, _>(KvApplication)
        .map(drop)
        .unwrap_err();
    assert!(error.to_string().contains("which `open_in_redb` opens"), "{error}");

    let dir = tempfile::tempdir().unwrap();
    drop(
        openconsensus_redb::StoresBuilder::with_codec(dir.path(), &identity(), PostcardCodec)
            .open::<Kv, _>(KvApplication)
            .unwrap(),
    );
    let error = try_open(dir.path()).map(drop).unwrap_err();
    assert!(error.to_string().contains("which `open` opens"), "{error}");
}

#[cfg(unix)]
#[test]
fn files_are_readable_only_by_their_owner() {
    use std::os::unix::fs::PermissionsExt as _;

    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().join("data");
    with_entries(&data_dir, 4);
    let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!((mode(&data_dir), mode(&data_dir.join("snapshots"))), (0o700, 0o700));
    assert_eq!((mode(&data_dir.join("log.redb")), mode(&data_dir.join("state.redb"))), (0o600, 0o600));
}

#[test]
fn missing_log_or_state_is_corruption() {
    let dir = tempfile::tempdir().unwrap();
    with_entries(dir.path(), 4);
    let (log, state) = (dir.path().join("log.redb"), dir.path().join("state.redb"));
    std::fs::rename(&log, dir.path().join("away")).unwrap();
    assert_corrupt(dir.path(), "log.redb", "the file is missing, though the state is of 4(t1)");
    assert!(!log.exists(), "a log was created");
    std::fs::rename(dir.path().join("away"), &log).unwrap();
    std::fs::remove_file(&state).unwrap();
    assert_corrupt(dir.path(), "state.redb", "the file is missing, though the log is there");
    assert!(!state.exists(), "a state was created");
}

#[test]
fn crash_between_creating_state_and_log_is_harmless() {
    let dir = tempfile::tempdir().unwrap();
    drop(try_open(dir.path()).unwrap());
    std::fs::remove_file(dir.path().join("log.redb")).unwrap();
    try_open(dir.path()).unwrap();
}

#[test]
fn stale_log_is_corruption() {
    let dir = tempfile::tempdir().unwrap();
    with_entries(dir.path(), 0);
    std::fs::copy(dir.path().join("log.redb"), dir.path().join("copy")).unwrap();
    let (mut log, mut state) = try_open(dir.path()).unwrap();
    append(&mut log, entries(1, 11..14));
    apply(&mut state, (0..12).map(|i| put(format!("key {i}"), "value")));
    drop((log, state));
    std::fs::rename(dir.path().join("copy"), dir.path().join("log.redb")).unwrap();
    assert_corrupt(dir.path(), "log.redb", "it ends at entry 10(t1), but the state has applied entry 12(t1)");
}

#[test]
fn state_older_than_the_purge_is_corruption() {
    let dir = tempfile::tempdir().unwrap();
    with_entries(dir.path(), 3);
    std::fs::copy(dir.path().join("state.redb"), dir.path().join("copy")).unwrap();
    let (mut log, mut state) = try_open(dir.path()).unwrap();
    apply(&mut state, (0..5).map(|i| put(format!("key {i}"), "value")));
    block_on(log.purge(LogId::new(1, 7))).unwrap();
    drop((log, state));
    std::fs::rename(dir.path().join("copy"), dir.path().join("state.redb")).unwrap();
    assert_corrupt(dir.path(), "state.redb", "it is of entry 3(t1), but the log is purged up to entry 7(t1)");
}

#[test]
fn state_may_lead_the_log_after_a_snapshot_install() {
    let (dir, leader_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (_, mut leader) = try_open(leader_dir.path()).unwrap();
    apply(&mut leader, (0..50).map(|i| put(format!("key {i}"), "value")));
    block_on(leader.build_snapshot()).unwrap();
    let snapshot = block_on(leader.current_snapshot()).unwrap().unwrap();
    with_entries(dir.path(), 4);
    let (log, mut state) = try_open(dir.path()).unwrap();
    block_on(state.install_snapshot(snapshot)).unwrap();
    drop((log, state));
    // The log still ends at 10. The core purges it up to the snapshot when the node starts.
    let (log, mut state) = try_open(dir.path()).unwrap();
    assert_eq!(log.opened_state().last, LogId::new(1, 10));
    assert_eq!(block_on(state.applied_state()).unwrap().last_applied, LogId::new(1, 50));
}
