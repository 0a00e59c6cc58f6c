//! The log suite passes a correct log on a plain file, whichever system calls that makes, and catches a
//! broken one.

mod journal;

use std::os::unix::process::ExitStatusExt;
use std::process::Command;
use std::{env, io};

use futures::executor::block_on;
use openconsensus_memstore::kv::Kv;
use openconsensus_tests::conformance::{OnDisk, OpenLog, Report, check_log_storage_only, excluding};
use openconsensus_tests::disk::Disk;

use super::conformance::{CORRUPTION, Parts, assert_complete};
use journal::Journal;

const POWER_LOSS: &str = "a_crash_loses_nothing_that_was_acknowledged";
const RESTART: &str = "a_restart_after_an_io_error";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Variant {
    // These are correct.
    Evicts,
    Rewrites,
    SynchronousWrites,
    Stdio,
    // These are correct too, but the disk cannot see their syncs.
    RawCalls,
    OtherProcess,
    Asynchronous,
    // These lose data.
    TrustsPageCache,
    IgnoresSecondWrite,
    IgnoresShortWrite,
    StdioIgnoringErrors,
    StdioWithoutFsync,
    PollsWithoutFsync,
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
    for variant in [Variant::Evicts, Variant::Rewrites, Variant::SynchronousWrites, Variant::Stdio] {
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
    assert_caught(Variant::StdioIgnoringErrors, RESTART, "system call 2 fails with EIO");
    assert_caught(Variant::IgnoresShortWrite, RESTART, "a write of ./journal is short");
}

#[test]
fn catches_a_log_that_trusts_the_length_of_its_file() {
    assert_complete(&run(Variant::Evicts, "reordered"), &[]);
    assert_caught(Variant::NoChecksum, "reordered", "a power loss with reordered writes");
}

#[test]
fn catches_a_log_without_an_fsync_whatever_else_it_calls() {
    for variant in [Variant::StdioWithoutFsync, Variant::PollsWithoutFsync] {
        assert_caught(variant, POWER_LOSS, "never fsynced, of ./journal");
    }
}

#[test]
fn a_sync_that_the_disk_cannot_see_fails_with_that_reason_unless_the_check_is_excluded() {
    for variant in [Variant::RawCalls, Variant::OtherProcess, Variant::Asynchronous] {
        assert_caught(variant, POWER_LOSS, "It misses inline system calls, io_uring and other processes");
    }
    let factory = OnDisk(Parts(Variant::RawCalls));
    block_on(excluding(&[POWER_LOSS], check_log_storage_only(&factory, POWER_LOSS)))
        .assert_passed_except(&[POWER_LOSS]);
}

#[test]
fn a_store_that_ends_the_process_leaves_the_name_of_the_check_and_its_own_status() {
    let check = "a_crash_in_the_middle_leaves_the_old_or_the_new";
    let cases = [
        (Variant::ReadsBeyondItsFile, Some(libc::SIGBUS)),
        (Variant::Aborts, Some(libc::SIGABRT)),
        (Variant::Exits, None),
        (Variant::OverflowsItsStack, Some(libc::SIGABRT)),
    ];
    if let Ok(case) = env::var("PROCESS_ENDS_BY") {
        run(cases[case.parse::<usize>().unwrap()].0, check);
        return;
    }
    for (case, (variant, signal)) in cases.into_iter().enumerate() {
        let mut child = Command::new(env::current_exe().unwrap());
        // The child cannot remove its disks, and may dump its core.
        let disks = crate::temporary().unwrap();
        child.env("TMPDIR", disks.path()).current_dir(disks.path()).env("PROCESS_ENDS_BY", case.to_string());
        let output = child.arg("a_store_that_ends_the_process").output().unwrap();
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && output.status.signal() == signal, "{variant:?}: {output:?}");
        assert!(text.contains(&format!("the log storage suite checks {check}")), "{text}");
        assert_eq!(
            text.contains("has overflowed its stack"),
            variant == Variant::OverflowsItsStack,
            "{text}"
        );
    }
}
