//! How a suite runs: it names its checks, selects and excludes them, and tells a hang from a slow store.

use std::ops::Range;
use std::process::Command as Process;
use std::time::Duration;
use std::{env, io, thread};

use futures::executor::block_on;
use openconsensus::{
    CommandGuard, Entries, HardState, Index, LogId, LogState, RaftLogReader, RaftLogStorage,
};
use openconsensus_memstore::MemLog;
use openconsensus_memstore::kv::{Command, Kv};
use openconsensus_tests::conformance::{
    KvSamples, LogStorageFactory, Report, Samples, check_log_storage, excluding, hide_check_names,
};
use openconsensus_tests::disk::Disk;

use crate::memstore::kv_samples;
use crate::yield_now;

const NEW: &str = "a_new_log_is_empty";
const CORRUPT: &str = "damage_is_an_error_and_never_an_empty_log";
const CONCURRENT: &str = "readers_see_the_log_of_one_moment";
const NAMES: &str = "the_named_checks_exist";

/// An in-memory log that misbehaves as the environment says, and its factory.
#[derive(Clone, Default)]
struct Log(MemLog<Kv>);

kv_samples!(Log);

fn is(behaviour: &str) -> bool {
    env::var("LOG_BEHAVIOUR").is_ok_and(|given| given == behaviour)
}

fn pause(ms: u64) {
    thread::sleep(Duration::from_millis(ms)); // paces the store
}

impl LogStorageFactory<Kv> for Log {
    type Disk = MemLog<Kv>;
    type Log = Self;

    fn disk(&self) -> MemLog<Kv> {
        MemLog::new()
    }

    async fn open(&self, disk: &MemLog<Kv>) -> io::Result<Self> {
        Ok(Self(disk.clone()))
    }
}

impl RaftLogStorage<Kv> for Log {
    type Reader = Reader;

    fn reader(&self) -> Reader {
        Reader(self.0.clone())
    }

    async fn load(&mut self) -> io::Result<LogState<Kv>> {
        let log = Dropped;
        if is("waits") || is("waits, and blocks in drop") {
            std::future::pending::<()>().await;
        } else if is("is stopped") {
            // As at a breakpoint.
            Process::new("sh").args(["-c", "kill -STOP $PPID; sleep 1.5; kill -CONT $PPID"]).status()?;
        } else if is("writes slowly") {
            let disk = Disk::new();
            (0..15).try_for_each(|_| std::fs::write(disk.path().join("file"), "1").map(|()| pause(100)))?;
        }
        drop(log);
        self.0.load().await
    }

    async fn save_hard_state(&mut self, state: HardState<Kv>) -> io::Result<()> {
        self.0.save_hard_state(state).await
    }

    async fn append(&mut self, entries: Entries<Kv>, commit: Index) -> io::Result<()> {
        self.0.append(entries, commit).await
    }

    async fn truncate(&mut self, from: Index) -> io::Result<()> {
        while is("never truncates") {
            pause(1);
            yield_now().await;
        }
        self.0.truncate(from).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.0.purge(upto).await
    }

    fn command_guard(&self) -> Option<CommandGuard<Kv>> {
        None
    }
}

#[derive(Clone)]
struct Reader(MemLog<Kv>);

impl RaftLogReader<Kv> for Reader {
    async fn read(&mut self, range: Range<Index>, bytes_max: u64) -> io::Result<Entries<Kv>> {
        if is("reads slowly") {
            pause(400);
        }
        self.0.reader().read(range, bytes_max).await
    }
}

struct Dropped;

impl Drop for Dropped {
    fn drop(&mut self) {
        while is("blocks in drop") || is("waits, and blocks in drop") {
            thread::park();
        }
    }
}

/// Runs the calling test again in another process, and there the suite. Returns whether that has passed, and
/// its output.
fn run(checks: &str, behaviour: &str) -> (bool, String) {
    if env::var_os("LOG_BEHAVIOUR").is_some() {
        // An expected skip need not be selected.
        block_on(check_log_storage(&Log::default())).assert_passed_except(&[CORRUPT]);
        std::process::exit(0);
    }
    let mut child = Process::new(env::current_exe().unwrap());
    child.args(["--exact", thread::current().name().unwrap()]).current_dir(env::temp_dir());
    child.envs([
        ("LOG_BEHAVIOUR", behaviour),
        ("CONFORMANCE_CHECKS", checks),
        ("CONFORMANCE_HANG_SECONDS", "1"),
    ]);
    let output = child.output().unwrap();
    (output.status.success(), String::from_utf8_lossy_owned([output.stderr, output.stdout].concat()))
}

#[track_caller]
fn assert_passes(checks: &str, behaviour: &str) -> String {
    let (has_passed, text) = run(checks, behaviour);
    assert!(has_passed && text.contains("the log storage suite checks"), "{text}");
    text
}

#[track_caller]
fn assert_fails(checks: &str, behaviour: &str, failed: &str, words: &str) {
    let (has_passed, text) = run(checks, behaviour);
    assert!(!has_passed && text.contains(&format!("FAILED  {failed}")) && text.contains(words), "{text}");
}

fn run_excluding(checks: &[&str]) -> Report {
    hide_check_names();
    block_on(excluding(checks, check_log_storage(&Log::default())))
}

#[test]
fn the_environment_selects_checks_and_each_prints_its_name() {
    let text = assert_passes(&format!("a_new_log, {CORRUPT}"), "");
    let names: Vec<_> = text.lines().filter_map(|line| Some(line.split_once(" suite checks ")?.1)).collect();
    assert_eq!(names, [NEW, CORRUPT]);
    assert!(text.contains("NOT TESTED the checks that `CONFORMANCE_CHECKS` does not select"), "{text}");
}

#[test]
fn a_selection_that_matches_no_check_fails() {
    assert_fails("no_such_check", "", NAMES, "\"no_such_check\"");
    assert_fails("a_new_log,no_such_check", "", NAMES, CONCURRENT);
}

#[test]
fn an_excluded_check_is_untested_and_an_unknown_name_fails() {
    let long = "long_writes_are_complete_and_leave_no_gap";
    let report = run_excluding(&[NEW, long, "a_new_log"]);
    assert_eq!(report.failed(), [NAMES], "{report}");
    assert!(report.to_string().contains("the test excludes \"a_new_log\""), "{report}");
    assert!([NEW, long].iter().all(|check| report.skipped().contains(check)), "{report}");
    assert!(
        report.untested().contains(&"whether a new log is empty: the test excludes it".into()),
        "{report}"
    );
}

#[test]
fn a_call_that_never_returns_fails_its_check() {
    assert_fails(NEW, "waits", NEW, "a call that has not returned");
}

#[test]
fn reads_do_not_hide_a_write_that_never_returns() {
    assert_fails(CONCURRENT, "never truncates", CONCURRENT, "a call that has not returned");
}

#[test]
fn a_drop_that_blocks_fails_its_check() {
    assert_fails(NEW, "blocks in drop", NEW, "blocks its thread");
}

#[test]
fn a_drop_that_blocks_after_a_hang_fails_its_check() {
    assert_fails(NEW, "waits, and blocks in drop", NEW, "blocks its thread");
}

#[test]
fn slow_calls_do_not_hang() {
    assert_passes(NEW, "reads slowly");
}

#[test]
#[cfg(all(target_os = "linux", target_env = "gnu", target_pointer_width = "64"))]
fn a_long_call_that_keeps_writing_does_not_hang() {
    assert_passes(NEW, "writes slowly");
}

#[test]
#[cfg(unix)]
fn a_stopped_process_does_not_hang() {
    assert_passes(NEW, "is stopped");
}
