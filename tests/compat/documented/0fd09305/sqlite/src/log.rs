//! The log: rows of bytes by index.

use std::{io, ops::Range, path::Path};

use openconsensus::{ByteForm, CommandGuard, Entries, Entry, HardState, Index, LogId, LogState};
use openconsensus::{RaftLogReader, RaftLogStorage};
use rusqlite::{Connection, Row};

use crate::database::{Database, load, save};
use crate::{App, Codec};

/// The log and the hard state. A clone is a reader.
#[derive(Clone)]
pub struct Log(Database);

impl Log {
    /// Opens or creates the log in `dir`, which must exist.
    pub fn open(dir: &Path) -> io::Result<Self> {
        let tables = "CREATE TABLE IF NOT EXISTS entries (idx INTEGER PRIMARY KEY, bytes BLOB)";
        // The exclusive lock keeps a second process out.
        Database::open(&dir.join("log.db"), "EXCLUSIVE", tables).map(Self)
    }
}

impl RaftLogStorage<App> for Log {
    type Reader = Self;

    fn reader(&self) -> Self {
        self.clone()
    }

    fn command_guard(&self) -> Option<CommandGuard<App>> {
        Some(CommandGuard::of::<Codec>())
    }

    async fn load(&mut self) -> io::Result<LogState<App>> {
        let work = |db: &Connection| {
            let (hard_state, purged) = (load(db, "hard_state")?, load(db, "purged")?);
            let mut query = db.prepare("SELECT bytes FROM entries ORDER BY idx DESC LIMIT 1")?;
            let last = query.query_and_then([], decode)?.next().transpose()?;
            Ok(LogState { hard_state, purged, last: last.map_or(purged, |entry| entry.log_id) })
        };
        self.0.run(work).await
    }

    async fn save_hard_state(&mut self, state: HardState<App>) -> io::Result<()> {
        self.0.run(move |db| save(db, "hard_state", &state)).await
    }

    async fn append(&mut self, entries: Entries<App>, _commit: Index) -> io::Result<()> {
        let work = move |db: &Connection| {
            let mut insert = db.prepare("INSERT INTO entries VALUES (?, ?)")?;
            for entry in entries.iter() {
                insert.execute((entry.log_id.index, entry.to_bytes::<Codec>()?))?;
            }
            Ok(())
        };
        self.0.run(work).await
    }

    async fn truncate(&mut self, from: Index) -> io::Result<()> {
        self.0.run(move |db| Ok(db.execute("DELETE FROM entries WHERE idx >= ?", [from])?)).await.map(drop)
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        let work = move |db: &Connection| {
            db.execute("DELETE FROM entries WHERE idx <= ?", [upto.index])?;
            save(db, "purged", &upto)
        };
        self.0.run(work).await
    }
}

impl RaftLogReader<App> for Log {
    async fn read(&mut self, range: Range<Index>, bytes_max: u64) -> io::Result<Entries<App>> {
        let work = move |db: &Connection| {
            let mut query = db.prepare("SELECT bytes FROM entries WHERE idx >= ? ORDER BY idx")?;
            let rows = query.query_and_then([i64::try_from(range.start).unwrap_or(i64::MAX)], decode)?;
            let (mut entries, mut bytes) = (Vec::new(), 0);
            for (index, entry) in range.zip(rows) {
                let entry = entry?;
                bytes += entry.size_bytes();
                if entry.log_id.index != index || (bytes_max < bytes && !entries.is_empty()) {
                    break;
                }
                entries.push(entry);
            }
            Ok(Entries::try_new(entries)?)
        };
        self.0.run(work).await
    }
}

fn decode(row: &Row<'_>) -> anyhow::Result<Entry<App>> {
    Ok(Entry::from_bytes::<Codec>(row.get::<_, Vec<u8>>(0)?)?)
}
