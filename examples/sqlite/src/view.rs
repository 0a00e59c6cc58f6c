//! Copies and hashes a whole database from a second connection, while the first one writes.

use std::path::Path;

use anyhow::{Result, bail};
use openconsensus::{AppliedState, StateDigest};
use openconsensus_store_state::CopyTarget;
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

    /// Copies page by page. `VACUUM INTO` cannot run in a transaction, and does not promise to keep rowids.
    pub(crate) fn copy_to(self, target: &CopyTarget<'_>) -> Result<AppliedState<App>> {
        let number = |name| self.db.pragma_query_value(None, name, |row| row.get::<_, u64>(0));
        let page_bytes = number("page_size")?;
        target.check_space(number("page_count")? * page_bytes)?;
        let mut copy = connect(target.path(), "PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF")?;
        let backup = Backup::new(&self.db, &mut copy)?;
        loop {
            match backup.step((STEP_BYTES / page_bytes) as i32)? {
                StepResult::More => target.flush()?,
                StepResult::Done => return Ok(self.applied.clone()),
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
}

/// The WAL has grown while the view was open. Checkpoint it here, or the next `apply` would have to. The second
/// pass takes what was written during the first.
impl Drop for View {
    fn drop(&mut self) {
        let _ = self.db.execute_batch("COMMIT; PRAGMA wal_checkpoint; PRAGMA wal_checkpoint");
    }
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
