//! Copies the tables of a state to and from the content of a snapshot.

use std::io::{self, Read, Write};

use openconsensus::StateDigest;
use openconsensus_store_state::snapshot::content::{TableDigest, TableHead, TableReader, TableWriter};
use redb::{ReadTransaction, WriteTransaction};

use crate::application::StateTable;
use crate::error::io_error;
use crate::scope::Scope;

/// Writes all `tables`. Fails soon after `is_wanted` returns false.
pub(crate) fn dump(
    tables: &[StateTable],
    transaction: &ReadTransaction,
    scope: Scope,
    output: &mut dyn Write,
    is_wanted: &dyn Fn() -> bool,
) -> io::Result<()> {
    let mut writer = TableWriter::new(output, is_wanted);
    for table in tables {
        let (key, value) = table.types();
        writer.table(table.name(), &key, &value)?;
        table.dump(transaction, scope, &mut |key, value| writer.pair(key, value))?;
    }
    writer.finish()
}

/// The digest of all `tables`. Fails soon after `is_wanted` returns false.
pub(crate) fn digest(
    tables: &[StateTable],
    transaction: &ReadTransaction,
    scope: Scope,
    is_wanted: &dyn Fn() -> bool,
) -> io::Result<StateDigest> {
    let mut digest = TableDigest::new(is_wanted);
    for table in tables {
        table.dump(transaction, scope, &mut |key, value| digest.pair(table.name(), key, value))?;
    }
    Ok(digest.finish())
}

/// Replaces the rows of `tables` with the content of a snapshot. A table that the snapshot lacks becomes empty. An
/// empty table in the snapshot need not be declared.
pub(crate) fn load(
    tables: &[StateTable],
    transaction: &WriteTransaction,
    input: &mut impl Read,
) -> io::Result<()> {
    for table in tables {
        table
            .delete(transaction, Scope::Whole)
            .and_then(|()| table.create(transaction, Scope::Whole))
            .map_err(io_error)?;
    }
    let mut reader = TableReader::new(input)?;
    while let Some(head) = reader.next_table()? {
        tables[position(tables, &head)?].load(transaction, Scope::Whole, &mut || reader.next_pair())?;
    }
    Ok(())
}

/// Finds the declaration of a snapshot's table.
pub(crate) fn position(tables: &[StateTable], head: &TableHead) -> io::Result<usize> {
    let at = tables.iter().position(|table| table.name() == head.name).ok_or_else(|| head.undeclared())?;
    let (key, value) = tables[at].types();
    head.check_types(&key, &value).map(|()| at)
}
