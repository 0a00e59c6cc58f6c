//! Log storages that each violate one sentence of the contract. The intended check must catch each of them.

use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use futures::executor::block_on;
use openconsensus::{
    CommandGuard, Entries, Entry, HardState, Index, LogId, LogState, MembershipAt, Payload, PostcardCodec,
    RaftLogReader, RaftLogStorage,
};
use openconsensus_memstore::kv::{Command, Kv};
use openconsensus_memstore::{MemLog, MemLogReader};
use openconsensus_tests::conformance::{
    KvSamples, LogStorageFactory, Report, Samples, by_codec, check_log_storage, check_log_storage_only,
};

use crate::memstore::{copy_of, kv_samples};
use crate::planted::{self, carry};
use crate::yield_now;

/// The bug of a log storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    None,
    /// A vote in an already known term is not stored.
    VoteLost,
    /// The store id is written only along with a new term or vote.
    StoreIdSkipped,
    /// Entries are ordered by their index as text of six digits.
    TextKeys,
    /// The term and the vote are written separately.
    HardStateInTwoSteps,
    /// The commit hint is one too high.
    HintAhead,
    /// A membership is stored as a blank entry.
    MembershipLost,
    /// Every plain command is stored as the same one.
    CommandReplaced,
    /// The timestamp of an entry is not stored.
    TimeLost,
    /// Truncated entries reappear after reopening.
    TruncatedComesBack,
    /// `truncate` keeps the first entry that it must remove.
    TruncatesOneLate,
    /// `truncate` removes at most 20,000 entries.
    TruncationIsLimited,
    /// `load` takes the last entry by the order of the indexes as text.
    LastByText,
    /// A purge beyond the last entry empties the log, but does not advance it.
    PurgeStopsAtTheEnd,
    /// The term of the last purged entry is not stored.
    PurgedTermLost,
    /// A read that starts at a purged index returns entries.
    PurgedIsVisible,
    /// A read includes the end of its range.
    RangeIsInclusive,
    /// A read ignores its size limit.
    LimitIgnored,
    /// An entry that exceeds the size limit is never returned.
    LargeEntryWithheld,
    /// An append is acknowledged before its fsync.
    AcknowledgedTooEarly,
    /// A failed write is acknowledged.
    ErrorSwallowed,
    /// A corrupt store opens as an empty one.
    CorruptIsEmpty,
    /// A reader serves stale entries from its cache.
    ReaderCaches,
    /// A reader collects entries one by one, while the log changes.
    ReaderTears,
    /// `memberships` omits a membership in the last entry.
    MembershipUnknown,
    /// `purge` panics.
    PurgePanics,
}

/// A simulated disk, with its current contents and its crash images.
#[derive(Clone, Default)]
struct Disk(Arc<Mutex<DiskState>>);

#[derive(Default)]
struct DiskState {
    stored: MemLog<Kv>,
    /// Simulates a file lock. The open log and its readers hold clones.
    lock: Arc<()>,
    /// The contents before the last write, while that write is not durable.
    durable: Option<MemLog<Kv>>,
    crashes: Vec<MemLog<Kv>>,
    operations: Option<u64>,
    is_corrupt: bool,
    /// The most recently truncated entries.
    truncated: Entries<Kv>,
}

impl Disk {
    fn of(stored: MemLog<Kv>) -> Self {
        Self(Arc::new(Mutex::new(DiskState { stored, ..DiskState::default() })))
    }
}

/// Creates logs with a fault.
struct Logs(Fault);

kv_samples!(Logs);

impl LogStorageFactory<Kv> for Logs {
    type Disk = Disk;
    type Log = BrokenLog;

    fn disk(&self) -> Disk {
        planted::new_part();
        Disk::default()
    }

