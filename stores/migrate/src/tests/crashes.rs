//! A migration and its undo can stop after any step.

use std::assert_matches;

use openconsensus::PostcardCodec;
use openconsensus_redb::kv::KvApplication;
use openconsensus_redb::{Identity, StoresBuilder};

use super::*;
use crate::directory::OldNode;
use crate::swap::{BACKUP, STAGING, STATE, Swap};
use crate::v1::database::Database;
use crate::{is_interrupted, undo};

fn stage(dir: &Path) {
    OldNode::<Kv>::open(Database::open(&dir.join(STATE)).unwrap(), dir)
        .unwrap()
        .stage(dir, &OPTIONS)
        .unwrap();
}

/// Performs `steps` steps, and checks that no node starts on an interrupted swap. Returns whether the swap
/// finished earlier.
fn crash_after(swap: &Swap, steps: usize, dir: &Path, identity: &Identity) -> bool {
    let is_finished = !(0..steps).all(|_| swap.step().unwrap());
    assert_eq!(is_interrupted(dir), !dir.join(STATE).is_file());
    if is_interrupted(dir) {
        let options = openconsensus_redb::Options::default();
        assert!(
            StoresBuilder::with_codec(dir, identity, PostcardCodec)
                .wal(wal_options())
                .options(options.clone())
                .open::<Kv, _>(KvApplication)
                .is_err(),
            "{steps}"
        );
        assert!(
            StoresBuilder::with_codec(dir, identity, PostcardCodec)
                .options(options.clone())
                .open_in_redb::<Kv, _>(KvApplication)
                .is_err(),
            "{steps}"
        );
        // The old release creates this before it fails.
        fs::create_dir_all(dir.join("snapshots")).unwrap();
    }
    is_finished
}

#[test]
fn interrupted_swap_blocks_startup_and_resumes() {
    // Without a snapshot, nothing else keeps a directory from looking new.
    for name in ["wal-killed", "redb-killed", "joint/node1"] {
        let dir = golden(name);
        let (dir, before) = (dir.path(), files(dir.path()));
        let expected = migrate(golden(name)).unwrap();
        for steps in 0.. {
            stage(dir);
            let is_finished = crash_after(&Swap::forward(dir), steps, dir, &expected.identity);
            assert_eq!(migrate(dir).unwrap().last, expected.last, "{name}, {steps}");
            assert!(before == files(&dir.join(BACKUP)) && !dir.join(STAGING).exists(), "{name}, {steps}");
            crash_after(&Swap::backward(dir), steps, dir, &expected.identity);
            undo::<Kv>(dir).unwrap();
            assert!(before == files(dir), "{name}, {steps}");
            if is_finished {
                break;
            }
        }
    }
}

#[test]
fn files_staged_before_a_crash_are_not_reused() {
    let (dir, earlier) = (golden("wal"), golden("joint/node1"));
    stage(earlier.path());
    fs::rename(earlier.path().join(STAGING), dir.path().join(STAGING)).unwrap();
    assert_eq!(inspected("wal")["groups"][0]["last"]["index"], migrate(&dir).unwrap().last.index);
}

#[test]
fn second_migration_is_a_no_op_and_checks_the_cluster_id() {
    for name in ["redb", "empty"] {
        let dir = golden(name);
        assert!(migrate(&dir).unwrap().was_migrated);
        let before = files(dir.path());
        assert!(!migrate(&dir).unwrap().was_migrated);
        let other = crate::migrate::<Kv>(&dir, &Options { cluster_id: Some(ClusterId::new(8)), node: None });
        assert_matches!(other, Err(MigrateError::OtherClusterId { .. }));
        assert!(before == files(dir.path()));
    }
}
