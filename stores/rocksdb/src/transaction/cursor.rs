//! The iterators of a transaction, which merge the stored rows with the batch's earlier writes.

use std::iter::FusedIterator;
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::{fmt, mem};

use rocksdb::Direction::{self, Forward, Reverse};
use rocksdb::{AsColumnFamilyRef, Error, IteratorMode};

use super::Batch;
use super::family::{Bytes, Family, Key};
use super::pending::{Index, ReadError, WriteId};
use super::stored::Stored;
use crate::scan::{Bounds, Row};

/// The raw iterator of a [`Transaction`](crate::Transaction), with the methods of RocksDB's. It shows the
/// rows as they were when it was created, and is at no row before the first seek.
pub struct Cursor<'b, 'a> {
    batch: &'b Batch<'a>,
    family: &'b Family<'a>,
    direction: Direction,
    /// The writes that it sees.
    index: Option<Index>,
    /// At the next stored row whose key is not in `index`.
    stored: Stored<'b, 'a>,
    /// The next row of `index`.
    written: Option<(Key, WriteId)>,
    position: Position,
}

enum Position {
    End,
    Stored,
    /// With the value of `written`.
    Written(Bytes),
    /// Final.
    Failed(Error),
}

impl<'b, 'a> Cursor<'b, 'a> {
    /// Whether it is at a row.
    pub fn valid(&self) -> bool {
        matches!(self.position, Position::Stored | Position::Written(_))
    }

    /// Fails if a read has failed. The node then stops, whether or not `apply` asks.
    pub fn status(&self) -> Result<(), Error> {
        if let Position::Failed(error) = &self.position { Err(error.clone()) } else { Ok(()) }
    }

    /// Lets it see the writes since its creation. It is at no row until the next seek.
    pub fn refresh(&mut self) -> Result<(), Error> {
        self.status()?;
        self.index = self.batch.pending().index(self.family);
        self.position = Position::End;
        Ok(())
    }

    /// Moves to the first row.
    pub fn seek_to_first(&mut self) {
        self.start(Unbounded, Forward);
    }

    /// Moves to the last row.
    pub fn seek_to_last(&mut self) {
        self.start(Unbounded, Reverse);
    }

    /// Moves to the first row at or after `key`.
    pub fn seek<K: AsRef<[u8]>>(&mut self, key: K) {
        self.start(Included(&self.family.key(key.as_ref())), Forward);
    }

    /// Moves to the last row at or before `key`.
    pub fn seek_for_prev<K: AsRef<[u8]>>(&mut self, key: K) {
        self.start(Included(&self.family.key(key.as_ref())), Reverse);
    }

    /// Moves to the next row, if it is at one.
    pub fn next(&mut self) {
        self.step(Forward);
    }

    /// Moves to the previous row, if it is at one.
    pub fn prev(&mut self) {
        self.step(Reverse);
    }

    /// The key of the row.
    pub fn key(&self) -> Option<&[u8]> {
        self.item().map(|(key, _)| key)
    }

    /// The value of the row.
    pub fn value(&self) -> Option<&[u8]> {
        self.item().map(|(_, value)| value)
    }

    /// Empty at every row, because keys have no timestamps.
    pub fn timestamp(&self) -> Option<&[u8]> {
        self.valid().then_some(&[])
    }

    /// The key and the value of the row.
    pub fn item(&self) -> Option<(&[u8], &[u8])> {
        match &self.position {
            Position::Stored => self.stored.rows.item(),
            Position::Written(value) => self.written.as_ref().map(|(key, _)| (&key.bytes[..], &value[..])),
            Position::End | Position::Failed(_) => None,
        }
    }

    pub(super) fn new(
        batch: &'b Batch<'a>,
        cf: &impl AsColumnFamilyRef,
        bounds: Result<Bounds, Error>,
    ) -> Self {
        let (family, bounds, position) = match batch.family(cf).and_then(|family| Ok((family, bounds?))) {
            Ok((family, bounds)) => (family, bounds, Position::End),
            Err(error) => (batch.default(), Bounds::default(), Position::Failed(batch.fail(error))),
        };
        let stored = Stored::new(batch, family, bounds);
        let index = batch.pending().index(family);
        Self { batch, family, direction: Forward, index, stored, written: None, position }
    }

    fn start(&mut self, from: Bound<&Key>, direction: Direction) {
        if matches!(self.position, Position::Failed(_)) {
            return;
        }
        self.direction = direction;
        self.stored.seek(from.map(|key| &key.bytes), direction);
        self.stored.skip_hidden(self.index.as_ref(), direction);
        self.written = self.find_written(from);
        self.settle();
    }

