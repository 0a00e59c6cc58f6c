//! A state machine that is stored once. Its state is the sum of the indexes of its commands.

use std::io;
use std::mem::take;
use std::sync::{Arc, Mutex, MutexGuard};

use futures::executor::block_on;
use futures::{TryStreamExt, stream};
use openconsensus::{
    AppliedState, ApplyBatch, BoxFuture, RaftStateMachine, Sessions, Snapshot, SnapshotMeta, snapshot_stream,
};
use openconsensus_memstore::kv::{Command, Kv, Response};
use openconsensus_tests::conformance::{
    KvSamples, Report, Samples, StateMachineFactory, check_state_machine,
};
use tokio::sync::Notify;

use super::{Journal, catches, journal_faults};
use crate::memstore::kv_samples;
use crate::yield_now;

const STORED_ONCE: &str = "a_durable_state_needs_no_snapshot";
const AFTER: &str = "a_crash_loses_no_snapshot";
const INSIDE: &str = "a_crash_at_any_point_leaves_the_state_of_one_moment";
const FAILURE: &str = "a_call_that_fails_leaves_nothing_half_done";
const VIEW: &str = "a_snapshot_is_of_the_moment_when_it_was_asked_for";

#[test]
fn correct_state_machines_pass() {
    for bug in [Bug::None, Bug::NoneWithLock, Bug::NoneWithPlainFlushError] {
        let report = run_suite(bug);
        assert!(report.failed().is_empty() && report.skipped().len() == 3, "{bug:?}: {report}");
        assert_eq!(report.untested().len(), 3, "{bug:?}: {report}");
    }
}

catches! {
    catches_flush_without_fsync: Bug::NoFsync => STORED_ONCE;
    catches_flush_that_does_not_wait: Bug::DoesNotWait => STORED_ONCE;
    catches_flush_skipped_after_a_restart: Bug::CleanAtStart => STORED_ONCE;
    catches_flush_skipped_after_a_dropped_one: Bug::CleanInCall => STORED_ONCE;
    catches_flush_skipped_after_a_cancelled_one: Bug::CleanBeforeFsync => STORED_ONCE;
    catches_flush_skipped_after_a_concurrent_batch: Bug::CleanAfterFsync => STORED_ONCE;
    catches_flush_skipped_after_a_batch_without_commands: Bug::CleanAfterBlanks => STORED_ONCE;
    catches_flush_that_forgets_a_buffer: Bug::ForgetsBuffer => STORED_ONCE;
    catches_flush_that_ignores_an_error: Bug::IgnoresError => FAILURE;
    catches_retried_fsync: Bug::RetriesFsync => FAILURE;
    catches_flush_after_the_failed_fsync_of_a_build: Bug::NeverFails => FAILURE;
    catches_ignored_error_of_a_periodic_fsync: Bug::IgnoresPeriodicError => FAILURE;
    catches_failed_build_that_forgets_the_previous_snapshot: Bug::FailedBuildForgets => FAILURE;
    catches_applied_state_in_a_second_transaction: Bug::PositionApart => INSIDE;
    catches_large_batch_in_two_transactions: Bug::SplitsLargeBatch => INSIDE;
    catches_applied_state_that_only_a_flush_stores: Bug::PositionAtFlush => STORED_ONCE;
    catches_torn_write_that_hides_later_ones: Bug::TornWriteKept => INSIDE;
    catches_repair_in_place: Bug::RepairsInPlace => INSIDE;
    catches_unsynced_install: Bug::InstallUnsynced => AFTER;
    catches_unsynced_install_of_the_applied_entry: Bug::SameInstallUnsynced => AFTER;
    catches_install_that_clears_the_state_first: Bug::InstallClearsFirst => INSIDE;
    catches_install_that_stores_its_snapshot_later: Bug::InstallSnapshotApart => INSIDE;
    catches_install_that_keeps_no_snapshot: Bug::InstallKeepsNone => STORED_ONCE;
    catches_harmless_error_kind_after_the_state_changed: Bug::InstallClaimsFullDisk => FAILURE;
    catches_missing_removal: Bug::NoRemoval => STORED_ONCE;
    catches_snapshot_of_half_a_batch: Bug::HalfBatchVisible => VIEW;
    catches_snapshot_from_two_views: Bug::TwoViews => VIEW;
    catches_build_that_overtakes_an_install: Bug::ComparesEarly => "a_build_that_ends_late_does_not_replace_a_later_snapshot";
    catches_rebuild_that_removes_the_snapshot_first: Bug::RebuildRemovesFirst => INSIDE;
    catches_build_skipped_after_a_removal: Bug::RemembersRemoved => STORED_ONCE;
    catches_empty_snapshot_after_a_restart: Bug::EmptyViewAtStart => STORED_ONCE;
}

