//! Snapshots for which there is no room: they are refused, and nothing else suffers.

use std::io::ErrorKind;
use std::path::Path;

use futures::StreamExt;
use futures::executor::block_on;
use openconsensus::{RaftStateMachine, Snapshot, SnapshotMeta, snapshot_stream};
use openconsensus_memstore::kv::Kv;
use openconsensus_redb::kv::KvApplication;
use openconsensus_redb::{Options, RedbStateMachine};

use crate::disk::Disk;
use crate::helpers::{KvState, apply, batch_after, identity, numbered, open_state, pairs, put};

/// A state whose snapshots must leave so much free.
fn open_with_free(dir: &Path, free_bytes_min: u64) -> KvState {
    let options = Options { free_bytes_min, ..Options::default() };
    let (path, snapshots) = (dir.join("state.redb"), dir.join("snapshots"));
    RedbStateMachine::open_with(path, snapshots, &identity(), KvApplication, &options).unwrap()
}

/// No disk has so much.
const TOO_MUCH: u64 = 1 << 60;

fn snapshot(state: &mut KvState) -> Snapshot<Kv> {
    block_on(state.build_snapshot()).unwrap();
    block_on(state.current_snapshot()).unwrap().unwrap()
}

fn unfinished(dir: &Path) -> usize {
    let files = std::fs::read_dir(dir.join("snapshots")).unwrap();
    files.filter(|file| file.as_ref().unwrap().path().extension().is_some_and(|kind| kind == "tmp")).count()
}

/// A follower whose disk had no room for a snapshot failed for good, as if its state had been lost: it was started again,
/// and sent all of it again.
#[test]
fn a_snapshot_for_which_there_is_no_room_is_refused_and_the_state_goes_on() {
    let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut leader = open_state(dir.path());
    apply(&mut leader, numbered(0..1000));
    let mut follower = open_with_free(other.path(), TOO_MUCH);
    apply(&mut follower, [put("own", "1")]);
    // It is refused before the first byte where its size is known, and with the first where it is not.
    for is_known in [true, false] {
        let Snapshot { meta, data } = snapshot(&mut leader);
        let meta = SnapshotMeta { size_bytes: meta.size_bytes.filter(|_| is_known), ..meta };
        let error = block_on(follower.install_snapshot(Snapshot { meta, data })).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::StorageFull, "{error}");
        assert!(error.to_string().contains("must stay free"), "{error}");
        apply(&mut follower, [put("own", "2")]);
        assert_eq!(pairs(&follower), [("own".to_string(), b"2".to_vec())]);
        assert_eq!(unfinished(other.path()), 0);
    }
    drop(follower);
    // There is room again.
    let mut follower = open_with_free(other.path(), 0);
    block_on(follower.install_snapshot(snapshot(&mut leader))).unwrap();
    assert_eq!(pairs(&follower), pairs(&leader));
}

/// A snapshot that was being built filled the disk to the last byte, and the next write of the log or the state found no
/// room.
#[test]
fn a_snapshot_is_not_built_where_that_would_take_the_last_room() {
    let dir = tempfile::tempdir().unwrap();
    let mut state = open_with_free(dir.path(), TOO_MUCH);
    apply(&mut state, numbered(0..1000));
    let error = block_on(state.build_snapshot()).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::StorageFull, "{error}");
    assert_eq!(unfinished(dir.path()), 0);
    apply(&mut state, numbered(1000..1001));
    assert_eq!(pairs(&state).len(), 1001);
}

/// The state was synced in the background on a disk that had no room for it, and that ended the store and its node. It can
/// wait: the log has all that was applied.
#[test]
fn a_state_that_finds_no_room_for_a_sync_goes_on_in_memory() {
    // Whatever is written to this disk fails; only the one that looks for room does not try.
    for (free_bytes_min, goes_on) in [(TOO_MUCH, true), (0, false)] {
        let (disk, dir) = (Disk::default(), tempfile::tempdir().unwrap());
        let options = Options { free_bytes_min, state_sync_entries_max: 10, ..Options::default() };
        let state =
            RedbStateMachine::open_on("disk", disk.clone(), dir.path(), &identity(), KvApplication, &options);
        let mut state: KvState = state.unwrap();
        disk.fail_after(0);
        let before = block_on(state.applied_state()).unwrap();
        block_on(state.apply(batch_after(&before, numbered(0..10)))).unwrap();
        let applied = block_on(state.applied_state()).map(|applied| applied.last_applied.index);
        assert_eq!(applied.ok(), goes_on.then_some(10));
        if goes_on {
            apply(&mut state, numbered(10..20));
            assert_eq!(pairs(&state).len(), 20);
        }
    }
}

/// Before a snapshot is installed it is looked whether there is room for its tables: twice its size and an eighth. redb
/// must not take more, whatever the values are like.
#[test]
#[cfg(unix)]
fn the_tables_of_a_snapshot_take_no_more_room_than_was_looked_for() {
    use std::os::unix::fs::MetadataExt;
    for value_bytes in [10, 1_400, 2_100, 4_100, 70_000] {
        let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let mut leader = open_state(dir.path());
        let count = 2_000_000 / (value_bytes + 30);
        apply(&mut leader, (0..count).map(|number| put(format!("key {number:08}"), vec![7; value_bytes])));
        let mut follower = open_state(other.path());
        let taken = || std::fs::metadata(other.path().join("state.redb")).unwrap().blocks() * 512;
        let before = taken();
        let Snapshot { meta, data } = snapshot(&mut leader);
        let size_bytes = meta.size_bytes.unwrap();
        block_on(follower.install_snapshot(Snapshot { meta, data: snapshot_stream(data.boxed()) })).unwrap();
        let grown = taken() - before;
        let allowed = 2 * size_bytes + size_bytes / 8;
        assert!(grown <= allowed, "values of {value_bytes} bytes: {grown} for a snapshot of {size_bytes}");
    }
}