    fn step(&mut self, direction: Direction) {
        if mem::discriminant(&direction) != mem::discriminant(&self.direction) {
            if let Some(key) = self.key().map(|key| self.family.key(key)) {
                self.start(Excluded(&key), direction);
            }
            return;
        }
        match (&self.position, &self.written) {
            (Position::Stored, _) => {
                self.stored.step(direction);
                self.stored.skip_hidden(self.index.as_ref(), direction);
            }
            (Position::Written(_), Some((key, _))) => self.written = self.find_written(Excluded(key)),
            _ => return,
        }
        self.settle();
    }

    /// Moves to `stored` or to `written`, whichever comes first.
    fn settle(&mut self) {
        let stored = self.stored.rows.key();
        let written = self.written.as_ref().filter(|(written, _)| {
            let order = |stored| self.family.compare(&written.bytes, stored);
            stored.is_none_or(|stored| order(stored).is_lt() == matches!(self.direction, Forward))
        });
        let status = if stored.is_some() { Ok(()) } else { self.stored.rows.status() };
        let position =
            status.and_then(|()| match written.map(|(_, id)| self.batch.pending().value(self.family, *id)) {
                Some(Ok(value)) => Ok(Position::Written(value.expect("a put or a merge has a value"))),
                Some(Err(ReadError::Stored(error) | ReadError::Operator(error))) => Err(error),
                None if stored.is_some() => Ok(Position::Stored),
                None => Ok(Position::End),
            });
        self.position = position.unwrap_or_else(|error| Position::Failed(self.batch.fail(error)));
    }

    fn find_written(&self, from: Bound<&Key>) -> Option<(Key, WriteId)> {
        let Bounds { lower, upper } = &self.stored.bounds;
        let is_before = |key: &Key, bound: &[u8]| self.family.compare(&key.bytes, bound).is_lt();
        let is_too_low = |key: &Key| lower.as_ref().is_some_and(|lower| is_before(key, lower));
        let is_too_high = |key: &Key| upper.as_ref().is_some_and(|upper| !is_before(key, upper));
        let key = |bound: &[u8]| self.family.key(bound);
        let index = self.index.as_ref()?;
        let mut found = index.find(from, self.direction)?;
        match (self.direction, lower, upper) {
            (Forward, Some(lower), _) if is_too_low(&found.0) => {
                found = index.find(Included(&key(lower)), Forward)?;
            }
            (Reverse, _, Some(upper)) if is_too_high(&found.0) => {
                found = index.find(Excluded(&key(upper)), Reverse)?;
            }
            _ => {}
        }
        Some(found).filter(|(key, _)| !is_too_low(key) && !is_too_high(key))
    }
}

/// The iterator of a [`Transaction`](crate::Transaction), with the methods of RocksDB's. It shows the rows as
/// they were when it was created.
#[derive(Debug)]
pub struct Rows<'b, 'a> {
    cursor: Cursor<'b, 'a>,
    has_reported_error: bool,
}

impl<'b, 'a> Rows<'b, 'a> {
    /// Starts again, from that position.
    pub fn set_mode(&mut self, mode: IteratorMode<'_>) {
        self.has_reported_error = false;
        match mode {
            IteratorMode::Start => self.cursor.seek_to_first(),
            IteratorMode::End => self.cursor.seek_to_last(),
            IteratorMode::From(key, Forward) => self.cursor.seek(key),
            IteratorMode::From(key, Reverse) => self.cursor.seek_for_prev(key),
        }
    }

    /// Starts again, and sees the writes since its creation.
    pub fn refresh(&mut self, mode: IteratorMode<'_>) -> Result<(), Error> {
        self.cursor.refresh().map(|()| self.set_mode(mode))
    }

    pub(super) fn new(cursor: Cursor<'b, 'a>, mode: IteratorMode<'_>) -> Self {
        let mut rows = Self { cursor, has_reported_error: false };
        rows.set_mode(mode);
        rows
    }
}

impl Iterator for Rows<'_, '_> {
    type Item = Row;

    fn next(&mut self) -> Option<Self::Item> {
        let Some((key, value)) = self.cursor.item() else {
            let error = self.cursor.status().err()?;
            return (!mem::replace(&mut self.has_reported_error, true)).then_some(Err(error));
        };
        let row = (key.into(), value.into());
        self.cursor.step(self.cursor.direction);
        Some(Ok(row))
    }
}

impl FusedIterator for Rows<'_, '_> {}

impl<'b, 'a> From<Rows<'b, 'a>> for Cursor<'b, 'a> {
    fn from(rows: Rows<'b, 'a>) -> Self {
        rows.cursor
    }
}

impl fmt::Debug for Cursor<'_, '_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cursor").field("family", &self.family.name).finish_non_exhaustive()
    }
}
