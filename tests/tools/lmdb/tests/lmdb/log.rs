//! The log: a row for each entry.

use std::io;
use std::ops::Bound::Included;
use std::ops::Range;

use anyhow::Result;
use heed::RwTxn;
use openconsensus::{
    ByteForm, CommandGuard, Entries, Entry, HardState, Index, LogId, LogState, RaftLogReader, RaftLogStorage,
};

use crate::database::Database;
use crate::{App, Codec};

fn key(index: Index) -> Vec<u8> {
    [&b"e"[..], &index.to_be_bytes()].concat()
}

fn decode(bytes: &[u8]) -> Result<Entry<App>> {
    Ok(Entry::from_bytes::<Codec>(bytes.to_vec())?)
}

impl Database {
    fn remove_entries(&self, transaction: &mut RwTxn<'_>, first: Index, last: Index) -> Result<()> {
        self.rows.delete_range(transaction, &(Included(&*key(first)), Included(&*key(last))))?;
        Ok(())
    }
}

impl RaftLogStorage<App> for Database {
    type Reader = Self;

    fn reader(&self) -> Self {
        self.clone()
    }

    async fn load(&mut self) -> io::Result<LogState<App>> {
        self.view(|view| {
            let purged = self.get(view, b"purged")?;
            let last = match self.rows.rev_prefix_iter(view, b"e")?.next() {
                Some(row) => decode(row?.1)?.log_id,
                None => purged,
            };
            Ok(LogState { hard_state: self.get(view, b"hard state")?, purged, last })
        })
    }

    async fn save_hard_state(&mut self, state: HardState<App>) -> io::Result<()> {
        self.update(|transaction| self.put(transaction, b"hard state", &state))
    }

    async fn append(&mut self, entries: Entries<App>, _commit: Index) -> io::Result<()> {
        self.update(|transaction| {
            entries.iter().try_for_each(|entry| self.put(transaction, &key(entry.log_id.index), entry))
        })
    }

    async fn truncate(&mut self, from: Index) -> io::Result<()> {
        self.update(|transaction| self.remove_entries(transaction, from, Index::MAX))
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.update(|transaction| {
            self.remove_entries(transaction, 0, upto.index)?;
            self.put(transaction, b"purged", &upto)
        })
    }

    fn command_guard(&self) -> Option<CommandGuard<App>> {
        Some(CommandGuard::of::<Codec>())
    }
}

impl RaftLogReader<App> for Database {
    async fn read(&mut self, range: Range<Index>, bytes_max: u64) -> io::Result<Entries<App>> {
        self.view(|view| {
            let rows = range.map_while(|index| self.rows.get(view, &key(index)).transpose());
            let entries = rows.map(|row| decode(row?)).collect::<Result<Vec<_>>>()?;
            Ok(Entries::try_new(entries)?.limit_bytes(bytes_max))
        })
    }
}
