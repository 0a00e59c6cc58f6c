//! A SQLite connection on its own thread, where an fsync cannot delay heartbeats.

use std::sync::{Arc, mpsc};
use std::{fs, io, path::Path, path::PathBuf, thread};

use anyhow::Result;
use openconsensus::{BoxFuture, ByteForm};
use rusqlite::{Connection, OptionalExtension, TransactionBehavior};

use crate::{App, Codec, view::View};

/// Every commit and checkpoint is fsynced. Keep that: `view.rs` ignores a failed checkpoint, which can lose
/// commits with `synchronous = NORMAL`.
pub(crate) const FSYNCS: &str = "PRAGMA synchronous = FULL; PRAGMA fullfsync = ON;";
/// The checkpoint fsyncs what a killed process has left. The limit shrinks the WAL after a long read.
const SETUP: &str = "
    PRAGMA journal_mode = WAL; PRAGMA wal_checkpoint; PRAGMA journal_size_limit = 67108864;
    CREATE TABLE IF NOT EXISTS records (name TEXT PRIMARY KEY, bytes BLOB);";

type Job = Box<dyn FnOnce(&mut Connection) + Send>;

#[derive(Clone)]
pub(crate) struct Database {
    pub(crate) path: Arc<Path>,
    jobs: mpsc::Sender<Job>,
    setup: Arc<str>,
}

impl Database {
    pub(crate) fn open(path: &Path, locking_mode: &str, tables: &str) -> io::Result<Self> {
        let setup = format!("PRAGMA locking_mode = {locking_mode}; {FSYNCS} {SETUP} {tables}");
        let named = |error| io::Error::other(format!("cannot open {}: {error}", path.display()));
        // After a failed fsync, the cached WAL has commits that the disk lacks.
        openconsensus_store_state::sync_and_evict(wal(path))?;
        let mut connection = connect(path, &setup).map_err(named)?;
        let (jobs, queue) = mpsc::channel::<Job>();
        thread::spawn(move || queue.iter().for_each(|job| job(&mut connection)));
        Ok(Self { path: path.canonicalize()?.into(), jobs, setup: setup.into() })
    }

    /// Runs `work` in one transaction.
    pub(crate) fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Connection) -> Result<T> + Send + 'static,
    ) -> BoxFuture<'static, io::Result<T>> {
        let path = self.path.clone();
        self.call(move |connection| {
            let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
            let value = work(&transaction)?;
            transaction.commit()?;
            // SQLite goes on writing to a deleted file, which a restart would lose.
            anyhow::ensure!(path.exists(), "{} was deleted", path.display());
            Ok(value)
        })
    }

    /// Makes all commits durable. Each is in the WAL, or a checkpoint has fsynced it.
    ///
    /// It calls the operating system itself. A dummy write would not force an fsync: if an `UPDATE` leaves
    /// its row unchanged, SQLite writes nothing, and skips the fsync.
    pub(crate) fn fsync(&self) -> BoxFuture<'static, io::Result<()>> {
        let path = self.path.clone();
        self.call(move |_| Ok(sync_wal(&path)?))
    }

    /// Overwrites the database with the one at `copy` in one transaction, and deletes that. Never replace the
    /// file instead: another connection could pair the old file with the new WAL, and corrupt both.
    pub(crate) fn restore(&self, copy: PathBuf) -> BoxFuture<'static, io::Result<()>> {
        let Self { path, setup, .. } = self.clone();
        self.call(move |connection| {
            View::open(&copy)?.copy_pages(connection, || sync_wal(&path))?;
            fs::remove_file(copy)?;
            // The text encoding may have changed. This also checkpoints, into the space that the copy took.
            *connection = connect(&path, &setup)?;
            Ok(())
        })
    }

    /// Queues `work` before the future is polled, so that it runs in the order of the calls.
    fn call<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Connection) -> Result<T> + Send + 'static,
    ) -> BoxFuture<'static, io::Result<T>> {
        let (sender, result) = tokio::sync::oneshot::channel();
        drop(self.jobs.send(Box::new(|connection| drop(sender.send(work(connection))))));
        Box::pin(async move { result.await.map_err(io::Error::other)?.map_err(into_io) })
    }
}

/// Opens a connection. Register your own functions and collations here.
pub(crate) fn connect(path: &Path, setup: &str) -> Result<Connection> {
    // In an older SQLite, a checkpoint that races with another connection can corrupt the database.
    anyhow::ensure!(3_051_003 <= rusqlite::version_number(), "SQLite 3.51.3 or later is required");
    // SQLite would follow the umask. It gives the WAL and the journal the mode of this file.
    let mut options = fs::File::options();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    match options.write(true).create_new(true).open(path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error.into()),
        created => drop(created),
    }
    let connection = Connection::open(path)?;
    connection.execute_batch(setup)?;
    Ok(connection)
}

/// Never open the database's own file like this: closing it would release SQLite's locks.
fn sync_wal(database: &Path) -> io::Result<()> {
    fs::File::options().write(true).open(wal(database))?.sync_all()
}

fn wal(database: &Path) -> PathBuf {
    // SQLite keeps the WAL beside the target of a symlink.
    let mut wal = database.canonicalize().unwrap_or_else(|_| database.into()).into_os_string();
    wal.push("-wal");
    wal.into()
}

/// The node tells corrupt data from newer data by the kind of the error, so keep that.
pub(crate) fn into_io(error: anyhow::Error) -> io::Error {
    error.downcast().unwrap_or_else(io::Error::other)
}

/// Whether any table has a row. If your program fills a table on each new node, exclude that here.
pub(crate) fn has_rows(db: &Connection) -> Result<bool> {
    let tables = "SELECT quote(name) FROM pragma_table_list
        WHERE type IN ('table', 'virtual') AND name NOT GLOB 'sqlite_*'";
    for table in db.prepare(tables)?.query_map([], |row| row.get::<_, String>(0))? {
        if db.prepare(&format!("SELECT 1 FROM {}", table?))?.exists([])? {
            return Ok(true);
        }
    }
    Ok(false)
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
