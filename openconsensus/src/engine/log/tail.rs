//! The cache of recent entries, and the running sum that gives the size of any range of the log.

use std::collections::VecDeque;
use std::ops::Range;

use crate::engine::{Fingerprint, fingerprint};
use crate::entries::Entries;
use crate::prefetch::{Depth, prefetch_ends};
use crate::types::{Index, TypeConfig};

/// How many items at the end are scanned before falling back to binary search.
const RECENT_ITEMS: usize = 8;

/// This many marks enclose the last two batches. With a lone writer, no others are unapplied.
const NEAR_MARKS: usize = 3;
/// The number of marks above which older ones are thinned out.
const MARKS_MAX: usize = 512;
/// Two marks may be apart by this fraction (1/8) of the bytes after them. So `MARKS_MAX` suffices for any log.
const PRECISION: u64 = 8;
/// A node on a host merges its old marks when it has this many.
const MERGED_MARKS: usize = 24;

/// The suffix of the log that is in memory, in the batches in which it was appended.
///
/// Invariant: the chunks are consecutive, none is empty, and `bytes` is the sum of their sizes.
#[derive(Clone, Debug)]
pub(in crate::engine) struct Tail<C: TypeConfig> {
    chunks: VecDeque<SizedChunk<C>>,
    /// The index after the last entry.
    end: Index,
    bytes: u64,
}

// Chunk boundaries matter, because a chunk is evicted as a whole.
fingerprint!(Tail<C> { value: end; parts: chunks; nothing: bytes });

#[derive(Clone, Debug)]
struct SizedChunk<C: TypeConfig> {
    entries: Entries<C>,
    /// The index range, cached here so that a search touches no entries.
    start: Index,
    end: Index,
    bytes: u64,
}

fingerprint!(SizedChunk<C> { part: entries; nothing: start, end, bytes });

impl<C: TypeConfig> SizedChunk<C> {
    fn new(entries: Entries<C>, bytes: u64) -> Self {
        let Range { start, end } = entries.range();
        Self { entries, start, end, bytes }
    }

    /// The entries whose indexes are in `range`.
    fn slice(&self, range: &Range<Index>) -> Entries<C> {
        if range.start <= self.start && self.end <= range.end {
            return self.entries.clone();
        }
        self.entries.slice(range.clone())
    }
}

impl<C: TypeConfig> Tail<C> {
    /// An empty tail; the next entry has index `end`.
    pub(in crate::engine) fn new(end: Index) -> Self {
        Self { chunks: VecDeque::new(), end, bytes: 0 }
    }

    pub(in crate::engine) fn bytes(&self) -> u64 {
        self.bytes
    }

    #[inline(always)]
    pub(in crate::engine) fn prefetch(&self) {
        prefetch_ends(&self.chunks);
    }

    /// The first index in memory, or the index of the next entry when there is none.
    #[inline]
    pub(in crate::engine) fn start(&self) -> Index {
        self.chunks.front().map_or(self.end, |chunk| chunk.start)
    }

    /// The position of the chunk that holds `index`, or of the first chunk after it.
    fn position(&self, index: Index) -> usize {
        partition_from_end(&self.chunks, |chunk| chunk.end <= index)
    }

    /// Appends `entries`, whose size is `bytes`.
    #[inline]
    pub(in crate::engine) fn push(&mut self, entries: Entries<C>, bytes: u64) {
        let chunk = SizedChunk::new(entries, bytes);
        assert_eq!(chunk.start, self.end, "entries must follow the tail");
        self.end = chunk.end;
        self.bytes += chunk.bytes;
        self.chunks.push_back(chunk);
    }

    /// Removes the entries at and after `from`.
    pub(in crate::engine) fn truncate(&mut self, from: Index) {
        while self.chunks.back().is_some_and(|chunk| from < chunk.end) {
            let Some(chunk) = self.chunks.pop_back() else { break };
            self.bytes -= chunk.bytes;
            let kept = chunk.slice(&(chunk.start..from));
            if !kept.is_empty() {
                self.end = chunk.start;
                let bytes = kept.size_bytes();
                self.push(kept, bytes);
            }
        }
        self.end = self.end.min(from);
    }

