//! What opening accepts, repairs and rejects.

use std::{assert_matches, fs};

use openconsensus::{MessagePackCodec, PostcardCodec, RaftStateMachine};
use openconsensus_snapshot_store::{Identity, OpenError, Types, open_with};
use openconsensus_tests::eventually;
use tempfile::TempDir;

use crate::helpers::{
    Map, Node, assert_mentions, image, map, open, put, rejected, restore, small, snapshot_file,
};

/// A stopped node with `a` in its snapshot and `b` after it.
async fn stopped(is_purged: bool) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::<Map>::alone(dir.path()).await;
    node.raft.write(put("a", "1")).await.unwrap();
    node.raft.snapshot().await.unwrap();
    if is_purged {
        node.compact().await;
    }
    node.raft.write(put("b", "2")).await.unwrap();
    openconsensus::unstable::abort(&node.raft).await;
    dir
}

#[tokio::test]
async fn any_corruption_of_a_needed_snapshot_is_reported() {
    let dir = stopped(true).await;
    let (dir, file) = (dir.path(), snapshot_file(dir.path()));
    let intact = fs::read(&file).unwrap();
    for offset in 0..intact.len() {
        let mut flipped = intact.clone();
        flipped[offset] ^= 1 << (offset % 8);
        for bytes in [&flipped, &intact[..offset]] {
            fs::write(&file, bytes).unwrap();
            let error = rejected(dir, || open::<Map>(dir, 1));
            assert_matches!(
                &error,
                OpenError::Damaged { file: found, .. } if *found == file,
                "{offset}: {error}"
            );
        }
    }
    fs::remove_file(&file).unwrap();
    assert_mentions(
        rejected(dir, || open::<Map>(dir, 1)),
        "a snapshot is missing: the log lacks entries 1 to",
    );
}

#[tokio::test]
async fn unpurged_log_replaces_corrupt_or_missing_snapshot() {
    let original = image(stopped(false).await.path());
    // Truncated in the header, truncated in the content, and missing.
    for cut in [Some::<fn(usize) -> usize>(|_| 10), Some(|len| len - 20), None] {
        let dir = restore(&original);
        let file = snapshot_file(dir.path());
        let bytes = fs::read(&file).unwrap();
        cut.map_or_else(|| fs::remove_file(&file), |cut| fs::write(&file, &bytes[..cut(bytes.len())]))
            .unwrap();
        let node = Node::<Map>::alone(dir.path()).await;
        assert_eq!(node.state().await, map(&[("a", "1"), ("b", "2")]));
        node.compact().await;
        node.raft.shutdown().await;
        assert_ne!(snapshot_file(dir.path()), file);
        assert_eq!(Node::<Map>::alone(dir.path()).await.state().await, map(&[("a", "1"), ("b", "2")]));
    }
}

#[tokio::test]
async fn a_missing_log_is_not_replaced_by_an_empty_one() {
    let dir = tempfile::tempdir().unwrap();
    Node::<Map>::alone(dir.path()).await.raft.shutdown().await;
    fs::remove_dir_all(dir.path().join("log")).unwrap();
    assert_mentions(rejected(dir.path(), || open::<Map>(dir.path(), 1)), "the log is missing");
}

#[tokio::test]
async fn another_identity_codec_or_cluster_is_rejected() {
    let dir = stopped(true).await;
    let (dir, own, other) = (dir.path(), Identity::new("test", 1), Identity::new("other", 1));
    assert_matches!(rejected(dir, || open::<Map>(dir, 2)), OpenError::WrongIdentity { .. });
    let as_other = |dir| open_with::<Map, Types<Map>, _>(dir, &other, MessagePackCodec, &small());
    assert_matches!(rejected(dir, || as_other(dir)), OpenError::WrongIdentity { .. });
    let error = rejected(dir, || open_with::<Map, Types<Map>, _>(dir, &own, PostcardCodec, &small()));
    assert_matches!(error, OpenError::UnsupportedFormat { .. }, "{error}");

    let foreign = tempfile::tempdir().unwrap();
    drop(as_other(foreign.path()).unwrap());
    fs::copy(snapshot_file(dir), foreign.path().join("snapshots/00000001-at-3.snapshot")).unwrap();
    assert_mentions(rejected(foreign.path(), || as_other(foreign.path())), "a snapshot of cluster \"test\"");
}

