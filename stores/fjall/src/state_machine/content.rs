//! Converts between stored rows and what they hold: the applied state, the sessions, and the content of a
//! snapshot.

use std::io::{self, Read, Write};

use fjall::Slice;
use openconsensus::{AppliedState, Sessions, StateDigest};
use openconsensus_store_common::invalid_data;
use openconsensus_store_state::snapshot::content::{
    BYTES, RowDigest, SESSION_KEY, TableDigest, TableReader, TableWriter,
};
use openconsensus_store_state::{Codec, SendConfig, unsupported};

use crate::buffer::Change;
use crate::keys::{APPLIED, SESSIONS, Table};
use crate::tables::Tables;

pub(super) fn applied_row<C: SendConfig>(applied: &AppliedState<C>, codec: &Codec<C>) -> io::Result<Change> {
    let mut value = Vec::new();
    codec.encode_applied(&mut value, applied)?;
    Ok((APPLIED.into(), Some(value.into())))
}

pub(super) fn load_sessions<C: SendConfig>(tables: &Tables, codec: &Codec<C>) -> io::Result<Sessions<C>> {
    (codec.load_sessions)(&mut tables.iter(SESSIONS)?.map(|row| {
        let (key, value) = row?;
        let key =
            (*key).try_into().map_err(|_| invalid_data("the key of a session row is not 24 bytes long"))?;
        Ok((key, value.to_vec().into()))
    }))
}

pub(super) fn digest(
    tables: Tables,
    row_digest: Option<RowDigest>,
    is_wanted: &dyn Fn() -> bool,
) -> io::Result<StateDigest> {
    let mut digest = TableDigest::decoding(row_digest, is_wanted)?;
    for &table in tables.layers.declared.iter() {
        for row in tables.iter(table)? {
            let (key, value) = row?;
            digest.pair(table.name(), &key, &value)?;
        }
    }
    Ok(digest.finish())
}

fn key_type(table: Table) -> &'static str {
    if table == SESSIONS { SESSION_KEY } else { BYTES }
}

/// Writes all tables as the content of a snapshot.
pub(super) fn dump(tables: &Tables, output: &mut dyn Write, is_wanted: &dyn Fn() -> bool) -> io::Result<()> {
    let mut writer = TableWriter::new(output, is_wanted);
    for &table in tables.layers.declared.iter() {
        writer.table(table.name(), key_type(table), BYTES)?;
        for row in tables.iter(table)? {
            let (key, value) = row?;
            writer.pair(&key, &value)?;
        }
    }
    writer.finish()
}

/// The rows of a snapshot, with their stored keys. They end only after the whole snapshot is verified.
pub(super) struct SnapshotRows<'a, R> {
    reader: TableReader<R>,
    declared: &'a [Table],
    table: Option<Table>,
    last: Slice,
}

impl<'a, R: Read> SnapshotRows<'a, R> {
    pub(super) fn new(content: R, declared: &'a [Table]) -> io::Result<Self> {
        Ok(Self { reader: TableReader::new(content)?, declared, table: None, last: APPLIED.into() })
    }

    fn next_row(&mut self) -> io::Result<Option<Change>> {
        loop {
            if let Some(table) = self.table
                && let Some((key, value)) = self.reader.next_pair()?
            {
                table.check_row(&key, &value).map_err(|error| unsupported(error.to_string()))?;
                let key = table.key(&key);
                if key <= self.last {
                    return Err(invalid_data(format!(
                        "the rows of table {:?} are out of order",
                        table.name()
                    )));
                }
                self.last = key.clone();
                return Ok(Some((key, Some(value.into()))));
            }
            let Some(head) = self.reader.next_table()? else { return Ok(None) };
            let table = *self
                .declared
                .iter()
                .find(|table| table.name() == head.name)
                .ok_or_else(|| head.undeclared())?;
            head.check_types(key_type(table), BYTES)?;
            self.table = Some(table);
        }
    }
}

impl<R: Read> Iterator for SnapshotRows<'_, R> {
    type Item = io::Result<Change>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_row().transpose()
    }
}
