//! The iterators of a transaction, whose results must not depend on batching or flushes.

use rocksdb::{
    AsColumnFamilyRef, DBIteratorWithThreadMode, DBRawIteratorWithThreadMode, Direction, IteratorMode,
    ReadOptions,
};

use crate::application::{Db, Transaction};

type Rows<'b, 'a> = DBIteratorWithThreadMode<'b, rocksdb::Transaction<'a, Db>>;
type Cursor<'b, 'a> = DBRawIteratorWithThreadMode<'b, rocksdb::Transaction<'a, Db>>;
type Row = Result<(Box<[u8]>, Box<[u8]>), rocksdb::Error>;

/// These replace RocksDB's methods, and always iterate in total order. Its prefix mode treats the rows of a batch,
/// a memtable and a table differently, so replicas would diverge. Bound a scan with `set_iterate_range` instead.
impl<'a> Transaction<'a> {
    /// Iterates over the family `default`.
    pub fn iterator(&self, mode: IteratorMode<'_>) -> Rows<'_, 'a> {
        self.inner.full_iterator(mode)
    }

    /// Iterates over a family.
    pub fn iterator_cf(&self, cf: &impl AsColumnFamilyRef, mode: IteratorMode<'_>) -> Rows<'_, 'a> {
        self.inner.full_iterator_cf(cf, mode)
    }

    /// Iterates over `default`, ignoring `prefix_same_as_start`.
    pub fn iterator_opt(&self, mode: IteratorMode<'_>, options: ReadOptions) -> Rows<'_, 'a> {
        self.inner.iterator_opt(mode, total_order(options))
    }

    /// Iterates over a family, ignoring `prefix_same_as_start`.
    pub fn iterator_cf_opt(
        &self,
        cf: &impl AsColumnFamilyRef,
        options: ReadOptions,
        mode: IteratorMode<'_>,
    ) -> Rows<'_, 'a> {
        self.inner.iterator_cf_opt(cf, total_order(options), mode)
    }

    /// Seeks to `prefix` in `default`, and iterates while the keys start with all of it.
    pub fn prefix_iterator(&self, prefix: impl AsRef<[u8]>) -> impl Iterator<Item = Row> {
        within(self.iterator(IteratorMode::From(prefix.as_ref(), Direction::Forward)), prefix)
    }

    /// Seeks to `prefix` in a family, and iterates while the keys start with all of it.
    pub fn prefix_iterator_cf(
        &self,
        cf: &impl AsColumnFamilyRef,
        prefix: impl AsRef<[u8]>,
    ) -> impl Iterator<Item = Row> {
        within(self.iterator_cf(cf, IteratorMode::From(prefix.as_ref(), Direction::Forward)), prefix)
    }

    /// A raw iterator over `default`.
    pub fn raw_iterator(&self) -> Cursor<'_, 'a> {
        self.raw_iterator_opt(ReadOptions::default())
    }

    /// A raw iterator over a family.
    pub fn raw_iterator_cf(&self, cf: &impl AsColumnFamilyRef) -> Cursor<'_, 'a> {
        self.raw_iterator_cf_opt(cf, ReadOptions::default())
    }

    /// A raw iterator over `default`, ignoring `prefix_same_as_start`.
    pub fn raw_iterator_opt(&self, options: ReadOptions) -> Cursor<'_, 'a> {
        self.inner.raw_iterator_opt(total_order(options))
    }

    /// A raw iterator over a family, ignoring `prefix_same_as_start`.
    pub fn raw_iterator_cf_opt(&self, cf: &impl AsColumnFamilyRef, options: ReadOptions) -> Cursor<'_, 'a> {
        self.inner.raw_iterator_cf_opt(cf, total_order(options))
    }
}

fn total_order(mut options: ReadOptions) -> ReadOptions {
    options.set_total_order_seek(true);
    options.set_prefix_same_as_start(false);
    options
}

fn within(rows: impl Iterator<Item = Row>, prefix: impl AsRef<[u8]>) -> impl Iterator<Item = Row> {
    rows.take_while(move |row| row.as_ref().map_or(true, |(key, _)| key.starts_with(prefix.as_ref())))
}
