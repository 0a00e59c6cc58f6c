//! Tracks the writes that have been appended but not yet passed to the state machine.

use std::collections::VecDeque;
use std::time::Instant;

use crate::error::WriteError;
use crate::types::prefetch::prefetch_ends;
use crate::types::{Index, LogId, Term, TypeConfig};

use super::responders::{Responder, Responders};

/// The responders of appended writes, identified by index *and* term.
///
/// A write is resolved when an entry is applied at its index, never when its entry is truncated: another leader that
/// has the truncated entry may still commit it (Raft paper, figure 8).
pub(crate) struct Pending<C: TypeConfig> {
    /// The writes that this node appended as leader, in index order. All have one term, which may have ended since the
    /// last call of [`keep_only`](Self::keep_only).
    pub(super) leading: VecDeque<Responder<C>>,
    /// The writes that another leader appended, or this node in an earlier term or while it cannot commit, each with its deadline. Several may
    /// have the same index and different terms.
    orphans: Vec<(Responder<C>, Instant)>,
    /// The entries before this index have been passed to the state machine.
    end: Index,
    /// The commit index at the last call of [`committed`](Self::committed).
    committed: Index,
}

impl<C: TypeConfig> Pending<C> {
    pub(crate) fn new() -> Self {
        Self { leading: VecDeque::new(), orphans: Vec::new(), end: 0, committed: 0 }
    }

    /// Adds writes that this node has just appended, starting at `first`. Those of other terms must have been orphaned.
    pub(crate) fn appended(&mut self, first: LogId, responders: Responders<C>) {
        assert!(!self.has_other_than(Some(first.term)), "writes of an earlier term were not orphaned");
        self.leading.extend(assign_log_ids(first, responders));
    }

    /// Adds forwarded writes that the leader has appended, starting at `first`. They fail as `Unknown` at `deadline`.
    pub(crate) fn appended_elsewhere(&mut self, first: LogId, responders: Responders<C>, deadline: Instant) {
        // The leader's response may arrive after the entries have gone to the state machine. Their outcomes are then
        // lost, and dropping the responder reports `Unknown`.
        let is_in_time = |responder: &Responder<C>| self.end <= responder.entry().index;
        let in_time = assign_log_ids(first, responders).into_iter().filter(is_in_time);
        self.orphans.extend(in_time.map(|responder| (responder, deadline)));
    }

    /// Notifies the callers that wait only for the commit of an entry up to `index`. Another entry may have been
    /// committed in its place, which `is_in_log` tells.
    #[inline]
    pub(crate) fn committed(&mut self, index: Index, is_in_log: impl Fn(LogId) -> bool) {
        let notify = |responder: &mut Responder<C>| {
            let entry = responder.entry();
            if let Some(caller) = responder.on_commit.take_if(|_| entry.index <= index && is_in_log(entry)) {
                // The caller may have been cancelled.
                let _ = caller.send(entry);
            }
        };
        // The leader's response to a forwarded write may arrive after the commit index.
        self.orphans.iter_mut().map(|(responder, _)| responder).for_each(notify);
        let before = std::mem::replace(&mut self.committed, index);
        if before < index {
            let start = self.leading.partition_point(|run| run.entry().index <= before);
            self.leading.range_mut(start..).take_while(|run| run.entry().index <= index).for_each(notify);
        }
    }

    /// Whether [`keep_only`](Self::keep_only) has anything to do.
    pub(crate) fn has_other_than(&self, term: Option<Term>) -> bool {
        self.leading.front().is_some_and(|responder| Some(responder.entry().term) != term)
    }

    /// Orphans the writes of any term but `term`, which is `None` unless this node leads and commits. They fail as `Unknown` at
    /// `deadline`.
    pub(crate) fn keep_only(&mut self, term: Option<Term>, deadline: Instant) {
        if self.has_other_than(term) {
            self.leading.iter_mut().for_each(Responder::release_capacity);
            self.orphans.extend(self.leading.drain(..).map(|responder| (responder, deadline)));
        }
    }

