//! What the scans of transactions and views share.

use rocksdb::{Error, IterateBounds, PrefixRange, ReadOptions};

use crate::options::FamilySettings;

pub(crate) type Row = Result<(Box<[u8]>, Box<[u8]>), Error>;

/// The keys `lower..upper`, in the order of their family.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Bounds {
    pub(crate) lower: Option<Vec<u8>>,
    pub(crate) upper: Option<Vec<u8>>,
}

impl Bounds {
    /// Keeps RocksDB from stepping over the tombstones after a prefix. Only the default comparator has such a
    /// bound.
    pub(crate) fn of_prefix(prefix: &[u8], family: Option<&FamilySettings>) -> Self {
        let is_bytewise = family.is_some_and(|family| family.comparator.is_none());
        Self { lower: None, upper: PrefixRange(prefix).into_bounds().1.filter(|_| is_bytewise) }
    }

    pub(crate) fn read_options(&self) -> ReadOptions {
        let mut options = ReadOptions::default();
        // RocksDB's prefix mode treats memtables and tables differently, so its results depend on flushes.
        options.set_total_order_seek(true);
        self.lower.iter().for_each(|lower| options.set_iterate_lower_bound(&lower[..]));
        self.upper.iter().for_each(|upper| options.set_iterate_upper_bound(&upper[..]));
        options
    }
}

/// Ends at the first key that does not start with `prefix`.
pub(crate) fn within(rows: impl Iterator<Item = Row>, prefix: impl AsRef<[u8]>) -> impl Iterator<Item = Row> {
    rows.take_while(move |row| row.as_ref().map_or(true, |(key, _)| key.starts_with(prefix.as_ref())))
}

/// Sees every key despite a prefix extractor, and evicts nothing from the cache.
pub(crate) fn full_scan() -> ReadOptions {
    let mut options = Bounds::default().read_options();
    options.fill_cache(false);
    options
}

pub(crate) fn prefix_scan(prefix: &[u8]) -> ReadOptions {
    let mut options = full_scan();
    options.set_iterate_range(PrefixRange(prefix));
    options
}
