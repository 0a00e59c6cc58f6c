//! The conformance suite for `RaftStateMachine`.

mod applying;
mod crashing;
mod digests;
mod durability;
mod failing;
mod fidelity;
mod image;
mod installing;
mod promises;
mod realistic;
mod restarting;
mod scenario;
mod script;
mod sessions;
mod snapshots;
mod stored_once;
mod subject;

use std::future::Future;
use std::io;

use openconsensus::{RaftStateMachine, TypeConfig};

use super::equality::Equality;
use super::report::{Report, checks};
use super::samples::Samples;
use crate::disk::Disk;

/// Creates persistent or volatile state machines for [`check_state_machine`].
///
/// Most checks need only [`disk`](Self::disk), [`open`](Self::open) and [`contents`](Self::contents). The
/// other methods inject faults, as in [`LogStorageFactory`](super::LogStorageFactory). For a store on files,
/// [`OnDisk`](super::OnDisk) provides them.
pub trait StateMachineFactory<C: TypeConfig>: Samples<C> {
    /// The storage of one state machine: its snapshot and any persistent state.
    type Disk;

    /// The state machine.
    type Machine: RaftStateMachine<C>;

    /// Creates an empty disk. The suite needs a few hundred.
    fn disk(&self) -> Self::Disk;

    /// Opens the state machine on `disk`. Any previous instance has been dropped.
    fn open(&self, disk: &Self::Disk) -> impl Future<Output = io::Result<Self::Machine>>;

    /// A canonical dump of the application's state, such as its sorted keys and values, without the applied
    /// state.
    fn contents(&self, machine: &mut Self::Machine) -> impl Future<Output = io::Result<Vec<u8>>>;

    /// Makes the next snapshot cover all applied entries. Implement it if snapshots are of the last flush:
    /// most checks need one of a given entry. The default does nothing.
    fn flush(&self, _machine: &mut Self::Machine) -> impl Future<Output = io::Result<()>> {
        std::future::ready(Ok(()))
    }

    /// Whether it rejects a corrupt or truncated snapshot. `false` skips that check.
    #[doc(alias = "detects_corruption")]
    fn detects_damage(&self) -> bool {
        true
    }

    /// Whether the suite may skip indexes between batches, to reach high ones. Return `false` if a skipped
    /// index takes memory or time.
    fn may_skip_indexes(&self) -> bool {
        true
    }

    /// Corrupts the stored snapshot while the state machine is open. The default, `false`, skips these
    /// checks.
    #[doc(alias = "corrupt_snapshot")]
    fn damage_snapshot(&self, _disk: &Self::Disk) -> bool {
        false
    }

    /// Returns a copy of `disk` as after a power failure. The default, `None`, skips these checks.
    fn crashed(&self, _disk: &Self::Disk) -> Option<Self::Disk> {
        None
    }

    /// Whether [`crashed`](Self::crashed) drops what was not fsynced, which a copy of real files does not.
    /// With the default, `false`, the report says that a missing fsync can pass.
    fn loses_unsynced_data(&self) -> bool {
        false
    }

    /// Returns crash images of `disk` since the previous call. The first call starts the recording, and its
    /// result is ignored. The default, empty, skips these checks.
    ///
    /// The suite writes to these images, and crashes them again. Include torn writes, and the images of a
    /// killed process, whose unsynced data is readable and still unsynced.
    fn crashes(&self, _disk: &Self::Disk) -> Vec<Self::Disk> {
        Vec::new()
    }

    /// Makes `disk` fail every operation after this many more. A later call should replace the limit, which
    /// is how the suite repairs the disk. The default, `false`, skips these checks.
    fn fail_after(&self, _disk: &Self::Disk, _operations: u64) -> bool {
        false
    }

