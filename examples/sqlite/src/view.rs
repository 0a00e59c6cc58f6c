//! Copies and hashes a whole database from a second connection, while the first one writes.

use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context, Result, bail, ensure};
use openconsensus::{AppliedState, StateDigest};
use openconsensus_store_state::{CopySource, CopyTarget};
use rusqlite::backup::{Backup, StepResult};
use rusqlite::{Connection, types::ValueRef};

use crate::App;
use crate::database::{FSYNCS, connect, load};

const STEP_BYTES: u64 = 8 << 20;

/// For each table, a query for all its rows. Statistics, and the shadow tables in which a virtual table keeps
/// its index, may differ between equal states.
const QUERIES: &str = r#"
    SELECT format('SELECT %s* FROM "%w"', iif(wr, '', '_rowid_, '), name) FROM pragma_table_list
    WHERE schema = 'main' AND type IN ('table', 'virtual')
        AND name NOT IN ('records', 'sessions', 'sqlite_schema') AND name NOT GLOB 'sqlite_stat*'
    UNION SELECT 'SELECT type, name FROM sqlite_schema WHERE name NOT GLOB ''sqlite_*'''"#;

/// A read transaction, which sees the database as it was at `applied`.
pub(crate) struct View {
    db: Connection,
    applied: AppliedState<App>,
}

impl View {
    pub(crate) fn open(path: &Path) -> Result<Self> {
        let db = connect(path, &format!("{FSYNCS} BEGIN"))?;
        // The first read fixes what the transaction sees.
        Ok(Self { applied: load(&db, "applied")?, db })
    }

    pub(crate) fn copy_to(self, target: &CopyTarget<'_>) -> Result<AppliedState<App>> {
        target.check_space(self.pragma("page_count")? * self.pragma("page_size")?)?;
        let mut copy = connect(target.path(), "PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF")?;
        self.copy_pages(&mut copy, || target.flush())?;
        Ok(self.applied.clone())
    }

    /// Overwrites `to` in one transaction. It flushes between steps, because one large fsync would delay the
    /// log.
    pub(crate) fn copy_pages(&self, to: &mut Connection, flush: impl Fn() -> io::Result<()>) -> Result<()> {
        let pages = (STEP_BYTES / self.pragma("page_size")?) as i32;
        let backup = Backup::new(&self.db, to)?;
        loop {
            match backup.step(pages)? {
                StepResult::More => flush()?,
                StepResult::Done => return Ok(()),
                other => bail!("cannot copy the database: {other:?}"),
            }
        }
    }

    pub(crate) fn digest(self) -> Result<StateDigest> {
        let mut digest = StateDigest::default();
        for query in self.db.prepare(QUERIES)?.query_map([], |row| row.get(0))? {
            let query: String = query?;
            let mut statement = self.db.prepare(&query)?;
            let (columns, mut rows) = (statement.column_count(), statement.query([])?);
            while let Some(row) = rows.next()? {
                let values: Vec<_> = (0..columns).map(|column| encode(row.get_ref_unwrap(column))).collect();
                let fields: Vec<_> = values.iter().map(Vec::as_slice).chain([query.as_bytes()]).collect();
                digest.add_row(&fields);
            }
        }
        Ok(digest)
    }

    fn pragma(&self, name: &str) -> Result<u64> {
        Ok(self.db.pragma_query_value(None, name, |row| row.get(0))?)
    }
}

/// The WAL has grown while the view was open. Checkpoint it here, or the next `apply` would have to. The
/// second pass takes what was written during the first.
impl Drop for View {
    fn drop(&mut self) {
        let _ = self.db.execute_batch("COMMIT; PRAGMA wal_checkpoint; PRAGMA wal_checkpoint");
    }
}

/// Makes `copy` fit the database at `live`, and returns its path. An error of SQLite only rejects the
/// snapshot.
pub(crate) fn prepare_restore(copy: &CopySource, live: &Path) -> io::Result<PathBuf> {
    let rejected =
        |error| io::Error::new(io::ErrorKind::InvalidData, format!("cannot restore the snapshot: {error}"));
    let prepare = || {
        let page_bytes = View::open(live)?.pragma("page_size")?;
        // Frees the space that an interrupted install took, unless a reader uses the WAL.
        connect(live, &format!("{FSYNCS} PRAGMA busy_timeout = 0; PRAGMA wal_checkpoint(TRUNCATE)"))?;
        set_page_size(copy, page_bytes)
    };
    prepare().map_err(|error| error.downcast().unwrap_or_else(rejected))?;
    // Every page goes through the WAL.
    copy.check_space(copy.path().metadata()?.len())?;
    Ok(copy.path().into())
}

/// The live database could change its page size only with no other connection open, so this converts the
/// copy.
fn set_page_size(copy: &CopySource, page_bytes: u64) -> Result<()> {
    if View::open(copy.path())?.pragma("page_size")? == page_bytes {
        return Ok(());
    }
    copy.check_space(copy.path().metadata()?.len())?;
    let converted = copy.path().with_extension("converted");
    connect(copy.path(), &format!("PRAGMA synchronous = OFF; PRAGMA page_size = {page_bytes}"))?
        .execute("VACUUM INTO ?", [converted.to_str().context("the path is not UTF-8")?])?;
    // `VACUUM INTO` keeps rowids, but does not promise to.
    let is_equal = View::open(&converted)?.digest()? == View::open(copy.path())?.digest()?;
    ensure!(is_equal, "its rows change with the page size");
    Ok(fs::rename(converted, copy.path())?)
}

fn encode(value: ValueRef<'_>) -> Vec<u8> {
    match value {
        ValueRef::Null => Vec::new(),
        ValueRef::Integer(number) => [b"i", &number.to_le_bytes()[..]].concat(),
        ValueRef::Real(number) => [b"r", &number.to_le_bytes()[..]].concat(),
        ValueRef::Text(bytes) => [b"t", bytes].concat(),
        ValueRef::Blob(bytes) => [b"b", bytes].concat(),
    }
}
