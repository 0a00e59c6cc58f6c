//! Corrupt, missing and leftover snapshot files.

use std::path::{Path, PathBuf};

use futures::TryStreamExt;
use futures::executor::block_on;
use openconsensus::{PostcardCodec, RaftStateMachine};
use openconsensus_redb::kv::{KvApplication, KvReader};
use openconsensus_redb::{OpenError, Options, RedbStateMachine};

use crate::helpers::{KvState, apply, batch_after, identity, open_state, put};

fn try_open(dir: &Path) -> Result<KvState, OpenError> {
    RedbStateMachine::open_with_codec(
        dir.join("state.redb"),
        dir.join("snapshots"),
        &identity(),
        KvApplication,
        PostcardCodec,
        &Options::default(),
    )
}

/// Creates a state with a snapshot of several chunks, and returns the snapshot's path.
fn with_snapshot(dir: &Path) -> PathBuf {
    let mut state = open_state(dir);
    apply(&mut state, (0..3000).map(|i| put(format!("key {i}"), "value".repeat(20))));
    block_on(state.build_snapshot()).unwrap();
    snapshot_file(dir)
}

fn snapshot_file(dir: &Path) -> PathBuf {
    let mut files = std::fs::read_dir(dir.join("snapshots")).unwrap();
    let file = files.next().unwrap().unwrap().path();
    assert!(files.next().is_none());
    file
}

/// Reads the stream of the current snapshot to its end.
fn send(state: &mut KvState) -> std::io::Result<Vec<u8>> {
    let snapshot = block_on(state.current_snapshot())?.expect("there is a snapshot");
    let chunks: Vec<_> = block_on(snapshot.data.try_collect())?;
    Ok(chunks.concat())
}

#[test]
fn corrupt_snapshot_fails_to_stream() {
    let dir = tempfile::tempdir().unwrap();
    let path = with_snapshot(dir.path());
    let original = std::fs::read(&path).unwrap();
    assert!(send(&mut open_state(dir.path())).unwrap() == original);
    let (mut on_opening, mut on_sending) = (0, 0);
    let near_ends = (0..60).chain(original.len() - 30..original.len());
    for offset in near_ends.chain((60..original.len()).step_by(9973)) {
        let mut wrong = original.clone();
        wrong[offset] ^= 1;
        std::fs::write(&path, &wrong).unwrap();
        let mut state = open_state(dir.path());
        let is_opened = block_on(state.current_snapshot()).is_ok();
        *if is_opened { &mut on_sending } else { &mut on_opening } += 1;
        let error = send(&mut state).expect_err("the corruption was not detected");
        assert_eq!(error.kind(), std::io::ErrorKind::InvalidData, "{offset}: {error}");
        assert!(error.to_string().contains(path.to_str().unwrap()), "{offset}: {error}");
    }
    assert!(on_opening > 10 && on_sending > 10, "{on_opening}, {on_sending}");
}

/// The state contains all the data of its snapshot, so a bad snapshot file need not stop the node.
#[test]
fn snapshot_of_wrong_length_is_rejected_and_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let path = with_snapshot(dir.path());
    let original = std::fs::read(&path).unwrap();
    let longer = [&original[..], b"x"].concat();
    for wrong in
        [&[][..], &original[..10], &original[..original.len() / 2], &original[..original.len() - 1], &longer]
    {
        std::fs::write(&path, wrong).unwrap();
        let mut state = open_state(dir.path());
        let error = send(&mut state).unwrap_err();
        assert!(error.to_string().contains(path.to_str().unwrap()), "{error}");
        assert!(error.to_string().contains(&format!("has {} bytes instead of", wrong.len())), "{error}");
        // The store keeps working.
        apply(&mut state, [put("more", "x")]);
        assert!(send(&mut state).is_err());
    }
    let mut state = open_state(dir.path());
    block_on(state.build_snapshot()).unwrap();
    send(&mut state).unwrap();
    assert_ne!(snapshot_file(dir.path()), path, "the corrupt file was not replaced");
}

