//! `Entries`: a cheap view of consecutive entries, as `bytes::Bytes` is of bytes.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use smallvec::SmallVec;

use crate::types::prefetch::{Depth, prefetch, prefetch_shared};
use crate::types::{CodecError, Commands, Entry, Index, LogId, LogTime, Payload, TypeConfig};

mod batch;
mod encoded;

use batch::Batch;
pub(crate) use batch::NewEntries;
pub use encoded::EncodedEntries;

/// Few concatenations have more chunks than this.
const USUAL_CHUNKS_MAX: usize = 16;

/// A view of consecutive entries that is cheap to clone and slice.
///
/// The entry cache, messages, log storage and state machine share one allocation per batch. Indexes are
/// consecutive and terms never decrease.
pub struct Entries<C: TypeConfig> {
    repr: Repr<C>,
}

enum Repr<C: TypeConfig> {
    Empty,
    One(Chunk<C>),
    /// At least two chunks, none of them empty.
    Many(Arc<[Chunk<C>]>),
}

/// A range of one allocation. Never empty.
struct Chunk<C: TypeConfig> {
    batch: Arc<Batch<C>>,
    start: usize,
    end: usize,
}

impl<C: TypeConfig> Clone for Chunk<C> {
    fn clone(&self) -> Self {
        Self { batch: self.batch.clone(), start: self.start, end: self.end }
    }
}

impl<C: TypeConfig> Chunk<C> {
    /// A chunk that covers all of `batch`, which must not be empty.
    fn whole(batch: Batch<C>) -> Self {
        let end = batch.entries.len();
        Self { batch: Arc::new(batch), start: 0, end }
    }

    #[inline]
    fn as_slice(&self) -> &[Entry<C>] {
        &self.batch.entries[self.start..self.end]
    }

    #[inline]
    fn first(&self) -> LogId {
        self.batch.entries[self.start].log_id
    }

    #[inline]
    fn last(&self) -> LogId {
        self.batch.entries[self.end - 1].log_id
    }

    #[inline]
    fn size_bytes(&self) -> u64 {
        self.batch.bytes_of(self.start..self.end)
    }

    /// The part of this chunk whose indexes are in `range`, if any.
    fn slice(&self, range: &Range<Index>) -> Option<Self> {
        let first = self.first().index;
        let from = range.start.max(first);
        let to = range.end.min(self.last().index + 1);
        if to <= from {
            return None;
        }
        let start = self.start + (from - first) as usize;
        let end = self.start + (to - first) as usize;
        Some(Self { batch: self.batch.clone(), start, end })
    }

    /// The first entry if the chunk has one term and its batch no membership; otherwise all entries.
    #[inline]
    fn notable(&self) -> &[Entry<C>] {
        let is_plain = !self.batch.has_membership && self.first().term == self.last().term;
        let entries = self.as_slice();
        if is_plain { &entries[..1] } else { entries }
    }
}

impl<C: TypeConfig> Entries<C> {
    /// An empty view.
    pub const fn empty() -> Self {
        Self { repr: Repr::Empty }
    }

    /// Takes ownership of entries that come from a disk or a peer. Unlike `From`, it never panics.
    ///
    /// # Errors
    ///
    /// The indexes are not consecutive, a term decreases, or an index is 0 or `u64::MAX`.
    #[doc(alias = "try_from")]
    pub fn try_new(entries: Vec<Entry<C>>) -> Result<Self, CodecError> {
        entries.iter().try_for_each(|entry| check_index(entry.log_id.index))?;
        for [previous, next] in entries.array_windows() {
            let (previous, next) = (previous.log_id, next.log_id);
            if next.index != previous.index + 1 || next.term < previous.term {
                return Err(CodecError(format!(
                    "entry {next} cannot follow entry {previous}: entries must have consecutive indexes and terms that do not decrease"
                )));
            }
        }
        Ok(entries.into())
    }

    /// Joins adjacent views without copying entries.
    ///
    /// # Panics
    ///
    /// If they are not adjacent.
    pub fn concat(parts: impl IntoIterator<Item = Self>) -> Self {
        let mut parts = parts.into_iter().filter(|part| !part.is_empty());
        let Some(first) = parts.next() else { return Self::empty() };
        // A single part, the common case, needs no allocation.
        let Some(second) = parts.next() else { return first };
        let mut chunks: Vec<Chunk<C>> = Vec::with_capacity(USUAL_CHUNKS_MAX);
        [first, second].into_iter().chain(parts).for_each(|part| {
            if let (Some(last), Some(first)) = (chunks.last(), part.first()) {
                check_order(last.last(), first);
            }
            match part.repr {
                Repr::Empty => {}
                Repr::One(chunk) => chunks.push(chunk),
                Repr::Many(many) => chunks.extend_from_slice(&many),
            }
        });
        Self { repr: Repr::Many(chunks.into()) }
    }

