//! The conformance suite for `RaftLogStorage` and `RaftLogReader`.

mod basics;
mod concurrency;
mod crashing;
mod durability;
mod fidelity;
mod model;
mod random;
mod reading;
mod realistic;
mod removal;
mod restarting;
mod subject;

use std::future::Future;
use std::io;

use openconsensus::{RaftLogStorage, TypeConfig};

use super::equality::Equality;
use super::report::{Report, checks};
use super::samples::Samples;
use crate::disk::Disk;

/// Creates log storages for [`check_log_storage`].
///
/// Most checks need only [`disk`](Self::disk) and [`open`](Self::open). The other methods inject power loss,
/// write failures and corruption, and every durable store should provide them. For a store on files,
/// [`OnDisk`](super::OnDisk) does.
pub trait LogStorageFactory<C: TypeConfig>: Samples<C> {
    /// The storage of one log: a directory, a simulated disk or shared memory.
    type Disk;

    /// The log storage.
    type Log: RaftLogStorage<C>;

    /// Creates an empty disk. The suite needs a few hundred.
    fn disk(&self) -> Self::Disk;

    /// Creates or reopens the log on `disk`. Any previous instance and its readers have been dropped. The
    /// suite calls [`load`](RaftLogStorage::load).
    fn open(&self, disk: &Self::Disk) -> impl Future<Output = io::Result<Self::Log>>;

    /// Returns a working copy of `disk` without its unsynced data, as after a power failure. The original
    /// stays in use. The default, `None`, skips these checks.
    fn crashed(&self, _disk: &Self::Disk) -> Option<Self::Disk> {
        None
    }

    /// Whether [`crashed`](Self::crashed) drops what was not fsynced, which a copy of real files does not.
    /// With the default, `false`, the report says that a missing fsync can pass.
    fn loses_unsynced_data(&self) -> bool {
        false
    }

    /// Returns crash images of `disk` from as many points as possible since the previous call, such as before
    /// and after each fsync. The first call starts the recording, and its result is ignored. The default,
    /// empty, skips these checks.
    ///
    /// The suite writes to these images, and crashes them again. Include torn writes, and the images of a
    /// killed process, whose unsynced data is readable and still unsynced.
    fn crashes(&self, _disk: &Self::Disk) -> Vec<Self::Disk> {
        Vec::new()
    }

    /// Makes `disk` fail every write and fsync after this many more. The default, `false`, skips these
    /// checks.
    fn fail_after(&self, _disk: &Self::Disk, _operations: u64) -> bool {
        false
    }

    /// Makes `disk` fail one write or fsync after this many more. As on Linux, a later fsync should succeed
    /// without the data of a failed one. With the default, `false`, the report lists this as untested.
    fn fail_once(&self, _disk: &Self::Disk, _operations: u64) -> bool {
        false
    }

    /// Returns a copy of `disk` that is corrupted differently for each `number`. The log is closed. The
    /// default, `None`, skips this check. With [`OnDisk`](super::OnDisk), implement
    /// [`damage`](super::OpenLog::damage) instead.
    #[doc(alias = "corrupted", alias = "damage")]
    fn damaged(&self, _disk: &Self::Disk, _number: u64) -> Option<Self::Disk> {
        None
    }

    /// Only [`OnDisk`](super::OnDisk) implements this and the next, for the checks that need its disk.
    #[doc(hidden)]
    fn wrap_supplied_disk(&self, _disk: &Disk) -> Option<Self::Disk> {
        None
    }

    #[doc(hidden)]
    fn supplied_disk(&self, _disk: &Self::Disk) -> Option<Disk> {
        None
    }
}

/// Checks a log storage against its contract, on any executor. See [`Report::assert_passed`].
///
/// The checks with long writes come last, and are left out if another has failed.
///
/// A failed random check prints its seed. Set `CONFORMANCE_SEED` to reproduce it.
pub async fn check_log_storage<C, F>(factory: &F) -> Report
where
    C: TypeConfig<Command: PartialEq>,
    F: LogStorageFactory<C>,
{
    check_log_storage_only(factory, "").await
}

