//! Rejects a merger's writes when its queue is too long for their callers.
//!
//! A stream has few requests in flight, so the node does not notice when one client offers more than the cluster completes. The excess waits
//! in the client, and a first-in, first-out queue would then serve only callers that are about to time out.
//! So the client applies the rules of a node to that queue.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use openconsensus::load::{Calls, Overload, Rate, Usage};
use tokio::time::Instant;

/// How many round trips are kept. Only the fastest counts, so that one stall rejects nothing.
const ROUND_TRIPS: usize = 4;

/// The writes that wait for a stream, or are in flight on it.
#[derive(Debug, Default)]
pub(super) struct Backlog(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// In round trips of the stream.
    length: f64,
    /// The latest round trips.
    round_trips: [Duration; ROUND_TRIPS],
    writes: usize,
    /// The latest deadline of any admitted write.
    deadline_max: Option<Instant>,
    calls: Calls,
    overload: Option<Overload>,
}

impl State {
    /// The stream's window is one round trip's worth of writes.
    fn update(&mut self, now: Instant) {
        let usage = match self.writes {
            0 => Usage::Idle,
            _ if self.length <= 0.5 => Usage::Light,
            _ if self.length < 1.0 => Usage::Busy,
            _ => Usage::Full,
        };
        self.calls.waiting = self.writes as u64;
        self.overload = Overload::next(self.overload, now.into_std(), usage, self.calls);
    }
}

/// A write in the backlog. Dropping it before [`complete`](Self::complete) counts it as abandoned.
pub(super) struct Admitted<'a> {
    backlog: &'a Backlog,
    length: f64,
    is_complete: bool,
}

impl Backlog {
    /// Admits a write that takes `length` round trips, unless it would wait too long.
    pub(super) fn admit(&self, now: Instant, length: f64, timeout: Duration) -> Option<Admitted<'_>> {
        let mut state = self.lock();
        // Up to one round trip's worth is in flight.
        let queued = (state.length - 1.0).max(0.0);
        let round_trip = state.round_trips.into_iter().min().unwrap_or_default().as_secs_f64();
        // The rate is infinite until enough round trips are measured.
        let (rate, deadline) = (Rate::new(1.0, round_trip), Some(now + timeout));
        state.update(now);
        if state.overload.is_some_and(Overload::loses_callers) && rate.limit(round_trip) / 2.0 < queued {
            return None;
        }
        // Unlike a node, the client need not wait to see that a caller times out.
        if rate.within(timeout.as_secs_f64()) < queued {
            // A queue that is too long for one impatient caller may suit the others.
            state.calls.abandoned += u64::from(state.deadline_max <= deadline);
            return None;
        }
        state.length += length;
        state.writes += 1;
        state.deadline_max = state.deadline_max.max(deadline);
        Some(Admitted { backlog: self, length, is_complete: false })
    }

    /// Records how long a request took.
    pub(super) fn on_response(&self, round_trip: Duration) {
        let round_trips = &mut self.lock().round_trips;
        round_trips.rotate_right(1);
        round_trips[0] = round_trip;
    }

    /// Forgets the measurements, which say nothing about the next stream.
    pub(super) fn on_stream_closed(&self) {
        let mut state = self.lock();
        *state = State { length: state.length, writes: state.writes, ..State::default() };
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Admitted<'_> {
    /// Ends a write whose caller has received a response.
    pub(super) fn complete(mut self) {
        self.is_complete = true;
    }
}

impl Drop for Admitted<'_> {
    fn drop(&mut self) {
        let mut state = self.backlog.lock();
        state.length -= self.length;
        state.writes -= 1;
        state.calls.completed += u64::from(self.is_complete);
        state.calls.abandoned += u64::from(!self.is_complete);
    }
}

#[cfg(test)]
mod tests {
    use openconsensus::load::HORIZON;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(10);

    fn measured(round_trips_ms: [u64; ROUND_TRIPS]) -> Backlog {
        let backlog = Backlog::default();
        round_trips_ms.into_iter().for_each(|ms| backlog.on_response(Duration::from_millis(ms)));
        backlog
    }

    /// Admits writes of one round trip each until one is rejected.
    fn fill(backlog: &Backlog, now: Instant) -> Vec<Admitted<'_>> {
        std::iter::from_fn(|| backlog.admit(now, 1.0, TIMEOUT)).take(1000).collect()
    }

    #[test]
    fn admits_what_fits_the_timeout_and_little_while_overloaded() {
        let (backlog, now) = (measured([125, 5000, 5000, 125]), Instant::now());
        let mut admitted = fill(&backlog, now);
        assert_eq!(admitted.len(), 82, "a stall does not count");
        assert!(fill(&backlog, now).is_empty());
        admitted.drain(..4).for_each(Admitted::complete);
        assert!(fill(&backlog, now + HORIZON).is_empty());
        admitted.drain(1..).for_each(Admitted::complete);
        assert_eq!(fill(&backlog, now + HORIZON).len(), 3);
        drop(admitted);
        assert_eq!(fill(&backlog, now + HORIZON).len(), 82, "the overload ends with its backlog");
    }

    #[test]
    fn impatient_writes_do_not_shorten_the_queue_of_patient_ones() {
        let (backlog, now) = (measured([125; 4]), Instant::now());
        let impatient = || backlog.admit(now, 1.0, Duration::from_millis(300));
        let mut waiting = vec![backlog.admit(now, 1.0, TIMEOUT).unwrap()];
        waiting.extend(std::iter::from_fn(impatient));
        assert_eq!(waiting.len(), 4);
        assert!(impatient().is_none());
        waiting.remove(1).complete();
        assert_eq!(waiting.len() + fill(&backlog, now + HORIZON).len(), 82);
    }

    #[test]
    fn only_frequent_cancellations_shorten_the_queue() {
        for (completed_per_abandoned, expected) in [(5, 82), (2, 4)] {
            let (backlog, now) = (measured([125; 4]), Instant::now());
            let _in_flight = backlog.admit(now, 1.0, TIMEOUT);
            for _ in 0..100 {
                drop(backlog.admit(now, 1.0, TIMEOUT));
                (0..completed_per_abandoned)
                    .for_each(|_| backlog.admit(now, 1.0, TIMEOUT).unwrap().complete());
            }
            assert_eq!(1 + fill(&backlog, now + HORIZON).len(), expected);
        }
    }
}
