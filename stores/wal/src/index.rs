//! What is known of one group in memory: cursors, and where its entries are.

mod runs;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use openconsensus::{Index, LogId, Term};

use crate::frame::{Cursors, Hard};
use crate::index::runs::Runs;
use crate::records::Summary;

/// A run ends when it has become so long, so that the index stays small and a read does not begin far before its entry.
pub(crate) const RUN_BYTES: u64 = 64 << 10;

/// Where a frame stands, or several of one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    /// The number of the segment.
    pub(crate) segment: u64,
    /// Where the first frame begins.
    pub(crate) offset: u64,
    /// How much they take.
    pub(crate) bytes: u64,
}

/// Consecutive entries of one segment. Behind them in the segment may stand what a truncation has removed; it is never looked at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Run {
    /// The first entry.
    pub(crate) first: Index,
    /// The one behind the last entry.
    pub(crate) end: Index,
    pub(crate) place: Place,
}

impl Run {
    /// What of it has entries of `range`, if any. How much that takes is estimated from their number.
    fn part(&self, range: Range<Index>) -> Option<Self> {
        let (first, end) = (self.first.max(range.start), self.end.min(range.end));
        let bytes = |count: u64| (self.place.bytes * count / (self.end - self.first)).max(1);
        (first < end).then(|| Self { first, end, place: Place { bytes: bytes(end - first), ..self.place } })
    }
}

/// How much of each segment is needed: what the runs of all groups take there.
#[derive(Debug, Default)]
pub(crate) struct Needed {
    segments: BTreeMap<u64, u64>,
    bytes: u64,
}

impl Needed {
    /// The oldest segment of which something is needed.
    pub(crate) fn oldest(&self) -> Option<u64> {
        self.segments.first_key_value().map(|(segment, _)| *segment)
    }

    /// How much is needed in all.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    fn add(&mut self, place: Place) {
        *self.segments.entry(place.segment).or_default() += place.bytes;
        self.bytes += place.bytes;
    }

    fn remove(&mut self, place: Place) {
        let bytes = self.segments.get_mut(&place.segment).expect("it was added");
        *bytes -= place.bytes;
        if *bytes == 0 {
            self.segments.remove(&place.segment);
        }
        self.bytes -= place.bytes;
    }
}

/// What is durable of one group.
///
/// Invariant: `runs` are in the order of their entries, and share none. All entries that are needed are in them, but for those
/// that a log which is being read has not come to yet. `term_starts` has the first entry of each term, as far as it is known.
#[derive(Debug, Default)]
pub(crate) struct GroupState {
    cursors: Cursors,
    runs: Runs,
    term_starts: VecDeque<LogId>,
    memberships: VecDeque<Index>,
    /// The next entries begin a run: there are others where they would continue the last one.
    is_cut: bool,
    /// How often entries were truncated.
    truncations: u64,
}

impl GroupState {
    /// A group of which older segments hold entries that are not known.
    pub(crate) fn new(cursors: Cursors) -> Self {
        Self { cursors, ..Self::default() }
    }

    /// Whether nothing is stored.
    pub(crate) fn is_empty(&self) -> bool {
        self.cursors == Cursors::default()
    }

    pub(crate) fn cursors(&self) -> &Cursors {
        &self.cursors
    }

    pub(crate) fn truncations(&self) -> u64 {
        self.truncations
    }

    /// The entries that are there.
    pub(crate) fn live(&self) -> Range<Index> {
        self.cursors.purged.index + 1..self.cursors.last.index + 1
    }

    /// The first entries that should be there and are nowhere.
    pub(crate) fn missing(&self) -> Option<Range<Index>> {
        let live = self.live();
        let mut next = live.start;
        for run in self.runs.iter_from(0) {
            if next < run.first {
                return Some(next..run.first);
            }
            next = next.max(run.end);
        }
        (next < live.end).then_some(next..live.end)
    }

    /// The term of an entry that is there, or of the purged one. 0 where it is not known yet.
    pub(crate) fn term_at(&self, index: Index) -> Term {
        if index == self.cursors.purged.index {
            return self.cursors.purged.term;
        }
        if !self.runs.contains(index) {
            return 0;
        }
        let place = self.term_starts.partition_point(|start| start.index <= index);
        place.checked_sub(1).map_or(0, |place| self.term_starts[place].term)
    }

    pub(crate) fn set_hard(&mut self, hard: Hard) {
        self.cursors.hard = hard;
    }

