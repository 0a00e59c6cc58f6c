//! The size in bytes of any range of the log.

use std::collections::VecDeque;

use crate::engine::Fingerprint;
use crate::types::prefetch::prefetch_ends;
use crate::types::{Index, TypeConfig};

use super::tail::partition_from_end;

/// This many marks enclose the last two batches. With a lone writer, no others are unapplied.
const NEAR_MARKS: usize = 3;
/// The number of marks above which older ones are thinned out.
const MARKS_MAX: usize = 512;
/// Two marks may be apart by this fraction (1/8) of the bytes after them. So `MARKS_MAX` suffices for any
/// log.
const PRECISION: u64 = 8;
/// A node on a host merges its old marks when it has this many.
const MERGED_MARKS: usize = 24;

/// A running sum of entry sizes, sampled at the ends of batches, which gives the size of any index range.
///
/// If the sum is 5000 at the commit index and 8000 at the end of the log, 3000 bytes are uncommitted.
/// Unapplied bytes, a peer's lag and the entries retained before a snapshot are measured in the same way. So
/// no counter needs correcting after a leader change or a truncation.
///
/// The sum is exact at the ends of recent batches, and interpolated between marks. The error is less than one
/// batch, or for older entries less than an eighth of the bytes after them.
///
/// The engine sees the size of an entry only when it appends it. Recovered entries have the sizes that the
/// driver reports.
///
/// Invariant: there is at least one mark, marks ascend (strictly in `index`), and the last one is at the end
/// of the log.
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
    pub(super) fn new(last: Index) -> Self {
        Self { marks: VecDeque::from([Mark { index: last, total: 0 }]) }
    }

    #[inline(always)]
    pub(super) fn prefetch(&self) {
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
    pub(super) fn append(&mut self, last: Index, bytes: u64, kept: [Index; 2]) {
        self.marks.push_back(Mark { index: last, total: self.end().total.saturating_add(bytes) });
        if MARKS_MAX < self.marks.len() {
            self.thin_out(kept);
        }
    }

    /// Removes each mark whose neighbours are at most an eighth of the following bytes apart. Recent marks
    /// stay, and ten million equal batches leave about a hundred marks.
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

    /// Removes the marks before `upto` except the first and the last of them. The sum at `kept` does not
    /// change.
    pub(super) fn merge(&mut self, upto: Index, kept: Index) {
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
    pub(super) fn merge_if_many(&mut self, upto: Index, kept: Index) {
        if self.marks.get(MERGED_MARKS).is_some_and(|mark| mark.index <= upto) {
            self.merge(upto, kept);
        }
    }

    pub(super) fn shrink_to_fit(&mut self) {
        self.marks.shrink_to_fit();
    }

    /// Forgets the entries after `last`.
    pub(super) fn truncate_after(&mut self, last: Index) {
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
    pub(super) fn purge(&mut self, upto: Index) {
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

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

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
