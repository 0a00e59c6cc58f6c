//! Measures write latency by stage. Each batch is timed once and weighted by its number of commands.

use std::collections::VecDeque;
use std::time::Instant;

use crate::engine::Engine;
use crate::monitoring::metrics::{Recorder, record};
use crate::types::prefetch::prefetch_ends;
use crate::types::{Index, LogId, Term, TypeConfig};

/// The batches that this leader has appended but not yet applied. Timestamps are those of the worker's
/// rounds.
#[derive(Default)]
pub(super) struct Stages {
    /// In log order, all of one term.
    batches: VecDeque<Batch>,
    /// How many batches at the front are durable on this node.
    stable: usize,
    /// How many batches at the front are committed.
    committed: usize,
}

struct Batch {
    last: LogId,
    commands: u64,
    queued: Instant,
    appended: Instant,
    committed: Instant,
}

impl Stages {
    #[inline(always)]
    pub(super) fn prefetch(&self) {
        prefetch_ends(&self.batches);
    }

    pub(super) fn shrink(&mut self) {
        self.batches.shrink_to_fit();
    }

    /// When the oldest command was queued.
    pub(super) fn oldest(&self) -> Option<Instant> {
        self.batches.front().map(|batch| batch.queued)
    }

    /// Records a batch that ends at `last`, whose first command was queued at `queued`.
    pub(super) fn appended(
        &mut self,
        times: &mut Recorder,
        now: Instant,
        queued: Instant,
        last: LogId,
        commands: u64,
    ) {
        record(&mut times.queued, queued, now, commands);
        self.batches.push_back(Batch { last, commands, queued, appended: now, committed: now });
    }

    /// Records the batches that have become durable or committed.
    #[inline]
    pub(super) fn observe<C: TypeConfig>(&mut self, times: &mut Recorder, now: Instant, engine: &Engine<C>) {
        if !self.batches.is_empty() {
            self.advance(times, now, engine.leading_term(), engine.stable(), engine.committed());
        }
    }

    fn advance(
        &mut self,
        times: &mut Recorder,
        now: Instant,
        leading: Option<Term>,
        stable: Index,
        committed: Index,
    ) {
        // Stop measuring once the leadership ends: the remaining stages depend on another leader.
        if self.batches.front().is_some_and(|batch| Some(batch.last.term) != leading) {
            *self = Self::default();
            return;
        }
        while let Some(batch) = self.batches.get(self.stable)
            && batch.last.index <= stable
        {
            record(&mut times.stable, batch.appended, now, batch.commands);
            self.stable += 1;
        }
        while let Some(batch) = self.batches.get_mut(self.committed)
            && batch.last.index <= committed
        {
            record(&mut times.committed, batch.appended, now, batch.commands);
            batch.committed = now;
            self.committed += 1;
        }
    }

    /// Records the batches that are applied up to `last`.
    #[inline(always)]
    pub(super) fn applied(&mut self, times: &mut Recorder, now: Instant, last: LogId) {
        // An entry is applied only once it is committed and durable here, which an earlier `observe` has
        // recorded.
        while 0 < self.committed.min(self.stable)
            && let Some(batch) = self.batches.front()
            && batch.last.index <= last.index
        {
            record(&mut times.applied, batch.committed, now, batch.commands);
            record(&mut times.whole, batch.queued, now, batch.commands);
            self.batches.pop_front();
            self.stable -= 1;
            self.committed -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::monitoring::metrics::Histogram;
    use crate::testing::start;

    fn ms(histogram: &Histogram) -> (u64, u64) {
        (histogram.count(), histogram.sum() / 1_000_000)
    }

    #[test]
    fn stages_are_timed_per_batch_and_weighted_by_commands() {
        let start = start();
        let at = |ms: u64| start + Duration::from_millis(ms);
        let (mut stages, mut times) = (Stages::default(), Recorder::default());
        stages.appended(&mut times, at(2), at(1), LogId::new(3, 10), 5);
        stages.appended(&mut times, at(4), at(3), LogId::new(3, 12), 2);
        stages.advance(&mut times, at(7), Some(3), 9, 11);
        stages.advance(&mut times, at(10), Some(3), 12, 11);
        stages.advance(&mut times, at(12), Some(3), 12, 20);
        assert_eq!(ms(&times.queued), (7, 5 + 2));
        assert_eq!(ms(&times.stable), (7, 5 * 8 + 2 * 6));
        assert_eq!(ms(&times.committed), (7, 5 * 5 + 2 * 8));
        stages.applied(&mut times, at(15), LogId::new(3, 11));
        assert_eq!(ms(&times.applied), (5, 5 * 8));
        assert_eq!(ms(&times.whole), (5, 5 * 14));
        stages.applied(&mut times, at(16), LogId::new(3, 12));
        assert_eq!(ms(&times.applied), (7, 5 * 8 + 2 * 4));
        assert_eq!(ms(&times.whole), (7, 5 * 14 + 2 * 13));
    }

    #[test]
    fn losing_leadership_stops_the_measurement() {
        for leading in [None, Some(4)] {
            let (mut stages, mut times, now) = (Stages::default(), Recorder::default(), start());
            stages.appended(&mut times, now, now, LogId::new(3, 10), 1);
            stages.advance(&mut times, now, Some(3), 10, 9);
            stages.advance(&mut times, now, leading, 10, 10);
            stages.applied(&mut times, now, LogId::new(3, 10));
            assert_eq!((times.stable.count(), times.committed.count(), times.whole.count()), (1, 0, 0));
            stages.appended(&mut times, now, now, LogId::new(4, 11), 1);
            stages.advance(&mut times, now, Some(4), 11, 11);
            assert_eq!(times.committed.count(), 1);
        }
    }
}