    /// Removes the responders of the entries before `end`, which are about to be applied, and returns them in index
    /// order.
    #[inline]
    pub(crate) fn take_before(&mut self, end: Index) -> Responders<C> {
        self.end = self.end.max(end);
        let mut taken =
            Responders::with_capacity(self.leading.partition_point(|run| run.entry().index < end));
        while let Some(first) = self.leading.front_mut()
            && first.entry().index < end
        {
            let tail = split_at_index(first, end);
            taken.extend(self.leading.pop_front());
            tail.into_iter().for_each(|tail| self.leading.push_front(tail));
        }
        if !self.orphans.is_empty() {
            for (mut responder, deadline) in std::mem::take(&mut self.orphans) {
                if end <= responder.entry().index {
                    self.orphans.push((responder, deadline));
                } else {
                    self.orphans.extend(split_at_index(&mut responder, end).map(|tail| (tail, deadline)));
                    taken.push(responder);
                }
            }
            taken.sort_by_key(|responder| responder.entry().index);
        }
        taken
    }

    /// A different entry was applied at the index of `entry`. Fails the later writes of the same term, which can never
    /// be committed.
    pub(crate) fn superseded(&mut self, entry: LogId) {
        let orphans = self.orphans.iter_mut().map(|(responder, _)| responder);
        for responder in orphans.chain(&mut self.leading) {
            // The writes up to `entry` have already gone to the applier.
            if responder.entry().term == entry.term && entry.index < responder.entry().index {
                responder.fail(&WriteError::Dropped);
            }
        }
        self.orphans.retain(|(responder, _)| responder.is_pending());
        self.leading.retain(Responder::is_pending);
    }

    /// The term of the orphan that has waited longest.
    pub(crate) fn oldest_term(&self) -> Option<Term> {
        self.orphans.first().map(|(responder, _)| responder.entry().term)
    }

    /// Fails the writes up to `last`, whose entries a snapshot has replaced. The snapshot does not show whether it
    /// contains them.
    pub(crate) fn covered_by_snapshot(&mut self, last: Index) {
        // Dropping a responder reports `Unknown`.
        drop(self.take_before(last + 1));
    }

    #[inline(always)]
    pub(crate) fn prefetch(&self) {
        prefetch_ends(&self.leading);
    }

    pub(crate) fn shrink(&mut self) {
        self.leading.shrink_to_fit();
        self.orphans.shrink_to_fit();
    }

    /// Whether a forwarded write, or one of an earlier term, waits for its entry.
    #[inline]
    pub(crate) fn has_orphans(&self) -> bool {
        !self.orphans.is_empty()
    }

    /// The last entry of the latest of those, or 0.
    pub(crate) fn last_orphan(&self) -> Index {
        self.orphans.last().map_or(0, |(responder, _)| responder.end() - 1)
    }

    /// When [`expire`](Self::expire) is due.
    #[inline]
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.orphans.iter().map(|(_, deadline)| *deadline).min()
    }

    /// Fails the orphans whose deadline has passed as `Unknown`. Returns whether there were any.
    pub(crate) fn expire(&mut self, now: Instant) -> bool {
        let before = self.orphans.len();
        self.orphans.retain(|(_, deadline)| now < *deadline);
        self.orphans.len() < before
    }
}

/// Assigns consecutive log ids to the commands, starting at `first`.
fn assign_log_ids<C: TypeConfig>(mut first: LogId, mut responders: Responders<C>) -> Responders<C> {
    for responder in &mut responders {
        responder.set_appended(first);
        first.index = responder.end();
    }
    responders
}

/// Splits off the commands at index `end` and later, if there are any.
fn split_at_index<C: TypeConfig>(responder: &mut Responder<C>, end: Index) -> Option<Responder<C>> {
    (end < responder.end()).then(|| responder.split_off((end - responder.entry().index) as usize))
}
