//! The half of a cursor that reads the database. No row is stored while `apply` runs, so what one scan of a
//! batch has stepped over, later ones can skip.

use std::collections::HashMap;
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::sync::{Mutex, PoisonError};

use rocksdb::DBRawIteratorWithThreadMode;
use rocksdb::Direction::{self, Forward, Reverse};

use super::Batch;
use super::family::{Bytes, Family};
use super::pending::{Index, Shortcut};
use crate::application::Db;
use crate::scan::Bounds;

/// Bounds the memory of a command that seeks to many keys.
const SEEKS_MAX: usize = 10_000;

/// The key that each seek of a batch has found. Before the head of a queue, RocksDB steps over thousands of
/// tombstones.
pub(super) type Seeks = Mutex<HashMap<Seek, Option<Bytes>>>;

#[derive(PartialEq, Eq, Hash)]
pub(super) struct Seek {
    family: usize,
    bounds: Bounds,
    from: Bound<Bytes>,
    is_forward: bool,
}

pub(super) struct Stored<'b, 'a> {
    batch: &'b Batch<'a>,
    family: &'b Family<'a>,
    pub(super) bounds: Bounds,
    pub(super) rows: DBRawIteratorWithThreadMode<'a, Db>,
}

impl<'b, 'a> Stored<'b, 'a> {
    /// It is at no row.
    pub(super) fn new(batch: &'b Batch<'a>, family: &'b Family<'a>, bounds: Bounds) -> Self {
        let rows = batch.database.db.raw_iterator_cf_opt(family.handle, bounds.read_options());
        Self { batch, family, bounds, rows }
    }

    pub(super) fn seek(&mut self, from: Bound<&Bytes>, direction: Direction) {
        let is_forward = matches!(direction, Forward);
        let seek =
            Seek { family: self.family.number, bounds: self.bounds.clone(), from: from.cloned(), is_forward };
        let mut seeks = self.batch.seeks.lock().unwrap_or_else(PoisonError::into_inner);
        match (seeks.get(&seek), from) {
            (Some(Some(found)), _) => return self.seek_key(found, direction),
            (Some(None), _) if self.rows.valid() => {
                return *self = Self::new(self.batch, self.family, seek.bounds);
            }
            (Some(None), _) => return,
            (None, Included(key) | Excluded(key)) => self.seek_key(key, direction),
            (None, Unbounded) if is_forward => self.rows.seek_to_first(),
            (None, Unbounded) => self.rows.seek_to_last(),
        }
        if let Excluded(key) = from
            && self.rows.key().is_some_and(|found| self.family.compare(found, key).is_eq())
        {
            self.step(direction);
        }
        if seeks.len() < SEEKS_MAX && self.rows.status().is_ok() {
            seeks.insert(seek, self.rows.key().map(Bytes::from));
        }
    }

    pub(super) fn step(&mut self, direction: Direction) {
        match direction {
            Forward => self.rows.next(),
            Reverse => self.rows.prev(),
        }
    }

    /// Moves past the rows that `index` overwrites or deletes.
    pub(super) fn skip_hidden(&mut self, index: Option<&Index>, direction: Direction) {
        let Some(index) = index else { return };
        let mut pending = self.batch.pending();
        let mut skipped = Vec::new();
        let mut run: Option<Shortcut> = None;
        while let Some(key) = self.rows.key()
            && let Some(Shortcut { last, since }) = pending.shortcut(self.family, index, key, direction)
        {
            skipped.push(key.into());
            if *last != *key {
                self.seek_key(&last, direction);
            }
            self.step(direction);
            run = Some(Shortcut { last, since: run.map_or(since, |run| run.since.max(since)) });
        }
        // The last one has nothing to gain.
        skipped.pop();
        if let Some(run) = run {
            pending.add_shortcuts(self.family, skipped, direction, &run);
        }
    }

    fn seek_key(&mut self, key: &[u8], direction: Direction) {
        match direction {
            Forward => self.rows.seek(key),
            Reverse => self.rows.seek_for_prev(key),
        }
    }
}
