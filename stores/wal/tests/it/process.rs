//! File permissions and file descriptor exhaustion.
#![cfg(unix)]

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command as Process;

use futures::executor::block_on;
use openconsensus::{Entry, LogId, Payload, PostcardCodec, RaftLogReader, RaftLogStorage};
use openconsensus_memstore::kv::{Command, Kv};
use openconsensus_tests::eventually_blocking;
use openconsensus_wal::disk::ReadOnly;
use openconsensus_wal::{WalLog, WalOptions, inspect};

use crate::helpers::{identity, within_a_minute};

type Log = WalLog<Kv, PostcardCodec>;

fn open(log_dir: &Path) -> Log {
    let options = WalOptions { segment_bytes: 64 << 10, ..WalOptions::default() };
    let log_dir = log_dir.to_owned();
    within_a_minute("opening the log", move || WalLog::open(log_dir, &identity(), &options)).unwrap()
}

#[test]
fn files_are_readable_only_by_their_owner() {
    let dir = tempfile::tempdir().unwrap();
    let log_dir = dir.path().join("data").join("log");
    drop(open(&log_dir));
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!((mode(&log_dir), mode(log_dir.parent().unwrap())), (0o700, 0o700));
    let files: Vec<_> = fs::read_dir(&log_dir).unwrap().map(|file| file.unwrap().path()).collect();
    assert!(files.len() > 1);
    for file in files {
        assert_eq!(mode(&file), 0o600, "{}", file.display());
    }
}

/// Re-executes the test `name` with a limit of 64 descriptors. There it runs `work` in a new directory, and
/// returns `None`. The parent process gets that directory.
fn with_few_descriptors(name: &str, work: fn(&Path)) -> Option<tempfile::TempDir> {
    const DIR_VARIABLE: &str = "OPENCONSENSUS_TEST_FOLDER";
    if let Ok(log_dir) = std::env::var(DIR_VARIABLE) {
        within_a_minute(name, move || work(Path::new(&log_dir)));
        return None;
    }
    let dir = tempfile::tempdir().unwrap();
    let script = format!("ulimit -n 64 && exec \"$0\" --exact process::{name} --nocapture");
    let test = std::env::current_exe().unwrap();
    let ended =
        Process::new("sh").args(["-c", &script]).arg(test).env(DIR_VARIABLE, dir.path()).output().unwrap();
    let out = String::from_utf8_lossy_owned(ended.stdout) + &String::from_utf8_lossy(&ended.stderr);
    assert!(ended.status.success() && out.contains("1 passed"), "{out}");
    Some(dir)
}

/// At most three of these fit into a segment.
fn large_entry(index: u64) -> Entry<Kv> {
    let put = Command::Put { key: index.to_string(), value: vec![b'x'; 20 << 10] };
    Entry::new(LogId::new(1, index), Payload::Command(put))
}

fn take_all_descriptors() -> Vec<File> {
    std::iter::from_fn(|| File::open("/dev/null").ok()).collect()
}

/// Idle client connections can use up all file descriptors. The log must still get its next segment.
#[test]
fn survives_file_descriptor_exhaustion() {
    if let Some(dir) = with_few_descriptors("survives_file_descriptor_exhaustion", write_without_descriptors)
    {
        assert_eq!(open(dir.path()).opened_state().last, LogId::new(1, 100));
    }
}

#[test]
fn log_may_have_more_segments_than_descriptors() {
    with_few_descriptors("log_may_have_more_segments_than_descriptors", |log_dir| {
        const ENTRIES: u64 = 210;
        let check_entry = |log: &Log, index| {
            let entries = block_on(log.reader().read(index..index + 1, 0)).unwrap();
            assert!(entries.iter().eq([&large_entry(index)]), "entry {index}");
        };
        let mut log = open(log_dir);
        block_on(log.append((1..=ENTRIES).map(large_entry).collect::<Vec<_>>().into(), 0)).unwrap();
        assert!(64 - 22 - 2 - 3 <= take_all_descriptors().len(), "the log has too many files open");
        drop(log);
        assert!(64 < inspect::verify(&ReadOnly::new(log_dir)).unwrap().unwrap().segments);

        // Without free descriptors, the log closes one of its own files to read an old segment.
        let mut log = open(log_dir);
        let taken = take_all_descriptors();
        (1..=ENTRIES).step_by(5).for_each(|index| check_entry(&log, index));
        drop(taken);

        // The purged segments must be closed, or they would keep their disk space.
        block_on(log.purge(LogId::new(1, ENTRIES - 1))).unwrap();
        eventually_blocking("the purged segments to be closed", || {
            let free = take_all_descriptors().len();
            if 64 - 12 <= free { Ok(()) } else { Err(free) }
        });
        check_entry(&log, ENTRIES);
    });
}

fn write_without_descriptors(log_dir: &Path) {
    let mut log = open(log_dir);
    // Wait until the second segment is allocated and the file for the third is open.
    for name in ["2.segment", "0.segment.new"] {
        eventually_blocking(name, || log_dir.join(format!("{:0>19}{name}", "")).metadata());
    }
    let taken = take_all_descriptors();
    assert!(!taken.is_empty() && taken.len() < 64);
    for index in 1..=100 {
        block_on(log.append(vec![large_entry(index)].into(), 0))
            .unwrap_or_else(|error| panic!("entry {index}, with {} files taken: {error}", taken.len()));
        if index.is_multiple_of(2) {
            block_on(log.purge(LogId::new(1, index - 1))).unwrap();
        }
    }
}
