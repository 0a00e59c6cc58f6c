//! The clients whose commands are in the log and not yet with the state machine.

use std::collections::VecDeque;
use std::time::Instant;

use crate::entry::{Index, LogId, Term};
use crate::error::WriteError;
use crate::type_config::TypeConfig;

use super::responders::Waiting;

/// Who waits for which entry, by its whole name: index *and* term.
///
/// An outcome is told when an entry is applied at the index, never when one is truncated: a truncated entry may still
/// be committed by another leader that has it (Raft paper, figure 8).
pub(crate) struct Pending<C: TypeConfig> {
    /// Appended under the leadership of this node that goes on, or has ended unnoticed so far; in the order of their
    /// indexes, all of one term.
    pub(super) leading: VecDeque<Waiting<C>>,
    /// Appended by other leaders, or under leaderships of this node that have ended, and until when their outcomes are waited for.
    /// Several may wait for one index, with different terms.
    orphans: Vec<(Waiting<C>, Instant)>,
    /// Entries before this one are in the hands of the state machine.
    end: Index,
}

impl<C: TypeConfig> Pending<C> {
    pub(crate) fn new() -> Self {
        Self { leading: VecDeque::new(), orphans: Vec::new(), end: 0 }
    }

    /// Adds those who wait for entries that have just been appended, from `first` on. Any others must be of the same term.
    pub(crate) fn appended(&mut self, first: LogId, writers: Vec<Waiting<C>>) {
        assert!(!self.has_other_than(Some(first.term)), "writes of an earlier leadership are orphaned first");
        let writers = named(first, writers);
        if self.leading.is_empty() {
            // Reuses the allocation.
            self.leading = writers.into();
        } else {
            self.leading.extend(writers);
        }
    }

    /// Adds those who wait until `deadline` for entries that another node has appended, from `first` on.
    pub(crate) fn appended_elsewhere(&mut self, first: LogId, writers: Vec<Waiting<C>>, deadline: Instant) {
        // The answer of the leader may come behind the entries. Then nobody knows any more what they have returned.
        let is_in_time = |waiting: &Waiting<C>| self.end <= waiting.entry().index;
        self.orphans
            .extend(named(first, writers).into_iter().filter(is_in_time).map(|waiting| (waiting, deadline)));
    }

    /// Whether [`keep_only`](Self::keep_only) has anything to do.
    pub(crate) fn has_other_than(&self, term: Option<Term>) -> bool {
        self.leading.front().is_some_and(|waiting| Some(waiting.entry().term) != term)
    }

    /// This node now leads in `term`, or not at all. Writes of another leadership are waited for until `deadline`.
    pub(crate) fn keep_only(&mut self, term: Option<Term>, deadline: Instant) {
        if self.has_other_than(term) {
            self.leading.iter_mut().for_each(Waiting::give_room_back);
            self.orphans.extend(self.leading.drain(..).map(|waiting| (waiting, deadline)));
        }
    }

    /// Takes out those who wait for entries before `end`, which are about to be applied, in the order of their entries.
    pub(crate) fn hand_over(&mut self, end: Index) -> VecDeque<Waiting<C>> {
        self.end = self.end.max(end);
        if self.orphans.is_empty() && self.leading.back().is_none_or(|last| last.end() <= end) {
            return std::mem::take(&mut self.leading);
        }
        let mut handed_over = VecDeque::new();
        while let Some(first) = self.leading.front_mut()
            && first.entry().index < end
        {
            let behind = cut(first, end);
            handed_over.extend(self.leading.pop_front());
            behind.into_iter().for_each(|behind| self.leading.push_front(behind));
        }
        if !self.orphans.is_empty() {
            for (mut waiting, deadline) in std::mem::take(&mut self.orphans) {
                if end <= waiting.entry().index {
                    self.orphans.push((waiting, deadline));
                } else {
                    self.orphans.extend(cut(&mut waiting, end).map(|behind| (behind, deadline)));
                    handed_over.push_back(waiting);
                }
            }
            handed_over.make_contiguous().sort_by_key(|waiting| waiting.entry().index);
        }
        handed_over
    }

    /// Another entry was applied in the place of `entry`: it and all that the same leader has put behind it will never
    /// be committed.
    pub(crate) fn superseded(&mut self, entry: LogId) {
        let orphans = self.orphans.iter_mut().map(|(waiting, _)| waiting);
        for waiting in orphans.chain(&mut self.leading) {
            // Those before it have been handed over.
            if waiting.entry().term == entry.term && entry.index < waiting.entry().index {
                waiting.fail(&WriteError::Dropped);
            }
        }
        self.orphans.retain(|(waiting, _)| waiting.is_open());
        self.leading.retain(Waiting::is_open);
    }

    /// A snapshot has taken the place of the entries up to `last`: whether it contains the writes nobody can tell.
    pub(crate) fn covered_by_snapshot(&mut self, last: Index) {
        // Who is dropped is told that the outcome is unknown.
        drop(self.hand_over(last + 1));
    }

    pub(crate) fn shrink(&mut self) {
        self.leading.shrink_to_fit();
        self.orphans.shrink_to_fit();
    }

    /// When [`expire`](Self::expire) is due.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.orphans.iter().map(|(_, deadline)| *deadline).min()
    }

    /// Answers those who have waited long enough for what became of their writes: unknown.
    pub(crate) fn expire(&mut self, now: Instant) {
        self.orphans.retain(|(_, deadline)| now < *deadline);
    }
}

/// Tells those who wait which entries have their commands: the first one `first`, and the others those behind it.
fn named<C: TypeConfig>(mut first: LogId, mut writers: Vec<Waiting<C>>) -> Vec<Waiting<C>> {
    for waiting in &mut writers {
        waiting.set_appended(first);
        first.index = waiting.end();
    }
    writers
}

/// Cuts off those who wait for entries from `end` on, if there are any.
fn cut<C: TypeConfig>(waiting: &mut Waiting<C>, end: Index) -> Option<Waiting<C>> {
    (end < waiting.end()).then(|| waiting.split_off((end - waiting.entry().index) as usize))
}
