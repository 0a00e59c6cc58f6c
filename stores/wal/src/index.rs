//! The in-memory index of one group: its metadata, and a sparse map from log indexes to file locations.

mod runs;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use openconsensus::{Index, LogId, Term};

use crate::frame::{GroupMeta, RawHardState};
use crate::index::runs::Runs;
use crate::records::Summary;

/// The span after which an append starts a new run. It trades the size of the index against the distance that
/// a read must scan.
pub(crate) const RUN_BYTES: u64 = 64 << 10;

/// The location of one or more frames of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Location {
    /// The segment number.
    pub(crate) segment: u64,
    /// The offset of the first frame.
    pub(crate) offset: u64,
    /// The total size of the frames, not counting frames of other groups between them.
    pub(crate) bytes: u64,
}

/// Consecutive entries in one segment, found by scanning from `location`. Truncated entries may follow them
/// in the file; reads stop at `end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Run {
    /// The index of the first entry.
    pub(crate) first: Index,
    /// One past the index of the last entry.
    pub(crate) end: Index,
    pub(crate) location: Location,
}

impl Run {
    /// The part of this run within `range`, if any. It keeps the offset, and its size is estimated from the
    /// entry count.
    fn part(&self, range: Range<Index>) -> Option<Self> {
        let (first, end) = (self.first.max(range.start), self.end.min(range.end));
        let bytes = |count: u64| (self.location.bytes * count / (self.end - self.first)).max(1);
        (first < end).then(|| Self {
            first,
            end,
            location: Location { bytes: bytes(end - first), ..self.location },
        })
    }
}

/// The live bytes in each segment, summed over the runs of all groups.
#[derive(Debug, Default)]
pub(crate) struct LiveBytes {
    segments: BTreeMap<u64, u64>,
    bytes: u64,
}

impl LiveBytes {
    /// The oldest segment that has a live entry.
    pub(crate) fn oldest(&self) -> Option<u64> {
        self.segments.first_key_value().map(|(segment, _)| *segment)
    }

    /// The live bytes in all segments.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    fn add(&mut self, location: Location) {
        *self.segments.entry(location.segment).or_default() += location.bytes;
        self.bytes += location.bytes;
    }

    fn remove(&mut self, location: Location) {
        let bytes = self.segments.get_mut(&location.segment).expect("every run is counted in its segment");
        *bytes -= location.bytes;
        if *bytes == 0 {
            self.segments.remove(&location.segment);
        }
        self.bytes -= location.bytes;
    }
}

/// The durable state of one group.
///
/// Invariant: `runs` are sorted by index and disjoint. They cover every live entry, except during recovery,
/// when relocated entries may not have been replayed yet. `term_starts` holds the first known entry of each
/// term.
#[derive(Debug, Default)]
pub(crate) struct GroupState {
    meta: GroupMeta,
    runs: Runs,
    term_starts: VecDeque<LogId>,
    memberships: VecDeque<Index>,
    /// Set by a truncation. The next append must start a new run, because a scan of the last run would find
    /// the truncated entries first.
    needs_new_run: bool,
    /// Counts truncations, so that a read in several steps can detect one.
    truncations: u64,
}

impl GroupState {
    /// A group with known metadata, whose entries have not been located yet.
    pub(crate) fn new(meta: GroupMeta) -> Self {
        Self { meta, ..Self::default() }
    }

    /// Whether the group has no stored data.
    pub(crate) fn is_empty(&self) -> bool {
        self.meta == GroupMeta::default()
    }

    pub(crate) fn meta(&self) -> &GroupMeta {
        &self.meta
    }

    pub(crate) fn truncations(&self) -> u64 {
        self.truncations
    }

    /// The indexes of the entries that are neither purged nor truncated.
    pub(crate) fn live(&self) -> Range<Index> {
        self.meta.purged.index + 1..self.meta.last.index + 1
    }

    /// The first range of live entries that no run covers.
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

    /// The term of a live entry or of the last purged one. Returns 0 if recovery has not located the entry
    /// yet.
    pub(crate) fn term_at(&self, index: Index) -> Term {
        if index == self.meta.purged.index {
            return self.meta.purged.term;
        }
        if !self.runs.contains(index) {
            return 0;
        }
        let at = self.term_starts.partition_point(|start| start.index <= index);
        at.checked_sub(1).map_or(0, |at| self.term_starts[at].term)
    }

    pub(crate) fn set_hard_state(&mut self, hard_state: RawHardState) {
        self.meta.hard_state = hard_state;
    }