    async fn open(&self, disk: &Disk) -> io::Result<BrokenLog> {
        let (mut inner, truncated, is_corrupt, lock) = {
            let state = disk.0.lock().unwrap();
            (state.stored.clone(), state.truncated.clone(), state.is_corrupt, state.lock.clone())
        };
        // Real stores lock their files, so the suite must drop a log and its readers before it reopens the
        // log.
        if 2 < Arc::strong_count(&lock) {
            return Err(io::Error::other("the log is still open"));
        }
        if is_corrupt {
            return match self.0 {
                Fault::CorruptIsEmpty => {
                    Ok(BrokenLog { fault: self.0, inner: MemLog::new(), disk: Disk::default(), lock })
                }
                _ => Err(io::Error::new(io::ErrorKind::InvalidData, "the checksum is wrong")),
            };
        }
        if self.0 == Fault::TruncatedComesBack {
            let last = inner.state().last;
            let truncated = truncated.slice(last.index + 1..Index::MAX);
            // Raise the terms, because `MemLog` rejects an append with a lower term.
            let term = |id: LogId| LogId::new(id.term.max(last.term), id.index);
            let truncated =
                truncated.iter().map(|entry| Entry { log_id: term(entry.log_id), ..entry.clone() });
            inner.load().await?;
            // An append that leaves a gap is rejected, and then nothing reappears.
            let _ = inner.append(truncated.collect::<Vec<_>>().into(), 0).await;
        }
        Ok(BrokenLog { fault: self.0, inner, disk: disk.clone(), lock })
    }

    fn crashed(&self, disk: &Disk) -> Option<Disk> {
        let state = disk.0.lock().unwrap();
        Some(Disk::of(copy_of(state.durable.as_ref().unwrap_or(&state.stored))))
    }

    fn crashes(&self, disk: &Disk) -> Vec<Disk> {
        disk.0.lock().unwrap().crashes.drain(..).map(Disk::of).collect()
    }

    fn fail_after(&self, disk: &Disk, operations: u64) -> bool {
        disk.0.lock().unwrap().operations = Some(operations);
        true
    }

    fn damaged(&self, disk: &Disk, _number: u64) -> Option<Disk> {
        let copy = Disk::of(copy_of(&disk.0.lock().unwrap().stored));
        copy.0.lock().unwrap().is_corrupt = true;
        Some(copy)
    }
}

/// An in-memory log with a fault.
struct BrokenLog {
    fault: Fault,
    inner: MemLog<Kv>,
    disk: Disk,
    lock: Arc<()>,
}

impl BrokenLog {
    /// Counts a disk operation, and records a crash image. Returns whether to perform the write.
    fn begin(&self) -> io::Result<bool> {
        let mut state = self.disk.0.lock().unwrap();
        let now = copy_of(&self.inner);
        state.durable = None;
        state.crashes.push(now);
        match &mut state.operations {
            Some(0) if self.fault == Fault::ErrorSwallowed => return Ok(false),
            Some(0) => return Err(io::Error::other("injected disk failure")),
            Some(operations) => *operations -= 1,
            None => {}
        }
        Ok(true)
    }

    fn end(&self) {
        self.disk.0.lock().unwrap().crashes.push(copy_of(&self.inner));
    }
}

impl RaftLogStorage<Kv> for BrokenLog {
    type Reader = BrokenReader;

    fn reader(&self) -> BrokenReader {
        let cache = Entries::empty();
        let (inner, log) = (self.inner.reader(), self.inner.clone());
        BrokenReader { fault: self.fault, inner, log, cache, _lock: self.lock.clone() }
    }

    async fn load(&mut self) -> io::Result<LogState<Kv>> {
        let mut state = self.inner.load().await?;
        if self.fault == Fault::PurgedTermLost && state.purged != state.last {
            state.purged.term = 0;
        }
        if self.fault == Fault::LastByText {
            let entries = self.inner.entries(state.purged.index + 1..Index::MAX);
            let ids = entries.iter().map(|entry| entry.log_id);
            state.last = ids.max_by_key(|id| id.index.to_string()).unwrap_or(state.purged);
        }
        let LogState { hard_state, purged, last } = state;
        Ok(LogState {
            hard_state: carry("stored_hard_state", hard_state)?,
            purged: carry("stored_purged", purged)?,
            last: carry("stored_last", last)?,
        })
    }