    /// Joins adjacent chunks.
    fn from_chunks(chunks: impl Iterator<Item = Chunk<C>>) -> Self {
        Self::concat(chunks.map(|chunk| Self { repr: Repr::One(chunk) }))
    }

    #[inline]
    fn chunks(&self) -> &[Chunk<C>] {
        match &self.repr {
            Repr::Empty => &[],
            Repr::One(chunk) => std::slice::from_ref(chunk),
            Repr::Many(chunks) => chunks,
        }
    }

    /// The number of entries.
    #[inline]
    pub fn len(&self) -> usize {
        self.sum(|chunk| (chunk.end - chunk.start) as u64) as usize
    }

    #[inline(always)]
    fn sum(&self, value: impl Fn(&Chunk<C>) -> u64) -> u64 {
        #[inline(never)]
        fn of_all<C: TypeConfig>(chunks: &[Chunk<C>], value: impl Fn(&Chunk<C>) -> u64) -> u64 {
            chunks.iter().map(value).sum()
        }
        match &self.repr {
            Repr::One(chunk) => value(chunk),
            Repr::Empty | Repr::Many(_) => of_all(self.chunks(), value),
        }
    }

    /// Whether the view has no entries.
    #[inline]
    pub fn is_empty(&self) -> bool {
        matches!(self.repr, Repr::Empty)
    }

    /// The first entry's log id.
    #[inline]
    pub fn first(&self) -> Option<LogId> {
        self.chunks().first().map(Chunk::first)
    }

    /// The last entry's log id.
    #[inline]
    pub fn last(&self) -> Option<LogId> {
        self.chunks().last().map(Chunk::last)
    }

    /// The last entry's timestamp, or [`LogTime::ZERO`] if the view is empty.
    #[inline]
    pub fn time(&self) -> LogTime {
        self.chunks()
            .last()
            .and_then(|chunk| chunk.as_slice().last())
            .map_or(LogTime::ZERO, |entry| entry.time)
    }

    /// The range of indexes in the view.
    #[inline]
    pub fn range(&self) -> Range<Index> {
        match (self.first(), self.last()) {
            (Some(first), Some(last)) => first.index..last.index + 1,
            _ => 0..0,
        }
    }