fn run_suite(bug: Bug) -> Report {
    openconsensus_tests::conformance::hide_check_names();
    block_on(check_state_machine(&bug))
}

/// A bug, and the factory of state machines that have it. The tests name each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    None,
    /// A lock that both hold across their awaits hides half a batch from a build.
    NoneWithLock,
    /// A failed flush does not resolve `failed`. Its error stops the node.
    NoneWithPlainFlushError,
    NoFsync,
    DoesNotWait,
    CleanAtStart,
    CleanInCall,
    CleanBeforeFsync,
    CleanAfterFsync,
    CleanAfterBlanks,
    ForgetsBuffer,
    IgnoresError,
    RetriesFsync,
    NeverFails,
    IgnoresPeriodicError,
    FailedBuildForgets,
    PositionApart,
    SplitsLargeBatch,
    PositionAtFlush,
    TornWriteKept,
    RepairsInPlace,
    InstallUnsynced,
    SameInstallUnsynced,
    InstallClearsFirst,
    InstallSnapshotApart,
    InstallKeepsNone,
    InstallClaimsFullDisk,
    NoRemoval,
    HalfBatchVisible,
    TwoViews,
    ComparesEarly,
    RebuildRemovesFirst,
    RemembersRemoved,
    EmptyViewAtStart,
}

kv_samples!(Bug);

impl StateMachineFactory<Kv> for Bug {
    type Disk = Journal<Vec<Row>>;
    type Machine = Database;

    journal_faults!();

    async fn open(&self, journal: &Self::Disk) -> io::Result<Database> {
        let (bug, transactions) = (*self, journal.read());
        if bug == Self::RepairsInPlace && transactions.len() < journal.file().cached.len() {
            journal.truncate(0);
            transactions.iter().try_for_each(|rows| journal.append(rows.to_vec()))?;
        }
        if bug != Self::TornWriteKept {
            journal.truncate(transactions.len());
        }
        if bug == Self::RepairsInPlace {
            journal.fsync()?;
        }
        let mut memory = Memory { is_dirty: bug != Self::CleanAtStart, ..Memory::default() };
        transactions.iter().for_each(|rows| memory.set(rows));
        let memory = Arc::new(Mutex::new(memory));
        Ok(Database { bug, journal: journal.clone(), memory, lock: Arc::default(), failed: Arc::default() })
    }

    async fn contents(&self, database: &mut Database) -> io::Result<Vec<u8>> {
        Ok(database.memory().sum.to_le_bytes().into())
    }

    fn detects_damage(&self) -> bool {
        false
    }
}

#[derive(Clone)]
enum Row {
    Sum(u64),
    Applied(AppliedState<Kv>),
    Snapshot(Option<(SnapshotMeta<Kv>, u64)>),
}

#[derive(Default)]
struct Memory {
    sum: u64,
    applied: AppliedState<Kv>,
    snapshot: Option<(SnapshotMeta<Kv>, u64)>,
    removed: Option<SnapshotMeta<Kv>>,
    /// Rows that the next transaction writes too.
    buffer: Vec<Row>,
    is_dirty: bool,
    is_fsync_due: bool,
    has_written: bool,
}