    async fn save_hard_state(&mut self, mut state: HardState<Kv>) -> io::Result<()> {
        let before = self.inner.state().hard_state;
        if self.fault == Fault::StoreIdSkipped
            && !before.store.is_none()
            && (state.term, state.voted_for) == (before.term, before.voted_for)
        {
            state.store = before.store;
        }
        if self.fault == Fault::VoteLost && state.term == before.term {
            state.voted_for = before.voted_for;
        }
        if !self.begin()? {
            return Ok(());
        }
        if self.fault == Fault::HardStateInTwoSteps && before.term < state.term {
            let half = HardState { voted_for: None, ..state };
            self.inner.save_hard_state(half).await?;
            self.end();
        }
        self.inner.save_hard_state(state).await?;
        self.end();
        Ok(())
    }

    async fn append(&mut self, mut entries: Entries<Kv>, commit: Index) -> io::Result<()> {
        if self.fault == Fault::MembershipLost {
            entries = entries.iter().map(without_membership).collect::<Vec<_>>().into();
        }
        if self.fault == Fault::CommandReplaced {
            let replaced = |entry: &Entry<Kv>| match entry.payload {
                Payload::Command(_) => {
                    Entry { payload: Payload::Command(KvSamples.command(0, 0)), ..entry.clone() }
                }
                _ => entry.clone(),
            };
            entries = entries.iter().map(replaced).collect::<Vec<_>>().into();
        }
        if self.fault == Fault::TimeLost {
            let without_time = |entry: &Entry<Kv>| Entry::new(entry.log_id, entry.payload.clone());
            entries = entries.iter().map(without_time).collect::<Vec<_>>().into();
        }
        let ahead = u64::from(self.fault == Fault::HintAhead);
        if !self.begin()? {
            return Ok(());
        }
        if self.fault == Fault::AcknowledgedTooEarly {
            self.disk.0.lock().unwrap().durable = Some(copy_of(&self.inner));
        }
        self.inner.append(entries, commit + ahead).await?;
        self.end();
        Ok(())
    }

    async fn truncate(&mut self, from: Index) -> io::Result<()> {
        let cut = self.inner.entries(from..Index::MAX);
        if !self.begin()? {
            return Ok(());
        }
        let limit = if self.fault == Fault::TruncationIsLimited { 20_000 } else { u64::MAX };
        let from = from.max(self.inner.state().last.index.saturating_sub(limit));
        self.inner.truncate(from + u64::from(self.fault == Fault::TruncatesOneLate)).await?;
        self.disk.0.lock().unwrap().truncated = cut;
        self.end();
        Ok(())
    }

    async fn purge(&mut self, mut upto: LogId) -> io::Result<()> {
        let last = self.inner.state().last;
        match self.fault {
            Fault::PurgeStopsAtTheEnd if last.index < upto.index => upto = last,
            Fault::PurgePanics => panic!("injected bug"),
            _ => {}
        }
        if !self.begin()? {
            return Ok(());
        }
        self.inner.purge(upto).await?;
        self.end();
        Ok(())
    }

    fn command_guard(&self) -> Option<CommandGuard<Kv>> {
        None
    }
}

fn without_membership(entry: &Entry<Kv>) -> Entry<Kv> {
    match &entry.payload {
        Payload::Membership(_) => Entry { payload: Payload::Blank, ..entry.clone() },
        Payload::Blank | Payload::Command(_) | Payload::InSession(_) => entry.clone(),
    }
}

/// The reader of a [`BrokenLog`].
#[derive(Clone)]
struct BrokenReader {
    fault: Fault,
    inner: MemLogReader<Kv>,
    log: MemLog<Kv>,
    /// The cache of `Fault::ReaderCaches`.
    cache: Entries<Kv>,
    _lock: Arc<()>,
}