/// The core rebuilds a corrupt snapshot even if nothing was applied since.
#[test]
fn corrupt_snapshot_is_rebuilt_at_the_same_index() {
    let dir = tempfile::tempdir().unwrap();
    let path = with_snapshot(dir.path());
    std::fs::write(&path, "garbage").unwrap();
    let mut state = open_state(dir.path());
    assert!(send(&mut state).is_err());
    block_on(state.build_snapshot()).unwrap();
    send(&mut state).unwrap();
    drop(state);
    send(&mut open_state(dir.path())).unwrap();
}

#[test]
fn snapshot_corrupted_while_running_is_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let path = with_snapshot(dir.path());
    let mut state = open_state(dir.path());
    let mut wrong = std::fs::read(&path).unwrap();
    let middle = wrong.len() / 2;
    wrong[middle] ^= 1;
    std::fs::write(&path, &wrong).unwrap();
    let error = send(&mut state).unwrap_err();
    assert!(error.to_string().contains(path.to_str().unwrap()), "{error}");
    // The state is intact, so a new snapshot can be built.
    block_on(state.build_snapshot()).unwrap();
    send(&mut state).unwrap();
}

#[test]
fn missing_snapshot_is_reported_and_rebuilt() {
    let dir = tempfile::tempdir().unwrap();
    let path = with_snapshot(dir.path());
    std::fs::remove_file(&path).unwrap();
    let mut state = open_state(dir.path());
    let error = send(&mut state).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::NotFound);
    assert!(error.to_string().contains(path.to_str().unwrap()), "{error}");
    block_on(state.build_snapshot()).unwrap();
    send(&mut state).unwrap();
}

/// A failed build must not stop the store.
#[test]
fn failed_build_does_not_stop_the_store() {
    let dir = tempfile::tempdir().unwrap();
    let path = with_snapshot(dir.path());
    let mut state = open_state(dir.path());
    apply(&mut state, [put("more", "x")]);
    // Replace the directory by a file, so that creating a snapshot fails.
    let (snapshot_dir, moved) = (dir.path().join("snapshots"), dir.path().join("aside"));
    std::fs::rename(&snapshot_dir, &moved).unwrap();
    std::fs::write(&snapshot_dir, "").unwrap();
    for _ in 0..2 {
        block_on(state.build_snapshot()).unwrap_err();
        apply(&mut state, [put("even more", "y")]);
    }
    std::fs::remove_file(&snapshot_dir).unwrap();
    std::fs::rename(&moved, &snapshot_dir).unwrap();
    assert!(path.exists(), "the previous snapshot was removed");
    assert_eq!(block_on(state.build_snapshot()).unwrap().last.index, 3003);
    send(&mut state).unwrap();
}

/// Applied batches share one open transaction. Abandoning a snapshot must not abort it.
#[test]
fn failed_rename_loses_no_applied_entry() {
    let dir = tempfile::tempdir().unwrap();
    with_snapshot(dir.path());
    let mut state = open_state(dir.path());
    apply(&mut state, [put("more", "x")]);
    // A directory at the target path makes the rename fail.
    let obstacle = dir.path().join("snapshots").join("00000002-at-3001.snapshot");
    std::fs::create_dir(&obstacle).unwrap();
    block_on(async {
        let building = state.build_snapshot();
        let applied = state.applied_state().await.unwrap();
        // This batch is applied during the build, so it is still uncommitted when the build fails.
        state.apply(batch_after(&applied, [put("even more", "y")])).await.unwrap();
        building.await.unwrap_err();
    });
    let reader = KvReader::new(&state);
    assert_eq!(reader.get("even more").unwrap(), Some(b"y".to_vec()));
    drop(state);
    std::fs::remove_dir(&obstacle).unwrap();
    let mut state = open_state(dir.path());
    assert_eq!(block_on(state.applied_state()).unwrap().last_applied.index, 3002);
    assert_eq!(KvReader::new(&state).get("even more").unwrap(), Some(b"y".to_vec()));
    block_on(state.build_snapshot()).unwrap();
}