    /// Checks that the entry `first` may follow the entry `last`.
    pub(crate) fn check_append(last: LogId, first: LogId) -> Result<(), String> {
        if first.index != last.index + 1 || first.term < last.term {
            return Err(format!("entry {first} cannot be appended after entry {last}"));
        }
        Ok(())
    }

    /// Indexes a frame of entries that follow the last entry.
    pub(crate) fn append(
        &mut self,
        location: Location,
        entries: &Summary,
        commit: Index,
        live_bytes: &mut LiveBytes,
    ) {
        let (first, end) = (entries.first.index, entries.last().index + 1);
        live_bytes.add(location);
        let needs_new_run = std::mem::take(&mut self.needs_new_run);
        match self.runs.last_mut() {
            Some(Run { end: last_end, location: last, .. })
                if !needs_new_run
                    && *last_end == first
                    && last.segment == location.segment
                    && location.offset < last.offset + RUN_BYTES =>
            {
                *last_end = end;
                last.bytes += location.bytes;
            }
            _ => self.runs.push(Run { first, end, location }),
        }
        self.record_summary(entries);
        self.meta.last = entries.last();
        self.meta.commit_hint = self.meta.commit_hint.max(commit);
    }

    /// Checks that relocated entries are live, and match the terms that are already known.
    pub(crate) fn check_relocated(&self, entries: &Summary) -> Result<(), String> {
        let (first, last) = (entries.first, entries.last());
        let live = self.live();
        let terms_match = [first, last].iter().all(|id| [0, id.term].contains(&self.term_at(id.index)));
        if !live.contains(&first.index) || !live.contains(&last.index) || !terms_match {
            let (purged, end) = (self.meta.purged, self.meta.last);
            return Err(format!(
                "relocated entries {first} to {last} do not match the log from {purged} to {end}"
            ));
        }
        Ok(())
    }

    /// Points live entries at their relocated copies.
    pub(crate) fn relocate(&mut self, location: Location, entries: &Summary, live_bytes: &mut LiveBytes) {
        let (first, end) = (entries.first.index, entries.last().index + 1);
        self.runs.replace(first..end, Some(location), live_bytes);
        self.record_summary(entries);
        let last = self.meta.last;
        if last.term == 0 {
            self.meta.last.term = self.term_at(last.index);
        }
    }

    /// Records term boundaries and membership indexes. Terms never decrease, so all entries between two of
    /// the same term have that term.
    fn record_summary(&mut self, entries: &Summary) {
        for start in std::iter::once(&entries.first).chain(&entries.term_changes) {
            let at = self.term_starts.partition_point(|known| known.index < start.index);
            if at.checked_sub(1).is_some_and(|before| self.term_starts[before].term == start.term) {
                continue;
            }
            match self.term_starts.get_mut(at) {
                Some(next) if next.term == start.term => next.index = start.index,
                _ => self.term_starts.insert(at, *start),
            }
        }
        for index in &entries.memberships {
            if let Err(at) = self.memberships.binary_search(index) {
                self.memberships.insert(at, *index);
            }
        }
    }

    /// Removes the entries from `from` on, which must be the index of a live entry.
    pub(crate) fn truncate(&mut self, from: Index, live_bytes: &mut LiveBytes) {
        let last = LogId::new(self.term_at(from - 1), from - 1);
        self.runs.replace(from..Index::MAX, None, live_bytes);
        while self.term_starts.back().is_some_and(|start| from <= start.index) {
            self.term_starts.pop_back();
        }
        while self.memberships.back().is_some_and(|index| from <= *index) {
            self.memberships.pop_back();
        }
        self.meta.last = last;
        self.needs_new_run = true;
        self.truncations += 1;
    }

    /// Removes the entries up to and including `upto`, which must be after the last purged entry.
    pub(crate) fn purge(&mut self, upto: LogId, live_bytes: &mut LiveBytes) {
        self.meta.purged = upto;
        if self.meta.last.index <= upto.index {
            self.meta.last = upto;
            self.runs.replace(0..Index::MAX, None, live_bytes);
            self.term_starts.clear();
            self.memberships.clear();
            return;
        }
        let next = upto.index + 1;
        self.runs.replace(0..next, None, live_bytes);
        while self.term_starts.get(1).is_some_and(|start| start.index <= next) {
            self.term_starts.pop_front();
        }
        while self.memberships.front().is_some_and(|index| *index < next) {
            self.memberships.pop_front();
        }
    }