    /// Why entries that begin with `first` cannot follow, if they cannot.
    pub(crate) fn check_append(last: LogId, first: LogId) -> Result<(), String> {
        if first.index != last.index + 1 || first.term < last.term {
            return Err(format!("entry {first} cannot be appended after entry {last}"));
        }
        Ok(())
    }

    /// Entries stand in a frame. They follow the last one.
    pub(crate) fn append(&mut self, place: Place, entries: &Summary, commit: Index, needed: &mut Needed) {
        let (first, end) = (entries.first.index, entries.last().index + 1);
        needed.add(place);
        let is_cut = std::mem::take(&mut self.is_cut);
        match self.runs.last_mut() {
            Some(Run { end: last_end, place: last, .. })
                if !is_cut
                    && *last_end == first
                    && last.segment == place.segment
                    && place.offset < last.offset + RUN_BYTES =>
            {
                *last_end = end;
                last.bytes += place.bytes;
            }
            _ => self.runs.push(Run { first, end, place }),
        }
        self.note(entries);
        self.cursors.last = entries.last();
        self.cursors.hint = self.cursors.hint.max(commit);
    }

    /// Why entries that are there cannot have been written once more, if they cannot.
    pub(crate) fn check_moved(&self, entries: &Summary) -> Result<(), String> {
        let (first, last) = (entries.first, entries.last());
        let live = self.live();
        let is_known = [first, last].iter().all(|id| [0, id.term].contains(&self.term_at(id.index)));
        if !live.contains(&first.index) || !live.contains(&last.index) || !is_known {
            let (purged, end) = (self.cursors.purged, self.cursors.last);
            return Err(format!("entries {first} to {last} were moved in a log from {purged} to {end}"));
        }
        Ok(())
    }

    /// Entries that are there already are to be read in another frame.
    pub(crate) fn relocate(&mut self, place: Place, entries: &Summary, needed: &mut Needed) {
        let (first, end) = (entries.first.index, entries.last().index + 1);
        self.runs.replace(first..end, Some(place), needed);
        self.note(entries);
        let last = self.cursors.last;
        if last.term == 0 {
            self.cursors.last.term = self.term_at(last.index);
        }
    }

    /// Remembers the terms and the memberships of entries. Terms never fall from one entry to the next, so all entries between
    /// two of the same term are of that term.
    fn note(&mut self, entries: &Summary) {
        for start in std::iter::once(&entries.first).chain(&entries.term_changes) {
            let place = self.term_starts.partition_point(|known| known.index < start.index);
            if place.checked_sub(1).is_some_and(|before| self.term_starts[before].term == start.term) {
                continue;
            }
            match self.term_starts.get_mut(place) {
                Some(next) if next.term == start.term => next.index = start.index,
                _ => self.term_starts.insert(place, *start),
            }
        }
        for index in &entries.memberships {
            if let Err(place) = self.memberships.binary_search(index) {
                self.memberships.insert(place, *index);
            }
        }
    }

    /// Removes the entries at and after `from`, which is above the purged one and not behind the end.
    pub(crate) fn truncate(&mut self, from: Index, needed: &mut Needed) {
        let last = LogId::new(self.term_at(from - 1), from - 1);
        self.runs.replace(from..Index::MAX, None, needed);
        while self.term_starts.back().is_some_and(|start| from <= start.index) {
            self.term_starts.pop_back();
        }
        while self.memberships.back().is_some_and(|index| from <= *index) {
            self.memberships.pop_back();
        }
        self.cursors.last = last;
        self.is_cut = true;
        self.truncations += 1;
    }

    /// Removes the entries up to `upto`, which is behind the purged one.
    pub(crate) fn purge(&mut self, upto: LogId, needed: &mut Needed) {
        self.cursors.purged = upto;
        if self.cursors.last.index <= upto.index {
            self.cursors.last = upto;
            self.runs.replace(0..Index::MAX, None, needed);
            self.term_starts.clear();
            self.memberships.clear();
            return;
        }
        let next = upto.index + 1;
        self.runs.replace(0..next, None, needed);
        while self.term_starts.get(1).is_some_and(|start| start.index <= next) {
            self.term_starts.pop_front();
        }
        while self.memberships.front().is_some_and(|index| *index < next) {
            self.memberships.pop_front();
        }
    }