    /// Evicts the entries up to and including `upto`.
    pub(in crate::engine) fn evict_to(&mut self, upto: Index) {
        while let Some(chunk) = self.chunks.front_mut() {
            if upto < chunk.start {
                break;
            }
            self.bytes -= chunk.bytes;
            let kept = chunk.slice(&(upto + 1..chunk.end));
            if kept.is_empty() {
                self.chunks.pop_front();
                continue;
            }
            let bytes = kept.size_bytes();
            *chunk = SizedChunk::new(kept, bytes);
            self.bytes += chunk.bytes;
            break;
        }
    }

    /// Evicts whole chunks from the front until at most `bytes_max` remain, but no entry after `stable`.
    #[inline]
    pub(in crate::engine) fn shrink(&mut self, bytes_max: u64, stable: Index) {
        while bytes_max < self.bytes {
            let Some(chunk) = self.chunks.front() else { break };
            if stable + 1 < chunk.end {
                break;
            }
            self.bytes -= chunk.bytes;
            self.chunks.pop_front();
        }
    }

    pub(in crate::engine) fn shrink_to_fit(&mut self) {
        self.chunks.shrink_to_fit();
    }

    /// The entries starting at `from` that fit into `bytes_max`, but at least one. `None` if `from` is not in memory.
    pub(in crate::engine) fn from(&self, from: Index, bytes_max: u64) -> Option<Entries<C>> {
        if from == self.end {
            return Some(Entries::empty());
        }
        if from < self.start() || self.end < from {
            return None;
        }
        if let Some(last) = self.chunks.back()
            && last.start == from
            && last.bytes <= bytes_max
        {
            return Some(last.entries.clone());
        }
        let mut left = Some(bytes_max);
        let mut is_first = true;
        let parts = self.chunks.range(self.position(from)..).map_while(|chunk| {
            let bytes_max = left?;
            let is_needed = std::mem::take(&mut is_first);
            let part = chunk.slice(&(from..Index::MAX));
            let bytes = if from <= chunk.start { chunk.bytes } else { part.size_bytes() };
            left = bytes_max.checked_sub(bytes);
            if left.is_some() {
                return Some(part);
            }
            let start = part.limit_bytes(bytes_max);
            (is_needed || start.size_bytes() <= bytes_max).then_some(start)
        });
        Some(Entries::concat(parts))
    }

    /// The entries of `range` that are in memory.
    #[inline]
    pub(in crate::engine) fn range(&self, range: Range<Index>) -> Entries<C> {
        if let Some(last) = self.chunks.back()
            && last.start <= range.start
        {
            return last.slice(&range);
        }
        let position = if range.start <= self.start() { 0 } else { self.position(range.start) };
        if let Some(chunk) = self.chunks.get(position).filter(|chunk| range.end <= chunk.end) {
            return chunk.slice(&range);
        }
        let chunks = self.chunks.range(position..).take_while(|chunk| chunk.start < range.end);
        // Each slice increments a reference count, so the CPU would wait for one cache miss after another.
        chunks.clone().for_each(|chunk| chunk.entries.prefetch(Depth::One));
        Entries::concat(chunks.map(|chunk| chunk.slice(&range)))
    }
}

/// A running sum of entry sizes, sampled at the ends of batches, which gives the size of any index range.
///
/// If the sum is 5000 at the commit index and 8000 at the end of the log, 3000 bytes are uncommitted. Unapplied bytes,
/// a peer's lag and the entries retained before a snapshot are measured in the same way. So no counter needs correcting
/// after a leader change or a truncation.
///
/// The sum is exact at the ends of recent batches, and interpolated between marks. The error is less than one batch, or
/// for older entries less than an eighth of the bytes after them.
///
/// The engine sees the size of an entry only when it appends it. Recovered entries have the sizes that the driver
/// reports.
///
/// Invariant: there is at least one mark, marks ascend (strictly in `index`), and the last one is at the end of the
/// log.
#[derive(Clone, Debug)]
pub(in crate::engine) struct Sizes {
    marks: VecDeque<Mark>,
}