#[test]
fn retention_deletes_old_snapshots_without_breaking_readers() {
    let dir = tempfile::tempdir().unwrap();
    let open = || {
        let options = Options { snapshots_kept: 3, ..Options::default() };
        let (state, snapshots) = (dir.path().join("state.redb"), dir.path().join("snapshots"));
        RedbStateMachine::open_with_codec(
            state,
            snapshots,
            &identity(),
            KvApplication,
            PostcardCodec,
            &options,
        )
        .unwrap()
    };
    let names = || {
        let files = std::fs::read_dir(dir.path().join("snapshots")).unwrap();
        let mut names: Vec<_> = files.map(|e| e.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    };
    let mut state = open();
    let mut first = None;
    for round in 1..=5_u64 {
        apply(&mut state, (0..3000).map(|i| put(format!("key {i}"), format!("value {round}").repeat(20))));
        block_on(state.build_snapshot()).unwrap();
        assert_eq!(names().len() as u64, round.min(3));
        // Open a stream on the first snapshot, and read it after its file is deleted.
        first = first.or_else(|| block_on(state.current_snapshot()).unwrap());
    }
    let kept = ["00000003-at-9000.snapshot", "00000004-at-12000.snapshot", "00000005-at-15000.snapshot"];
    assert_eq!(names(), kept);
    let chunks: Vec<_> = block_on(first.unwrap().data.try_collect()).unwrap();
    assert!(100_000 < chunks.iter().map(|chunk: &bytes::Bytes| chunk.len()).sum::<usize>());
    // Simulate a crash between the rename and the commit. That file does not count as retained.
    drop(state);
    let snapshot_dir = dir.path().join("snapshots");
    std::fs::copy(snapshot_dir.join(kept[2]), snapshot_dir.join("00000006-at-15000.snapshot")).unwrap();
    drop(open());
    assert_eq!(names(), kept);
    drop(open_state(dir.path()));
    assert_eq!(names(), kept[2..], "one is the default");
}

#[test]
fn snapshot_file_of_another_index_is_rejected() {
    let (dir, other_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let path = with_snapshot(dir.path());
    let other = with_snapshot(other_dir.path());
    // Apply one more entry without changing the data, so that only the headers differ.
    let mut state = open_state(other_dir.path());
    apply(&mut state, [put("key 0", "value".repeat(20))]);
    block_on(state.build_snapshot()).unwrap();
    drop(state);
    assert_ne!(other, snapshot_file(other_dir.path()));
    std::fs::copy(snapshot_file(other_dir.path()), &path).unwrap();
    let error = send(&mut open_state(dir.path())).unwrap_err();
    assert!(error.to_string().contains("it is of entry 3001(t1), not of entry 3000(t1)"), "{error}");
}

#[test]
fn open_removes_only_crash_leftovers() {
    let dir = tempfile::tempdir().unwrap();
    let path = with_snapshot(dir.path());
    let snapshot_dir = dir.path().join("snapshots");
    std::fs::write(snapshot_dir.join("77-3.tmp"), "half a snapshot").unwrap();
    // Simulate a crash between the rename and the commit.
    std::fs::copy(&path, snapshot_dir.join("00000002-at-3000.snapshot")).unwrap();
    std::fs::write(snapshot_dir.join("README"), "of the operator").unwrap();
    let mut state = open_state(dir.path());
    let mut names: Vec<_> = std::fs::read_dir(&snapshot_dir)
        .unwrap()
        .map(|e| e.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    assert_eq!(names, ["00000001-at-3000.snapshot", "README"]);
    send(&mut state).unwrap();
}

#[test]
fn missing_state_with_snapshots_is_not_treated_as_new() {
    let dir = tempfile::tempdir().unwrap();
    let path = with_snapshot(dir.path());
    std::fs::remove_file(dir.path().join("state.redb")).unwrap();
    let error = try_open(dir.path()).unwrap_err();
    assert!(error.to_string().contains("the file is missing, though there are snapshots of it"), "{error}");
    assert!(path.exists(), "the snapshot was removed");
    std::fs::remove_file(&path).unwrap();
    let state = try_open(dir.path()).unwrap();
    assert!(KvReader::new(&state).is_empty().unwrap());
}
