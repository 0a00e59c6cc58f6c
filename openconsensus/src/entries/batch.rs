//! The shared allocation that `Entries` views point into, and its builder.

use std::ops::{Deref, Range};
use std::sync::OnceLock;

use crate::types::{Entry, Payload, TypeConfig};

use super::{Chunk, Entries, Repr, check_order, encoded};

/// The entries of one allocation, with a summary that is computed once, so that users of a view need not scan
/// it.
pub(super) struct Batch<C: TypeConfig> {
    pub(super) entries: List<C>,
    /// The sum of [`Entry::size_bytes`].
    pub(super) bytes: u64,
    /// That sum before each entry but the first, so that no view measures a command again. If the builder
    /// has not recorded them, the first partial view measures them.
    starts: OnceLock<Box<[u64]>>,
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
    pub(super) fn new(entries: Vec<Entry<C>>) -> Self {
        let mut new = NewEntries::of(List::Many(Vec::new()), Some(entries.len()));
        entries.iter().for_each(|entry| new.add_to_summary(entry, entry.size_bytes()));
        new.batch.entries = entries.into();
        new.finish()
    }

    /// The size of the entries at `positions`.
    #[inline]
    pub(super) fn bytes_of(&self, positions: Range<usize>) -> u64 {
        if positions.len() == self.entries.len() { self.bytes } else { self.bytes_of_part(positions) }
    }

    /// Out of line, so that the callers of the usual case stay small.
    #[inline(never)]
    fn bytes_of_part(&self, positions: Range<usize>) -> u64 {
        let starts = self.starts.get_or_init(|| {
            let add = |sum: &mut u64, entry: &Entry<C>| {
                *sum += entry.size_bytes();
                Some(*sum)
            };
            self.entries[..self.entries.len() - 1].iter().scan(0, add).collect()
        });
        let before =
            |position: usize| position.checked_sub(1).map_or(0, |at| *starts.get(at).unwrap_or(&self.bytes));
        before(positions.end) - before(positions.start)
    }
}

/// Builds [`Entries`], updating the batch summary as each entry is pushed.
pub(crate) struct NewEntries<C: TypeConfig> {
    batch: Batch<C>,
    /// `None` if it records only the total size.
    starts: Option<Vec<u64>>,
}

impl<C: TypeConfig> NewEntries<C> {
    #[inline]
    pub(crate) fn with_capacity(capacity: usize) -> Self {
        Self::recording_sizes_if(true, capacity)
    }

    /// The sizes take an allocation, which costs a tenth of the time that the engine needs for small commands.
    #[inline]
    pub(crate) fn recording_sizes_if(records_sizes: bool, capacity: usize) -> Self {
        Self::of(List::with_capacity(capacity), records_sizes.then_some(capacity))
    }

    /// With room for the sizes of `count` entries, if it records them.
    #[inline]
    fn of(entries: List<C>, count: Option<usize>) -> Self {
        let (starts, encoded) = (OnceLock::new(), encoded::Cache::new());
        Self {
            batch: Batch { entries, bytes: 0, starts, has_membership: false, encoded },
            starts: count.map(|count| if count <= 1 { Vec::new() } else { Vec::with_capacity(count - 1) }),
        }
    }

    #[inline(always)]
    fn add_to_summary(&mut self, entry: &Entry<C>, bytes: u64) {
        // No entry has the size 0.
        if let Some(starts) = self.starts.as_mut().filter(|_| 0 < self.batch.bytes) {
            starts.push(self.batch.bytes);
        }
        self.batch.bytes += bytes;
        self.batch.has_membership |= matches!(entry.payload, Payload::Membership(_));
    }

    #[inline]
    fn finish(mut self) -> Batch<C> {
        if let Some(starts) = self.starts.filter(|starts| !starts.is_empty()) {
            self.batch.starts = starts.into_boxed_slice().into();
        }
        self.batch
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
        self.add_to_summary(&entry, bytes);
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
        let mut batch = new.finish();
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
    fn part_has_the_same_size_whether_or_not_the_builder_recorded_it() {
        let [recorded, measured] = [true, false].map(|records_sizes| {
            let mut new = NewEntries::recording_sizes_if(records_sizes, 4);
            new.push(Entry::new(LogId::new(1, 1), Payload::Blank));
            (2..=4).for_each(|index| new.push(entry(index)));
            Entries::from(new)
        });
        for range in (1..=4).flat_map(|start| (start..=5).map(move |end| start..end)) {
            let expected = recorded.slice(range.clone()).iter().map(Entry::size_bytes).sum::<u64>();
            assert_eq!([&recorded, &measured].map(|it| it.slice(range.clone()).size_bytes()), [expected; 2]);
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
