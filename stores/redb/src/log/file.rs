//! The write side of the log: one redb transaction per call, on the thread that owns the file.

use std::io;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use openconsensus::{ClusterId, Entries, HardState, Index, LogId, LogState};
use openconsensus_store_common::Identity;
use openconsensus_store_common::worker::Work;
use openconsensus_store_state::SendConfig;
use openconsensus_store_state::codec::{Codec, entry_term};
use openconsensus_store_state::record::decode;
use redb::{
    Database, ReadTransaction, ReadableDatabase, ReadableTable, Table, TableDefinition, WriteTransaction,
};
use serde::{Deserialize, Serialize};

use crate::database::{self, Location, Opening};
use crate::error::{About, AboutRedb, OpenError, catch_corruption, invalid_data, io_error};
use crate::verified::{Integrity, VerifiedDatabase};

pub(super) const ENTRIES: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("openconsensus.entries");
const HARD_STATE: &str = "hard_state";
const CURSORS: &str = "cursors";

/// The maximum number of purged entries that one transaction deletes.
const SWEEP_ENTRIES_MAX: u64 = 4096;

/// The idle time after which the last write is [sealed](LogFile::seal).
const SEAL_AFTER: Duration = Duration::from_secs(1);

/// The bounds of the log. They are stored in the same transaction as the entries, so that recovery detects
/// entries that are missing at either end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Cursors {
    /// The highest commit index passed to an append.
    commit: Index,
    /// The last purged entry. Rows up to it may still await deletion.
    pub(super) purged: LogId,
    /// The last entry, or `purged`.
    pub(super) last: LogId,
}

impl Cursors {
    pub(super) fn read(transaction: &ReadTransaction) -> io::Result<Self> {
        database::required(transaction, CURSORS, decode)
    }

    fn state<C: SendConfig>(self, hard_state: HardState<C>) -> LogState<C> {
        let Self { commit, purged, last } = self;
        let hard_state = HardState { commit: commit.max(hard_state.commit), ..hard_state };
        LogState { hard_state, purged, last }
    }
}

/// A log that has passed all checks. Dropping it leaves an existing file unchanged.
pub(crate) struct CheckedLog<C: SendConfig> {
    pub(super) path: PathBuf,
    pub(super) identity: Identity,
    verified: VerifiedDatabase,
    codec: &'static Codec<C>,
    cursors: Cursors,
    hard_state: HardState<C>,
    unswept: Option<Index>,
}

impl<C: SendConfig> CheckedLog<C> {
    /// Checks pages, format, owner and every entry. Creates the database if there is none.
    pub(crate) fn open(
        location: Location,
        identity: &Identity,
        codec: &'static Codec<C>,
        cache_bytes: usize,
    ) -> Result<Self, OpenError> {
        let path = location.path().to_path_buf();
        let about = About(&path);
        let opening =
            Opening { kind: "openconsensus log", codec: codec.name, identity, cache_bytes, is_checked: true };
        catch_corruption(&path, || {
            let verified = opening.open(location, |transaction| {
                put_hard_state(transaction, codec, &HardState::default())?;
                database::put(transaction, CURSORS, &Cursors::default())?;
                transaction.open_table(ENTRIES).map_err(io_error)?;
                Ok(())
            })?;
            let transaction = verified.database().begin_read().map_err(|error| about.redb(error))?;
            let hard_state =
                database::required(&transaction, HARD_STATE, |bytes| codec.decode_hard_state(bytes));
            let hard_state = hard_state.map_err(|error| about.io(error))?;
            let cursors = Cursors::read(&transaction).map_err(|error| about.io(error))?;
            let unswept = check(&transaction, codec, cursors, &path)?;
            Ok(Self {
                path: path.clone(),
                identity: identity.clone(),
                verified,
                codec,
                cursors,
                hard_state,
                unswept,
            })
        })
    }

    pub(crate) fn state(&self) -> LogState<C> {
        self.cursors.state(self.hard_state)
    }

    /// The cluster id of the last membership entry.
    pub(crate) fn last_cluster(&self) -> io::Result<Option<ClusterId>> {
        let transaction = self.verified.database().begin_read().map_err(io_error)?;
        let table = transaction.open_table(ENTRIES).map_err(io_error)?;
        for stored in table.range(self.cursors.purged.index + 1..).map_err(io_error)?.rev() {
            let (index, record) = stored.map_err(io_error)?;
            if let Some(membership) =
                self.codec.decode_entry(index.value(), record.value())?.payload.membership()
            {
                return Ok(Some(membership.cluster()));
            }
        }
        Ok(None)
    }