    /// The entries in order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Entry<C>> + Clone {
        self.chunks().iter().flat_map(|chunk| chunk.as_slice())
    }

    /// The entry at `index`, if it is in the view.
    pub fn at(&self, index: Index) -> Option<&Entry<C>> {
        let chunks = self.chunks();
        let position = chunks.partition_point(|chunk| chunk.last().index < index);
        let chunk = chunks.get(position)?;
        let offset = index.checked_sub(chunk.first().index)?;
        chunk.as_slice().get(offset as usize)
    }

    /// The part of the view whose indexes are in `range`.
    pub fn slice(&self, range: Range<Index>) -> Self {
        match &self.repr {
            Repr::Empty => Self::empty(),
            Repr::One(chunk) => Self { repr: chunk.slice(&range).map_or(Repr::Empty, Repr::One) },
            Repr::Many(chunks) => Self::from_chunks(chunks.iter().filter_map(|chunk| chunk.slice(&range))),
        }
    }

    /// The suffix that starts at index `from`.
    #[inline]
    pub(crate) fn starting_at(self, from: Index) -> Self {
        // In the common case the whole view qualifies.
        if self.first().is_none_or(|first| from <= first.index) {
            return self;
        }
        self.slice(from..Index::MAX)
    }

    /// The longest prefix within `bytes_max`, but at least one entry, so that an oversized entry can still be
    /// sent.
    pub fn limit_bytes(&self, bytes_max: u64) -> Self {
        let mut sum = 0_u64;
        for chunk in self.chunks() {
            let with_chunk = sum.saturating_add(chunk.size_bytes());
            if with_chunk <= bytes_max {
                sum = with_chunk;
                continue;
            }
            for (end, entry) in (chunk.start + 1..).zip(chunk.as_slice()) {
                if bytes_max < sum.saturating_add(chunk.batch.bytes_of(chunk.start..end)) {
                    let first = self.range().start;
                    return self.slice(first..entry.log_id.index.max(first + 1));
                }
            }
        }
        self.clone()
    }

    /// A subsequence that includes the first entry, the first entry of each term, and every membership entry.
    /// Callers that track only terms and memberships can skip the other entries.
    #[inline]
    pub(crate) fn notable(&self) -> impl Iterator<Item = &Entry<C>> {
        self.chunks().iter().flat_map(Chunk::notable)
    }

    /// Prefetches the batch, then its first entry.
    #[inline(always)]
    pub(crate) fn prefetch(&self, depth: Depth) {
        let Repr::One(Chunk { batch, start, .. }) = &self.repr else { return };
        match depth {
            Depth::One => prefetch_shared(batch),
            Depth::Two => prefetch(&batch.entries[*start]),
            Depth::Three => {}
        }
    }

    /// Whether any entry is a membership.
    #[inline(always)]
    pub(crate) fn has_memberships(&self) -> bool {
        let is_membership = |entry: &Entry<C>| matches!(entry.payload, Payload::Membership(_));
        self.chunks()
            .iter()
            .any(|chunk| chunk.batch.has_membership && chunk.as_slice().iter().any(is_membership))
    }

    /// The sum of [`Entry::size_bytes`].
    #[inline]
    pub fn size_bytes(&self) -> u64 {
        self.sum(Chunk::size_bytes)
    }

    /// Takes the commands out, so that they can be appended under new log ids. Returns `None` if another view
    /// shares the allocation, the view spans several allocations, or an entry has no command.
    pub(crate) fn into_commands(self) -> Option<Commands<C>> {
        let Repr::One(chunk) = self.repr else { return None };
        let mut commands = Commands::default();
        let mut batch = Arc::into_inner(chunk.batch)?;
        let sizes: SmallVec<u64, 2> = (0..batch.entries.len()).map(|at| batch.bytes_of(at..at + 1)).collect();
        for (position, Entry { payload, .. }) in batch.entries.take().into_iter().enumerate() {
            let bytes = sizes[position] - payload.entry_bytes(|_| 0);
            match payload {
                Payload::Command(command) => commands.push_sized(bytes, command, None),
                Payload::InSession(it) => commands.push_sized(bytes, it.command, Some(it.write)),
                Payload::Blank | Payload::Membership(_) => return None,
            }
        }
        Some(commands)
    }
}

/// Fails for 0, which precedes the log, and for the index that no range can include.
#[inline]
fn check_index(index: Index) -> Result<(), CodecError> {
    if index == 0 || index == Index::MAX {
        return Err(CodecError(format!("an entry cannot have index {index}")));
    }
    Ok(())
}

/// Panics unless `next` may follow `previous` in a log.
pub(crate) fn check_order(previous: LogId, next: LogId) {
    assert!(
        next.index == previous.index + 1,
        "entry {next} cannot follow entry {previous}: indexes must be consecutive"
    );
    assert!(
        next.term >= previous.term,
        "entry {next} cannot follow entry {previous}: terms must not decrease"
    );
}

impl<C: TypeConfig> From<Vec<Entry<C>>> for Entries<C> {
    /// Takes ownership of the entries. All views of the result share one allocation.
    ///
    /// # Panics
    ///
    /// If the indexes are not consecutive or a term decreases. So does `try_from`; a decoder uses
    /// [`Entries::try_new`].
    fn from(entries: Vec<Entry<C>>) -> Self {
        if entries.is_empty() {
            return Self::empty();
        }
        for [previous, next] in entries.array_windows() {
            check_order(previous.log_id, next.log_id);
        }
        Self { repr: Repr::One(Chunk::whole(Batch::new(entries))) }
    }
}

impl<C: TypeConfig> From<Commands<C>> for Entries<C> {
    /// Wraps commands that have no log ids yet, as entries of term 0 with indexes from 1.
    fn from(commands: Commands<C>) -> Self {
        let mut entries = NewEntries::with_capacity(commands.len());
        commands.for_each_payload(|position, payload, bytes| {
            entries.push_next(Entry::new(LogId::new(0, 1 + position as u64), payload), bytes);
        });
        entries.into()
    }
}

impl<C: TypeConfig> Clone for Entries<C> {
    fn clone(&self) -> Self {
        let repr = match &self.repr {
            Repr::Empty => Repr::Empty,
            Repr::One(chunk) => Repr::One(chunk.clone()),
            Repr::Many(chunks) => Repr::Many(chunks.clone()),
        };
        Self { repr }
    }
}

impl<C: TypeConfig> Default for Entries<C> {
    fn default() -> Self {
        Self::empty()
    }
}

impl<C: TypeConfig> fmt::Debug for Entries<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

