//! Opening a file of arbitrary bytes yields an error with a remedy, never an empty store.

use std::assert_matches;
use std::path::Path;

use fastrand::Rng;
use openconsensus::PostcardCodec;
use openconsensus_memstore::kv::Kv;
use openconsensus_redb::kv::{KvApplication, KvReader};
use openconsensus_redb::{OpenError, RedbLog, RedbStateMachine};

use crate::helpers::{append, apply, entries, identity, open_log, open_state, put, read_all};

fn open_file(path: &Path) -> Result<RedbLog<Kv>, OpenError> {
    RedbLog::open_with_codec(path, &identity(), PostcardCodec, &openconsensus_redb::Options::default())
}

fn open_state_file(path: &Path) -> Result<RedbStateMachine<Kv, KvApplication>, OpenError> {
    RedbStateMachine::open_with_codec(
        path,
        path.with_extension("snapshots"),
        &identity(),
        KvApplication,
        PostcardCodec,
        &openconsensus_redb::Options::default(),
    )
}

fn assert_corrupt<T: std::fmt::Debug>(result: Result<T, OpenError>) {
    let error = result.unwrap_err();
    assert_matches!(error, OpenError::Damaged { .. });
    let text = error.to_string();
    assert!(text.contains("file.redb") && text.contains("replace the node, under a new id"), "{text}");
}

#[test]
fn garbage_is_corruption() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("file.redb");
    let mut random = Rng::with_seed(1);
    for len in [0, 1, 7, 100, 4096, 100_000] {
        let garbage: Vec<u8> = std::iter::repeat_with(|| random.u8(..)).take(len).collect();
        for content in [garbage, vec![0; len], b"#!/bin/sh\n".repeat(len / 10)] {
            std::fs::write(&path, &content).unwrap();
            assert_corrupt(open_file(&path));
            assert_corrupt(open_state_file(&path));
            assert!(std::fs::read(&path).unwrap() == content, "the file was changed");
        }
    }
}

#[test]
fn database_of_another_program_is_foreign() {
    use openconsensus_redb::redb::{Database, TableDefinition};
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("file.redb");
    let database = Database::create(&path).unwrap();
    let transaction = database.begin_write().unwrap();
    transaction.open_table(TableDefinition::<u64, u64>::new("other")).unwrap();
    transaction.commit().unwrap();
    drop(database);
    assert_matches!(open_file(&path).unwrap_err(), OpenError::Foreign { .. });
    assert_matches!(open_state_file(&path).unwrap_err(), OpenError::Foreign { .. });
}

#[test]
fn truncated_file_is_corruption() {
    let dir = tempfile::tempdir().unwrap();
    append(&mut open_log(dir.path()), entries(1, 1..2000));
    apply(&mut open_state(dir.path()), (0..2000).map(|i| put(format!("key {i}"), "value")));
    let path = dir.path().join("file.redb");
    for (name, is_log) in [("log.redb", true), ("state.redb", false)] {
        let original = std::fs::read(dir.path().join(name)).unwrap();
        for part in 0..20 {
            std::fs::write(&path, &original[..original.len() * part / 20]).unwrap();
            if is_log {
                assert_corrupt(open_file(&path));
            } else {
                assert_corrupt(open_state_file(&path));
            }
        }
    }
}

#[test]
fn log_overwrites_are_detected_or_harmless() {
    let dir = tempfile::tempdir().unwrap();
    append(&mut open_log(dir.path()), entries(1, 1..2000));
    let path = dir.path().join("file.redb");
    let rejected = overwrite_ranges(&dir.path().join("log.redb"), &path, || {
        open_file(&path).map(|log| assert_eq!(read_all(&log), entries(1, 1..2000)))
    });
    assert!(rejected > 10, "{rejected}");
}

#[test]
fn state_overwrites_are_detected_or_harmless() {
    let dir = tempfile::tempdir().unwrap();
    let mut state = open_state(dir.path());
    apply(&mut state, (0..2000).map(|i| put(format!("key {i}"), "value")));
    let checksum = KvReader::new(&state).checksum().unwrap();
    drop(state);
    let path = dir.path().join("file.redb");
    let rejected = overwrite_ranges(&dir.path().join("state.redb"), &path, || {
        open_state_file(&path).map(|state| assert_eq!(KvReader::new(&state).checksum().unwrap(), checksum))
    });
    assert!(rejected > 10, "{rejected}");
}

/// Repeatedly copies `original` to `path`, overwrites a random range, and calls `open`. The range may lie in
/// an unused page, in which case `open` must find the data unchanged. Returns the number of rejected copies.
fn overwrite_ranges(original: &Path, path: &Path, open: impl Fn() -> Result<(), OpenError>) -> usize {
    let original = std::fs::read(original).unwrap();
    let mut random = Rng::with_seed(7);
    let mut rejected = 0;
    for round in 0..150 {
        let mut content = original.clone();
        // Used pages cluster at the start of the file, so target it in every other round.
        let end = if round % 2 == 0 { content.len() } else { content.len() / 8 };
        let start = random.usize(..end);
        let len = random.usize(1..200).min(content.len() - start);
        random.fill(&mut content[start..start + len]);
        std::fs::write(path, &content).unwrap();
        match open() {
            Ok(()) => {}
            Err(OpenError::Damaged { .. } | OpenError::UnsupportedFormat { .. }) => rejected += 1,
            Err(error) => panic!("bytes {start} to {}: {error:?}", start + len),
        }
    }
    rejected
}
