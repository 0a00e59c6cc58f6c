//! The shared allocation that `Entries` views point into, and its builder.

use std::ops::{Deref, Range};

use crate::types::{Entry, Payload, TypeConfig};

use super::{Chunk, Entries, Repr, check_order, encoded};

/// The entries of one allocation, with a summary that is computed once, so that users of a view need not scan
/// it.
pub(super) struct Batch<C: TypeConfig> {
    pub(super) entries: List<C>,
    /// The sum of [`Entry::size_bytes`].
    pub(super) bytes: u64,
    /// That sum before each entry but the first, so that no view measures a command again.
    starts: Vec<u64>,
    pub(super) has_membership: bool,
    pub(super) encoded: encoded::Cache,
}

/// A list that stores a single entry inline. A client that waits for each write produces such batches, and
/// they then need only one allocation.
pub(super) enum List<C: TypeConfig> {
    One([Entry<C>; 1]),
    Many(Vec<Entry<C>>),
}

impl<C: TypeConfig> List<C> {
    fn with_capacity(capacity: usize) -> Self {
        Self::Many(if capacity <= 1 { Vec::new() } else { Vec::with_capacity(capacity) })
    }

    #[inline(always)]
    fn push(&mut self, entry: Entry<C>) {
        match self {
            Self::Many(entries) if entries.capacity() == 0 => *self = Self::One([entry]),
            Self::Many(entries) => entries.push(entry),
            Self::One(_) => self.push_second(entry),
        }
    }

    #[inline(never)]
    fn push_second(&mut self, entry: Entry<C>) {
        let before = std::mem::replace(self, Self::with_capacity(4));
        if let (Self::One([first]), Self::Many(entries)) = (before, self) {
            entries.extend([first, entry]);
        }
    }

    pub(super) fn take(&mut self) -> Vec<Entry<C>> {
        match std::mem::replace(self, Self::Many(Vec::new())) {
            Self::One(entry) => entry.into(),
            Self::Many(entries) => entries,
        }
    }

    /// Frees unused capacity, which would otherwise stay allocated as long as the entries.
    fn shrink_to_fit(&mut self) {
        if let Self::Many(entries) = self
            && entries.len() < entries.capacity()
        {
            entries.shrink_to_fit();
        }
    }
}

impl<C: TypeConfig> From<Vec<Entry<C>>> for List<C> {
    fn from(mut entries: Vec<Entry<C>>) -> Self {
        match entries.pop() {
            Some(only) if entries.is_empty() => Self::One([only]),
            Some(last) => {
                entries.push(last);
                Self::Many(entries)
            }
            None => Self::Many(entries),
        }
    }
}

impl<C: TypeConfig> Deref for List<C> {
    type Target = [Entry<C>];

    #[inline]
    fn deref(&self) -> &[Entry<C>] {
        match self {
            Self::One(entry) => entry,
            Self::Many(entries) => entries,
        }
    }
}

impl<C: TypeConfig> Batch<C> {
    /// A batch whose summary has room for `count` entries.
    #[inline]
    fn empty(entries: List<C>, count: usize) -> Self {
        let starts = if count <= 1 { Vec::new() } else { Vec::with_capacity(count - 1) };
        Self { entries, bytes: 0, starts, has_membership: false, encoded: encoded::Cache::new() }
    }

    pub(super) fn new(entries: Vec<Entry<C>>) -> Self {
        let mut batch = Self::empty(List::Many(Vec::new()), entries.len());
        entries.iter().for_each(|entry| batch.add_to_summary(entry, entry.size_bytes()));
        batch.entries = entries.into();
        batch
    }

    /// The size of the entries at `positions`.
    #[inline]
    pub(super) fn bytes_of(&self, positions: Range<usize>) -> u64 {
        let before = |position: usize| {
            position.checked_sub(1).map_or(0, |at| self.starts.get(at).copied().unwrap_or(self.bytes))
        };
        before(positions.end) - before(positions.start)
    }

    #[inline]
    fn add_to_summary(&mut self, entry: &Entry<C>, bytes: u64) {
        // No entry has the size 0.
        if 0 < self.bytes {
            self.starts.push(self.bytes);
        }
        self.bytes += bytes;
        self.has_membership |= matches!(entry.payload, Payload::Membership(_));
    }
}

/// Builds [`Entries`], updating the batch summary as each entry is pushed.
pub(crate) struct NewEntries<C: TypeConfig> {
    batch: Batch<C>,
}

impl<C: TypeConfig> NewEntries<C> {
    #[inline]
    pub(crate) fn with_capacity(capacity: usize) -> Self {
        Self { batch: Batch::empty(List::with_capacity(capacity), capacity) }
    }

    /// The sum of [`Entry::size_bytes`].
    pub(crate) fn bytes(&self) -> u64 {
        self.batch.bytes
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.batch.entries.is_empty()
    }

    /// Adds an entry, which must follow the last one.
    pub(crate) fn push(&mut self, entry: Entry<C>) {
        if let Some(last) = self.batch.entries.last() {
            check_order(last.log_id, entry.log_id);
        }
        let bytes = entry.size_bytes();
        self.push_next(entry, bytes);
    }

    /// The same for a caller that numbers the entries itself, and knows their [`Entry::size_bytes`].
    #[inline(always)]
    pub(crate) fn push_next(&mut self, entry: Entry<C>, bytes: u64) {
        debug_assert!(self.batch.entries.last().is_none_or(|it| it.log_id.index + 1 == entry.log_id.index));
        self.batch.add_to_summary(&entry, bytes);
        self.batch.entries.push(entry);
    }

    /// Finishes entries whose encoding is already known.
    pub(super) fn with_encoding(mut self, encoded: encoded::Cache) -> Entries<C> {
        self.batch.encoded = encoded;
        self.into()
    }
}

impl<C: TypeConfig> From<NewEntries<C>> for Entries<C> {
    fn from(new: NewEntries<C>) -> Self {
        let mut batch = new.batch;
        if batch.entries.is_empty() {
            return Self::empty();
        }
        batch.entries.shrink_to_fit();
        Self { repr: Repr::One(Chunk::whole(batch)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::U64;
    use crate::types::{Index, LogId};

    fn entry(index: Index) -> Entry<U64> {
        Entry::new(LogId::new(1, index), Payload::Command(index))
    }

    #[test]
    fn builder_matches_from_vec_for_any_capacity() {
        for count in 0..10 {
            let expected = Entries::from((1..=count).map(entry).collect::<Vec<_>>());
            assert_eq!(expected.len() as u64, count);
            for capacity in 0..10 {
                let mut new = NewEntries::with_capacity(capacity);
                (1..=count).for_each(|index| new.push(entry(index)));
                let bytes = new.bytes();
                assert_eq!(new.is_empty(), count == 0);
                let entries = Entries::from(new);
                assert_eq!(entries, expected, "{count} entries, capacity {capacity}");
                assert_eq!((bytes, expected.size_bytes()), (entries.size_bytes(), bytes));
            }
        }
    }

    #[test]
    fn push_panics_on_gap() {
        let gap = std::panic::catch_unwind(|| {
            let mut new = NewEntries::with_capacity(2);
            new.push(entry(1));
            new.push(entry(3));
        });
        assert!(gap.is_err());
    }
}
