//! The application: uncompressed rows, and a count of the applied writes.

use std::path::Path;

use openconsensus::{ApplyBatch, TypeConfig};
use openconsensus_rocksdb::rocksdb::{DB, DBCompressionType, Options, WriteOptions};
use openconsensus_rocksdb::{Application, BoxError, Transaction};

pub(crate) const ROW_BYTES: u64 = 1000;
/// RocksDB's defaults: two memtables and the block cache.
pub(crate) const CONFIGURED_MIB: u64 = 2 * 64 + 32;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rows;

impl TypeConfig for Rows {
    type Command = (u64, String);
    /// The number of earlier writes.
    type Response = u64;
    type NodeId = u64;
    type Node = String;

    fn command_bytes(_: &Self::Command) -> u64 {
        ROW_BYTES
    }
}

impl Application<Self> for Rows {
    fn options(&self) -> Options {
        let mut options = Options::default();
        options.create_if_missing(true);
        options.set_compression_type(DBCompressionType::None);
        options.set_bytes_per_sync(1 << 20);
        options
    }

    fn apply(&self, db: &Transaction<'_>, batch: &ApplyBatch<Self>) -> Result<Vec<u64>, BoxError> {
        let before = String::from_utf8(db.get("writes")?.ok_or("the count is lost")?)?.parse()?;
        let after = before + batch.commands_len() as u64;
        batch.commands().try_for_each(|(_, (key, value))| db.put(key.to_be_bytes(), value))?;
        db.put("writes", u64::to_string(&after))?;
        Ok((before..after).collect())
    }
}

pub(crate) fn value() -> String {
    format!("{:032x}", fastrand::u128(..)).repeat(ROW_BYTES as usize / 32)
}

/// Creates a plain database.
pub(crate) fn create(path: &Path, rows: u64) -> Result<(), BoxError> {
    let db = DB::open(&Rows.options(), path)?;
    let mut options = WriteOptions::default();
    options.disable_wal(true);
    (0..rows).try_for_each(|key| db.put_opt(key.to_be_bytes(), value(), &options))?;
    db.put("writes", "0")?;
    Ok(db.flush()?)
}
