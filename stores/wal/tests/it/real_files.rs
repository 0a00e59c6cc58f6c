//! Runs the log conformance suite on a real file system.

use std::cell::RefCell;
use std::fs;
use std::io;
use std::path::Path;

use fastrand::Rng;
use futures::executor::block_on;
use openconsensus::PostcardCodec;
use openconsensus_memstore::kv::{Command, Kv};
use openconsensus_tests::conformance::{KvSamples, LogStorageFactory, Samples, check_log_storage};
use openconsensus_tests::directory;
use openconsensus_wal::{Identity, WalLog, WalOptions};
use tempfile::TempDir;

/// A log factory with seeded corruption.
struct RealLogs {
    random: RefCell<Rng>,
    options: WalOptions,
}

impl RealLogs {
    fn new(options: WalOptions) -> Self {
        Self { random: RefCell::new(Rng::with_seed(1)), options }
    }
}

fn temp_dir() -> TempDir {
    TempDir::new().expect("a temporary directory can be created")
}

/// Copies the directory as a process kill would leave it, including unsynced data.
fn copy(from: &Path) -> TempDir {
    let to = temp_dir();
    directory::copy(from, to.path(), &[]).expect("the directory can be copied");
    to
}

impl Samples<Kv> for RealLogs {
    fn command(&self, number: u64, bytes: usize) -> Command {
        KvSamples.command(number, bytes)
    }

    fn node_id(&self, number: u64) -> u64 {
        KvSamples.node_id(number)
    }

    fn node(&self, number: u64) -> String {
        KvSamples.node(number)
    }
}

impl LogStorageFactory<Kv> for RealLogs {
    type Disk = TempDir;
    type Log = WalLog<Kv, PostcardCodec>;

    fn disk(&self) -> TempDir {
        temp_dir()
    }

    async fn open(&self, disk: &TempDir) -> io::Result<Self::Log> {
        WalLog::open(disk.path(), &Identity::new("test", 1), &self.options).map_err(io::Error::from)
    }

    fn crashed(&self, disk: &TempDir) -> Option<TempDir> {
        Some(copy(disk.path()))
    }

    fn damaged(&self, disk: &TempDir, number: u64) -> Option<TempDir> {
        let corrupted = copy(disk.path());
        let mut random = self.random.borrow_mut();
        let mut files: Vec<_> =
            fs::read_dir(corrupted.path()).ok()?.map(|file| file.unwrap().path()).collect();
        files.retain(|file| file.extension().is_some_and(|extension| extension == "segment"));
        files.sort();
        let file = &files[random.usize(..files.len())];
        let mut bytes = fs::read(file).ok()?;
        let used = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0) + 1;
        let offset = random.usize(..used);
        match number % 4 {
            0 => bytes[offset] ^= 1 << random.u8(0..8),
            1 => bytes.iter_mut().skip(offset).take(512).for_each(|byte| *byte = 0),
            2 => bytes.truncate(offset),
            _ => bytes.iter_mut().skip(offset).take(64).for_each(|byte| *byte = random.u8(..)),
        }
        fs::write(file, bytes).ok()?;
        Some(corrupted)
    }
}

/// Tiny segments, group commits and frames, so that every test spans many.
fn small() -> WalOptions {
    WalOptions {
        segment_bytes: 64 << 10,
        group_bytes_max: 4 << 10,
        frame_bytes_max: 1 << 10,
        ..WalOptions::default()
    }
}

/// These cases need crashes in the middle of a write or injected errors, which real files cannot provide.
const SKIPPED: &[&str] =
    &["a_crash_in_the_middle_leaves_the_old_or_the_new", "a_write_that_fails_is_reported"];

#[test]
#[ignore = "needs a long run"]
fn log_with_small_segments_conforms() {
    block_on(check_log_storage(&RealLogs::new(small()))).assert_passed_except(SKIPPED);
}
