//! Copies the tables of a state to and from the content of a snapshot.

use std::io::{self, Read, Write};

use openconsensus::StateDigest;
use openconsensus_store_state::snapshot::content::{
    RowDigest, TableDigest, TableHead, TableReader, TableWriter,
};
use openconsensus_store_state::unsupported;
use redb::ReadTransaction;

use crate::application::StateTable;
use crate::scope::Scope;

use super::encodings::{snapshot_remedy, snapshot_types};

/// An install writes about this much in one transaction. redb then computes the checksums of the pages while
/// they are in its cache, and the batches of other groups run in between.
const BATCH_BYTES: u64 = 1 << 20;
/// The memory overhead of one pair.
const PAIR_BYTES: u64 = 64;

type Pairs = Vec<(Vec<u8>, Vec<u8>)>;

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
        let (key, value) = snapshot_types(table);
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
    row_digest: Option<RowDigest>,
    is_wanted: &dyn Fn() -> bool,
) -> io::Result<StateDigest> {
    let mut digest = TableDigest::decoding(row_digest, is_wanted)?;
    for table in tables {
        table.dump(transaction, scope, &mut |key, value| digest.pair(table.name(), key, value))?;
    }
    Ok(digest.finish())
}

/// Reads the content of a snapshot in batches. Passes each to `write`, with the position of its table in
/// `tables` and its size. An empty table in the snapshot need not be declared.
pub(crate) fn read_batches(
    tables: &[StateTable],
    input: impl Read,
    mut write: impl FnMut(usize, Pairs, u64) -> io::Result<()>,
) -> io::Result<()> {
    let mut content = TableReader::new(input)?;
    while let Some(head) = content.next_table()? {
        let table = position(tables, &head)?;
        while let Some((pairs, bytes)) = next_batch(&mut content)? {
            write(table, pairs, bytes)?;
        }
    }
    Ok(())
}

/// The next pairs of the current table and their size, or `None` at its end.
fn next_batch(content: &mut TableReader<impl Read>) -> io::Result<Option<(Pairs, u64)>> {
    let (mut pairs, mut bytes) = (Vec::new(), 0);
    while bytes < BATCH_BYTES
        && let Some((key, value)) = content.next_pair()?
    {
        bytes += PAIR_BYTES + (key.len() + value.len()) as u64;
        pairs.push((key, value));
    }
    Ok((!pairs.is_empty()).then_some((pairs, bytes)))
}

/// Finds the declaration of a snapshot's table.
fn position(tables: &[StateTable], head: &TableHead) -> io::Result<usize> {
    let at = tables.iter().position(|table| table.name() == head.name).ok_or_else(|| head.undeclared())?;
    if let Some(remedy) = snapshot_remedy(&tables[at], &head.types) {
        return Err(unsupported(format!(
            "the snapshot has a table {:?} in another encoding; {remedy}",
            head.name
        )));
    }
    let (key, value) = snapshot_types(&tables[at]);
    head.check_types(&key, &value).map(|()| at)
}
