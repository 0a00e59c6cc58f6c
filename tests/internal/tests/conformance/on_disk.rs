//! On the supplied disk, the suites pass an unusual but correct database, and catch the bugs that lose its
//! data.

#![cfg(all(target_os = "linux", target_env = "gnu", target_pointer_width = "64"))]

mod calls;
mod files;
mod store;

use std::{fs, io};

use futures::executor::block_on;
use openconsensus::PostcardCodec;
use openconsensus_memstore::kv::{Command, Kv};
use openconsensus_tests::conformance::{
    KvSamples, OnDisk, OpenLog, OpenStateMachine, Report, Samples, check_cluster, check_log_storage_only,
    check_state_machine_only,
};
use openconsensus_tests::disk::Disk;
use openconsensus_wal::{Identity, WalLog, WalOptions};

use crate::networks::InMemory;
use store::Store;

openconsensus_tests::intercept_io!();

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    None,
    NoneButSlowBuilds,
    InstallCopiesOverLiveFile,
    FsyncsOldHandle,
    SnapshotCopiesLiveFile,
    ErrorBecomesResponse,
    InstallReplacesLog,
    FailedOpenStartsAnew,
    TrustsPageCache,
}

impl Samples<Kv> for Bug {
    fn command(&self, number: u64, bytes: usize) -> Command {
        KvSamples.command(number, bytes)
    }

    fn node_id(&self, number: u64) -> u64 {
        number
    }

    fn node(&self, number: u64) -> String {
        KvSamples.node(number)
    }
}

impl OpenStateMachine<Kv> for Bug {
    type Machine = Store;

    async fn open(&self, disk: &Disk) -> io::Result<Store> {
        if *self == Self::FailedOpenStartsAnew && Store::open(disk.path(), *self).is_err() {
            fs::remove_dir_all(disk.path().join("state"))?;
        }
        disk.shared(|dir| Store::open(dir, *self))
    }

    async fn contents(&self, store: &mut Store) -> io::Result<Vec<u8>> {
        store.contents()
    }
}

impl OpenLog<Kv> for Bug {
    type Log = WalLog<Kv, PostcardCodec>;

    async fn open(&self, disk: &Disk) -> io::Result<Self::Log> {
        let mut dir = disk.path().join("log");
        if *self == Self::InstallReplacesLog {
            disk.shared(|dir| Store::open(dir, *self))?;
            dir = disk.path().join("state/log");
        }
        let options = WalOptions {
            segment_bytes: 64 << 10,
            group_bytes_max: 4 << 10,
            frame_bytes_max: 1 << 10,
            ..WalOptions::default()
        };
        let opened = WalLog::open(&dir, &Identity::new("test", 1), &options);
        if *self == Self::FailedOpenStartsAnew && opened.is_err() {
            fs::remove_dir_all(dir)?;
        }
        Ok(opened?)
    }
}

fn run(bug: Bug, check: &'static str) -> Report {
    let report = block_on(check_state_machine_only(&OnDisk(bug), check));
    assert!(!report.outcomes().is_empty(), "no check is named {check}");
    report
}

#[track_caller]
fn assert_caught(bug: Bug, check: &'static str, words: &[&str]) {
    let report = run(bug, check);
    assert_eq!(report.failed().len(), 1, "{report}");
    assert!(words.iter().all(|word| report.to_string().contains(word)), "{report}");
}

#[test]
#[ignore = "needs a long run"]
fn an_unusual_database_passes_every_check() {
    run(Bug::None, "").assert_passed_except(&["what_it_stores_of_sessions_is_part_of_its_state"]);
}

#[test]
fn declined_flushes_and_an_empty_directory_pass() {
    run(Bug::None, "a_durable_state").assert_passed_except(&[]);
}

#[test]
fn a_dropped_build_may_keep_the_lock_for_a_while() {
    run(Bug::NoneButSlowBuilds, "a_build_that_is_dropped").assert_passed_except(&[]);
}

#[test]
fn damage_to_a_snapshot_spares_the_file_that_it_links() {
    run(Bug::None, "a_damaged_snapshot").assert_passed_except(&[]);
}

#[test]
fn catches_an_install_that_copies_over_the_live_file() {
    assert_caught(
        Bug::InstallCopiesOverLiveFile,
        "a_crash_at_any_point",
        &["`install_snapshot`", "./state/journal"],
    );
}

#[test]
fn catches_an_fsync_of_a_handle_from_before_an_install() {
    let words = ["`make_durable`", "Not durable: the latest writes to ./state/journal"];
    assert_caught(Bug::FsyncsOldHandle, "a_durable_state", &words);
}

#[test]
fn catches_a_snapshot_that_copies_the_live_file() {
    run(Bug::None, "writes_during_a_build").assert_passed();
    assert_caught(Bug::SnapshotCopiesLiveFile, "writes_during_a_build", &["installed on a peer"]);
}

#[test]
fn catches_an_io_error_that_becomes_a_response() {
    assert_caught(Bug::ErrorBecomesResponse, "an_io_error", &["`apply` returns Ok, the responses"]);
}

#[test]
fn catches_a_state_that_trusts_the_page_cache_after_a_failed_fsync() {
    assert_caught(
        Bug::TrustsPageCache,
        "a_restart_after_an_io",
        &["an fsync of ./state/journal fails", "sync_and_evict"],
    );
}

#[test]
fn catches_a_state_that_starts_anew_if_it_cannot_open() {
    run(Bug::None, "a_failed_open").assert_passed();
    assert_caught(Bug::FailedOpenStartsAnew, "a_failed_open", &["of `open`, which succeeds"]);
}

#[test]
fn catches_a_log_that_starts_anew_if_it_cannot_open() {
    let run = |bug| block_on(check_log_storage_only(&OnDisk(bug), "a_failed_open"));
    run(Bug::None).assert_passed();
    let report = run(Bug::FailedOpenStartsAnew);
    assert!(report.to_string().contains("of `open`, then a restart"), "{report}");
}

#[tokio::test(flavor = "multi_thread")]
async fn catches_an_install_that_replaces_the_log() {
    let stores = OnDisk(Bug::InstallReplacesLog);
    let report = check_cluster(&stores, &stores, &InMemory::new()).await;
    assert_eq!(report.failed(), ["a_snapshot_brings_a_node_up_to_date"], "{report}");
}
