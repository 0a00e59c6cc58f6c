//! File permissions and file descriptor exhaustion.
#![cfg(unix)]

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command as Process;

use futures::executor::block_on;
use openconsensus::{Entry, LogId, Payload, PostcardCodec, RaftLogStorage};
use openconsensus_memstore::kv::{Command, Kv};
use openconsensus_tests::eventually_blocking;
use openconsensus_wal::{WalLog, WalOptions};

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

/// Idle client connections can use up all file descriptors. The log must still get its next segment. The test
/// re-executes itself under a low `ulimit`.
#[test]
fn survives_file_descriptor_exhaustion() {
    const DIR_VARIABLE: &str = "OPENCONSENSUS_TEST_FOLDER";
    if let Ok(log_dir) = std::env::var(DIR_VARIABLE) {
        return within_a_minute("a log without descriptors", move || {
            write_without_descriptors(Path::new(&log_dir))
        });
    }
    let dir = tempfile::tempdir().unwrap();
    let name = "process::survives_file_descriptor_exhaustion";
    let script = format!("ulimit -n 64 && exec \"$0\" --exact {name} --nocapture");
    let test = std::env::current_exe().unwrap();
    let ended =
        Process::new("sh").args(["-c", &script]).arg(test).env(DIR_VARIABLE, dir.path()).output().unwrap();
    let out = String::from_utf8_lossy(&ended.stdout).into_owned() + &String::from_utf8_lossy(&ended.stderr);
    assert!(ended.status.success() && out.contains("1 passed"), "{out}");
    assert_eq!(open(dir.path()).opened_state().last, LogId::new(1, 100));
}

fn write_without_descriptors(log_dir: &Path) {
    let mut log = open(log_dir);
    // Wait until the second segment is allocated and the file for the third is open.
    for name in ["2.segment", "0.segment.new"] {
        eventually_blocking(name, || log_dir.join(format!("{:0>19}{name}", "")).metadata());
    }
    let taken: Vec<File> = std::iter::from_fn(|| File::open("/dev/null").ok()).collect();
    assert!(!taken.is_empty() && taken.len() < 64);
    for index in 1..=100 {
        // Two entries fill a segment.
        let put = Command::Put { key: "k".into(), value: vec![b'x'; 20 << 10] };
        let entry = Entry::new(LogId::new(1, index), Payload::Command(put));
        block_on(log.append(vec![entry].into(), 0))
            .unwrap_or_else(|error| panic!("entry {index}, with {} files taken: {error}", taken.len()));
        if index.is_multiple_of(2) {
            block_on(log.purge(LogId::new(1, index - 1))).unwrap();
        }
    }
}
