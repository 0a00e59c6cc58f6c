//! The metadata records of a redb file.

use std::io;
use std::path::Path;

use openconsensus_redb::VerifiedDatabase;
use openconsensus_redb::redb::{ReadTransaction, ReadableDatabase, ReadableTable, TableDefinition};
use openconsensus_store_common::{About, OpenError, invalid_data};
use serde::de::DeserializeOwned;

use super::{Fields, checksum, decode};
use crate::error::{At, ensure, from_redb};

pub(crate) const META: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("openconsensus.meta");
pub(crate) const CACHE_BYTES: usize = 32 << 20;

/// A locked database whose pages are verified. The file is never written.
pub(crate) struct Database(VerifiedDatabase);

impl Database {
    pub(crate) fn open(path: &Path) -> Result<Self, OpenError> {
        VerifiedDatabase::open(path, CACHE_BYTES).map(Self)
    }

    pub(crate) fn read(&self) -> io::Result<ReadTransaction> {
        self.0.database().begin_read().map_err(from_redb)
    }

    /// Whether it has version 1 of `format`.
    pub(crate) fn is_v1(&self, format: &str) -> io::Result<bool> {
        Ok(self.raw("format")? == Some(format_record(format, 1)))
    }

    pub(crate) fn require_v1(&self, format: &str, path: &Path) -> Result<(), OpenError> {
        if self.is_v1(format).at(path)? {
            return Ok(());
        }
        Err(About(path).foreign(format!("it does not have version 1 of the format {format:?}")))
    }

    fn raw(&self, key: &str) -> io::Result<Option<Vec<u8>>> {
        let table = self.read()?.open_table(META).map_err(from_redb)?;
        Ok(table.get(key).map_err(from_redb)?.map(|record| record.value().to_vec()))
    }

    pub(crate) fn get<T: DeserializeOwned>(&self, key: &str) -> io::Result<Option<T>> {
        self.raw(key)?.map(|record| decode(unseal(key.as_bytes(), &record)?)).transpose()
    }

    pub(crate) fn required<T: DeserializeOwned>(&self, key: &str) -> io::Result<T> {
        self.get(key)?.ok_or_else(|| invalid_data(format!("the record {key:?} is missing")))
    }
}

pub(crate) fn format_record(format: &str, version: u32) -> Vec<u8> {
    [format.as_bytes(), &version.to_le_bytes()].concat()
}

/// Verifies and strips the checksum at the front of a record.
pub(super) fn unseal<'a>(key: &[u8], record: &'a [u8]) -> io::Result<&'a [u8]> {
    let mut fields = Fields(record);
    ensure(fields.u32()? == checksum(key, fields.0), "the checksum of a record is wrong")?;
    Ok(fields.0)
}