impl RaftLogReader<Kv> for BrokenReader {
    async fn read(&mut self, range: Range<Index>, bytes_max: u64) -> io::Result<Entries<Kv>> {
        match self.fault {
            Fault::RangeIsInclusive => {
                self.inner.read(range.start..range.end.saturating_add(1), bytes_max).await
            }
            Fault::LimitIgnored => self.inner.read(range, u64::MAX).await,
            Fault::LargeEntryWithheld => {
                let found = self.inner.read(range, bytes_max).await?;
                Ok(if found.size_bytes() <= bytes_max { found } else { Entries::empty() })
            }
            Fault::PurgedIsVisible => {
                let first = self.log.state().purged.index + 1;
                self.inner.read(range.start.max(first)..range.end, bytes_max).await
            }
            Fault::ReaderCaches => {
                if self.cache.at(range.start).is_none() {
                    self.cache = self.inner.read(range.clone(), u64::MAX).await?;
                }
                Ok(self.cache.slice(range).limit_bytes(bytes_max))
            }
            Fault::ReaderTears => {
                let mut parts = Vec::new();
                for index in range.clone().take(60) {
                    parts.push(self.inner.read(index..index + 1, u64::MAX).await?);
                    if parts.last().is_some_and(Entries::is_empty) {
                        break;
                    }
                    yield_now().await;
                }
                // `Entries` cannot hold decreasing terms, so such a result is reduced to its first entry.
                let is_ordered = |pair: &[Entries<Kv>]| match (pair[0].last(), pair[1].first()) {
                    (Some(one), Some(next)) => one.term <= next.term,
                    (None, _) | (_, None) => true,
                };
                let is_ordered = parts.windows(2).all(is_ordered);
                let parts = if is_ordered { parts } else { parts.into_iter().take(1).collect() };
                Ok(Entries::concat(parts).limit_bytes(bytes_max))
            }
            Fault::TextKeys if format!("{:06}", range.end) < format!("{:06}", range.start) => {
                Ok(Entries::empty())
            }
            Fault::None if planted::is_measuring() => {
                let entries = self.inner.read(range, bytes_max).await?;
                let entries = entries.iter().map(|entry| carry("stored_entry", entry.clone()));
                Entries::try_new(entries.collect::<io::Result<_>>()?)
                    .map_err(|_| io::Error::other(planted::INVALID))
            }
            _ => self.inner.read(range, bytes_max).await,
        }
    }

    async fn memberships(&mut self, range: Range<Index>) -> io::Result<Option<Vec<MembershipAt<Kv>>>> {
        let range = match self.fault {
            Fault::None => range,
            Fault::MembershipUnknown => range.start..range.end.min(self.log.state().last.index),
            _ => return self.inner.memberships(range).await,
        };
        let known = self.log.entries(range.start.max(self.log.state().purged.index + 1)..range.end);
        let known = known.iter().filter_map(|entry| {
            let membership = entry.payload.membership()?.clone();
            Some(MembershipAt { log_id: entry.log_id, membership })
        });
        known.map(|membership| carry("stored_memberships", membership)).collect::<io::Result<_>>().map(Some)
    }
}

pub(crate) async fn run_suite() -> Report {
    check_log_storage(&Logs(Fault::None)).await
}

fn assert_caught(fault: Fault, check: &str) {
    openconsensus_tests::conformance::hide_check_names();
    let report = block_on(check_log_storage(&Logs(fault)));
    crate::assert_report_blames(&report, fault, check);
}

#[test]
fn correct_log_passes_every_check() {
    block_on(run_suite()).assert_passed_except(&[]);
}

