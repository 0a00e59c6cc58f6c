//! Opening files that belong to another node, are in use, or cannot be created.

use std::assert_matches;

use openconsensus::{Entries, PostcardCodec, RaftLogStorage};
use openconsensus_memstore::kv::Kv;
use openconsensus_redb::kv::KvApplication;
use openconsensus_redb::{Identity, OpenError, RedbLog, RedbStateMachine};

use crate::helpers::{append, apply, entries, identity, open, open_log, open_state, put, read_all};

fn assert_names_both(error: &OpenError, found: &str, expected: &str) {
    assert_matches!(error, OpenError::WrongIdentity { .. }, "{error}");
    let text = error.to_string();
    assert!(text.contains(&format!("belongs to {found}, not to {expected}")), "{text}");
}

#[test]
fn log_of_another_owner_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    append(&mut open_log(dir.path()), entries(1, 1..4));
    for (other, name) in [
        (Identity::new("test", 2), "node 2 of cluster \"test\""),
        (Identity::new("else", 1), "node 1 of cluster \"else\""),
    ] {
        let error = RedbLog::<Kv>::open_with_codec(
            dir.path().join("log.redb"),
            &other,
            PostcardCodec,
            &openconsensus_redb::Options::default(),
        )
        .unwrap_err();
        assert_names_both(&error, "node 1 of cluster \"test\"", name);
    }
    assert_eq!(read_all(&open_log(dir.path())), entries(1, 1..4), "nothing was changed");
}

#[test]
fn state_of_another_owner_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    drop(open_state(dir.path()));
    let (state, snapshots) = (dir.path().join("state.redb"), dir.path().join("snapshots"));
    for (other, name) in [
        (Identity::new("test", 12), "node 12 of cluster \"test\""),
        (Identity::new("", 1), "node 1 of cluster \"\""),
    ] {
        let error = RedbStateMachine::<Kv, _>::open_with_codec(
            &state,
            &snapshots,
            &other,
            KvApplication,
            PostcardCodec,
            &openconsensus_redb::Options::default(),
        )
        .unwrap_err();
        assert_names_both(&error, "node 1 of cluster \"test\"", name);
    }
}

#[test]
fn open_file_is_locked() {
    let dir = tempfile::tempdir().unwrap();
    let log = open_log(dir.path());
    let state = open_state(dir.path());
    let error = RedbLog::<Kv>::open_with_codec(
        dir.path().join("log.redb"),
        &identity(),
        PostcardCodec,
        &openconsensus_redb::Options::default(),
    )
    .unwrap_err();
    assert_matches!(error, OpenError::Locked { .. }, "{error}");
    assert!(error.to_string().contains("log.redb is in use"), "{error}");
    let error = open::<Kv, _>(dir.path(), &identity(), KvApplication).unwrap_err();
    assert_matches!(&error, OpenError::Locked { file } if file.ends_with("state.redb"), "{error}");
    drop((log, state));
    open::<Kv, _>(dir.path(), &identity(), KvApplication).unwrap();
}

#[test]
fn state_and_log_files_are_not_interchangeable() {
    let dir = tempfile::tempdir().unwrap();
    drop((open_log(dir.path()), open_state(dir.path())));
    let error = RedbLog::<Kv>::open_with_codec(
        dir.path().join("state.redb"),
        &identity(),
        PostcardCodec,
        &openconsensus_redb::Options::default(),
    )
    .unwrap_err();
    assert_matches!(error, OpenError::Foreign { .. }, "{error}");
    let path = dir.path().join("log.redb");
    let error = RedbStateMachine::<Kv, _>::open_with_codec(
        path,
        dir.path().join("s"),
        &identity(),
        KvApplication,
        PostcardCodec,
        &openconsensus_redb::Options::default(),
    );
    let error = error.unwrap_err();
    assert_matches!(error, OpenError::Foreign { .. }, "{error}");
}

#[test]
fn interrupted_creation_is_redone() {
    let dir = tempfile::tempdir().unwrap();
    for content in [&b""[..], b"half", &[0; 100_000]] {
        std::fs::write(dir.path().join("log.redb.new"), content).unwrap();
        std::fs::write(dir.path().join("state.redb.new"), content).unwrap();
        let mut log = open_log(dir.path());
        append(&mut log, Entries::empty());
        append(&mut log, entries(1, 1..2));
        apply(&mut open_state(dir.path()), [put("a", "1")]);
        assert!(!dir.path().join("log.redb.new").exists());
        drop(log);
        std::fs::remove_file(dir.path().join("log.redb")).unwrap();
        std::fs::remove_file(dir.path().join("state.redb")).unwrap();
    }
}

#[test]
fn failed_creation_is_an_io_error() {
    let dir = tempfile::tempdir().unwrap();
    let blocked = dir.path().join("blocked");
    std::fs::write(&blocked, "a file where a directory is needed").unwrap();
    let error = RedbLog::<Kv>::open_with_codec(
        blocked.join("log.redb"),
        &identity(),
        PostcardCodec,
        &openconsensus_redb::Options::default(),
    )
    .unwrap_err();
    assert_matches!(error, OpenError::Io { .. }, "{error}");
    // A dangling symlink is an error, not an absent file.
    #[cfg(unix)]
    {
        std::os::unix::fs::symlink(dir.path().join("nowhere"), dir.path().join("log.redb")).unwrap();
        let error = RedbLog::<Kv>::open_with_codec(
            dir.path().join("log.redb"),
            &identity(),
            PostcardCodec,
            &openconsensus_redb::Options::default(),
        )
        .unwrap_err();
        assert!(matches!(error, OpenError::Io { .. }), "{error}");
    }
}

#[test]
fn creates_missing_directories() {
    let dir = tempfile::tempdir().unwrap();
    let deep = dir.path().join("a/b/c");
    let (mut log, _state) = open::<Kv, _>(&deep, &identity(), KvApplication).unwrap();
    futures::executor::block_on(log.load()).unwrap();
    assert!(deep.join("log.redb").is_file());
    assert!(deep.join("snapshots").is_dir());
}
