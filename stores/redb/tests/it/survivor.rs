//! `Survivor`: inspecting stopped nodes, to choose the one from which to recover a cluster.

use std::path::Path;
use std::{assert_matches, fs};

use futures::executor::block_on;
use openconsensus::{HardState, LogId, PostcardCodec, RaftLogStorage};
use openconsensus_memstore::kv::Kv;
use openconsensus_redb::kv::KvApplication;
use openconsensus_redb::{Identity, OpenError, Survivor};

use crate::helpers::{append, apply, entries, identity, membership_entry, open, put};

fn inspect(dir: &Path) -> Survivor<Kv> {
    Survivor::look_with_codec(dir, PostcardCodec).unwrap()
}

/// The paths and contents of all files under `dir`.
fn content(dir: &Path) -> Vec<(std::path::PathBuf, Vec<u8>)> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(content(&path));
        } else {
            let bytes = fs::read(&path).unwrap();
            found.push((path, bytes));
        }
    }
    found.sort();
    found
}

/// A node with a WAL and a node with a redb log. Each has entries up to `last`, and has applied `applied`.
fn nodes(last: u64, applied: u64) -> [tempfile::TempDir; 2] {
    let [wal, redb] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let commands = || (0..applied).map(|i| put(format!("key {i}"), "value"));
    let (mut log, mut state) =
        openconsensus_redb::StoresBuilder::with_codec(wal.path(), &identity(), PostcardCodec)
            .open(KvApplication)
            .unwrap();
    block_on(log.append(entries(1, 1..last), 0)).unwrap();
    block_on(log.append(vec![membership_entry(LogId::new(1, last))].into(), 0)).unwrap();
    apply(&mut state, commands());
    let (mut log, mut state) = open(redb.path(), &identity(), KvApplication).unwrap();
    append(&mut log, entries(1, 1..last));
    append(&mut log, vec![membership_entry(LogId::new(1, last))].into());
    apply(&mut state, commands());
    [wal, redb]
}

#[test]
fn inspection_changes_nothing() {
    for dir in nodes(10, 4) {
        let before = content(dir.path());
        let found = inspect(dir.path());
        assert_eq!((&found.identity, found.log.last), (&identity(), LogId::new(1, 10)));
        assert!(found.log_lost.is_none(), "{found:?}");
        assert!(content(dir.path()) == before, "it was changed");
    }
}

/// If the state has applied as much as any surviving log holds, the loss of its own log loses no entry.
#[test]
fn state_without_a_log_counts_up_to_its_applied_index() {
    let [corrupted, intact] = nodes(10, 4);
    for file in fs::read_dir(corrupted.path().join("log")).unwrap() {
        fs::write(file.unwrap().path(), b"damaged").unwrap();
    }
    let found = [inspect(corrupted.path()), inspect(intact.path())];
    assert!(found[0].log_lost.is_some(), "{found:?}");
    assert_eq!((found[0].log.purged, found[0].log.last), (LogId::new(1, 4), LogId::new(1, 4)));
    assert_eq!(Survivor::latest(&found).unwrap().unwrap().place, 1);
    assert_eq!(Survivor::latest(&found[..1]).unwrap().unwrap().complete_upto, 4);

    // At the same index, a node with a log is preferred.
    let [equal, _] = nodes(4, 4);
    let found = [inspect(equal.path()), inspect(corrupted.path())];
    assert_eq!(Survivor::latest(&found).unwrap().unwrap().place, 0);
    fs::remove_dir_all(corrupted.path().join("log")).unwrap();
    assert!(inspect(corrupted.path()).log_lost.unwrap().to_string().contains("the log is missing"));
}

#[test]
fn in_a_tie_a_diverged_survivor_loses() {
    let [diverged, healthy] = nodes(10, 4);
    let (mut log, state) =
        openconsensus_redb::StoresBuilder::with_codec(diverged.path(), &identity(), PostcardCodec)
            .open(KvApplication)
            .unwrap();
    block_on(log.save_hard_state(HardState { term: 1, diverged_at: Some(4), ..HardState::default() }))
        .unwrap();
    drop((log, state));
    let found = [inspect(diverged.path()), inspect(healthy.path())];
    assert_eq!(Survivor::latest(&found).unwrap().unwrap().place, 1);
}

#[test]
fn rejects_survivors_of_different_clusters() {
    let [one, _] = nodes(10, 4);
    let other = tempfile::tempdir().unwrap();
    drop(open::<Kv, _>(other.path(), &Identity::new("other", 1), KvApplication).unwrap());
    let error = Survivor::latest(&[inspect(one.path()), inspect(other.path())]).unwrap_err();
    assert_matches!(error, OpenError::Foreign { .. }, "{error}");
    assert!(error.to_string().contains("cluster \"other\""), "{error}");
}

#[test]
fn rejects_running_or_stateless_node() {
    let [wal, redb] = nodes(10, 4);
    let running = openconsensus_redb::StoresBuilder::with_codec(wal.path(), &identity(), PostcardCodec)
        .open::<Kv, _>(KvApplication)
        .unwrap();
    assert_matches!(
        Survivor::<Kv>::look_with_codec(wal.path(), PostcardCodec),
        Err(OpenError::Locked { .. })
    );
    drop(running);
    inspect(wal.path());
    fs::remove_file(redb.path().join("state.redb")).unwrap();
    assert_matches!(
        Survivor::<Kv>::look_with_codec(redb.path(), PostcardCodec),
        Err(OpenError::Foreign { .. })
    );
}