#[tokio::test]
async fn format_file_distinguishes_newer_corrupt_and_foreign_stores() {
    let dir = stopped(false).await;
    let (dir, path) = (dir.path(), dir.path().join("snapshot-store"));
    let mut bytes = fs::read(&path).unwrap();
    bytes[28] = 3;
    fs::write(&path, &bytes).unwrap();
    assert_matches!(rejected(dir, || open::<Map>(dir, 1)), OpenError::Damaged { .. });
    fs::write(&path, [&bytes[..32], &crc32fast::hash(&bytes[..32]).to_le_bytes()].concat()).unwrap();
    assert_mentions(rejected(dir, || open::<Map>(dir, 1)), "has version 3 of the snapshot store");

    fs::remove_file(&path).unwrap();
    assert_matches!(rejected(dir, || open::<Map>(dir, 1)), OpenError::Foreign { .. });
    fs::remove_dir_all(dir.join("snapshots")).unwrap();
    assert_matches!(rejected(dir, || open::<Map>(dir, 1)), OpenError::Foreign { .. });
    fs::remove_dir_all(dir.join("log")).unwrap();
    fs::write(dir.join("state.redb"), "").unwrap();
    assert_matches!(rejected(dir, || open::<Map>(dir, 1)), OpenError::Foreign { .. });
}

#[test]
fn an_interrupted_creation_is_completed() {
    let dir = tempfile::tempdir().unwrap();
    drop(open::<Map>(dir.path(), 1).unwrap());
    fs::remove_dir(dir.path().join("snapshots")).unwrap();
    fs::rename(dir.path().join("snapshot-store"), dir.path().join("snapshot-store.new")).unwrap();
    drop(open::<Map>(dir.path(), 1).unwrap());
    assert!(dir.path().join("snapshot-store").exists() && !dir.path().join("snapshot-store.new").exists());
}

#[test]
fn either_store_locks_the_directory_and_a_reader_does_not() {
    let dir = tempfile::tempdir().unwrap();
    let (log, state) = open::<Map>(dir.path(), 1).unwrap();
    let _reader = state.reader();
    drop(state);
    assert_matches!(open::<Map>(dir.path(), 1), Err(OpenError::Locked { .. }));
    drop(log);
    let (log, _state) = open::<Map>(dir.path(), 1).unwrap();
    drop(log);
    assert_matches!(open::<Map>(dir.path(), 1), Err(OpenError::Locked { .. }));
}

#[tokio::test]
async fn a_snapshot_leaves_the_reserved_space_to_the_log() {
    let (dir, mut options) = (stopped(true).await, small());
    options.free_bytes_min = u64::MAX;
    let identity = Identity::new("test", 1);
    let (_log, mut state) =
        open_with::<Map, Types<Map>, _>(&dir, &identity, MessagePackCodec, &options).unwrap();
    let (before, built) = (snapshot_file(dir.path()), state.build_snapshot().await);
    if cfg!(unix) {
        assert_eq!(built.unwrap_err().kind(), std::io::ErrorKind::StorageFull);
        assert_eq!(snapshot_file(dir.path()), before);
    }
}

#[tokio::test]
async fn a_new_node_takes_8_mib_in_private_files() {
    let parent = tempfile::tempdir().unwrap();
    let dir = parent.path().join("node");
    let (_log, mut state) =
        openconsensus_snapshot_store::open::<Map>(&dir, &Identity::new("test", 1)).unwrap();
    state.build_snapshot().await.unwrap();
    let files = eventually("the spare segment", || {
        let files = image(&dir);
        let bytes: usize = files.values().map(Vec::len).sum();
        if bytes >> 20 == 8 { Ok(files) } else { Err(bytes) }
    });
    for path in files.await.keys().flat_map(|file| file.ancestors()).map(|path| dir.join(path)) {
        #[cfg(unix)]
        if let Ok(metadata) = path.metadata() {
            assert_eq!(std::os::unix::fs::MetadataExt::mode(&metadata) & 0o077, 0, "{}", path.display());
        }
        #[cfg(not(unix))]
        let _ = path;
    }
}
