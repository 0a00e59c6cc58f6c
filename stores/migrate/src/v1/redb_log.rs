//! Reads a `log.redb`.

use std::io;

use openconsensus::{HardState, Index, LogId, LogState, StoreId, Term};
use openconsensus_redb::StoredConfig;
use openconsensus_redb::redb::{ReadableTable, TableDefinition};

use super::database::{Database, unseal};
use super::{Fields, Record, Visit};
use crate::error::from_redb;

pub(crate) const FORMAT: &str = "openconsensus log";
const ENTRIES: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("openconsensus.entries");

pub(crate) fn state<C: StoredConfig>(database: &Database) -> io::Result<LogState<C>> {
    let (term, voted_for, commit): (Term, _, Index) = database.required("hard_state")?;
    let (hint, purged, last) = database.required("cursors")?;
    let hard_state =
        HardState { term, voted_for, commit: commit.max(hint), store: StoreId::NONE, ..HardState::default() };
    Ok(LogState { hard_state, purged, last })
}

/// Visits the entries after `purged`. Earlier ones may still be stored.
pub(crate) fn visit(database: &Database, purged: Index, visit: Visit<'_>) -> io::Result<()> {
    let table = database.read()?.open_table(ENTRIES).map_err(from_redb)?;
    for row in table.range(purged + 1..).map_err(from_redb)? {
        let (index, record) = row.map_err(from_redb)?;
        let mut fields = Fields(unseal(&index.value().to_le_bytes(), record.value())?);
        let log_id = LogId::new(fields.u64()?, index.value());
        visit(Record { log_id, kind: fields.bytes(1)?[0], payload: fields.0 })?;
    }
    Ok(())
}