impl Memory {
    fn set(&mut self, rows: &[Row]) {
        for row in rows.iter().cloned() {
            match row {
                Row::Sum(sum) => self.sum = sum,
                Row::Applied(applied) => self.applied = applied,
                Row::Snapshot(snapshot) => self.snapshot = snapshot,
            }
        }
    }
}

#[derive(Clone)]
struct Database {
    bug: Bug,
    journal: Journal<Vec<Row>>,
    memory: Arc<Mutex<Memory>>,
    lock: Arc<tokio::sync::Mutex<()>>,
    failed: Arc<Notify>,
}

impl Database {
    fn memory(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock().unwrap()
    }

    /// Commits a transaction, without an fsync.
    fn write(&self, rows: &[Row]) -> io::Result<()> {
        let mut memory = self.memory();
        if take(&mut memory.is_fsync_due) {
            self.fsync()?;
        }
        self.journal.append([&take(&mut memory.buffer), rows].concat())?;
        memory.set(rows);
        memory.has_written = true;
        Ok(())
    }

    fn fsync(&self) -> io::Result<()> {
        let result = self.journal.fsync();
        if result.is_err() && self.bug != Bug::NeverFails {
            self.failed.notify_one();
        }
        result
    }

    async fn flush(self, was_dirty: bool) -> io::Result<()> {
        let is_dirty = match self.bug {
            Bug::CleanInCall => was_dirty,
            Bug::CleanBeforeFsync => take(&mut self.memory().is_dirty),
            _ => self.memory().is_dirty,
        };
        yield_now().await;
        match self.bug {
            _ if !is_dirty => return Ok(()),
            Bug::NoFsync => {}
            Bug::DoesNotWait => self.memory().is_fsync_due = true,
            Bug::IgnoresError => drop(self.journal.fsync()),
            Bug::RetriesFsync => self.journal.fsync().or_else(|_| self.fsync())?,
            Bug::NoneWithPlainFlushError => self.journal.fsync()?,
            Bug::PositionAtFlush => {
                let applied = self.memory().applied.clone();
                self.write(&[Row::Applied(applied)]).and_then(|()| self.fsync())?;
            }
            _ => self.fsync()?,
        }
        if self.bug == Bug::CleanAfterFsync {
            yield_now().await;
        }
        self.memory().is_dirty = false;
        Ok(())
    }

    async fn build(self) -> io::Result<SnapshotMeta<Kv>> {
        let _guard = if self.bug == Bug::NoneWithLock { Some(self.lock.lock().await) } else { None };
        let meta = SnapshotMeta::of(&self.memory().applied, Some(8));
        if self.bug == Bug::TwoViews {
            yield_now().await;
        }
        let is_empty = self.bug == Bug::EmptyViewAtStart && !self.memory().has_written;
        let sum = if is_empty { 0 } else { self.memory().sum };
        let current = || self.memory().snapshot.as_ref().map(|(meta, _)| meta.last);
        let early = current();
        yield_now().await;
        let current = if self.bug == Bug::ComparesEarly { early } else { current() };
        if self.bug == Bug::RebuildRemovesFirst && current == Some(meta.last) {
            self.write(&[Row::Snapshot(None)])?;
        }
        let is_skipped = self.bug == Bug::RemembersRemoved && self.memory().removed.as_ref() == Some(&meta);
        if current <= Some(meta.last) && !is_skipped {
            self.memory().snapshot.take_if(|_| self.bug == Bug::FailedBuildForgets);
            self.write(&[Row::Snapshot(Some((meta.clone(), sum)))])?;
        }
        self.fsync().map(|()| meta)
    }
}

impl RaftStateMachine<Kv> for Database {
    async fn applied_state(&mut self) -> io::Result<AppliedState<Kv>> {
        Ok(self.memory().applied.clone())
    }

