//! Free-space checks: a snapshot that does not fit is rejected, and the store keeps working.

use std::io::ErrorKind;
use std::path::Path;

use futures::StreamExt;
use futures::executor::block_on;
use openconsensus::{PostcardCodec, RaftStateMachine, Snapshot, SnapshotMeta, snapshot_stream};
use openconsensus_memstore::kv::Kv;
use openconsensus_redb::kv::KvApplication;
use openconsensus_redb::{Options, RedbStateMachine};

use crate::disk::Disk;
use crate::helpers::{KvState, apply, batch_after, identity, numbered, open_state, pairs, put};

/// Opens a state machine that keeps `free_bytes_min` free.
fn open_with_free(dir: &Path, free_bytes_min: u64) -> KvState {
    let options = Options { free_bytes_min, ..Options::default() };
    let (path, snapshots) = (dir.join("state.redb"), dir.join("snapshots"));
    RedbStateMachine::open_with_codec(path, snapshots, &identity(), KvApplication, PostcardCodec, &options)
        .unwrap()
}

/// More than any disk has.
const TOO_MUCH: u64 = 1 << 60;

fn snapshot(state: &mut KvState) -> Snapshot<Kv> {
    block_on(state.build_snapshot()).unwrap();
    block_on(state.current_snapshot()).unwrap().unwrap()
}

fn temporary_files(dir: &Path) -> usize {
    let files = std::fs::read_dir(dir.join("snapshots")).unwrap();
    files.filter(|file| file.as_ref().unwrap().path().extension().is_some_and(|kind| kind == "tmp")).count()
}

/// A lack of space must not fail the follower. It would restart, and the leader would send the whole snapshot
/// again.
#[test]
fn install_without_space_fails_and_the_store_continues() {
    let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut leader = open_state(dir.path());
    apply(&mut leader, numbered(0..1000));
    let mut follower = open_with_free(other.path(), TOO_MUCH);
    apply(&mut follower, [put("own", "1")]);
    // The install fails before the first byte if the size is known, and at the first chunk otherwise.
    for is_known in [true, false] {
        let Snapshot { meta, data } = snapshot(&mut leader);
        let meta = SnapshotMeta { size_bytes: meta.size_bytes.filter(|_| is_known), ..meta };
        let error = block_on(follower.install_snapshot(Snapshot { meta, data })).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::StorageFull, "{error}");
        assert!(error.to_string().contains("must stay free"), "{error}");
        apply(&mut follower, [put("own", "2")]);
        assert_eq!(pairs(&follower), [("own".to_string(), b"2".to_vec())]);
        assert_eq!(temporary_files(other.path()), 0);
    }
    drop(follower);
    // With enough space, the install succeeds.
    let mut follower = open_with_free(other.path(), 0);
    block_on(follower.install_snapshot(snapshot(&mut leader))).unwrap();
    assert_eq!(pairs(&follower), pairs(&leader));
}

/// A build that filled the disk would make the next write of the log or state fail.
#[test]
fn build_does_not_use_the_last_free_space() {
    let dir = tempfile::tempdir().unwrap();
    let mut state = open_with_free(dir.path(), TOO_MUCH);
    apply(&mut state, numbered(0..1000));
    let error = block_on(state.build_snapshot()).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::StorageFull, "{error}");
    assert_eq!(temporary_files(dir.path()), 0);
    apply(&mut state, numbered(1000..1001));
    assert_eq!(pairs(&state).len(), 1001);
}

/// The fsync of the state can wait for free space, because the log has every applied entry.
#[test]
fn fsync_is_deferred_while_the_disk_is_full() {
    // Every write to this disk fails. Only the store that checks the free space first avoids writing.
    for (free_bytes_min, survives) in [(TOO_MUCH, true), (0, false)] {
        let (disk, dir) = (Disk::default(), tempfile::tempdir().unwrap());
        let options = Options { free_bytes_min, state_sync_entries_max: 10, ..Options::default() };
        let state = RedbStateMachine::open_on_with_codec(
            "disk",
            disk.clone(),
            dir.path(),
            &identity(),
            KvApplication,
            PostcardCodec,
            &options,
        );
        let mut state: KvState = state.unwrap();
        disk.fail_after(0);
        let before = block_on(state.applied_state()).unwrap();
        block_on(state.apply(batch_after(&before, numbered(0..10)))).unwrap();
        let applied = block_on(state.applied_state()).map(|applied| applied.last_applied.index);
        assert_eq!(applied.ok(), survives.then_some(10));
        if survives {
            apply(&mut state, numbered(10..20));
            assert_eq!(pairs(&state).len(), 20);
        }
    }
}

/// An install requires free space of 2.125 times the snapshot size for its tables. redb must stay within that
/// for any value size.
#[test]
#[cfg(unix)]
fn installed_tables_fit_the_space_estimate() {
    use std::os::unix::fs::MetadataExt;
    for value_bytes in [10, 1_400, 2_100, 4_100, 70_000] {
        let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let mut leader = open_state(dir.path());
        let count = 2_000_000 / (value_bytes + 30);
        apply(&mut leader, (0..count).map(|number| put(format!("key {number:08}"), vec![7; value_bytes])));
        let mut follower = open_state(other.path());
        let allocated = || std::fs::metadata(other.path().join("state.redb")).unwrap().blocks() * 512;
        let before = allocated();
        let Snapshot { meta, data } = snapshot(&mut leader);
        let size_bytes = meta.size_bytes.unwrap();
        block_on(follower.install_snapshot(Snapshot { meta, data: snapshot_stream(data.boxed()) })).unwrap();
        let grown = allocated() - before;
        let allowed = 2 * size_bytes + size_bytes / 8;
        assert!(grown <= allowed, "values of {value_bytes} bytes: {grown} for a snapshot of {size_bytes}");
    }
}