    /// Opens the file for writing.
    pub(super) fn accept(self) -> Result<LogFile<C>, OpenError> {
        let Self { verified, codec, cursors, hard_state, unswept, .. } = self;
        let (integrity, database) = (verified.integrity(), Arc::new(verified.accept()?));
        Ok(LogFile {
            database,
            integrity,
            codec,
            cursors,
            hard_state,
            unswept,
            is_sealed: true,
            buffer: Vec::new(),
        })
    }
}

/// The log file. Owned by one thread.
///
/// Invariant: `cursors` and `hard_state` equal those of the last committed transaction.
pub(crate) struct LogFile<C: SendConfig> {
    database: Arc<Database>,
    pub(super) integrity: Integrity,
    pub(super) codec: &'static Codec<C>,
    cursors: Cursors,
    hard_state: HardState<C>,
    /// The first purged entry that may still be stored.
    unswept: Option<Index>,
    /// Whether the last commit was two-phase, so that redb will not mistake its corruption for a torn write.
    is_sealed: bool,
    /// A reusable buffer for encoding entries.
    buffer: Vec<u8>,
}

impl<C: SendConfig> LogFile<C> {
    pub(super) fn database(&self) -> Arc<Database> {
        self.database.clone()
    }

    pub(crate) fn state(&self) -> LogState<C> {
        self.cursors.state(self.hard_state)
    }

    pub(super) fn save_hard_state(&mut self, state: HardState<C>) -> io::Result<()> {
        let transaction = self.database.begin_write().map_err(io_error)?;
        put_hard_state(&transaction, self.codec, &state)?;
        transaction.commit().map_err(io_error)?;
        self.is_sealed = false;
        self.hard_state = state;
        Ok(())
    }

    pub(super) fn append(&mut self, entries: &Entries<C>, commit: Index) -> io::Result<()> {
        // The commit index is only a hint, and not worth an fsync of its own.
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else { return Ok(()) };
        let before = self.cursors.last;
        if first.index != before.index + 1 || first.term < before.term {
            return Err(invalid_input(format!("entry {first} cannot be appended after entry {before}")));
        }
        let cursors = Cursors { commit: commit.max(self.cursors.commit), last, ..self.cursors };
        let transaction = self.database.begin_write().map_err(io_error)?;
        let unswept = {
            let mut table = transaction.open_table(ENTRIES).map_err(io_error)?;
            for entry in entries.iter() {
                self.codec.encode_entry(&mut self.buffer, entry)?;
                table.insert(entry.log_id.index, &*self.buffer).map_err(io_error)?;
            }
            // Delete some purged entries under the same fsync.
            sweep(&mut table, self.unswept, cursors.purged)?
        };
        self.commit(transaction, cursors, unswept)
    }

    pub(super) fn truncate(&mut self, from: Index) -> io::Result<()> {
        let Cursors { purged, last, .. } = self.cursors;
        if from <= purged.index {
            return Err(invalid_input(format!(
                "the log cannot be truncated from {from}: it is purged up to {purged}"
            )));
        }
        if last.index < from {
            return Ok(());
        }
        let transaction = self.database.begin_write().map_err(io_error)?;
        let last = {
            let mut table = transaction.open_table(ENTRIES).map_err(io_error)?;
            remove(&mut table, from..=last.index)?;
            match from - 1 {
                index if index == purged.index => purged,
                index => LogId::new(stored_term(&table, index)?, index),
            }
        };
        self.commit(transaction, Cursors { last, ..self.cursors }, self.unswept)
    }

    /// Records the new start of the log, and deletes a bounded number of rows. Readers and recovery ignore
    /// the remaining purged rows, which later appends and idle steps delete.
    pub(super) fn purge(&mut self, upto: LogId) -> io::Result<()> {
        let Cursors { purged, last, .. } = self.cursors;
        if upto.index <= purged.index {
            return Ok(());
        }
        let last = if upto.index < last.index { last } else { upto };
        let unswept = self.unswept.unwrap_or(purged.index + 1);
        let transaction = self.database.begin_write().map_err(io_error)?;
        let unswept = {
            let mut table = transaction.open_table(ENTRIES).map_err(io_error)?;
            sweep(&mut table, Some(unswept), upto)?
        };
        self.commit(transaction, Cursors { purged: upto, last, ..self.cursors }, unswept)
    }

