//! The log suite passes a correct log on a plain file, whichever system calls that makes, and catches a broken one.

mod journal;

use std::process::Command;
use std::{env, io};

use futures::executor::block_on;
use openconsensus_memstore::kv::Kv;
use openconsensus_tests::conformance::{OnDisk, OpenLog, Report, check_log_storage_only};
use openconsensus_tests::disk::Disk;

use super::conformance::{CORRUPTION, Parts, assert_complete};
use journal::Journal;

const RESTART: &str = "a_restart_after_an_io_error";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Variant {
    // These are correct.
    Evicts,
    Rewrites,
    SynchronousWrites,
    RawCalls,
    OtherProcess,
    Asynchronous,
    // These lose data.
    TrustsPageCache,
    IgnoresSecondWrite,
    IgnoresShortWrite,
    RawCallsIgnoringErrors,
    NoChecksum,
    // These end the process when they find a torn write.
    Aborts,
    Exits,
    OverflowsItsStack,
    ReadsBeyondItsFile,
}

impl OpenLog<Kv> for Parts<Variant> {
    type Log = Journal;

    async fn open(&self, disk: &Disk) -> io::Result<Journal> {
        Journal::open(disk.path(), self.0).await
    }
}

fn run(variant: Variant, check: &'static str) -> Report {
    let report = block_on(check_log_storage_only(&OnDisk(Parts(variant)), check));
    assert!(!report.outcomes().is_empty(), "no check is named {check}");
    report
}

#[track_caller]
fn assert_caught(variant: Variant, check: &'static str, words: &str) {
    let report = run(variant, check);
    assert!(report.failed().len() == 1 && report.to_string().contains(words), "{variant:?}: {report}");
}

#[test]
#[ignore = "needs a long run"]
fn a_correct_log_passes_every_check() {
    assert_complete(&run(Variant::Evicts, ""), CORRUPTION);
}

#[test]
fn a_log_may_evict_or_rewrite_and_sync_in_any_way() {
    for variant in [Variant::Evicts, Variant::Rewrites, Variant::SynchronousWrites, Variant::RawCalls] {
        assert_complete(&run(variant, RESTART), &[]);
    }
}

#[test]
fn catches_a_log_that_trusts_the_page_cache_after_a_failed_fsync() {
    assert_caught(Variant::TrustsPageCache, RESTART, "sync_and_evict");
}

#[test]
fn catches_a_log_that_ignores_a_failed_or_short_write() {
    assert_caught(Variant::IgnoresSecondWrite, RESTART, "system call 2 fails with EIO");
    assert_caught(Variant::RawCallsIgnoringErrors, RESTART, "system call 2 fails with EIO");
    assert_caught(Variant::IgnoresShortWrite, RESTART, "a write of ./journal is short");
}

#[test]
fn catches_a_log_that_trusts_the_length_of_its_file() {
    assert_complete(&run(Variant::Evicts, "reordered"), &[]);
    assert_caught(Variant::NoChecksum, "reordered", "a power loss with reordered writes");
}

#[test]
fn what_the_disk_cannot_see_is_not_tested_and_not_blamed() {
    let check = "a_crash_loses_nothing_that_was_acknowledged";
    for (variant, why) in [(Variant::OtherProcess, "other processes"), (Variant::Asynchronous, "AIO")] {
        let report = run(variant, check);
        assert_eq!(report.skipped(), [check], "{report}");
        assert!(report.untested()[0].contains(why) && report.to_string().contains("NOT TESTED"), "{report}");
    }
    assert_caught(Variant::TrustsPageCache, RESTART, "FAILED");
}

#[test]
fn a_store_that_ends_the_process_leaves_a_report() {
    let check = "a_crash_in_the_middle_leaves_the_old_or_the_new";
    let cases = [
        (Variant::ReadsBeyondItsFile, "SIGBUS"),
        (Variant::Aborts, "SIGABRT"),
        (Variant::Exits, "`exit`"),
        (Variant::OverflowsItsStack, "has overflowed its stack"),
    ];
    if let Ok(cause) = env::var("PROCESS_ENDS_BY") {
        run(cases.iter().find(|case| case.1 == cause).unwrap().0, check);
        return;
    }
    for (variant, cause) in cases {
        let mut child = Command::new(env::current_exe().unwrap());
        // The child cannot remove its disks.
        let disks = crate::temporary().unwrap();
        child.env("TMPDIR", disks.path());
        let output =
            child.arg("a_store_that_ends_the_process").env("PROCESS_ENDS_BY", cause).output().unwrap();
        let report = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), (variant != Variant::OverflowsItsStack).then_some(1), "{report}");
        for words in [&format!("FAILED  {check}"), cause, "a power loss with torn writes", "./journal"] {
            assert!(report.contains(words), "{report}");
        }
    }
}