    /// Makes `disk` fail one write or fsync after this many more. As on Linux, a later fsync should succeed
    /// without the data of a failed one. With the default, `false`, the report lists this as untested.
    fn fail_once(&self, _disk: &Self::Disk, _operations: u64) -> bool {
        false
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

/// Checks a state machine against its contract, on any executor. See [`Report::assert_passed`].
///
/// To reach high indexes, one check skips some between two batches, which a node never does. If `apply` or a
/// restart rejects that with an error or a panic, the check uses low indexes instead. See also
/// [`StateMachineFactory::may_skip_indexes`]. Likewise, another check stores 88 sessions instead of 2,100 if
/// a restart after that many blank entries fails.
///
/// The checks with large batches and states come last, and are left out if another has failed.
///
/// A failed random check prints its seed. Set `CONFORMANCE_SEED` to reproduce it.
///
/// ```
/// # use openconsensus_memstore::kv::{Command, Kv};
/// # use openconsensus_tests::conformance::{KvSamples, Samples};
/// use std::io;
///
/// use openconsensus_memstore::{KvDisk, MemStateMachine};
/// use openconsensus_tests::conformance::{StateMachineFactory, check_state_machine};
///
/// struct Machines;
/// # impl Samples<Kv> for Machines {
/// #     fn command(&self, number: u64, bytes: usize) -> Command { KvSamples.command(number, bytes) }
/// #     fn node_id(&self, number: u64) -> u64 { number }
/// #     fn node(&self, number: u64) -> String { format!("node-{number}:7000") }
/// # }
///
/// impl StateMachineFactory<Kv> for Machines {
///     type Disk = KvDisk;
///     type Machine = MemStateMachine;
///
///     fn disk(&self) -> KvDisk {
///         KvDisk::new()
///     }
///
///     async fn open(&self, disk: &KvDisk) -> io::Result<MemStateMachine> {
///         Ok(MemStateMachine::persistent(disk))
///     }
///
///     async fn contents(&self, machine: &mut MemStateMachine) -> io::Result<Vec<u8>> {
///         Ok(format!("{:x?}", machine.reader().scan(.., usize::MAX)).into_bytes())
///     }
/// }
///
/// futures::executor::block_on(check_state_machine(&Machines)).assert_passed();
/// ```
pub async fn check_state_machine<C, F>(factory: &F) -> Report
where
    C: TypeConfig<Response: PartialEq>,
    F: StateMachineFactory<C>,
{
    check_state_machine_only(factory, "").await
}

/// Runs the checks whose names contain `filter`, for the tests of the suite itself.
#[doc(hidden)]
pub async fn check_state_machine_only<C, F>(factory: &F, filter: &'static str) -> Report
where
    C: TypeConfig<Response: PartialEq>,
    F: StateMachineFactory<C>,
{
    Equality::of_responses::<C>().during_polls(run(factory, filter)).await
}

pub(super) async fn run<C: TypeConfig, F: StateMachineFactory<C>>(
    factory: &F,
    filter: &'static str,
) -> Report {
    let is_on_disk = factory.wrap_supplied_disk(&Disk::new()).is_some();
    let mut report = match is_on_disk {
        true => Report::on_disk("state machine"),
        false => Report::of_store("state machine", factory.loses_unsynced_data()),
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
    run_checks where [C: TypeConfig, F: StateMachineFactory<C>];
    fidelity::every_field_survives_restarts_and_snapshots: [
        "The applied state, snapshot metadata and session rows come back unchanged. Terms and indexes have up to 63 bits.",
    ];
    applying::a_new_state_machine_has_applied_nothing: [
        "`applied_state` returns the last applied entry.",
    ];
    applying::each_command_has_its_response_in_order: [
        "`apply` returns one response per command, in order, and stores the applied state.",
    ];
    applying::entries_without_a_command_are_applied_too: [
        "`apply` returns one response per command, in order, and stores the applied state.",
    ];
    applying::two_instances_do_the_same: [
        "`apply` is deterministic: no clock, randomness or hash map order.",
        "If there are digests, `state_digest` captures a consistent view, and equal states have equal digests.",
    ];
    applying::a_restart_finds_state_and_applied_state_of_one_moment: [
        "A state machine may be persistent or volatile.",
        "A persistent one stores the applied state in the same transaction as the effects.",
        "A volatile one restarts from its snapshot, which must be as durable as the log.",
        "`apply` need not be durable: entries lost in a crash are applied again.",
    ];
    sessions::what_it_stores_of_sessions_is_part_of_its_state: [
        "`sessions` loads the stored session rows.",
        "`apply` writes the session rows of every batch, even of one that has no commands.",
        "Snapshots contain all session rows.",
    ];
    applying::a_random_workload_does_as_the_story: [
        "Calls arrive one at a time, in order, and are never cancelled.",
    ];
    applying::who_works_does_not_say_that_it_has_failed: [
        "`failed` never resolves while the state machine works.",
    ];
    snapshots::a_snapshot_is_of_the_moment_when_it_was_asked_for: [
        "`build_snapshot` writes out a consistent view of any applied entry, concurrently with `apply`.",
        "The metadata, the data and the session rows all come from that view, which never holds half a batch.",
    ];
    snapshots::a_snapshot_that_was_built_is_current: [
        "After a build, `current_snapshot` returns that snapshot or a later one, even after a restart.",
        "`current_snapshot` returns the latest built or installed snapshot.",
        "`size_bytes` is the size of the stream, if known.",
    ];
    snapshots::a_build_that_is_dropped_leaves_the_snapshot_before_it: [
        "A dropped or failed build leaves the previous snapshot and the state intact.",
    ];
    snapshots::a_build_that_ends_late_does_not_replace_a_later_snapshot: [
        "After a build, `current_snapshot` returns that snapshot or a later one, even after a restart.",
    ];
    snapshots::a_stream_outlives_its_snapshot: [
        "A stream stays readable after a newer snapshot replaces it.",
        "A superseded snapshot is removed after its readers finish.",
    ];
    snapshots::a_damaged_snapshot_is_an_error_and_is_replaced_by_the_next: [
        "A corrupt or missing snapshot fails the call or the stream; it never yields wrong bytes.",
        "Such an error leaves the state unchanged.",
        "A repeated build rewrites the snapshot, even if nothing was applied.",
        "If a non-empty state can be older than its snapshot, a corrupt snapshot still has metadata.",
    ];
    installing::a_snapshot_replaces_everything: [
        "`install_snapshot` replaces the state and the current snapshot atomically, even across a crash.",
        "An installed snapshot is never older than the state.",
    ];
    installing::a_snapshot_may_come_in_chunks_of_any_size: [
        "`install_snapshot` replaces the state and the current snapshot atomically, even across a crash.",
    ];
    installing::a_stream_that_breaks_leaves_all_as_before: [
        "If the stream fails, `install_snapshot` returns an error and leaves the state unchanged.",
    ];
    installing::wrong_bytes_are_refused_as_a_whole: [
        "For a corrupt snapshot, it returns `InvalidData` and leaves the state unchanged.",
        "`install_snapshot` replaces the state and the current snapshot atomically, even across a crash.",
    ];
    stored_once::a_durable_state_needs_no_snapshot: [
        "If `make_durable` returns a future, the entries applied before the call survive a crash once it resolves.",
        "That includes what an earlier process left unsynced, and what an earlier or dropped future did not cover.",
        "A later snapshot covers those entries.",
        "`remove_snapshot` removes the current snapshot, and leaves the state and open streams intact.",
    ];
    crashing::a_crash_loses_no_snapshot: [
        "After a build, `current_snapshot` returns that snapshot or a later one, even after a restart.",
        "A volatile one restarts from its snapshot, which must be as durable as the log.",
    ];
    crashing::a_crash_at_any_point_leaves_the_state_of_one_moment: [
        "A persistent one stores the applied state in the same transaction as the effects.",
        "`install_snapshot` replaces the state and the current snapshot atomically, even across a crash.",
    ];
    crashing::a_crash_while_a_snapshot_arrives_leaves_all_as_before: [
        "`install_snapshot` replaces the state and the current snapshot atomically, even across a crash.",
    ];
    crashing::a_call_that_fails_leaves_nothing_half_done: [
        "`apply` applies all commands of a batch or, on error, none.",
        "A failed call stops the node, except for snapshot errors that leave the state unchanged.",
        "A call that succeeds is as durable as ever. If a failed fsync may have lost data, `failed` resolves.",
        "A dropped or failed build leaves the previous snapshot and the state intact.",
    ];
}

checks! {
    run_long_checks where [C: TypeConfig, F: StateMachineFactory<C>];
    realistic::a_long_batch_is_applied_whole: [
        "`apply` applies all commands of a batch or, on error, none.",
        "A persistent one stores the applied state in the same transaction as the effects.",
    ];
}

checks! {
    run_disk_checks where [C: TypeConfig, F: StateMachineFactory<C>];
    realistic::writes_during_a_build_do_not_spoil_it: [
        "`build_snapshot` writes out a consistent view of any applied entry, concurrently with `apply`.",
        "The metadata, the data and the session rows all come from that view, which never holds half a batch.",
    ];
    realistic::a_state_of_megabytes_survives_builds_and_installs: [
        "`build_snapshot` writes out a consistent view of any applied entry, concurrently with `apply`.",
        "`install_snapshot` replaces the state and the current snapshot atomically, even across a crash.",
        "If `make_durable` returns a future, the entries applied before the call survive a crash once it resolves.",
    ];
    restarting::a_restart_after_an_io_error_finds_only_what_is_durable: [
        "A call whose write fails returns an error. A short write is continued, or returns an error.",
        "`make_durable` covers the state found at the start, even if an fsync of the previous process has failed.",
    ];
    realistic::a_failed_open_loses_nothing: [
        "A store that cannot read or write its files fails to open. It never discards them, or appears empty.",
    ];
    realistic::an_io_error_never_becomes_a_response: [
        "`apply` is deterministic, so an I/O error fails the call, and never just a command.",
        "`apply` applies all commands of a batch or, on error, none.",
    ];
}
