//! The tables that an application declares, the one of its sessions, and those that a file has.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use openconsensus::Sessions;
use openconsensus_store_state::{Codec, SendConfig};
use redb::{
    Database, ReadTransaction, ReadableTable, ReadableTableMetadata, TableDefinition, TableHandle,
    UntypedTableHandle, WriteTransaction,
};

use crate::application::{Application, StateTable};
use crate::database::META;
use crate::error::{About, AboutRedb, OpenError, io_error};

/// What the state machine stores of sessions. It is part of the state, as the application's own tables are.
pub(super) const SESSIONS: TableDefinition<'_, &[u8; 24], &[u8]> =
    TableDefinition::new("openconsensus.sessions");

/// All that belong to the state, in the order of their names.
pub(super) fn declared_tables<C: SendConfig, A: Application<C>>(application: &A) -> Arc<[StateTable]> {
    let mut tables = application.tables();
    tables.push(StateTable::of(SESSIONS));
    tables.sort_by(|a, b| a.name().cmp(b.name()));
    for pair in tables.windows(2) {
        assert!(pair[0].name() != pair[1].name(), "table {:?} is declared twice", pair[0].name());
    }
    tables.into()
}

/// How the tables of a file differ from the declared ones.
pub(super) struct TableChanges {
    /// Empty tables that another version of the application declared.
    undeclared: Vec<UntypedTableHandle>,
    is_any_missing: bool,
}

impl TableChanges {
    /// Rejects a table of other types, and an undeclared table that has rows: snapshots would omit them.
    pub(super) fn plan(
        transaction: &ReadTransaction,
        tables: &[StateTable],
        about: About<'_>,
    ) -> Result<Self, OpenError> {
        let mut changes = Self { undeclared: Vec::new(), is_any_missing: false };
        for stored in transaction.list_tables().map_err(|error| about.redb(error))? {
            let name = stored.name();
            if name == META.name() || tables.iter().any(|table| table.name() == name) {
                continue;
            }
            let table = transaction.open_untyped_table(stored.clone()).map_err(|error| about.redb(error))?;
            if !table.is_empty().map_err(|error| about.redb(error))? {
                return Err(OpenError::UnsupportedFormat {
                    file: about.0.into(),
                    found: format!("rows in a table {name:?}"),
                    supported: format!("only {tables:?}"),
                });
            }
            changes.undeclared.push(stored);
        }
        for table in tables {
            changes.is_any_missing |= !table.exists(transaction).map_err(|error| about.redb(error))?;
        }
        Ok(changes)
    }

    /// Creates the missing tables. Deletes the undeclared ones, so that a later version can declare them with other types.
    pub(super) fn apply(self, database: &Database, tables: &[StateTable]) -> Result<(), redb::Error> {
        if self.undeclared.is_empty() && !self.is_any_missing {
            return Ok(());
        }
        let mut transaction = database.begin_write()?;
        transaction.set_quick_repair(true);
        for table in self.undeclared {
            transaction.delete_table(table)?;
        }
        for table in tables {
            table.create(&transaction)?;
        }
        Ok(transaction.commit()?)
    }
}

/// Stores rows of the sessions, and removes those without a value.
pub(super) fn store_sessions(
    transaction: &WriteTransaction,
    rows: BTreeMap<[u8; 24], Option<Vec<u8>>>,
) -> io::Result<()> {
    if rows.is_empty() {
        return Ok(());
    }
    let mut table = transaction.open_table(SESSIONS).map_err(io_error)?;
    for (key, value) in rows {
        match value {
            Some(value) => table.insert(&key, &*value),
            None => table.remove(&key),
        }
        .map_err(io_error)?;
    }
    Ok(())
}

/// The sessions as they are stored.
pub(super) fn load_sessions<C: SendConfig>(
    table: &impl ReadableTable<&'static [u8; 24], &'static [u8]>,
    codec: &Codec<C>,
) -> io::Result<Sessions<C>> {
    let mut rows = table.iter().map_err(io_error)?.map(|row| {
        let (key, value) = row.map_err(io_error)?;
        Ok((*key.value(), Bytes::copy_from_slice(value.value())))
    });
    (codec.load_sessions)(&mut rows)
}
