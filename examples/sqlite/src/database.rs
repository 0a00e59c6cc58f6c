//! A SQLite connection on its own thread, where an fsync cannot delay heartbeats.

use std::{io, path::Path, sync::mpsc, thread};

use anyhow::Result;
use openconsensus::{BoxFuture, ByteForm};
use rusqlite::{Connection, OptionalExtension};

use crate::{App, Codec};

/// Every commit is fsynced, and the exclusive lock keeps a second process out.
const SETUP: &str = "
    PRAGMA locking_mode = EXCLUSIVE; PRAGMA journal_mode = WAL;
    PRAGMA synchronous = FULL; PRAGMA fullfsync = ON;
    CREATE TABLE IF NOT EXISTS records (name TEXT PRIMARY KEY, bytes BLOB);";

type Job = Box<dyn FnOnce(&mut Connection) + Send>;

#[derive(Clone)]
pub(crate) struct Database(mpsc::Sender<Job>);

impl Database {
    pub(crate) fn open(path: &Path, tables: &str) -> io::Result<Self> {
        let mut connection = Connection::open(path).map_err(io::Error::other)?;
        connection.execute_batch(&[SETUP, tables].concat()).map_err(io::Error::other)?;
        let (jobs, queue) = mpsc::channel::<Job>();
        thread::spawn(move || queue.iter().for_each(|job| job(&mut connection)));
        Ok(Self(jobs))
    }

    /// Runs `work` in one transaction. It is queued before the future is polled, so transactions keep the
    /// order of the calls.
    pub(crate) fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Connection) -> Result<T> + Send + 'static,
    ) -> BoxFuture<'static, io::Result<T>> {
        let transact = |connection: &mut Connection| {
            let transaction = connection.transaction()?;
            let value = work(&transaction)?;
            anyhow::Ok(transaction.commit().map(|()| value)?)
        };
        let (sender, result) = tokio::sync::oneshot::channel();
        drop(self.0.send(Box::new(|connection| drop(sender.send(transact(connection))))));
        // The node tells corrupt data from newer data by the kind of the error, so keep that.
        let into_io = |error: anyhow::Error| error.downcast().unwrap_or_else(io::Error::other);
        Box::pin(async move { result.await.map_err(io::Error::other)?.map_err(into_io) })
    }
}

/// Stores one of the library's values under `name`.
pub(crate) fn save(db: &Connection, name: &str, value: &impl ByteForm<App>) -> Result<()> {
    Ok(db.execute("REPLACE INTO records VALUES (?, ?)", (name, value.to_bytes::<Codec>()?)).map(drop)?)
}

/// The value under `name`, or its default if there is none.
pub(crate) fn load<T: ByteForm<App> + Default>(db: &Connection, name: &str) -> Result<T> {
    let row = db.query_row("SELECT bytes FROM records WHERE name = ?", [name], |row| row.get(0));
    let bytes: Option<Vec<u8>> = row.optional()?;
    Ok(bytes.map(T::from_bytes::<Codec>).transpose()?.unwrap_or_default())
}
