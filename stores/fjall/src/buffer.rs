//! The write buffer: the changes since a flush, in all the versions that views may need.

use std::cmp::Reverse;
use std::ops::Bound;
use std::sync::atomic::{AtomicU64, Ordering};

use crossbeam_skiplist::SkipMap;
use fjall::Slice;

use crate::keys::Span;
use crate::rows::Direction;

/// What a change takes in memory besides its key and value.
const OVERHEAD_BYTES: u64 = 128;

/// A stored key and its new value, or `None` if the row is removed.
pub(crate) type Change = (Slice, Option<Slice>);

/// Changes by key and version. The version of a change is the last index of its batch. One thread writes, and
/// any may read.
#[derive(Default)]
pub(crate) struct Buffer {
    changes: SkipMap<(Slice, Reverse<u64>), Option<Slice>>,
    bytes: AtomicU64,
}

impl Buffer {
    /// Roughly how much memory it takes.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn put(&self, (key, value): Change, version: u64) {
        let bytes = key.len() + value.as_ref().map_or(0, |value| value.len());
        self.bytes.fetch_add(bytes as u64 + OVERHEAD_BYTES, Ordering::Relaxed);
        self.changes.insert((key, Reverse(version)), value);
    }

    /// The latest change of `key` up to `version`.
    pub(crate) fn get(&self, key: &Slice, version: u64) -> Option<Option<Slice>> {
        let found = self.changes.lower_bound(Bound::Included(&(key.clone(), Reverse(version))))?;
        (found.key().0 == *key).then(|| found.value().clone())
    }

    /// The latest change up to `version` of each key in `span`.
    pub(crate) fn scan(
        &self,
        span: Span,
        version: u64,
        direction: Direction,
    ) -> impl Iterator<Item = Change> + '_ {
        let widen = |bound, included, excluded| match bound {
            Bound::Included(key) => Bound::Included((key, Reverse(included))),
            Bound::Excluded(key) => Bound::Excluded((key, Reverse(excluded))),
            Bound::Unbounded => Bound::Unbounded,
        };
        let range = self.changes.range((widen(span.0, u64::MAX, 0), widen(span.1, 0, u64::MAX)));
        let mut visible = direction.walk(range).filter(move |entry| entry.key().1.0 <= version).peekable();
        std::iter::from_fn(move || {
            let mut latest = visible.next()?;
            while let Some(other) = visible.next_if(|other| other.key().0 == latest.key().0) {
                if latest.key().1.0 < other.key().1.0 {
                    latest = other;
                }
            }
            Some((latest.key().0.clone(), latest.value().clone()))
        })
    }
}
