//! Decides the outcome of each write, for the supplied driver and for [`Requests`](super::Requests).

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Instant;

use smallvec::SmallVec;

use crate::engine::{Engine, Reply, millis};
use crate::entries::Entries;
use crate::error::WriteError;
use crate::types::prefetch::prefetch_ends;
use crate::types::{Index, LogId, Term, TypeConfig};

/// The callers of consecutive commands that have no outcome yet.
pub(crate) trait Run: Sized {
    /// Where the outcomes go, unless the run delivers them itself.
    type Sink;

    /// The log id of the first command. Zero until the commands are appended.
    fn entry(&self) -> LogId;

    /// The number of commands.
    fn count(&self) -> usize;

    /// One past the log index of the last command.
    #[inline]
    fn end(&self) -> Index {
        self.entry().index + self.count() as u64
    }

    /// Records that the commands were appended, starting at `entry`.
    fn set_appended(&mut self, entry: LogId);

    /// Keeps the first `count` commands and returns a run of the others.
    fn split_off(&mut self, count: usize) -> Self;

    /// Removes the first `count` commands, and tells their callers of their `fate`.
    fn conclude(&mut self, count: usize, fate: Fate, sink: &mut Self::Sink);

    /// This node no longer replicates the commands.
    fn on_orphaned(&mut self) {}

    /// Whether a caller waits only for the commit of the first command.
    fn awaits_commit(&self) -> bool {
        false
    }

    /// The first command is committed.
    fn on_committed(&mut self) {}
}

/// The runs of one batch, in order. A single one is inline.
pub(crate) type Runs<R> = SmallVec<R, 1>;

/// What became of an appended command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Committed,
    /// It will never be committed.
    Dropped,
    Unknown,
}

impl Fate {
    /// The fate of `entry`, whose index is committed.
    fn of<C: TypeConfig>(entry: LogId, engine: &Engine<C>) -> Self {
        let purged = engine.purged();
        if purged.index <= entry.index {
            if engine.has_entry(entry) { Self::Committed } else { Self::Dropped }
        } else if entry.term == purged.term {
            // One leader has appended both, and a log with the later entry has the earlier one (Log
            // Matching).
            Self::Committed
        } else if purged.term < entry.term {
            // Terms never decrease along the log.
            Self::Dropped
        } else {
            Self::Unknown
        }
    }
}

/// The results of applied commands that no caller has got, in index order. The commit of a forwarded write
/// may overtake the leader's response, which names its entries.
pub(crate) struct Unclaimed<T>(VecDeque<(LogId, Option<T>)>);

impl<T> Unclaimed<T> {
    pub(crate) fn new() -> Self {
        Self(VecDeque::new())
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn extend(&mut self, results: impl IntoIterator<Item = (LogId, T)>) {
        self.0.extend(results.into_iter().map(|(entry, result)| (entry, Some(result))));
    }

    pub(crate) fn take(&mut self, entry: LogId) -> Option<T> {
        let at = self.0.binary_search_by_key(&entry, |(applied, _)| *applied).ok()?;
        self.0[at].1.take()
    }

    pub(crate) fn forget_upto(&mut self, index: Index) {
        while self.0.pop_front_if(|(entry, _)| entry.index <= index).is_some() {}
    }
}

/// The error for a write that has got any reply but `Appended`.
pub(crate) fn write_error<C: TypeConfig>(reply: Reply<C>) -> WriteError<C> {
    match reply {
        Reply::NotLeader { leader } => WriteError::NotLeader { leader },
        Reply::Busy { bytes, limit } => WriteError::Busy { bytes, limit },
        Reply::Outdated { term, last } => WriteError::Outdated { term, last },
        Reply::SchemaUnsupported { version, reason } => WriteError::SchemaUnsupported { version, reason },
        Reply::ZonesUnavailable { reason } => WriteError::ZonesUnavailable { reason },
        Reply::WriteUnanswered => WriteError::Unknown { log_id: LogId::ZERO },
        reply => panic!("the reply to a write has the wrong type: {reply:?}"),
    }
}

/// The writes that have been appended but not yet passed to the state machine, identified by index *and*
/// term.
///
/// A write is resolved when an entry is applied at its index, never when its entry is truncated: another
/// leader that has the truncated entry may still commit it (Raft paper, figure 8).
pub(crate) struct Pending<R> {
    /// The writes that this node appended as leader, in index order. All have one term, which may have ended
    /// since the last call of [`keep_only`](Self::keep_only).
    pub(crate) leading: VecDeque<R>,
    /// The writes that another leader appended, or this node in an earlier term or while it cannot commit,
    /// each with its deadline. Several may have the same index and different terms.
    orphans: Vec<(R, Instant)>,
    /// The entries before this index have been passed to the state machine.
    end: Index,
    /// The commit index at the last call of [`committed`](Self::committed).
    committed: Index,
}

impl<R: Run> Pending<R> {
    pub(crate) fn new() -> Self {
        Self { leading: VecDeque::new(), orphans: Vec::new(), end: 0, committed: 0 }
    }