    /// Deletes all entries and metadata.
    pub(crate) fn clear(&mut self, live_bytes: &mut LiveBytes) {
        self.runs.replace(0..Index::MAX, None, live_bytes);
        *self = Self { truncations: self.truncations + 1, ..Self::default() };
    }

    /// The indexes of the membership entries in `range`.
    pub(crate) fn memberships(&self, range: &Range<Index>) -> Vec<Index> {
        let from = self.memberships.partition_point(|index| *index < range.start);
        let in_range = self.memberships.range(from..).take_while(|index| **index < range.end);
        in_range.copied().collect()
    }

    /// Up to `count_max` runs that hold entries at or after `index`.
    pub(crate) fn runs_from(&self, index: Index, count_max: usize) -> Vec<Run> {
        self.runs.iter_from(index).take(count_max).collect()
    }

    /// The first run in `segment` that holds entries at or after `index`.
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

    fn location(segment: u64, offset: u64) -> Location {
        Location { segment, offset, bytes: 100 }
    }

    #[derive(Default)]
    struct Fixture {
        state: GroupState,
        live_bytes: LiveBytes,
    }

    impl Fixture {
        fn append(&mut self, segment: u64, offset: u64, entries: &Summary) {
            self.state.append(location(segment, offset), entries, 0, &mut self.live_bytes);
        }

        fn relocate(&mut self, segment: u64, offset: u64, entries: &Summary) {
            self.state.check_relocated(entries).unwrap();
            self.state.relocate(location(segment, offset), entries, &mut self.live_bytes);
        }

        fn truncate(&mut self, from: Index) {
            self.state.truncate(from, &mut self.live_bytes);
        }

        fn purge(&mut self, term: Term, index: Index) {
            self.state.purge(LogId::new(term, index), &mut self.live_bytes);
        }

        /// The runs from `index` on, as `(first, segment, offset, end)`.
        fn runs(&self, index: Index) -> Vec<(Index, u64, u64, Index)> {
            let runs = self.state.runs_from(index, 9).into_iter();
            runs.map(|run| (run.first, run.location.segment, run.location.offset, run.end)).collect()
        }

        fn terms<const N: usize>(&self, indexes: [Index; N]) -> [Term; N] {
            indexes.map(|index| self.state.term_at(index))
        }
    }

    #[test]
    fn appends_merge_into_bounded_runs() {
        let mut fixture = Fixture::default();
        fixture.append(1, 4096, &entries(1, 1..4));
        fixture.state.append(location(1, 5000), &entries(1, 4..6), 2, &mut fixture.live_bytes);
        fixture.append(1, 4096 + RUN_BYTES - 8, &entries(2, 6..8));
        fixture.append(1, 4096 + RUN_BYTES, &entries(2, 8..9));
        fixture.append(2, 4096, &entries(2, 9..11));
        let all = [(1, 1, 4096, 8), (8, 1, 4096 + RUN_BYTES, 9), (9, 2, 4096, 11)];
        assert_eq!(fixture.runs(1), all);
        assert_eq!(fixture.runs(7), all);
        assert_eq!(fixture.runs(8), all[1..]);
        assert_eq!(fixture.runs(10), all[2..]);
        assert_eq!(fixture.state.runs_from(1, 2).len(), 2);
        assert_eq!(fixture.state.meta().last, LogId::new(2, 10));
        assert_eq!(fixture.state.meta().commit_hint, 2);
        assert_eq!(fixture.terms([1, 5, 6, 10]), [1, 1, 2, 2]);
        assert_eq!((fixture.live_bytes.oldest(), fixture.live_bytes.bytes()), (Some(1), 500));
    }

    #[test]
    fn append_after_truncation_starts_a_run() {
        let mut fixture = Fixture::default();
        fixture.append(1, 4096, &entries(1, 1..9));
        fixture.truncate(5);
        assert_eq!((fixture.state.meta().last, fixture.runs(1)), (LogId::new(1, 4), vec![(1, 1, 4096, 5)]));
        fixture.append(1, 4200, &entries(3, 5..7));
        assert_eq!(fixture.runs(2), [(1, 1, 4096, 5), (5, 1, 4200, 7)]);
        assert_eq!(fixture.terms([4, 5]), [1, 3]);
        fixture.truncate(1);
        assert_eq!((fixture.state.meta().last, fixture.runs(1)), (LogId::ZERO, vec![]));
        assert_eq!(
            (fixture.state.truncations(), fixture.live_bytes.oldest(), fixture.live_bytes.bytes()),
            (2, None, 0)
        );
    }

