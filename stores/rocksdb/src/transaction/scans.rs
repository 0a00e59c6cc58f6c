//! The methods that create a transaction's iterators.

use rocksdb::{AsColumnFamilyRef, Direction, IteratorMode, ReadOptions};

use super::{Cursor, Rows, Transaction};
use crate::scan::{Bounds, Row, within};

/// An iterator shows the rows as they were when it was created, with all earlier writes of the batch. It
/// iterates in total order, also in a family with a prefix extractor.
impl<'a> Transaction<'a> {
    /// Iterates over the family `default`.
    pub fn iterator(&self, mode: IteratorMode<'_>) -> Rows<'_, 'a> {
        Rows::new(self.raw_iterator(), mode)
    }

    /// Iterates over a family.
    pub fn iterator_cf(&self, cf: &impl AsColumnFamilyRef, mode: IteratorMode<'_>) -> Rows<'_, 'a> {
        Rows::new(self.raw_iterator_cf(cf), mode)
    }

    /// The same as [`iterator`](Self::iterator).
    pub fn full_iterator(&self, mode: IteratorMode<'_>) -> Rows<'_, 'a> {
        self.iterator(mode)
    }

    /// The same as [`iterator_cf`](Self::iterator_cf).
    pub fn full_iterator_cf(&self, cf: &impl AsColumnFamilyRef, mode: IteratorMode<'_>) -> Rows<'_, 'a> {
        self.iterator_cf(cf, mode)
    }

    /// Iterates over `default`, within the bounds of `options`.
    pub fn iterator_opt(&self, mode: IteratorMode<'_>, options: ReadOptions) -> Rows<'_, 'a> {
        Rows::new(self.raw_iterator_opt(options), mode)
    }

    /// Iterates over a family, within the bounds of `options`.
    pub fn iterator_cf_opt(
        &self,
        cf: &impl AsColumnFamilyRef,
        options: ReadOptions,
        mode: IteratorMode<'_>,
    ) -> Rows<'_, 'a> {
        Rows::new(self.raw_iterator_cf_opt(cf, options), mode)
    }

    /// Seeks to `prefix` in `default`, and iterates while the keys start with all of it.
    pub fn prefix_iterator(&self, prefix: impl AsRef<[u8]>) -> impl Iterator<Item = Row> {
        self.prefix_iterator_cf(self.batch.default().handle, prefix)
    }

    /// Seeks to `prefix` in a family, and iterates while the keys start with all of it.
    pub fn prefix_iterator_cf(
        &self,
        cf: &impl AsColumnFamilyRef,
        prefix: impl AsRef<[u8]>,
    ) -> impl Iterator<Item = Row> {
        let bounds =
            self.batch.family(cf).map(|family| Bounds::of_prefix(prefix.as_ref(), Some(family.settings)));
        let start = IteratorMode::From(prefix.as_ref(), Direction::Forward);
        within(Rows::new(Cursor::new(&self.batch, cf, bounds), start), prefix)
    }

    /// A raw iterator over `default`.
    pub fn raw_iterator(&self) -> Cursor<'_, 'a> {
        self.raw_iterator_cf(self.batch.default().handle)
    }

    /// A raw iterator over a family.
    pub fn raw_iterator_cf(&self, cf: &impl AsColumnFamilyRef) -> Cursor<'_, 'a> {
        Cursor::new(&self.batch, cf, Ok(Bounds::default()))
    }

    /// A raw iterator over `default`, within the bounds of `options`.
    pub fn raw_iterator_opt(&self, options: ReadOptions) -> Cursor<'_, 'a> {
        self.raw_iterator_cf_opt(self.batch.default().handle, options)
    }

    /// A raw iterator over a family, within the bounds of `options`.
    pub fn raw_iterator_cf_opt(&self, cf: &impl AsColumnFamilyRef, options: ReadOptions) -> Cursor<'_, 'a> {
        Cursor::new(&self.batch, cf, self.batch.database.schema.scratch.bounds(options))
    }
}