#[test]
fn catches_wrongly_stored_data() {
    assert_caught(Fault::VoteLost, "the_hard_state_is_replaced_as_a_whole");
    assert_caught(Fault::StoreIdSkipped, "every_field_of_the_hard_state_is_stored");
    assert_caught(Fault::TextKeys, "every_field_of_an_entry_is_stored_at_any_index");
    assert_caught(Fault::HintAhead, "the_commit_hint_is_kept_or_dropped_and_never_ahead");
    assert_caught(Fault::MembershipLost, "entries_of_every_kind_are_kept");
    assert_caught(Fault::TimeLost, "entries_of_every_kind_are_kept");
}

#[test]
fn catches_wrong_truncate_and_purge() {
    assert_caught(Fault::TruncatedComesBack, "truncated_entries_do_not_come_back");
    assert_caught(Fault::PurgeStopsAtTheEnd, "a_purge_behind_the_end_begins_the_log_anew");
    assert_caught(Fault::PurgedTermLost, "a_purge_removes_the_start_and_is_remembered");
}

#[test]
fn the_codec_can_compare_commands() {
    let check = "entries_of_every_kind_are_kept";
    assert_caught(Fault::CommandReplaced, check);
    let report = block_on(by_codec::check_log_storage::<Kv, PostcardCodec>(&Logs(Fault::CommandReplaced)));
    assert!(crate::assert_report_blames(&report, "by codec", check).contains("payload.Command"));
}

#[test]
fn catches_a_limit_on_truncations() {
    let report = block_on(check_log_storage_only(&Logs(Fault::TruncationIsLimited), "long_writes"));
    assert_eq!(report.failed().len(), 1, "{report}");
}

#[test]
fn failure_blames_the_broken_method() {
    let report = block_on(check_log_storage(&Logs(Fault::TruncatesOneLate)));
    assert!(report.passed().contains(&"the_hard_state_is_replaced_as_a_whole"), "{report}");
    let text = report.to_string();
    assert!(text.contains("after truncating from 999999") && !text.contains("sort as numbers"), "{text}");
    let text = block_on(check_log_storage(&Logs(Fault::LastByText))).to_string();
    assert!(text.contains("but a reader returns entry") && text.contains("sort as numbers"), "{text}");
}

#[test]
fn a_lost_write_is_not_blamed_on_the_order_of_keys() {
    let text = block_on(check_log_storage_only(&Logs(Fault::AcknowledgedTooEarly), "crash")).to_string();
    assert!(text.contains("`last.index` is") && !text.contains("sort as numbers"), "{text}");
}

#[test]
fn catches_wrong_reads() {
    assert_caught(Fault::PurgedIsVisible, "every_range_is_read_exactly");
    assert_caught(Fault::RangeIsInclusive, "every_range_is_read_exactly");
    assert_caught(Fault::LimitIgnored, "a_limit_in_bytes_is_kept_but_for_the_first_entry");
    assert_caught(Fault::LargeEntryWithheld, "a_limit_in_bytes_is_kept_but_for_the_first_entry");
    assert_caught(Fault::ReaderCaches, "a_reader_sees_what_was_written");
    assert_caught(Fault::MembershipUnknown, "memberships_that_are_known_are_those_of_the_entries");
    assert_caught(Fault::ReaderTears, "readers_see_the_log_of_one_moment");
}

#[test]
fn catches_data_loss_after_faults() {
    assert_caught(Fault::AcknowledgedTooEarly, "a_crash_loses_nothing_that_was_acknowledged");
    assert_caught(Fault::HardStateInTwoSteps, "a_crash_in_the_middle_leaves_the_old_or_the_new");
    assert_caught(Fault::ErrorSwallowed, "a_write_that_fails_is_reported");
    assert_caught(Fault::CorruptIsEmpty, "damage_is_an_error_and_never_an_empty_log");
}

#[test]
fn reports_panic_as_failure() {
    assert_caught(Fault::PurgePanics, "a_purge_removes_the_start_and_is_remembered");
    let report = block_on(check_log_storage(&Logs(Fault::PurgePanics)));
    assert!(report.to_string().contains("a panic: injected bug"), "{report}");
}
