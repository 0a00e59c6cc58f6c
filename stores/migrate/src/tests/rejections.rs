//! An unsafe migration or undo is rejected, and no file changes.

use futures::executor::block_on;
use openconsensus::{HardState, PostcardCodec, RaftLogStorage};
use openconsensus_redb::{OpenError, redb};
use openconsensus_wal::WalLog;

use super::*;

/// Asserts that a call fails with the pattern, and leaves the directory unchanged.
macro_rules! rejected {
    ($dir:expr, $call:expr, $error:pat) => {
        let before = files($dir.path());
        let result = $call;
        assert!(matches!(result, Err($error)), "{result:?}");
        assert!(before == files($dir.path()), "a file changed");
    };
}

/// The segments that hold frames, and where the frames end.
fn segments(name: &str, dir: &TempDir) -> Vec<(PathBuf, usize)> {
    let inspected = inspected(name);
    let used = inspected["segments"].as_array().unwrap().iter().filter(|segment| segment["frames"] != 0);
    let log = dir.path().join("log");
    used.map(|one| (log.join(one["file"].as_str().unwrap()), one["end"].as_u64().unwrap() as usize)).collect()
}

#[test]
fn node_that_may_have_peers_needs_a_cluster_id() {
    for name in ["cluster/node1", "cluster/node2", "cluster/node4", "joint/node1", "joint/node3", "empty"] {
        let dir = golden(name);
        rejected!(dir, crate::migrate::<Kv>(&dir, &Options::default()), MigrateError::ClusterIdRequired);
    }
}

#[test]
fn store_in_use_is_rejected() {
    for file in ["state.redb", "log.redb"] {
        let dir = golden("redb");
        let _open = redb::Database::open(dir.path().join(file)).unwrap();
        rejected!(dir, migrate(&dir), MigrateError::Store(OpenError::Locked { .. }));
    }
    for file in ["log/lock", "."] {
        let dir = golden("wal");
        let lock = fs::File::open(dir.path().join(file)).unwrap();
        lock.lock().unwrap();
        rejected!(dir, migrate(&dir), MigrateError::Store(OpenError::Locked { .. }));
    }
}

#[test]
fn corrupt_or_missing_segment_is_rejected() {
    let dir = golden("wal");
    for (path, end) in segments("wal", &dir) {
        for offset in [8, 100, 4096, 4100, 4136, 6000, end - 70] {
            flip(&path, offset);
            let alone =
                || crate::migrate_log::<Kv>(dir.path().join("log"), dir.path().join("new"), CLUSTER, 1);
            rejected!(dir, alone(), MigrateError::Store(OpenError::Damaged { .. }));
            flip(&path, offset);
        }
    }
    // The first segment has only purged entries.
    for (path, _) in segments("wal", &dir).split_off(1) {
        fs::rename(&path, dir.path().join("away")).unwrap();
        rejected!(dir, migrate(&dir), MigrateError::Store(OpenError::Damaged { .. }));
        fs::rename(dir.path().join("away"), path).unwrap();
    }
    migrate(&dir).unwrap();

    let dir = golden("wal");
    segments("wal", &dir)[..2].iter().for_each(|(path, _)| fs::remove_file(path).unwrap());
    rejected!(dir, migrate(&dir), MigrateError::Store(OpenError::Damaged { .. }));
}

#[test]
fn torn_last_write_is_dropped() {
    let dir = golden("cluster/node1");
    let (path, end) = segments("cluster/node1", &dir).pop().unwrap();
    flip(&path, end - 10);
    assert_eq!(
        inspected("cluster/node1")["groups"][0]["last"]["index"],
        migrate(&dir).unwrap().last.index + 1
    );
}

#[test]
fn corrupt_database_is_rejected() {
    for file in ["state.redb", "log.redb"] {
        let dir = golden("redb");
        let path = dir.path().join(file);
        let bytes = fs::read(&path).unwrap();
        (0..bytes.len()).filter(|at| bytes[*at..].starts_with(b"swapped")).for_each(|at| flip(&path, at));
        rejected!(dir, migrate(&dir), MigrateError::Store(OpenError::Damaged { .. }));
    }
}

#[test]
fn data_of_another_application_or_node_is_rejected() {
    let (dir, other) = (golden("wal"), golden("cluster/node3"));
    let (log, new) = (dir.path().join("log"), dir.path().join("new"));
    rejected!(
        dir,
        crate::migrate::<Texts>(&dir, &OPTIONS),
        MigrateError::Store(OpenError::UnsupportedFormat { .. })
    );
    let alone = || crate::migrate_log::<Texts>(&log, &new, CLUSTER, 1);
    rejected!(dir, alone(), MigrateError::Store(OpenError::UnsupportedFormat { .. }));
    fs::copy(other.path().join("state.redb"), dir.path().join("state.redb")).unwrap();
    rejected!(dir, migrate(&dir), MigrateError::Store(OpenError::WrongIdentity { .. }));
}

#[cfg(unix)]
#[test]
fn existing_backup_and_linked_log_are_not_replaced() {
    let dir = golden("wal");
    fs::create_dir_all(dir.path().join("format-1/log")).unwrap();
    rejected!(dir, migrate(&dir), MigrateError::Exists(_));
    fs::rename(dir.path().join("log"), dir.path().join("elsewhere")).unwrap();
    std::os::unix::fs::symlink("elsewhere", dir.path().join("log")).unwrap();
    rejected!(dir, migrate(&dir), MigrateError::NotInDirectory(_));
}

#[test]
fn undo_never_forgets_a_vote() {
    let dir = golden("joint/node2");
    let identity = migrate(&dir).unwrap().identity;
    let mut log =
        WalLog::<Kv, PostcardCodec>::open(dir.path().join("log"), &identity, &wal_options()).unwrap();
    block_on(log.save_hard_state(HardState { voted_for: Some(3), ..log.opened_state().hard_state })).unwrap();
    drop(log);
    rejected!(dir, crate::undo::<Kv>(&dir), MigrateError::ChangedSinceMigration);
}

#[test]
fn backup_of_a_migrated_node_is_not_migrated_again() {
    let dir = golden("wal");
    migrate(&dir).unwrap();
    let copy = dir.path().join("format-1");
    rejected!(dir, crate::migrate::<Kv>(&copy, &Options::default()), MigrateError::StaleCopy(_));
}