    /// Adds a two-phase commit, so that corruption of the last write is detected.
    ///
    /// After a crash, redb rolls back a last one-phase commit that fails its checksums, because it may be
    /// torn. A two-phase commit cannot be torn, so redb reports a bad page in it, or in any earlier commit,
    /// as corruption. It costs an extra fsync, so the log seals only when idle.
    fn seal(&mut self) -> io::Result<()> {
        let mut transaction = self.database.begin_write().map_err(io_error)?;
        transaction.set_two_phase_commit(true);
        database::put(&transaction, CURSORS, &self.cursors)?;
        transaction.commit().map_err(io_error)?;
        self.is_sealed = true;
        Ok(())
    }

    fn commit(
        &mut self,
        transaction: WriteTransaction,
        cursors: Cursors,
        unswept: Option<Index>,
    ) -> io::Result<()> {
        if cursors != self.cursors {
            database::put(&transaction, CURSORS, &cursors)?;
        }
        transaction.commit().map_err(io_error)?;
        self.is_sealed = false;
        self.cursors = cursors;
        self.unswept = unswept;
        Ok(())
    }
}

impl<C: SendConfig> Work for LogFile<C> {
    fn idle_after(&self) -> Option<Duration> {
        match self.unswept {
            Some(_) => Some(Duration::ZERO),
            None => (!self.is_sealed).then_some(SEAL_AFTER),
        }
    }

    fn idle(&mut self) -> io::Result<()> {
        if self.unswept.is_none() {
            return self.seal();
        }
        let transaction = self.database.begin_write().map_err(io_error)?;
        let unswept = {
            let mut table = transaction.open_table(ENTRIES).map_err(io_error)?;
            sweep(&mut table, self.unswept, self.cursors.purged)?
        };
        self.commit(transaction, self.cursors, unswept)
    }
}

/// The error for a violation of the `RaftLogStorage` contract.
fn invalid_input(what: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, what)
}

fn put_hard_state<C: SendConfig>(
    transaction: &WriteTransaction,
    codec: &Codec<C>,
    state: &HardState<C>,
) -> io::Result<()> {
    database::put_with(transaction, HARD_STATE, |out| codec.encode_hard_state(out, state))
}

fn stored_term(table: &Table<'_, u64, &[u8]>, index: Index) -> io::Result<u64> {
    let record = table.get(index).map_err(io_error)?;
    let record = record.ok_or_else(|| invalid_data(format!("entry {index} is missing")))?;
    entry_term(index, record.value())
}

fn remove(table: &mut Table<'_, u64, &[u8]>, range: RangeInclusive<Index>) -> io::Result<()> {
    table.retain_in(range, |_, _| false).map_err(io_error)
}

/// Deletes a batch of purged entries from `unswept` on, and returns the first that remains.
fn sweep(
    table: &mut Table<'_, u64, &[u8]>,
    unswept: Option<Index>,
    purged: LogId,
) -> io::Result<Option<Index>> {
    let Some(from) = unswept else { return Ok(None) };
    let upto = purged.index.min(from.saturating_add(SWEEP_ENTRIES_MAX - 1));
    remove(table, from..=upto)?;
    Ok((upto < purged.index).then_some(upto + 1))
}

/// Checks that the entries are contiguous, match the cursors, decode, and have non-decreasing terms. Returns
/// the first purged entry that is still stored.
fn check<C: SendConfig>(
    transaction: &ReadTransaction,
    codec: &Codec<C>,
    cursors: Cursors,
    path: &Path,
) -> Result<Option<Index>, OpenError> {
    let about = About(path);
    let Cursors { purged, last, .. } = cursors;
    let table = transaction.open_table(ENTRIES).map_err(|error| about.redb(error))?;
    let unswept = table.first().map_err(|error| about.redb(error))?.map(|(index, _)| index.value());
    let unswept = unswept.filter(|index| *index <= purged.index);
    let mut previous = purged;
    for stored in table.range(purged.index + 1..).map_err(|error| about.redb(error))? {
        let (index, record) = stored.map_err(|error| about.redb(error))?;
        let index = index.value();
        if index != previous.index + 1 {
            return Err(about.damaged(format!(
                "entries {} to {} are missing between {previous} and {index}",
                previous.index + 1,
                index - 1
            )));
        }
        // Decode now, to find a corrupt or unsupported entry before the node acknowledges anything.
        let entry = codec.decode_entry(index, record.value()).map_err(|error| about.io(error))?;
        if entry.log_id.term < previous.term {
            return Err(
                about.damaged(format!("entry {} follows entry {previous}: the term decreases", entry.log_id))
            );
        }
        previous = entry.log_id;
    }
    if previous != last {
        return Err(about.damaged(format!("the log ends at {previous}, but its last entry was {last}")));
    }
    Ok(unswept)
}

#[cfg(test)]
mod tests;
