//! A log that replays its journal into memory.

use std::io;
use std::ops::Range;

use futures::executor::block_on;
use openconsensus::{
    CommandGuard, Entries, HardState, Index, LogId, LogState, RaftLogReader, RaftLogStorage,
};
use openconsensus_memstore::MemLog;
use openconsensus_memstore::kv::{Command, Kv};
use openconsensus_tests::conformance::{KvSamples, LogStorageFactory, Report, Samples, check_log_storage};

use super::{Journal, catches, journal_faults};
use crate::memstore::kv_samples;
use crate::yield_now;

const AFTER: &str = "a_crash_loses_nothing_that_was_acknowledged";
const INSIDE: &str = "a_crash_in_the_middle_leaves_the_old_or_the_new";
const FAILURE: &str = "a_write_that_fails_is_reported";
const CORRUPTION: &str = "damage_is_an_error_and_never_an_empty_log";

#[test]
fn correct_log_passes_with_nothing_untested() {
    let report = run_suite(Bug::None);
    report.assert_passed();
    assert_eq!(report.untested(), [""; 0]);
}

catches! {
    catches_unsynced_store_id: Bug::StoreIdUnsynced => AFTER;
    catches_unsynced_large_append: Bug::LargeAppendUnsynced => AFTER;
    catches_fsync_of_another_file_after_a_restart: Bug::UnsyncedAfterRestart => AFTER;
    catches_torn_write_that_hides_later_ones: Bug::TornWriteKept => INSIDE;
    catches_repair_in_place: Bug::RepairsInPlace => INSIDE;
    catches_ignored_error_of_a_purge_beyond_the_end: Bug::ResetIgnoresError => FAILURE;
    catches_retried_fsync: Bug::RetriesFsync => FAILURE;
    catches_corrupt_log_that_is_empty_at_the_second_start: Bug::DiscardsCorruptFile => CORRUPTION;
}

#[test]
fn catches_load_that_returns_unsynced_writes() {
    assert_eq!(run_suite(Bug::LoadUnsynced).failed(), [AFTER, INSIDE]);
}

#[test]
fn read_that_always_fails_is_no_detected_corruption_and_its_range_is_named() {
    let text =
        crate::assert_report_blames(&run_suite(Bug::RejectsLongRange), Bug::RejectsLongRange, CORRUPTION);
    assert!(
        text.contains("the intact store, reopened, reading 10..224, which ends after the last"),
        "{text}"
    );
}

fn run_suite(bug: Bug) -> Report {
    openconsensus_tests::conformance::hide_check_names();
    block_on(check_log_storage(&bug))
}

/// A bug, and the factory of logs that have it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    None,
    StoreIdUnsynced,
    LargeAppendUnsynced,
    UnsyncedAfterRestart,
    LoadUnsynced,
    TornWriteKept,
    RepairsInPlace,
    ResetIgnoresError,
    RetriesFsync,
    DiscardsCorruptFile,
    RejectsLongRange,
}

kv_samples!(Bug);

impl LogStorageFactory<Kv> for Bug {
    type Disk = Journal<Record>;
    type Log = Log;

    journal_faults!();

    async fn open(&self, disk: &Self::Disk) -> io::Result<Log> {
        let is_new = disk.read().is_empty();
        Ok(Log { bug: *self, journal: disk.clone(), memory: MemLog::new(), is_new })
    }

    fn damaged(&self, disk: &Self::Disk, _number: u64) -> Option<Self::Disk> {
        self.crashed(disk).inspect(|copy| copy.file().is_corrupt = true)
    }
}

#[derive(Clone)]
enum Record {
    HardState(HardState<Kv>),
    Append(Entries<Kv>),
    Truncate(Index),
    Purge(LogId),
}

#[derive(Clone)]
struct Log {
    bug: Bug,
    journal: Journal<Record>,
    memory: MemLog<Kv>,
    is_new: bool,
}

impl Log {
    async fn write(&mut self, record: Record) -> io::Result<()> {
        self.journal.append(record.clone())?;
        if matches!(self.bug, Bug::None | Bug::LoadUnsynced) {
            yield_now().await;
        }
        let LogState { hard_state: old, last, .. } = self.memory.state();
        match (self.bug, &record) {
            (Bug::StoreIdUnsynced, Record::HardState(new))
                if HardState { store: old.store, ..*new } == old => {}
            (Bug::LargeAppendUnsynced, Record::Append(entries)) if 1 << 20 < entries.size_bytes() => {}
            (Bug::UnsyncedAfterRestart, _) if !self.is_new => {}
            (Bug::ResetIgnoresError, Record::Purge(upto)) if last.index < upto.index => {
                drop(self.journal.fsync())
            }
            (Bug::RetriesFsync, _) => self.journal.fsync().or_else(|_| self.journal.fsync())?,
            _ => self.journal.fsync()?,
        }
        self.replay(&record).await
    }

    async fn replay(&mut self, record: &Record) -> io::Result<()> {
        match record {
            Record::HardState(state) => self.memory.save_hard_state(*state).await,
            Record::Append(entries) => self.memory.append(entries.clone(), 0).await,
            Record::Truncate(from) => self.memory.truncate(*from).await,
            Record::Purge(upto) => self.memory.purge(*upto).await,
        }
    }
}

impl RaftLogStorage<Kv> for Log {
    type Reader = Self;

    fn reader(&self) -> Self {
        self.clone()
    }

    async fn load(&mut self) -> io::Result<LogState<Kv>> {
        if self.journal.file().is_corrupt {
            if self.bug == Bug::DiscardsCorruptFile {
                self.journal.truncate(0);
                self.journal.file().is_corrupt = false;
            }
            return Err(io::ErrorKind::InvalidData.into());
        }
        let records = self.journal.read();
        if self.bug == Bug::RepairsInPlace && records.len() < self.journal.file().cached.len() {
            self.journal.truncate(0);
            records.iter().try_for_each(|record| self.journal.append(Record::clone(record)))?;
        }
        if self.bug != Bug::TornWriteKept {
            self.journal.truncate(records.len());
        }
        if self.bug != Bug::LoadUnsynced {
            self.journal.fsync()?;
        }
        self.memory.load().await?;
        for record in records {
            self.replay(&record).await?;
        }
        Ok(self.memory.state())
    }

    async fn save_hard_state(&mut self, state: HardState<Kv>) -> io::Result<()> {
        self.write(Record::HardState(state)).await
    }

    async fn append(&mut self, entries: Entries<Kv>, _commit: Index) -> io::Result<()> {
        self.write(Record::Append(entries)).await
    }

    async fn truncate(&mut self, from: Index) -> io::Result<()> {
        self.write(Record::Truncate(from)).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.write(Record::Purge(upto)).await
    }

    fn command_guard(&self) -> Option<CommandGuard<Kv>> {
        None
    }
}

impl RaftLogReader<Kv> for Log {
    async fn read(&mut self, range: Range<Index>, bytes_max: u64) -> io::Result<Entries<Kv>> {
        if self.bug == Bug::RejectsLongRange && self.memory.state().last.index + 1 < range.end {
            return Err(io::ErrorKind::NotFound.into());
        }
        self.memory.reader().read(range, bytes_max).await
    }
}