    #[test]
    fn purge_releases_dead_segments() {
        let mut fixture = Fixture::default();
        fixture.append(1, 4096, &entries(1, 1..5));
        fixture.append(2, 4096, &Summary { memberships: vec![5, 6], ..entries(2, 5..7) });
        fixture.append(3, 4096, &entries(3, 7..9));
        assert_eq!(fixture.state.memberships(&(5..6)), [5]);
        for (upto, oldest) in [(1, 1), (3, 1), (4, 2), (5, 2), (6, 3)] {
            fixture.purge(fixture.state.term_at(upto), upto);
            assert_eq!(fixture.live_bytes.oldest(), Some(oldest), "{upto}");
            assert_eq!(fixture.terms([7, 8]), [3, 3]);
            assert_eq!((fixture.state.live(), fixture.state.missing()), (upto + 1..9, None));
        }
        assert_eq!(fixture.state.memberships(&(1..9)), []);
        fixture.purge(4, 20);
        assert_eq!((fixture.state.meta().last, fixture.live_bytes.oldest()), (LogId::new(4, 20), None));
        fixture.append(3, 5000, &entries(4, 21..22));
        assert_eq!(fixture.runs(21), [(21, 3, 5000, 22)]);
    }

    #[test]
    fn relocation_releases_the_old_segment() {
        let mut fixture = Fixture::default();
        fixture.append(1, 4096, &entries(1, 1..9));
        fixture.append(2, 4096, &entries(2, 9..12));
        fixture.purge(1, 2);
        fixture.relocate(3, 4096, &entries(1, 3..6));
        assert_eq!(fixture.runs(3), [(3, 3, 4096, 6), (6, 1, 4096, 9), (9, 2, 4096, 12)]);
        assert_eq!(fixture.live_bytes.oldest(), Some(1));
        fixture.relocate(3, 5000, &entries(1, 6..9));
        assert_eq!(fixture.runs(3), [(3, 3, 4096, 6), (6, 3, 5000, 9), (9, 2, 4096, 12)]);
        assert_eq!((fixture.live_bytes.oldest(), fixture.live_bytes.bytes()), (Some(2), 300));
        assert_eq!(fixture.terms([3, 8, 9, 11]), [1, 1, 2, 2]);
        assert!(fixture.state.check_relocated(&entries(1, 2..4)).is_err(), "entry 2 is purged");
        assert!(fixture.state.check_relocated(&entries(2, 11..13)).is_err(), "there is no entry 12");
        assert!(fixture.state.check_relocated(&entries(2, 3..5)).is_err(), "the term differs");
    }

    /// Recovery starts at the oldest remaining segment. Entries of removed segments appear later as relocated
    /// copies, in any order.
    #[test]
    fn relocated_entries_fill_gaps_during_recovery() {
        let meta = GroupMeta { last: LogId::new(3, 30), ..GroupMeta::default() };
        let mut fixture = Fixture { state: GroupState::new(meta), ..Fixture::default() };
        fixture.relocate(5, 4096, &entries(1, 1..11));
        fixture.append(5, 5000, &entries(3, 31..33));
        assert_eq!(fixture.runs(1), [(1, 5, 4096, 11), (31, 5, 5000, 33)]);
        assert_eq!((fixture.terms([30, 31]), fixture.state.missing()), ([0, 3], Some(11..31)));
        assert_eq!((fixture.terms([10, 11]), fixture.state.missing()), ([1, 0], Some(11..31)));
        // The new last entry has not been located, so its term is unknown.
        fixture.truncate(21);
        assert_eq!(fixture.state.meta().last, LogId::new(0, 20));
        let remaining = Summary { term_changes: vec![LogId::new(2, 15)], last_term: 2, ..entries(1, 11..21) };
        fixture.relocate(6, 4096, &remaining);
        assert_eq!(fixture.state.meta().last, LogId::new(2, 20));
        assert_eq!((fixture.terms([1, 14, 15, 20]), fixture.state.missing()), ([1, 1, 2, 2], None));
    }

    #[test]
    fn removed_group_has_no_live_bytes() {
        let mut fixture = Fixture::default();
        fixture.append(1, 4096, &entries(1, 1..9));
        fixture.state.clear(&mut fixture.live_bytes);
        assert!(fixture.state.is_empty());
        assert_eq!(
            (fixture.live_bytes.oldest(), fixture.live_bytes.bytes(), fixture.state.truncations()),
            (None, 0, 1)
        );
    }
}