    fn failed(&mut self) -> BoxFuture<'static, io::Error> {
        let failed = self.failed.clone();
        Box::pin(async move {
            failed.notified().await;
            io::Error::other("an fsync has failed")
        })
    }

    async fn apply(&mut self, batch: ApplyBatch<Kv>) -> io::Result<Vec<Response>> {
        let _guard = self.lock.lock().await;
        let mut sum = self.memory().sum;
        for (stamp, _) in batch.commands() {
            if matches!(self.bug, Bug::HalfBatchVisible | Bug::NoneWithLock) {
                yield_now().await;
                self.memory().sum = sum.wrapping_add(stamp.log_id.index);
            }
            sum = sum.wrapping_add(stamp.log_id.index);
        }
        let rows = [Row::Sum(sum), Row::Applied(batch.applied_state().clone())];
        match self.bug {
            Bug::PositionApart => rows.chunks(1).try_for_each(|row| self.write(row))?,
            Bug::SplitsLargeBatch if 1000 < batch.commands_len() => {
                rows.chunks(1).try_for_each(|row| self.write(row))?
            }
            Bug::PositionAtFlush => self.write(&rows[..1])?,
            Bug::ForgetsBuffer => self.memory().buffer = rows.to_vec(),
            _ => self.write(&rows)?,
        }
        if self.bug == Bug::IgnoresPeriodicError && self.journal.file().cached.len().is_multiple_of(16) {
            drop(self.journal.fsync());
        }
        self.memory().set(&rows);
        self.memory().is_dirty |= self.bug != Bug::CleanAfterBlanks || 0 < batch.commands_len();
        Ok(vec![Response::Batch(0); batch.commands_len()])
    }

    fn make_durable(&mut self) -> Option<BoxFuture<'static, io::Result<()>>> {
        let was_dirty = self.bug == Bug::CleanInCall && take(&mut self.memory().is_dirty);
        Some(Box::pin(self.clone().flush(was_dirty)))
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<Kv>>> {
        Box::pin(self.clone().build())
    }

    async fn remove_snapshot(&mut self) -> io::Result<()> {
        let removed = self.memory().snapshot.clone().map(|(meta, _)| meta);
        self.memory().removed = removed;
        if self.bug == Bug::NoRemoval { Ok(()) } else { self.write(&[Row::Snapshot(None)]) }
    }

    async fn current_snapshot(&mut self) -> io::Result<Option<Snapshot<Kv>>> {
        let data = |sum: u64| snapshot_stream(stream::iter([Ok(sum.to_le_bytes().to_vec().into())]));
        Ok(self.memory().snapshot.clone().map(|(meta, sum)| Snapshot { meta, data: data(sum) }))
    }

    async fn install_snapshot(&mut self, Snapshot { meta, data }: Snapshot<Kv>) -> io::Result<()> {
        let bytes = data.map_ok(Vec::from).try_concat().await?;
        let sum = u64::from_le_bytes(bytes.try_into().map_err(|_| io::ErrorKind::InvalidData)?);
        let is_same = self.memory().applied.last_applied == meta.last;
        let rows = [Row::Sum(sum), Row::Applied(meta.applied_state()), Row::Snapshot(Some((meta, sum)))];
        match self.bug {
            Bug::InstallClearsFirst => self.write(&[Row::Sum(0)]).and_then(|()| self.write(&rows))?,
            Bug::InstallSnapshotApart => rows.chunks(2).try_for_each(|rows| self.write(rows))?,
            Bug::InstallKeepsNone => self.write(&rows[..2])?,
            _ => self.write(&rows)?,
        }
        match self.bug {
            Bug::InstallUnsynced => Ok(()),
            Bug::SameInstallUnsynced if is_same => Ok(()),
            Bug::InstallClaimsFullDisk => self.journal.fsync().map_err(|_| io::ErrorKind::StorageFull.into()),
            _ => self.fsync(),
        }
    }

    async fn sessions(&mut self) -> io::Result<Option<Sessions<Kv>>> {
        Ok(None)
    }
}