/// Runs the checks whose names contain `filter`, for the tests of the suite itself.
#[doc(hidden)]
pub async fn check_log_storage_only<C, F>(factory: &F, filter: &'static str) -> Report
where
    C: TypeConfig<Command: PartialEq>,
    F: LogStorageFactory<C>,
{
    Equality::of_commands::<C>().during_polls(run(factory, filter)).await
}

pub(super) async fn run<C: TypeConfig, F: LogStorageFactory<C>>(factory: &F, filter: &'static str) -> Report {
    let is_on_disk = factory.wrap_supplied_disk(&Disk::new()).is_some();
    let mut report = match is_on_disk {
        true => Report::on_disk("log storage"),
        false => Report::of_store("log storage", factory.loses_unsynced_data()),
    };
    report.filter = filter;
    Box::pin(run_checks(&mut report, factory)).await;
    // The remaining checks are slow, and would mostly repeat a failure with more data.
    if report.failed().is_empty() {
        run_long_checks(&mut report, factory).await;
        if is_on_disk {
            run_disk_checks(&mut report, factory).await;
        }
    }
    report.finish()
}

checks! {
    run_checks where [C: TypeConfig, F: LogStorageFactory<C>];
    fidelity::every_field_of_the_hard_state_is_stored: [
        "`load` returns the last saved hard state.",
    ];
    fidelity::every_field_of_an_entry_is_stored_at_any_index: [
        "`read` returns the entries as they were appended. Terms and indexes have up to 63 bits.",
        "`truncate` removes the entries at and after `from`, and `purge` those up to and including `upto`.",
    ];
    basics::a_new_log_is_empty: [
        "`load` returns the stored state.",
        "A new log has the default hard state.",
    ];
    basics::the_hard_state_is_replaced_as_a_whole: [
        "`save_hard_state` is atomic: a crash leaves the old or the new one.",
    ];
    basics::the_commit_hint_is_kept_or_dropped_and_never_ahead: [
        "The commit hint of `append` may be stored or dropped.",
        "`load` returns the last saved hard state, with `commit` raised at most to the latest hint.",
    ];
    basics::entries_of_every_kind_are_kept: [
        "`append` adds entries starting at `last.index + 1`.",
    ];
    basics::large_entries_and_large_batches_are_kept: [
        "`append` adds entries starting at `last.index + 1`.",
    ];
    basics::a_reader_sees_what_was_written: [
        "A reader runs concurrently with the writer.",
        "A reader sees every completed write.",
    ];
    reading::every_range_is_read_exactly: [
        "`read` returns the longest prefix of `range` within `bytes_max`, but at least one stored entry.",
        "It returns fewer only at the end of the log.",
        "`read` returns nothing if `range` is empty or `range.start` is purged or absent.",
    ];
    reading::a_limit_in_bytes_is_kept_but_for_the_first_entry: [
        "`read` returns the longest prefix of `range` within `bytes_max`, but at least one stored entry.",
    ];
    reading::memberships_that_are_known_are_those_of_the_entries: [
        "`memberships` returns all stored memberships in `range`, in order, or `None`.",
    ];
    removal::truncation_removes_the_end_wherever_it_begins: [
        "`truncate` removes the entries at and after `from`.",
    ];
    removal::truncated_entries_do_not_come_back: [
        "Truncated entries never reappear, even if a later append crashes.",
    ];
    removal::truncation_to_the_purged_entry_empties_the_log: [
        "`truncate` removes the entries at and after `from`.",
        "`last` is the last entry, or `purged` if the log is empty.",
    ];
    removal::truncation_behind_the_end_changes_nothing: [
        "`truncate` removes the entries at and after `from`.",
    ];
    removal::a_purge_removes_the_start_and_is_remembered: [
        "`purge` removes the entries up to and including `upto`, and records it.",
        "`purged` is the last purged entry, or `LogId::ZERO`.",
    ];
    removal::a_purge_of_nothing_changes_nothing: [
        "`purge` removes the entries up to and including `upto`, and records it.",
    ];
    removal::a_purge_to_the_last_entry_empties_the_log: [
        "`purge` removes the entries up to and including `upto`, and records it.",
        "`last` is the last entry, or `purged` if the log is empty.",
    ];
    removal::a_purge_behind_the_end_begins_the_log_anew: [
        "A purge at or beyond the last entry empties the log, which continues at `upto.index + 1`.",
    ];
    removal::a_large_purge_is_complete_at_once: [
        "`purge` removes the entries up to and including `upto`, and records it.",
    ];
    crashing::everything_is_found_after_every_write: [
        "Each write is durable when its future resolves.",
    ];
    crashing::a_crash_loses_nothing_that_was_acknowledged: [
        "Each write is durable when its future resolves.",
        "What `load` returns is durable too.",
    ];
    crashing::a_crash_in_the_middle_leaves_the_old_or_the_new: [
        "`save_hard_state` is atomic: a crash leaves the old or the new one.",
        "A crash during `append` may leave a prefix, but never a gap.",
        "Truncated entries never reappear, even if a later append crashes.",
        "What `load` returns, and each later write, survives a second crash.",
    ];
    crashing::a_write_that_fails_is_reported: [
        "A failed write returns an error, which stops the node.",
    ];
    crashing::damage_is_an_error_and_never_an_empty_log: [
        "A corrupt store returns an error; it never appears empty.",
    ];
    concurrency::readers_see_the_log_of_one_moment: [
        "Readers run concurrently with writes.",
        "`read` may or may not see an append in flight.",
        "`read` never mixes entries from before and after a truncation.",
    ];
    random::a_random_workload_does_as_the_model: [
        "Each write is durable when its future resolves.",
    ];
}

checks! {
    run_long_checks where [C: TypeConfig, F: LogStorageFactory<C>];
    realistic::long_writes_are_complete_and_leave_no_gap: [
        "Each write is complete and durable when its future resolves, however many entries it has.",
        "A crash never leaves a gap.",
    ];
}

checks! {
    run_disk_checks where [C: TypeConfig, F: LogStorageFactory<C>];
    restarting::a_restart_after_an_io_error_finds_only_what_is_durable: [
        "A failed write returns an error, which stops the node. A short write is continued, or returns an error.",
        "What `load` returns is durable, even if an fsync of the previous process has failed.",
    ];
    restarting::reordered_writes_never_become_entries: [
        "A crash during `append` may leave a prefix, but never a gap or a changed entry.",
    ];
    realistic::a_failed_open_loses_nothing: [
        "A store that cannot read or write its files fails to open. It never discards them, or appears empty.",
    ];
    realistic::an_io_error_never_shortens_the_log: [
        "A failed read or write returns an error, which stops the node.",
    ];
}
