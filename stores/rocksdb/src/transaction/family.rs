//! A column family of an open database, and the order and equality of its keys.

use std::cmp::Ordering;
use std::sync::Arc;

use rocksdb::ColumnFamily;

use crate::comparator::{Comparator, compare};
use crate::database::Database;
use crate::ffi::IndexedBatch;
use crate::options::FamilySettings;

pub(super) type Bytes = Arc<[u8]>;

/// A family, for one batch.
pub(super) struct Family<'a> {
    /// Its position in [`all`](Self::all).
    pub(super) number: usize,
    pub(super) name: &'a str,
    pub(super) handle: &'a ColumnFamily,
    pub(super) settings: &'a FamilySettings,
    pub(super) database: &'a Database,
    /// An application's comparator may call different bytes equal. This maps them to the first that the batch
    /// has written.
    spellings: Option<IndexedBatch<'a>>,
}

impl<'a> Family<'a> {
    /// The application's families.
    pub(super) fn all(database: &'a Database) -> Vec<Self> {
        let family = |(number, (name, settings)): (usize, (&'a String, &'a FamilySettings))| {
            let handle = database.db.cf_handle(name).expect("opening has created it");
            let spellings =
                settings.comparator.as_ref().map(|_| IndexedBatch::new(handle, &settings.options));
            Self { number, name, handle, settings, database, spellings }
        };
        database.schema.families.iter().enumerate().map(family).collect()
    }

    pub(super) fn compare(&self, left: &[u8], right: &[u8]) -> Ordering {
        compare(self.settings.comparator.as_deref(), left, right)
    }

    pub(super) fn key(&self, bytes: impl Into<Bytes>) -> Key {
        Key { bytes: bytes.into(), comparator: self.settings.comparator.clone() }
    }

    /// The recorded spelling of a key, if the family has a comparator.
    pub(super) fn spelling(&self, key: &[u8]) -> Option<Bytes> {
        self.spellings.as_ref()?.get(key).expect("only a merge can fail")
    }

    /// Returns the spelling of a key, which is this one if none is recorded.
    pub(super) fn record_spelling(&self, key: &Bytes) -> Bytes {
        self.spelling(key).unwrap_or_else(|| {
            self.spellings.iter().for_each(|known| known.put(key, key));
            key.clone()
        })
    }

    /// Runs the merge operator. Returns RocksDB's status as the error.
    pub(super) fn merge(
        &self,
        key: &[u8],
        base: Option<&[u8]>,
        operands: &[&Bytes],
    ) -> Result<Bytes, String> {
        let batch = IndexedBatch::new(self.handle, &self.settings.options);
        match base {
            Some(value) => batch.put(key, value),
            None => batch.delete(key),
        }
        operands.iter().for_each(|operand| batch.merge(key, operand));
        batch.get(key).map(Option::unwrap_or_default)
    }
}

/// A key, in the order of its family.
#[derive(Clone)]
pub(super) struct Key {
    pub(super) bytes: Bytes,
    comparator: Option<Arc<Comparator>>,
}

impl Ord for Key {
    fn cmp(&self, other: &Self) -> Ordering {
        compare(self.comparator.as_deref(), &self.bytes, &other.bytes)
    }
}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Key {}