    /// Removes everything.
    pub(crate) fn clear(&mut self, needed: &mut Needed) {
        self.runs.replace(0..Index::MAX, None, needed);
        *self = Self { truncations: self.truncations + 1, ..Self::default() };
    }

    /// The memberships among the entries in `range`.
    pub(crate) fn memberships(&self, range: &Range<Index>) -> Vec<Index> {
        let from = self.memberships.partition_point(|index| *index < range.start);
        let in_range = self.memberships.range(from..).take_while(|index| **index < range.end);
        in_range.copied().collect()
    }

    /// The runs in which the entries from `index` on are; at most `count_max`.
    pub(crate) fn runs_from(&self, index: Index, count_max: usize) -> Vec<Run> {
        self.runs.iter_from(index).take(count_max).collect()
    }

    /// The first run of entries from `index` on that is in this segment.
    pub(crate) fn run_in(&self, segment: u64, index: Index) -> Option<Run> {
        self.runs.first_in(segment, index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(term: Term, range: Range<Index>) -> Summary {
        let count = (range.end - range.start) as u32;
        Summary {
            count,
            first: LogId::new(term, range.start),
            term_changes: vec![],
            last_term: term,
            memberships: vec![],
        }
    }

    fn place(segment: u64, offset: u64) -> Place {
        Place { segment, offset, bytes: 100 }
    }

    /// A group, and what is needed of the log for it.
    #[derive(Default)]
    struct Known {
        state: GroupState,
        needed: Needed,
    }

    impl Known {
        fn append(&mut self, segment: u64, offset: u64, entries: &Summary) {
            self.state.append(place(segment, offset), entries, 0, &mut self.needed);
        }

        fn relocate(&mut self, segment: u64, offset: u64, entries: &Summary) {
            self.state.check_moved(entries).unwrap();
            self.state.relocate(place(segment, offset), entries, &mut self.needed);
        }

        fn truncate(&mut self, from: Index) {
            self.state.truncate(from, &mut self.needed);
        }

        fn purge(&mut self, term: Term, index: Index) {
            self.state.purge(LogId::new(term, index), &mut self.needed);
        }

        /// The runs from an entry on: first entry, segment, offset, and the entry behind the last.
        fn runs(&self, index: Index) -> Vec<(Index, u64, u64, Index)> {
            let runs = self.state.runs_from(index, 9).into_iter();
            runs.map(|run| (run.first, run.place.segment, run.place.offset, run.end)).collect()
        }

        fn terms<const N: usize>(&self, indexes: [Index; N]) -> [Term; N] {
            indexes.map(|index| self.state.term_at(index))
        }
    }

    #[test]
    fn entries_of_one_segment_become_runs_of_a_bounded_length() {
        let mut known = Known::default();
        known.append(1, 4096, &entries(1, 1..4));
        known.state.append(place(1, 5000), &entries(1, 4..6), 2, &mut known.needed);
        known.append(1, 4096 + RUN_BYTES - 8, &entries(2, 6..8));
        known.append(1, 4096 + RUN_BYTES, &entries(2, 8..9));
        known.append(2, 4096, &entries(2, 9..11));
        let all = [(1, 1, 4096, 8), (8, 1, 4096 + RUN_BYTES, 9), (9, 2, 4096, 11)];
        assert_eq!(known.runs(1), all);
        assert_eq!(known.runs(7), all);
        assert_eq!(known.runs(8), all[1..]);
        assert_eq!(known.runs(10), all[2..]);
        assert_eq!(known.state.runs_from(1, 2).len(), 2);
        assert_eq!(known.state.cursors().last, LogId::new(2, 10));
        assert_eq!(known.state.cursors().hint, 2);
        assert_eq!(known.terms([1, 5, 6, 10]), [1, 1, 2, 2]);
        assert_eq!((known.needed.oldest(), known.needed.bytes()), (Some(1), 500));
    }

    #[test]
    fn what_follows_a_truncation_begins_a_run() {
        let mut known = Known::default();
        known.append(1, 4096, &entries(1, 1..9));
        known.truncate(5);
        assert_eq!((known.state.cursors().last, known.runs(1)), (LogId::new(1, 4), vec![(1, 1, 4096, 5)]));
        known.append(1, 4200, &entries(3, 5..7));
        assert_eq!(known.runs(2), [(1, 1, 4096, 5), (5, 1, 4200, 7)]);
        assert_eq!(known.terms([4, 5]), [1, 3]);
        known.truncate(1);
        assert_eq!((known.state.cursors().last, known.runs(1)), (LogId::ZERO, vec![]));
        assert_eq!((known.state.truncations(), known.needed.oldest(), known.needed.bytes()), (2, None, 0));
    }

    #[test]
    fn a_purge_forgets_what_no_entry_needs() {
        let mut known = Known::default();
        known.append(1, 4096, &entries(1, 1..5));
        known.append(2, 4096, &Summary { memberships: vec![5, 6], ..entries(2, 5..7) });
        known.append(3, 4096, &entries(3, 7..9));
        assert_eq!(known.state.memberships(&(5..6)), [5]);
        for (upto, oldest) in [(1, 1), (3, 1), (4, 2), (5, 2), (6, 3)] {
            known.purge(known.state.term_at(upto), upto);
            assert_eq!(known.needed.oldest(), Some(oldest), "{upto}");
            assert_eq!(known.terms([7, 8]), [3, 3]);
            assert_eq!((known.state.live(), known.state.missing()), (upto + 1..9, None));
        }
        assert_eq!(known.state.memberships(&(1..9)), []);
        known.purge(4, 20);
        assert_eq!((known.state.cursors().last, known.needed.oldest()), (LogId::new(4, 20), None));
        known.append(3, 5000, &entries(4, 21..22));
        assert_eq!(known.runs(21), [(21, 3, 5000, 22)]);
    }

    #[test]
    fn entries_that_were_moved_are_read_elsewhere_and_their_old_segment_is_not_needed() {
        let mut known = Known::default();
        known.append(1, 4096, &entries(1, 1..9));
        known.append(2, 4096, &entries(2, 9..12));
        known.purge(1, 2);
        known.relocate(3, 4096, &entries(1, 3..6));
        assert_eq!(known.runs(3), [(3, 3, 4096, 6), (6, 1, 4096, 9), (9, 2, 4096, 12)]);
        assert_eq!(known.needed.oldest(), Some(1));
        known.relocate(3, 5000, &entries(1, 6..9));
        assert_eq!(known.runs(3), [(3, 3, 4096, 6), (6, 3, 5000, 9), (9, 2, 4096, 12)]);
        assert_eq!((known.needed.oldest(), known.needed.bytes()), (Some(2), 300));
        assert_eq!(known.terms([3, 8, 9, 11]), [1, 1, 2, 2]);
        assert!(known.state.check_moved(&entries(1, 2..4)).is_err(), "entry 2 is purged");
        assert!(known.state.check_moved(&entries(2, 11..13)).is_err(), "there is no entry 12");
        assert!(known.state.check_moved(&entries(2, 3..5)).is_err(), "they are of another term");
    }

    /// A log that is read from the first segment that is left: the entries of older ones come later, in any order.
    #[test]
    fn entries_that_are_found_late_fill_the_gap() {
        let cursors = Cursors { last: LogId::new(3, 30), ..Cursors::default() };
        let mut known = Known { state: GroupState::new(cursors), ..Known::default() };
        known.relocate(5, 4096, &entries(1, 1..11));
        known.append(5, 5000, &entries(3, 31..33));
        assert_eq!(known.runs(1), [(1, 5, 4096, 11), (31, 5, 5000, 33)]);
        assert_eq!((known.terms([30, 31]), known.state.missing()), ([0, 3], Some(11..31)));
        assert_eq!((known.terms([10, 11]), known.state.missing()), ([1, 0], Some(11..31)));
        // Its last entry is known by its index alone.
        known.truncate(21);
        assert_eq!(known.state.cursors().last, LogId::new(0, 20));
        let rest = Summary { term_changes: vec![LogId::new(2, 15)], last_term: 2, ..entries(1, 11..21) };
        known.relocate(6, 4096, &rest);
        assert_eq!(known.state.cursors().last, LogId::new(2, 20));
        assert_eq!((known.terms([1, 14, 15, 20]), known.state.missing()), ([1, 1, 2, 2], None));
    }

    #[test]
    fn a_group_that_is_removed_needs_nothing() {
        let mut known = Known::default();
        known.append(1, 4096, &entries(1, 1..9));
        known.state.clear(&mut known.needed);
        assert!(known.state.is_empty());
        assert_eq!((known.needed.oldest(), known.needed.bytes(), known.state.truncations()), (None, 0, 1));
    }
}
