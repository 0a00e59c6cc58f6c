//! Tells the tables that redb 4 encoded from those that redb 5 did.
//!
//! redb 5 changed the encoding of `Option` of `&str`, `String`, `bool` and `char`. It rejects an old table
//! that names such a type, but cannot see one inside the application's own `Value`, and would misread it. So
//! databases and snapshots mark each table of an own type that redb 5 encoded. An unmarked one needs
//! [`StateTable::with_legacy_encoding`].

use std::collections::BTreeSet;

use redb::{ReadTransaction, ReadableTable, TableDefinition, TableError, WriteTransaction};

use crate::application::{Encoding, StateTable};
use crate::error::{About, AboutRedb, OpenError};
use crate::scope::Scope;

/// The names of the marked tables. It is absent if there are none. Programs on redb 4 reject a database with
/// rows in it.
pub(super) const MARKS: TableDefinition<'_, &str, ()> = TableDefinition::new("openconsensus.redb5");

/// The mark in a snapshot, before the name of a table's value type.
const MARK: &str = "redb5::";

/// How redb names an `Option` in the new encoding.
const NICHE: &str = "niche::Option<";

const DECLARE_LEGACY: &str = "redb 5 has changed the encoding of `Option` of `&str`, `String`, `bool` and `char`: declare \
     `Option<Legacy<T>>` in place of each";
const CONFIRM_LEGACY: &str = "redb 5 would misread an `Option` of `&str`, `String`, `bool` or `char` inside a `Value` of \
     your own: use `Option<Legacy<T>>` for each, if it has any, and declare the table with `StateTable::with_legacy_encoding`";
const REMOVE_LEGACY: &str =
    "declare the table without `StateTable::with_legacy_encoding`, and with the types that wrote it";

/// The names of the tables that a database marks.
#[derive(PartialEq)]
pub(super) struct Marks(BTreeSet<String>);

impl Marks {
    pub(super) fn of(tables: &[StateTable]) -> Self {
        let marked = tables.iter().filter(|table| table.encoding() == Encoding::Redb5);
        Self(marked.map(|table| table.name().into()).collect())
    }

    pub(super) fn read(transaction: &ReadTransaction) -> Result<Self, redb::Error> {
        let table = match transaction.open_table(MARKS) {
            Err(TableError::TableDoesNotExist(_)) => return Ok(Self(BTreeSet::new())),
            table => table?,
        };
        let names = table.iter()?.map(|row| row.map(|(name, _)| name.value().to_owned()));
        Ok(Self(names.collect::<Result<_, _>>()?))
    }

    pub(super) fn store(&self, transaction: &WriteTransaction) -> Result<(), redb::Error> {
        transaction.delete_table(MARKS)?;
        for name in &self.0 {
            transaction.open_table(MARKS)?.insert(name.as_str(), ())?;
        }
        Ok(())
    }

    /// Rejects an existing table if it is declared in the other encoding.
    pub(super) fn check(
        &self,
        table: &StateTable,
        transaction: &ReadTransaction,
        scope: Scope,
        about: About<'_>,
    ) -> Result<(), OpenError> {
        let is_empty = || table.is_empty(transaction, scope).map_err(|error| about.redb(error));
        match (self.0.contains(table.name()), table.encoding()) {
            // Also if it is empty: on another replica it may have rows, and all must use one encoding.
            (false, Encoding::Redb5) => Err(other_encoding(about, table.name(), 4, CONFIRM_LEGACY)),
            // An empty one may be that of a new node, which has just rejected an old snapshot.
            (true, Encoding::Redb4) if !is_empty()? => {
                Err(other_encoding(about, table.name(), 5, REMOVE_LEGACY))
            }
            (true, Encoding::Redb4 | Encoding::Redb5) | (false, Encoding::Redb4) | (_, Encoding::Named) => {
                Ok(())
            }
        }
    }
}

/// The error for a table that cannot be opened. It names the remedy if only the encoding of an `Option`
/// differs.
pub(super) fn explain(error: TableError, about: About<'_>) -> OpenError {
    match &error {
        TableError::TableTypeMismatch(types)
            if needs_legacy(
                [types.stored_key().name(), types.stored_value().name()],
                [types.requested_key().name(), types.requested_value().name()],
            ) =>
        {
            other_encoding(about, types.table(), 4, DECLARE_LEGACY)
        }
        _ => about.redb(error),
    }
}

fn other_encoding(about: About<'_>, table: &str, version: u8, remedy: &str) -> OpenError {
    OpenError::UnsupportedFormat {
        file: about.0.into(),
        found: format!("a table {table:?} in the encoding of redb {version}"),
        supported: format!("that table in another encoding; {remedy}"),
    }
}

/// The names of the key type and the value type of `table` in a snapshot.
pub(super) fn snapshot_types(table: &StateTable) -> (String, String) {
    let (key, value) = table.types();
    (key, if table.encoding() == Encoding::Redb5 { format!("{MARK}{value}") } else { value })
}

/// The remedy if the `stored` types of a snapshot differ from those of `table` only in their encoding.
pub(super) fn snapshot_remedy(table: &StateTable, stored: &(String, String)) -> Option<&'static str> {
    let (key, value) = table.types();
    match (stored.1.strip_prefix(MARK), table.encoding()) {
        (None, _) if needs_legacy([&stored.0, &stored.1], [&key, &value]) => Some(DECLARE_LEGACY),
        (None, Encoding::Redb5) if stored.0 == key && stored.1 == value => Some(CONFIRM_LEGACY),
        (Some(unmarked), Encoding::Redb4) if stored.0 == key && unmarked == value => Some(REMOVE_LEGACY),
        _ => None,
    }
}

/// Whether the `declared` types differ from the `stored` ones, but would not with `Legacy`.
fn needs_legacy(stored: [&str; 2], declared: [&str; 2]) -> bool {
    stored != declared && declared.map(|name| name.replace(NICHE, "Option<")) == stored
}
