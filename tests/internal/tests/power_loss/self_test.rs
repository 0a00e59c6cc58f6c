//! Self-test of the harness: it passes a correct program, and catches the removal of any of its fsyncs.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use super::{Acknowledged, Effort, Scenario, acknowledge, explore};

const NO_FSYNC: u8 = 0;
const FILE: u8 = 1;
const DIRECTORY: u8 = 2;
const PARENT: u8 = 3;
const RECOVERY: u8 = 4;
const BEFORE_REMOVAL: u8 = 5;

/// Stores a counter in one file per value, and removes older files. Omits the fsync named by `REMOVED`.
struct Counter<const REMOVED: u8>;

impl<const REMOVED: u8> Counter<REMOVED> {
    fn fsync(which: u8, path: &Path) -> io::Result<()> {
        if which == REMOVED { Ok(()) } else { File::open(path)?.sync_all() }
    }

    fn read(dir: &Path) -> io::Result<u64> {
        let Some(newest) = (1..10).rfind(|count| dir.join(count.to_string()).exists()) else { return Ok(0) };
        fs::read_to_string(dir.join(newest.to_string()))?.parse().map_err(io::Error::other)
    }
}

impl<const REMOVED: u8> Scenario for Counter<REMOVED> {
    const IS_COPIED: bool = false;

    fn run(root: &Path) -> io::Result<()> {
        let dir = root.join("counter");
        let is_new = fs::create_dir(&dir).is_ok();
        Self::fsync(if is_new { PARENT } else { RECOVERY }, root)?;
        let found = Self::read(&dir)?;
        Self::fsync(BEFORE_REMOVAL, &dir)?;
        for count in found + 1..found + 3 {
            let _ = fs::remove_file(dir.join(count.saturating_sub(2).to_string()));
            fs::write(dir.join("new"), count.to_string())?;
            Self::fsync(FILE, &dir.join("new"))?;
            fs::rename(dir.join("new"), dir.join(count.to_string()))?;
            Self::fsync(DIRECTORY, &dir)?;
            acknowledge("count", count);
        }
        Ok(())
    }

    fn check(root: &Path, acknowledged: &Acknowledged) -> io::Result<()> {
        acknowledged.check("count", Self::read(&root.join("counter"))?)
    }
}

#[track_caller]
fn assert_caught<const REMOVED: u8>(start: &str) {
    let error = explore::<Counter<REMOVED>>(Effort::Pairs, 0).unwrap_err().to_string();
    assert!(error.starts_with(start) && error.contains("power loss ("), "{error}");
}

#[test]
fn correct_program_passes() {
    explore::<Counter<NO_FSYNC>>(Effort::Pairs, 0).unwrap();
}

#[test]
fn catches_missing_file_fsync() {
    assert_caught::<FILE>("power loss");
}

#[test]
fn catches_missing_directory_fsync() {
    assert_caught::<DIRECTORY>("power loss");
}

#[test]
fn catches_missing_parent_fsync() {
    assert_caught::<PARENT>("power loss");
}

#[test]
fn catches_recovery_that_trusts_an_existing_directory() {
    assert_caught::<RECOVERY>("killed");
}

#[test]
fn catches_removal_before_the_successor_is_durable() {
    assert_caught::<BEFORE_REMOVAL>("killed");
}
