//! The cache of recent entries.

use std::collections::VecDeque;
use std::ops::Range;

use crate::engine::fingerprint;
use crate::entries::Entries;
use crate::types::prefetch::{Depth, prefetch_ends};
use crate::types::{Index, TypeConfig};

/// How many items at the end are scanned before falling back to binary search.
const RECENT_ITEMS: usize = 8;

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
    pub(in crate::engine::protocol) fn push(&mut self, entries: Entries<C>, bytes: u64) {
        let chunk = SizedChunk::new(entries, bytes);
        assert_eq!(chunk.start, self.end, "entries must follow the tail");
        self.end = chunk.end;
        self.bytes += chunk.bytes;
        self.chunks.push_back(chunk);
    }

    /// Removes the entries at and after `from`.
    pub(in crate::engine::protocol) fn truncate(&mut self, from: Index) {
        while let Some(chunk) = self.chunks.pop_back_if(|chunk| from < chunk.end) {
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
    pub(in crate::engine::protocol) fn evict_to(&mut self, upto: Index) {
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
    pub(in crate::engine::protocol) fn shrink(&mut self, bytes_max: u64, stable: Index) {
        while bytes_max < self.bytes {
            let Some(chunk) = self.chunks.front() else { break };
            if stable + 1 < chunk.end {
                break;
            }
            self.bytes -= chunk.bytes;
            self.chunks.pop_front();
        }
    }

    pub(in crate::engine::protocol) fn shrink_to_fit(&mut self) {
        self.chunks.shrink_to_fit();
    }

    /// The entries starting at `from` that fit into `bytes_max`, but at least one. `None` if `from` is not in
    /// memory.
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

/// Like `partition_point`, but faster near the end, where most lookups are.
pub(in crate::engine) fn partition_from_end<T>(items: &VecDeque<T>, is_before: impl Fn(&T) -> bool) -> usize {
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
}