impl<C: TypeConfig> PartialEq for Entries<C>
where
    C::Command: PartialEq,
{
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.iter().zip(other.iter()).all(|(a, b)| a == b)
    }
}

impl<C: TypeConfig> Eq for Entries<C> where C::Command: Eq {}

#[cfg(feature = "serde")]
mod with_serde {
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::*;

    impl<C: TypeConfig> Serialize for Entries<C>
    where
        Entry<C>: Serialize,
    {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            use serde::ser::SerializeSeq;
            let mut list = serializer.serialize_seq(Some(self.len()))?;
            for entry in self.iter() {
                list.serialize_element(entry)?;
            }
            list.end()
        }
    }

    impl<'de, C: TypeConfig> Deserialize<'de> for Entries<C>
    where
        Entry<C>: Deserialize<'de>,
    {
        fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
            Self::try_new(Vec::deserialize(deserializer)?).map_err(D::Error::custom)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::U64;
    use crate::types::Payload;

    fn entries(range: Range<Index>) -> Entries<U64> {
        range
            .map(|index| Entry::new(LogId::new(1, index), Payload::Command(index)))
            .collect::<Vec<_>>()
            .into()
    }

    #[test]
    fn slice_of_joined_view_has_entries_in_range() {
        let joined = Entries::concat([entries(3..5), Entries::empty(), entries(5..9), entries(9..10)]);
        assert_eq!(joined.range(), 3..10);
        assert_eq!(joined.len(), 7);
        for start in 0..12 {
            for end in start..12 {
                let expected: Vec<_> =
                    joined.iter().filter(|e| (start..end).contains(&e.log_id.index)).cloned().collect();
                assert_eq!(joined.slice(start..end), Entries::from(expected), "{start}..{end}");
            }
            assert_eq!(joined.at(start).map(|e| e.log_id.index), (3..10).contains(&start).then_some(start));
        }
    }

    #[test]
    fn byte_limit_keeps_at_least_one_entry() {
        let view = entries(1..5);
        let one = view.at(1).unwrap().size_bytes();
        assert_eq!(view.limit_bytes(0).range(), 1..2);
        assert_eq!(view.limit_bytes(2 * one).range(), 1..3);
        assert_eq!(view.limit_bytes(3 * one - 1).range(), 1..3);
        assert_eq!(view.limit_bytes(u64::MAX).range(), 1..5);
    }

    #[test]
    fn view_size_is_sum_of_entry_sizes() {
        // A mix of whole chunks and chunks that are trimmed at one or both ends.
        let parts = [entries(2..5).slice(3..5), entries(5..6), entries(4..9).slice(6..8), entries(8..10)];
        let joined = Entries::concat(parts);
        for start in 0..12 {
            for end in start..12 {
                let view = joined.slice(start..end);
                let sum: u64 = view.iter().map(Entry::size_bytes).sum();
                assert_eq!(view.size_bytes(), sum, "{start}..{end}");
                for bytes_max in 0..=sum + 1 {
                    let limited = view.limit_bytes(bytes_max);
                    let fits = limited.size_bytes() <= bytes_max || limited.len() <= 1;
                    let is_longest = limited.len() == view.len()
                        || bytes_max < view.slice(start..limited.range().end + 1).size_bytes();
                    assert!(fits && is_longest, "{start}..{end} in {bytes_max} bytes");
                }
            }
        }
    }

    #[test]
    fn try_new_rejects_what_no_log_can_hold() {
        let try_new = |ids: &[(u64, Index)]| {
            let blank = |&(term, index)| Entry::new(LogId::new(term, index), Payload::Blank);
            Entries::<U64>::try_new(ids.iter().map(blank).collect()).map(|entries| entries.range())
        };
        assert_eq!(try_new(&[]), Ok(0..0));
        assert_eq!(try_new(&[(0, 1), (0, 2), (5, 3)]), Ok(1..4));
        assert_eq!(try_new(&[(1, Index::MAX - 1)]), Ok(Index::MAX - 1..Index::MAX));
        for next in [(2, 7), (2, 5), (2, 4), (1, 6)] {
            assert!(try_new(&[(2, 5), next]).unwrap_err().0.contains("cannot follow entry 5(t2)"));
        }
        for ids in [&[(1, 0)][..], &[(1, Index::MAX)], &[(1, Index::MAX), (1, 0)]] {
            assert!(try_new(ids).unwrap_err().0.contains("cannot have index"));
        }
    }

    #[test]
    fn concat_panics_on_gap() {
        let joined = std::panic::catch_unwind(|| Entries::concat([entries(1..3), entries(4..5)]));
        assert!(joined.is_err());
    }
}
