//! Shrinks a failing list of events by delta debugging.

use std::time::{Duration, Instant};

use super::event::{Event, EventKind};
use super::run::{Run, Violation, replay};

/// The budget for shrinking.
#[derive(Clone, Copy, Debug)]
pub struct Effort {
    /// The maximum number of replays.
    pub replays_max: usize,
    /// The maximum real time.
    pub time_max: Duration,
}

impl Default for Effort {
    fn default() -> Self {
        Self { replays_max: 20_000, time_max: Duration::from_secs(30) }
    }
}

/// The result of shrinking.
#[derive(Clone, Debug)]
pub struct Minimised {
    /// A traced replay of the shortest list that was found.
    pub run: Run,
    /// The number of events before shrinking.
    pub events_before: usize,
    /// The number of lists that were tried.
    pub replays: usize,
}

/// Finds a short list of events that fails the same check as `run`.
///
/// # Panics
///
/// If `run` has no violation, or if replaying its events does not reproduce it, which means that the
/// simulator is not deterministic.
pub fn minimise(run: &Run, effort: Effort) -> Minimised {
    let violation = run.violation.clone().expect("the run has a violation");
    let mut search = Search {
        original: run,
        violation,
        events: run.events.clone(),
        replays: 0,
        replays_max: effort.replays_max,
        end: Instant::now() + effort.time_max,
    };
    let repeats = search.take_if_it_fails(run.events.clone());
    assert!(repeats, "replaying seed {} does not reproduce the violation", run.seed);
    search.disable_batching();
    search.drop_kinds();
    search.drop_chunks();
    let Search { events, violation, replays, .. } = search;
    let run = replay(run.seed, run.sabotage, &events, violation.in_calm, true);
    Minimised { run, events_before: search.original.events.len(), replays }
}

struct Search<'a> {
    original: &'a Run,
    violation: Violation,
    /// The shortest list so far.
    events: Vec<Event>,
    replays: usize,
    replays_max: usize,
    end: Instant,
}

impl Search<'_> {
    fn is_exhausted(&self) -> bool {
        self.replays_max <= self.replays || self.end <= Instant::now()
    }

    /// Replays `events`. If they reproduce the violation, keeps those up to the violation as the new shortest
    /// list.
    fn take_if_it_fails(&mut self, events: Vec<Event>) -> bool {
        self.replays += 1;
        let run = replay(self.original.seed, self.original.sabotage, &events, self.violation.in_calm, false);
        let fails = run.violation.is_some_and(|violation| {
            violation.place == self.violation.place && violation.in_calm <= self.violation.in_calm
        });
        if fails {
            self.events = run.events;
        }
        fails
    }

    fn try_without(&mut self, is_dropped: impl Fn(usize, &Event) -> bool) -> bool {
        let kept: Vec<Event> = self
            .events
            .iter()
            .enumerate()
            .filter(|(position, event)| !is_dropped(*position, event))
            .map(|(_, event)| *event)
            .collect();
        kept.len() < self.events.len() && !self.is_exhausted() && self.take_if_it_fails(kept)
    }

    /// Tries to drop all events of one kind, and all events of one node. Most violations need only a few
    /// kinds and nodes.
    fn drop_kinds(&mut self) {
        let kinds: [fn(&EventKind) -> bool; 9] = [
            |kind| matches!(kind, EventKind::Read { .. }),
            |kind| matches!(kind, EventKind::Transfer { .. } | EventKind::Campaign { .. }),
            |kind| matches!(kind, EventKind::Change { .. }),
            |kind| {
                matches!(
                    kind,
                    EventKind::SetClock { .. } | EventKind::Suspend { .. } | EventKind::Unreachable { .. }
                )
            },
            |kind| {
                matches!(
                    kind,
                    EventKind::BuildSnapshot { .. }
                        | EventKind::FinishBuilding { .. }
                        | EventKind::CorruptSnapshot { .. }
                        | EventKind::PurgeLog { .. }
                )
            },
            |kind| {
                matches!(
                    kind,
                    EventKind::Cut { .. }
                        | EventKind::CutAppends { .. }
                        | EventKind::Heal { .. }
                        | EventKind::HealAll
                )
            },
            |kind| {
                matches!(
                    kind,
                    EventKind::Crash { .. } | EventKind::FailDisk { .. } | EventKind::Restart { .. }
                )
            },
            |kind| matches!(kind, EventKind::Lose { .. }),
            |kind| matches!(kind, EventKind::Write { .. }),
        ];
        for is_of_kind in kinds {
            self.try_without(|_, event| is_of_kind(&event.kind));
        }
        for node in 1..9 {
            self.try_without(|_, event| event.kind.concerns(node));
        }
    }

    /// Tries to drop ever smaller chunks, until no single event can be dropped.
    fn drop_chunks(&mut self) {
        let mut chunk = self.events.len().div_ceil(2);
        while 0 < chunk && !self.is_exhausted() {
            let mut has_helped = false;
            // Start at the end, because later events depend on earlier ones.
            let mut end = self.events.len();
            while 0 < end && !self.is_exhausted() {
                let start = end.saturating_sub(chunk);
                has_helped |= self.try_without(|position, _| start <= position && position < end);
                end = start.min(self.events.len());
            }
            if chunk == 1 && !has_helped {
                return;
            }
            chunk = if has_helped { chunk.min(self.events.len()) } else { chunk / 2 };
            if has_helped && 1 < chunk {
                chunk = chunk.div_ceil(2);
            }
        }
    }

    /// Tries to take effects after every input, which makes the list easier to read.
    fn disable_batching(&mut self) {
        let mut events = self.events.clone();
        events.iter_mut().for_each(|event| event.defers_effects = false);
        if events != self.events && !self.is_exhausted() {
            self.take_if_it_fails(events);
        }
    }
}