#[derive(Clone, Copy, Debug)]
struct Mark {
    index: Index,
    /// The bytes of all known entries up to `index`.
    total: u64,
}

impl Sizes {
    /// Starts with the entries up to `last` counting as zero bytes.
    pub(in crate::engine) fn new(last: Index) -> Self {
        Self { marks: VecDeque::from([Mark { index: last, total: 0 }]) }
    }

    #[inline(always)]
    pub(in crate::engine) fn prefetch(&self) {
        prefetch_ends(&self.marks);
    }

    /// Hashes the sums relative to `after`. Only differences matter, and only those after that index.
    pub(in crate::engine) fn fingerprint<C: TypeConfig>(&self, after: Index, to: &mut Fingerprint<'_, C>) {
        let Self { marks } = self;
        let base = self.total_at(after);
        for Mark { index, total } in marks.iter().filter(|mark| after < mark.index) {
            to.value((index, total - base));
        }
    }

    /// Records an append of `bytes` that ends at `last`. The sums at the indexes in `kept` do not change.
    #[inline]
    pub(in crate::engine) fn append(&mut self, last: Index, bytes: u64, kept: [Index; 2]) {
        self.marks.push_back(Mark { index: last, total: self.end().total.saturating_add(bytes) });
        if MARKS_MAX < self.marks.len() {
            self.thin_out(kept);
        }
    }

    /// Removes each mark whose neighbours are at most an eighth of the following bytes apart. Recent marks stay, and
    /// ten million equal batches leave about a hundred marks.
    fn thin_out(&mut self, kept: [Index; 2]) {
        let end = self.end().total;
        let mut remaining: VecDeque<Mark> = VecDeque::with_capacity(MARKS_MAX + 1);
        for (position, mark) in self.marks.iter().enumerate() {
            let is_needed = match (remaining.back(), self.marks.get(position + 1)) {
                (Some(before), Some(next)) => {
                    (end - next.total) / PRECISION < next.total - before.total
                        || kept
                            .iter()
                            .any(|index| self.marks[position - 1].index < *index && *index < next.index)
                }
                _ => true,
            };
            if is_needed {
                remaining.push_back(*mark);
            }
        }
        self.marks = remaining;
    }

    /// Removes the marks before `upto` except the first and the last of them. The sum at `kept` does not change.
    pub(in crate::engine) fn merge(&mut self, upto: Index, kept: Index) {
        let last = self.marks.partition_point(|mark| mark.index <= upto).saturating_sub(1);
        if 2 < last {
            let kept = Mark { index: kept, total: self.total_at(kept) };
            self.marks.drain(1..last);
            if self.marks[0].index < kept.index && kept.index < self.marks[1].index {
                self.marks.insert(1, kept);
            }
        }
    }

    #[inline]
    pub(in crate::engine) fn merge_if_many(&mut self, upto: Index, kept: Index) {
        if self.marks.get(MERGED_MARKS).is_some_and(|mark| mark.index <= upto) {
            self.merge(upto, kept);
        }
    }

    pub(in crate::engine) fn shrink_to_fit(&mut self) {
        self.marks.shrink_to_fit();
    }

    /// Forgets the entries after `last`.
    pub(in crate::engine) fn truncate_after(&mut self, last: Index) {
        if self.end().index <= last {
            return;
        }
        let end = Mark { index: last, total: self.total_at(last) };
        while self.marks.back().is_some_and(|mark| last <= mark.index) {
            self.marks.pop_back();
        }
        self.marks.push_back(end);
    }

    /// Forgets the entries up to `upto`, which may be beyond the end of the log.
    pub(in crate::engine) fn purge(&mut self, upto: Index) {
        let start = Mark { index: upto, total: self.total_at(upto) };
        while self.marks.front().is_some_and(|mark| mark.index <= upto) {
            self.marks.pop_front();
        }
        self.marks.push_front(start);
    }

