//! How long writes take, stage by stage: one measurement for each batch, which counts as often as it has commands.

use std::collections::VecDeque;
use std::time::Instant;

use crate::engine::Engine;
use crate::entry::{Index, LogId, Term};
use crate::metrics::{Recorder, record};
use crate::type_config::TypeConfig;

/// Batches between this leader's append and their responses. They are timed by the worker's rounds.
#[derive(Default)]
pub(super) struct Stages {
    /// In the order of their entries, all of one term.
    batches: VecDeque<Batch>,
    /// So many of them, from the first one on, are durable here.
    stable: usize,
    /// So many of them, from the first one on, are committed.
    committed: usize,
}

struct Batch {
    last: LogId,
    commands: u64,
    asked: Instant,
    appended: Instant,
    committed: Instant,
}

impl Stages {
    pub(super) fn shrink(&mut self) {
        self.batches.shrink_to_fit();
    }

    /// Commands that were asked for at `asked`, or soon after it, were appended up to `last`.
    pub(super) fn appended(
        &mut self,
        times: &mut Recorder,
        now: Instant,
        asked: Instant,
        last: LogId,
        commands: u64,
    ) {
        record(&mut times.queued, asked, now, commands);
        self.batches.push_back(Batch { last, commands, asked, appended: now, committed: now });
    }

    /// What `engine` has come to in this turn.
    pub(super) fn look<C: TypeConfig>(&mut self, times: &mut Recorder, now: Instant, engine: &Engine<C>) {
        if !self.batches.is_empty() {
            self.come_to(times, now, engine.leading_term(), engine.stable(), engine.committed());
        }
    }

    fn come_to(
        &mut self,
        times: &mut Recorder,
        now: Instant,
        leading: Option<Term>,
        stable: Index,
        committed: Index,
    ) {
        // What becomes of the writes of an earlier leadership is not up to this node.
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

    /// The state machine has applied the entries up to `last`.
    pub(super) fn applied(&mut self, times: &mut Recorder, now: Instant, last: LogId) {
        // Only what is committed and durable here is applied, and that was seen in an earlier turn.
        while 0 < self.committed.min(self.stable)
            && let Some(batch) = self.batches.front()
            && batch.last.index <= last.index
        {
            record(&mut times.applied, batch.committed, now, batch.commands);
            record(&mut times.whole, batch.asked, now, batch.commands);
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
    use crate::metrics::Histogram;
    use crate::testing::start;

    fn ms(histogram: &Histogram) -> (u64, u64) {
        (histogram.count(), histogram.sum() / 1_000_000)
    }

    #[test]
    fn each_stage_is_counted_once_for_each_command_when_the_last_of_the_batch_has_come_through() {
        let start = start();
        let at = |ms: u64| start + Duration::from_millis(ms);
        let (mut stages, mut times) = (Stages::default(), Recorder::default());
        stages.appended(&mut times, at(2), at(1), LogId::new(3, 10), 5);
        stages.appended(&mut times, at(4), at(3), LogId::new(3, 12), 2);
        stages.come_to(&mut times, at(7), Some(3), 9, 11);
        stages.come_to(&mut times, at(10), Some(3), 12, 11);
        stages.come_to(&mut times, at(12), Some(3), 12, 20);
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
    fn writes_of_a_lost_leadership_are_not_counted_any_further() {
        for leading in [None, Some(4)] {
            let (mut stages, mut times, now) = (Stages::default(), Recorder::default(), start());
            stages.appended(&mut times, now, now, LogId::new(3, 10), 1);
            stages.come_to(&mut times, now, Some(3), 10, 9);
            stages.come_to(&mut times, now, leading, 10, 10);
            stages.applied(&mut times, now, LogId::new(3, 10));
            assert_eq!((times.stable.count(), times.committed.count(), times.whole.count()), (1, 0, 0));
            stages.appended(&mut times, now, now, LogId::new(4, 11), 1);
            stages.come_to(&mut times, now, Some(4), 11, 11);
            assert_eq!(times.committed.count(), 1);
        }
    }
}