    /// Adds writes for which `engine` has replied that they were appended, starting at `first`.
    #[inline(always)]
    pub(crate) fn on_appended<C: TypeConfig>(
        &mut self,
        engine: &Engine<C>,
        now: Instant,
        first: LogId,
        runs: Runs<R>,
    ) {
        if engine.leading_term() == Some(first.term) {
            self.orphan_others(engine, now, Some(first.term));
            self.appended(first, runs);
        } else {
            self.appended_elsewhere(engine, now, assign_log_ids(first, runs));
        }
    }

    /// Adds writes that this node has just appended, starting at `first`. Those of other terms must have been
    /// orphaned.
    pub(crate) fn appended(&mut self, first: LogId, runs: Runs<R>) {
        assert!(!self.has_other_than(Some(first.term)), "writes of an earlier term were not orphaned");
        self.leading.extend(assign_log_ids(first, runs));
    }

    /// Adds forwarded writes that the leader has appended.
    fn appended_elsewhere<C: TypeConfig>(&mut self, engine: &Engine<C>, now: Instant, runs: Runs<R>) {
        let deadline = now + millis(engine.config().tuning.read_timeout_ms);
        for mut run in runs {
            // The leader's response may arrive after the entries have gone to the state machine. `review`
            // ends those writes.
            let tail = (run.entry().index < self.end).then(|| split_at_index(&mut run, self.end)).flatten();
            self.orphans.extend([run].into_iter().chain(tail).map(|run| (run, deadline)));
        }
    }

    /// Notifies the callers that wait only for the commit of an entry up to `index`. Another entry may have
    /// been committed in its place, which `is_in_log` tells.
    #[inline]
    pub(crate) fn committed(&mut self, index: Index, is_in_log: impl Fn(LogId) -> bool) {
        let notify = |run: &mut R| {
            let entry = run.entry();
            if run.awaits_commit() && entry.index <= index && is_in_log(entry) {
                run.on_committed();
            }
        };
        // The leader's response to a forwarded write may arrive after the commit index.
        self.orphans.iter_mut().map(|(run, _)| run).for_each(notify);
        let before = std::mem::replace(&mut self.committed, index);
        if before < index {
            let start = self.leading.partition_point(|run| run.entry().index <= before);
            self.leading.range_mut(start..).take_while(|run| run.entry().index <= index).for_each(notify);
        }
    }

    /// Starts the timeout of the writes that this node cannot commit any more. Ends those whose entries were
    /// applied before the leader's response, and those that a former leader has lost: the log may not reach
    /// their indexes before their deadlines.
    #[inline(always)]
    pub(crate) fn review<C: TypeConfig>(&mut self, engine: &Engine<C>, now: Instant, sink: &mut R::Sink) {
        self.orphan_others(engine, now, engine.leading_term().filter(|_| !engine.is_commit_blocked()));
        if self.has_orphans() {
            let end = engine.applied().index + 1;
            self.orphans.iter_mut().for_each(|(run, _)| conclude_before(end, run, engine, sink));
            self.orphans.retain(|(run, _)| 0 < run.count());
        }
        let oldest_term = self.orphans.first().map(|(run, _)| run.entry().term);
        if let Some(entry) = oldest_term.and_then(|term| engine.superseded_entry(term)) {
            self.superseded(entry, sink);
        }
    }

    #[inline]
    fn orphan_others<C: TypeConfig>(&mut self, engine: &Engine<C>, now: Instant, term: Option<Term>) {
        if self.has_other_than(term) {
            self.keep_only(term, now + millis(engine.config().tuning.write_outcome_timeout_ms));
        }
    }

    fn has_other_than(&self, term: Option<Term>) -> bool {
        self.leading.front().is_some_and(|run| Some(run.entry().term) != term)
    }

    /// Orphans the writes of any term but `term`, which is `None` unless this node leads and commits. Their
    /// fate is unknown from `deadline` on.
    pub(crate) fn keep_only(&mut self, term: Option<Term>, deadline: Instant) {
        if self.has_other_than(term) {
            self.leading.iter_mut().for_each(R::on_orphaned);
            self.orphans.extend(self.leading.drain(..).map(|run| (run, deadline)));
        }
    }

    /// Removes the writes before `end`, whose entries go to the state machine, and returns them in index
    /// order.
    #[inline]
    pub(crate) fn take_before(&mut self, end: Index) -> Runs<R> {
        let start = self.end;
        self.end = start.max(end);
        let mut taken = Runs::with_capacity(self.leading.partition_point(|run| run.entry().index < end));
        while let Some(first) = self.leading.front_mut()
            && first.entry().index < end
        {
            let tail = split_at_index(first, end);
            taken.extend(self.leading.pop_front());
            tail.into_iter().for_each(|tail| self.leading.push_front(tail));
        }
        if !self.orphans.is_empty() {
            for (mut run, deadline) in std::mem::take(&mut self.orphans) {
                if !(start..end).contains(&run.entry().index) {
                    self.orphans.push((run, deadline));
                } else {
                    self.orphans.extend(split_at_index(&mut run, end).map(|tail| (tail, deadline)));
                    taken.push(run);
                }
            }
            taken.sort_by_key(|run| run.entry().index);
        }
        taken
    }