    /// The size of all entries in the log.
    #[inline]
    pub(in crate::engine) fn all(&self) -> u64 {
        self.end().total - self.marks[0].total
    }

    /// An upper bound for the size of the entries after `index`, which needs no search.
    #[inline]
    pub(in crate::engine) fn at_most_after(&self, index: Index) -> u64 {
        let recent = self.marks[self.marks.len().saturating_sub(NEAR_MARKS)];
        if recent.index <= index { self.end().total - recent.total } else { self.all() }
    }

    /// The size of the entries in `after + 1..=upto`.
    pub(in crate::engine) fn between(&self, after: Index, upto: Index) -> u64 {
        self.total_at(upto).saturating_sub(self.total_at(after))
    }

    /// The lowest index for which `between(index, upto)` is at most `bytes`.
    pub(in crate::engine) fn start_of(&self, bytes: u64, upto: Index) -> Index {
        if self.all() <= bytes {
            return 0;
        }
        self.total_at(upto).checked_sub(bytes).map_or(0, |total| self.first_with(total).min(upto))
    }

    /// The highest index for which `between(after, index)` is at most `bytes`.
    #[inline]
    pub(in crate::engine) fn end_of(&self, after: Index, bytes: u64) -> Index {
        if self.at_most_after(after) <= bytes {
            return self.end().index;
        }
        self.first_with(self.total_at(after).saturating_add(bytes).saturating_add(1)) - 1
    }

    #[inline]
    fn end(&self) -> Mark {
        *self.marks.back().expect("there is always a mark")
    }

    /// The first index at which the sum reaches `total`, or the index after the end of the log.
    fn first_with(&self, total: u64) -> Index {
        let position = partition_from_end(&self.marks, |mark| mark.total < total);
        let Some(after) = self.marks.get(position) else { return self.end().index + 1 };
        let Some(before) = position.checked_sub(1).map(|before| self.marks[before]) else {
            return after.index;
        };
        let (entries, width) = (after.index - before.index, after.total - before.total);
        before.index
            + (u128::from(entries) * u128::from(total - before.total)).div_ceil(u128::from(width)) as Index
    }

    fn total_at(&self, index: Index) -> u64 {
        let position = partition_from_end(&self.marks, |mark| mark.index < index);
        let Some(after) = self.marks.get(position) else { return self.end().total };
        let before = match position.checked_sub(1) {
            Some(before) if index < after.index => self.marks[before],
            Some(_) | None => return after.total,
        };
        let (entries, width) = (after.index - before.index, after.total - before.total);
        before.total + (u128::from(width) * u128::from(index - before.index) / u128::from(entries)) as u64
    }
}

