//! Offline compaction.

use std::{assert_matches, fs};

use futures::executor::block_on;
use openconsensus::{LogId, RaftLogStorage, RaftStateMachine};
use openconsensus_memstore::kv::Command;
use openconsensus_redb::{OpenError, compact};

use crate::helpers::{append, apply, entries, files_of, open_log, open_state, pairs, put, read_all};

#[test]
fn compaction_frees_space_and_keeps_data() {
    let dir = tempfile::tempdir().unwrap();
    apply(&mut open_state(dir.path()), (0..200).map(|n| put(format!("{n:03}"), vec![n; 50_000])));
    let mut state = open_state(dir.path());
    apply(&mut state, (0..200).filter(|n| n % 50 != 49).map(|n| Command::Delete { key: format!("{n:03}") }));
    let before = (pairs(&state), block_on(state.applied_state()).unwrap());
    drop(state);

    let file = dir.path().join("state.redb");
    let compaction = compact(&file).unwrap();
    assert!(compaction.bytes_after < compaction.bytes_before / 5, "{compaction:?}");
    assert_eq!(compaction.bytes_after, file.metadata().unwrap().len());
    let mut state = open_state(dir.path());
    assert!((pairs(&state), block_on(state.applied_state()).unwrap()) == before);
}

#[test]
fn compacted_log_keeps_its_entries_and_accepts_more() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open_log(dir.path());
    append(&mut log, entries(1, 1..1000));
    block_on(log.purge(LogId::new(1, 989))).unwrap();
    drop(log);
    compact(dir.path().join("log.redb")).unwrap();
    let mut log = open_log(dir.path());
    append(&mut log, entries(1, 1000..1010));
    assert_eq!(read_all(&log), entries(1, 990..1010));
}

#[test]
fn rejects_missing_open_or_corrupt_database() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("state.redb");
    assert!(matches!(compact(&file), Err(OpenError::Io { .. })) && !file.exists());
    let mut state = open_state(dir.path());
    apply(&mut state, [put("key", "needle")]);
    assert_matches!(compact(&file), Err(OpenError::Locked { .. }));
    drop(state);

    let mut bytes = fs::read(&file).unwrap();
    while let Some(at) = bytes.windows(6).position(|window| window == b"needle") {
        bytes[at] ^= 1;
    }
    fs::write(&file, bytes).unwrap();
    let before = files_of(dir.path());
    assert_matches!(compact(&file), Err(OpenError::Damaged { .. }));
    assert!(files_of(dir.path()) == before);
}
