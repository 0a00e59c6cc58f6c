//! Copies the tables of a state to and from the content of a snapshot.

use std::io::{self, Read, Write};

use openconsensus_store_state::snapshot::content::{TableReader, TableWriter};
use redb::{ReadTransaction, WriteTransaction};

use crate::application::StateTable;
use crate::error::io_error;

/// Writes all `tables`. Ends early, with an error, when `is_wanted` says no.
pub(super) fn dump(
    tables: &[StateTable],
    transaction: &ReadTransaction,
    output: &mut impl Write,
    is_wanted: &dyn Fn() -> bool,
) -> io::Result<()> {
    let mut writer = TableWriter::new(output, is_wanted);
    for table in tables {
        let (key, value) = table.types();
        writer.table(table.name(), &key, &value)?;
        table.dump(transaction, &mut |key, value| writer.pair(key, value))?;
    }
    writer.finish()
}

/// Replaces what is in `tables` by the content of a snapshot. A table that the snapshot does not have becomes empty. An
/// empty table in the snapshot need not be declared.
pub(super) fn load(
    tables: &[StateTable],
    transaction: &WriteTransaction,
    input: &mut impl Read,
) -> io::Result<()> {
    for table in tables {
        table.clear(transaction).map_err(io_error)?;
    }
    let mut reader = TableReader::new(input)?;
    while let Some(head) = reader.next_table()? {
        let table = tables.iter().find(|table| table.name() == head.name).ok_or_else(|| head.undeclared())?;
        let (key, value) = table.types();
        head.check_types(&key, &value)?;
        table.load(transaction, &mut || reader.next_pair())?;
    }
    Ok(())
}