/// Like `partition_point`, but faster near the end, where most lookups are.
fn partition_from_end<T>(items: &VecDeque<T>, is_before: impl Fn(&T) -> bool) -> usize {
    let trailing = items.iter().rev().take(RECENT_ITEMS).take_while(|item| !is_before(item)).count();
    if trailing < RECENT_ITEMS { items.len() - trailing } else { items.partition_point(is_before) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::U64;
    use crate::types::{Entry, LogId, Payload};

    fn batch(range: Range<Index>) -> Entries<U64> {
        let entries = range.map(|index| Entry::new(LogId::new(1, index), Payload::Command(index)));
        entries.collect::<Vec<_>>().into()
    }

    fn push(tail: &mut Tail<U64>, entries: Entries<U64>) {
        let bytes = entries.size_bytes();
        tail.push(entries, bytes);
    }

    fn tail() -> Tail<U64> {
        let mut tail = Tail::new(5);
        for range in [5..8, 8..9, 9..14] {
            push(&mut tail, batch(range));
        }
        tail
    }

    const ENTRY: u64 = Entry::<U64>::OVERHEAD_BYTES + 8;

    #[test]
    fn range_spans_batches() {
        let tail = tail();
        for start in 3..16 {
            for end in start..16 {
                let expected = start.max(5)..end.min(14);
                let found = tail.range(start..end);
                if expected.is_empty() {
                    assert!(found.is_empty(), "{start}..{end}");
                } else {
                    assert_eq!(found.range(), expected, "{start}..{end}");
                }
            }
        }
    }

    #[test]
    fn from_respects_byte_limit_but_returns_one_entry() {
        let tail = tail();
        assert_eq!(tail.from(4, u64::MAX).map(|e| e.range()), None);
        assert_eq!(tail.from(15, u64::MAX).map(|e| e.range()), None);
        assert!(tail.from(14, u64::MAX).unwrap().is_empty());
        for start in 5..14 {
            for count in 0..10 {
                let end = (start + count.max(1)).min(14);
                assert_eq!(
                    tail.from(start, count * ENTRY).unwrap().range(),
                    start..end,
                    "from {start}, {count} entries"
                );
            }
        }
    }

    #[test]
    fn truncate_and_evict_update_byte_count() {
        for cut in 4..16 {
            let mut truncated = tail();
            truncated.truncate(cut);
            let left = cut.clamp(5, 14) - 5;
            assert_eq!(truncated.bytes(), left * ENTRY, "truncated at {cut}");
            push(&mut truncated, batch(cut.clamp(5, 14).min(cut)..20).slice(cut.min(14)..20));
            assert_eq!(truncated.range(0..20).range().end, 20);

            let mut evicted = tail();
            evicted.evict_to(cut);
            assert_eq!(evicted.bytes(), (13 - cut.clamp(4, 13)) * ENTRY, "evicted to {cut}");
        }
    }

    #[test]
    fn shrink_keeps_unstable_entries() {
        let mut tail = tail();
        tail.shrink(0, 7);
        assert_eq!(tail.range(0..20).range(), 8..14);
        tail.shrink(0, 8);
        assert_eq!(tail.range(0..20).range(), 9..14);
        tail.shrink(0, 12);
        assert_eq!(tail.range(0..20).range(), 9..14);
        tail.shrink(0, 13);
        assert_eq!(tail.bytes(), 0);
    }

    /// Entries of 1000 bytes, in batches of three.
    fn thousands(count: u64) -> Sizes {
        let mut sizes = Sizes::new(0);
        for batch in 0..count / 3 {
            sizes.append(3 * batch + 3, 3000, [0; 2]);
        }
        sizes
    }

    #[test]
    fn between_is_exact_for_uniform_entries() {
        let sizes = thousands(300);
        for (after, upto) in [(0, 300), (0, 1), (7, 9), (100, 250), (299, 300), (5, 5), (290, 400)] {
            assert_eq!(sizes.between(after, upto), (upto.min(300) - after) * 1000, "{after} to {upto}");
        }
    }

    #[test]
    fn upper_bound_holds_everywhere_and_ignores_the_length_of_the_log_near_its_end() {
        for last in [0, 3, 6, 3000] {
            let sizes = thousands(last);
            assert!((0..last + 2).all(|index| sizes.between(index, last) <= sizes.at_most_after(index)));
            assert!(sizes.at_most_after(last.saturating_sub(6)) <= 6000);
        }
    }

    #[test]
    fn start_of_is_tight() {
        let sizes = thousands(300);
        for bytes in [0, 1, 999, 1000, 1001, 50_000, 299_999, 300_000, 1 << 40] {
            for upto in [1, 17, 300] {
                let start = sizes.start_of(bytes, upto);
                assert!(sizes.between(start, upto) <= bytes, "{bytes} bytes up to {upto}: from {start}");
                let one_more = start.saturating_sub(1);
                assert!(start == 0 || bytes < sizes.between(one_more, upto), "{start} could be {one_more}");
            }
        }
    }

    #[test]
    fn end_of_is_tight() {
        let sizes = thousands(300);
        for bytes in [0, 1, 999, 1000, 1001, 50_000, 299_999, 300_000, 1 << 40] {
            for after in [0, 1, 17, 299, 300] {
                let end = sizes.end_of(after, bytes);
                assert!(after <= end && end <= 300, "{bytes} bytes after {after}: to {end}");
                assert!(sizes.between(after, end) <= bytes, "{bytes} bytes after {after}: to {end}");
                assert!(end == 300 || bytes < sizes.between(after, end + 1), "{end} could be one more");
            }
        }
    }

    /// Uncommitted entries are usually the last few of a large log, and must be counted exactly.
    #[test]
    fn recent_batches_are_exact_in_a_large_log() {
        let mut sizes = Sizes::new(0);
        for index in 1..=200_000 {
            sizes.append(index, if index % 5 == 0 { 1 << 20 } else { 50 }, [0; 2]);
            assert_eq!(sizes.between(index - 1, index), if index % 5 == 0 { 1 << 20 } else { 50 }, "{index}");
        }
        assert_eq!(sizes.between(199_995, 200_000), (1 << 20) + 4 * 50);
        assert_eq!(sizes.between(199_989, 200_000), 3 * (1 << 20) + 8 * 50);
    }

    #[test]
    fn memory_is_bounded_and_the_error_stays_small() {
        let mut sizes = Sizes::new(0);
        let mut totals = vec![0];
        for index in 1..=100_000 {
            let bytes = if index % 7 == 0 { 9000 } else { 40 };
            sizes.append(index, bytes, [0; 2]);
            totals.push(totals[totals.len() - 1] + bytes);
        }
        assert!(sizes.marks.len() <= MARKS_MAX, "{} marks", sizes.marks.len());
        let all = totals[100_000];
        for (after, upto) in [(0, 100_000), (1234, 99_999), (50_000, 50_100)] {
            let exact = totals[upto] - totals[after];
            let error = sizes.between(after as u64, upto as u64).abs_diff(exact);
            assert!(error <= all / 100, "{after} to {upto}: {error} bytes off of {exact}");
        }
    }

    /// Otherwise the entries that are queued for a slow state machine could come to exceed their limit.
    #[test]
    fn size_between_kept_indexes_survives_thinning() {
        let (mut sizes, kept) = (Sizes::new(0), [101, 133]);
        let mut append = |indexes: Range<Index>| {
            indexes.for_each(|index| sizes.append(index, if index % 20 == 0 { 9000 } else { 40 }, kept));
            sizes.between(kept[0], kept[1])
        };
        assert_eq!(append(1..200), append(200..20_000));
    }

    #[test]
    fn truncated_and_purged_entries_do_not_count() {
        for cut in [0, 1, 2, 100, 150, 299, 300, 301] {
            let mut sizes = thousands(300);
            sizes.truncate_after(cut);
            assert_eq!(sizes.between(0, 1000), cut.min(300) * 1000, "truncated after {cut}");
            sizes.append(cut.min(300) + 1, 500, [0; 2]);
            assert_eq!(sizes.between(0, 1000), cut.min(300) * 1000 + 500);

            let mut sizes = thousands(300);
            sizes.purge(cut);
            assert_eq!(sizes.between(0, 1000), (300 - cut.min(300)) * 1000, "purged to {cut}");
            sizes.append(cut.max(300) + 1, 500, [0; 2]);
            assert_eq!(sizes.between(0, 1000), (300 - cut.min(300)) * 1000 + 500);
        }
    }

    #[test]
    fn recovered_entries_count_as_zero() {
        let mut sizes = Sizes::new(50);
        assert_eq!(sizes.between(0, 50), 0);
        sizes.append(60, 10_000, [0; 2]);
        assert_eq!(sizes.between(10, 60), 10_000);
        assert_eq!(sizes.start_of(10_000, 60), 0);
        assert_eq!(sizes.start_of(5000, 60), 55);
        sizes.truncate_after(20);
        assert_eq!(sizes.between(0, 60), 0);
    }
}