    /// A different entry was applied at the index of `entry`. Ends the later writes of the same term, which
    /// can never be committed.
    pub(crate) fn superseded(&mut self, entry: LogId, sink: &mut R::Sink) {
        for run in self.orphans.iter_mut().map(|(run, _)| run).chain(&mut self.leading) {
            // The writes up to `entry` have already gone to the state machine.
            if run.entry().term == entry.term && entry.index < run.entry().index {
                run.conclude(run.count(), Fate::Dropped, sink);
            }
        }
        self.orphans.retain(|(run, _)| 0 < run.count());
        self.leading.retain(|run| 0 < run.count());
    }

    /// Ends the writes up to `last`, whose entries a snapshot has replaced.
    pub(crate) fn covered_by_snapshot<C: TypeConfig>(
        &mut self,
        engine: &Engine<C>,
        last: Index,
        sink: &mut R::Sink,
    ) {
        for mut run in self.take_before(last + 1) {
            conclude_before(last + 1, &mut run, engine, sink);
        }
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
        self.orphans.last().map_or(0, |(run, _)| run.end() - 1)
    }

    /// When [`expire`](Self::expire) is due.
    #[inline]
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.orphans.iter().map(|(_, deadline)| *deadline).min()
    }

    /// Gives up on the orphans whose deadline has passed. Returns whether there were any.
    pub(crate) fn expire(&mut self, now: Instant, sink: &mut R::Sink) -> bool {
        let before = self.orphans.len();
        for (mut run, _) in self.orphans.extract_if(.., |(_, deadline)| *deadline <= now) {
            run.conclude(run.count(), Fate::Unknown, sink);
        }
        self.orphans.len() < before
    }
}

/// Resolves the `runs` that wait for `entries`, which have just been applied. `respond` must remove the
/// commands at the given indexes from their run. Returns the awaited log ids that were superseded.
///
/// For example, a caller waits for entry 7 of term 2, and entry 7 of term 3 is applied. Entry 7 of term 2 can
/// then never be committed. Nor can entries 8 and 9 of term 2, because any log that has them also has entry 7
/// of term 2 (Log Matching, Raft paper 5.3).
#[inline(always)]
pub(crate) fn resolve_applied<C: TypeConfig, R: Run>(
    entries: &Entries<C>,
    runs: &mut Runs<R>,
    sink: &mut R::Sink,
    mut respond: impl FnMut(&mut R, Range<Index>, &mut R::Sink),
) -> Vec<LogId> {
    let range = entries.range();
    let mut superseded = Vec::new();
    for run in runs.iter_mut().take_while(|run| run.entry().index < range.end) {
        let entry = run.entry();
        let own = entry.index..run.end().min(range.end);
        assert!(range.start <= own.start, "{entry} was applied before {range:?}, but still has a caller");
        // The index alone does not identify an entry: the term must match too.
        let is_own = |index: &Index| entries.at(*index).is_some_and(|at| at.log_id.term == entry.term);
        // Terms never decrease, so if both ends have the term, so do all entries between them.
        let all_match = is_own(&own.start) && is_own(&(own.end - 1));
        let end =
            if all_match { own.end } else { own.clone().find(|index| !is_own(index)).unwrap_or(own.end) };
        if own.start < end {
            respond(run, own.start..end, sink);
        }
        if end < own.end {
            superseded.push(run.entry());
            run.conclude(run.count(), Fate::Dropped, sink);
        }
    }
    runs.retain(|run| 0 < run.count());
    superseded
}

/// Ends the commands before the index `end`, which the state machine has passed without this run.
fn conclude_before<C: TypeConfig, R: Run>(end: Index, run: &mut R, engine: &Engine<C>, sink: &mut R::Sink) {
    while 0 < run.count() && run.entry().index < end {
        run.conclude(1, Fate::of(run.entry(), engine), sink);
    }
}

/// Assigns consecutive log ids to the commands, starting at `first`.
fn assign_log_ids<R: Run>(mut first: LogId, mut runs: Runs<R>) -> Runs<R> {
    for run in &mut runs {
        run.set_appended(first);
        first.index = run.end();
    }
    runs
}

/// Splits off the commands at index `end` and later, if there are any.
fn split_at_index<R: Run>(run: &mut R, end: Index) -> Option<R> {
    (end < run.end()).then(|| run.split_off((end - run.entry().index) as usize))
}
