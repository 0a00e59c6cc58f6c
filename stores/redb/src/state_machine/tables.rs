//! The declared tables, the session table, and their comparison with the tables in a file.

use std::collections::BTreeSet;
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
use crate::scope::Scope;

use super::encodings::{MARKS, Marks, explain};

/// The session rows. They are part of the state, like the application's tables.
pub(crate) const SESSIONS: TableDefinition<'_, &[u8; 24], &[u8]> =
    TableDefinition::new("openconsensus.sessions");

type SessionTable<'a> = TableDefinition<'a, &'static [u8; 24], &'static [u8]>;

/// The application's tables and the session table, sorted by name.
pub(crate) fn declared_tables<C: SendConfig, A: Application<C>>(application: &A) -> Arc<[StateTable]> {
    let mut tables = application.tables();
    tables.push(StateTable::of(SESSIONS));
    tables.sort_by(|a, b| a.name().cmp(b.name()));
    for [table, next] in tables.array_windows() {
        assert!(table.name() != next.name(), "table {:?} is declared twice", table.name());
    }
    tables.into()
}

/// How the tables of a file differ from the declared ones.
pub(crate) struct TableChanges {
    /// Empty tables that another version of the application declared, and those of an interrupted install.
    undeclared: Vec<UntypedTableHandle>,
    /// The states that lack a table.
    incomplete: Vec<Scope>,
    /// The marks of the declared tables, if the file has others.
    marks: Option<Marks>,
}

impl TableChanges {
    /// Rejects a table of other types or another encoding, and an undeclared table that has rows: snapshots
    /// would omit them.
    pub(crate) fn plan(
        transaction: &ReadTransaction,
        scopes: &[Scope],
        tables: &[StateTable],
        about: About<'_>,
    ) -> Result<Self, OpenError> {
        let stored_marks = Marks::read(transaction).map_err(|error| about.redb(error))?;
        let marks = Some(Marks::of(tables)).filter(|marks| *marks != stored_marks);
        let mut changes = Self { undeclared: Vec::new(), incomplete: Vec::new(), marks };
        let names = |scope: Scope| tables.iter().map(move |table| scope.name(table.name()));
        let declared: BTreeSet<_> = scopes.iter().copied().flat_map(names).collect();
        for stored in transaction.list_tables().map_err(|error| about.redb(error))? {
            let name = stored.name();
            if name == META.name() || name == MARKS.name() || declared.contains(name) {
                continue;
            }
            let table = transaction.open_untyped_table(stored.clone()).map_err(|error| about.redb(error))?;
            if !Scope::is_staged(name) && !table.is_empty().map_err(|error| about.redb(error))? {
                return Err(
                    about.unsupported(format!("rows in a table {name:?}"), format!("only {tables:?}"))
                );
            }
            changes.undeclared.push(stored);
        }
        for scope in scopes {
            for table in tables {
                if table.exists(transaction, *scope).map_err(|error| explain(error, about))? {
                    stored_marks.check(table, transaction, *scope, about)?;
                } else {
                    changes.incomplete.push(*scope);
                }
            }
        }
        changes.incomplete.dedup();
        Ok(changes)
    }

    /// Creates the missing tables. Deletes the undeclared ones, so that a later version can declare them with
    /// other types.
    pub(crate) fn apply(self, database: &Database, tables: &[StateTable]) -> Result<(), redb::Error> {
        if self.undeclared.is_empty() && self.incomplete.is_empty() && self.marks.is_none() {
            return Ok(());
        }
        let mut transaction = database.begin_write()?;
        transaction.set_quick_repair(true);
        for table in self.undeclared {
            transaction.delete_table(table)?;
        }
        for scope in self.incomplete {
            tables.iter().try_for_each(|table| table.create(&transaction, scope))?;
        }
        if let Some(marks) = self.marks {
            marks.store(&transaction)?;
        }
        Ok(transaction.commit()?)
    }
}

/// Stores rows of the sessions, and removes those without a value.
pub(crate) fn store_sessions(
    transaction: &WriteTransaction,
    scope: Scope,
    rows: impl IntoIterator<Item = ([u8; 24], Option<Vec<u8>>), IntoIter: ExactSizeIterator>,
) -> io::Result<()> {
    let rows = rows.into_iter();
    if rows.len() == 0 {
        return Ok(());
    }
    let mut table =
        transaction.open_table(SessionTable::new(&scope.name(SESSIONS.name()))).map_err(io_error)?;
    for (key, value) in rows {
        match value {
            Some(value) => table.insert(&key, &*value),
            None => table.remove(&key),
        }
        .map_err(io_error)?;
    }
    Ok(())
}

/// Rejects sessions that this program cannot decode.
pub(crate) fn check_sessions<C: SendConfig>(
    transaction: &ReadTransaction,
    scope: Scope,
    codec: &Codec<C>,
    about: About<'_>,
) -> Result<(), OpenError> {
    match transaction.open_table(SessionTable::new(&scope.name(SESSIONS.name()))) {
        Ok(table) => load_sessions(&table, codec).map(drop).map_err(|error| about.io(error)),
        Err(redb::TableError::TableDoesNotExist(_)) => Ok(()),
        Err(error) => Err(about.redb(error)),
    }
}

/// The committed sessions of a state.
pub(crate) fn read_sessions<C: SendConfig>(
    transaction: &ReadTransaction,
    scope: Scope,
    codec: &Codec<C>,
) -> io::Result<Sessions<C>> {
    let table = transaction.open_table(SessionTable::new(&scope.name(SESSIONS.name())));
    load_sessions(&table.map_err(io_error)?, codec)
}

/// Decodes the sessions in `table`.
pub(crate) fn load_sessions<C: SendConfig>(
    table: &impl ReadableTable<&'static [u8; 24], &'static [u8]>,
    codec: &Codec<C>,
) -> io::Result<Sessions<C>> {
    let mut rows = table.iter().map_err(io_error)?.map(|row| {
        let (key, value) = row.map_err(io_error)?;
        Ok((*key.value(), Bytes::copy_from_slice(value.value())))
    });
    (codec.load_sessions)(&mut rows)
}
