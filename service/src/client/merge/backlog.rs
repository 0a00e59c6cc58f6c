//! Rejects a merger's writes when its queue is too long for their callers.
//!
//! A stream has few requests in flight, so the node does not notice when one client offers more than the cluster completes. The excess waits
//! in the client, and a first-in, first-out queue would then serve only callers that are about to time out.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// An overloaded queue admits writes for this much work, or for a quarter of their timeout.
const SHORT_WAIT: Duration = Duration::from_millis(250);
const TIMEOUT_DIVISOR: u32 = 4;

/// How many round trips are kept. Only the fastest counts, so that one stall rejects nothing.
const ROUND_TRIPS: usize = 4;

/// The queue counts as overloaded for this long after it has rejected a write that is as patient as any that it has admitted.
const OVERLOAD_TIME: Duration = Duration::from_secs(2);

/// Callers with timeouts of their own show an overload by abandoning more than one write for this many that complete.
const COMPLETED_PER_ABANDONED: u32 = 4;
/// A few more than that are ordinary cancellations.
const ABANDONED_MIN: u32 = 16;

/// The writes that wait for a stream, or are in flight on it.
#[derive(Debug, Default)]
pub(super) struct Backlog(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// In round trips of the stream.
    length: f64,
    /// The latest round trips.
    round_trips: [Duration; ROUND_TRIPS],
    /// The latest deadline of any admitted write.
    deadline_max: Option<Instant>,
    /// Rises with each abandoned write, and falls with each completed one.
    impatience: u32,
    overloaded_until: Option<Instant>,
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
        let wait = state.round_trips.into_iter().min().unwrap_or_default().mul_f64(queued);
        let is_overloaded = ABANDONED_MIN * COMPLETED_PER_ABANDONED <= state.impatience
            || state.overloaded_until.is_some_and(|until| now < until);
        let wait_max = if is_overloaded { SHORT_WAIT.min(timeout / TIMEOUT_DIVISOR) } else { timeout };
        let deadline = Some(now + timeout);
        if wait_max < wait {
            // A queue that is too long for one impatient caller may suit the others.
            if state.deadline_max <= deadline {
                state.overloaded_until = Some(now + OVERLOAD_TIME);
            }
            return None;
        }
        state.length += length;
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
        *state = State { length: state.length, ..State::default() };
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
        state.impatience = if self.is_complete {
            state.impatience.saturating_sub(1)
        } else {
            (state.impatience + COMPLETED_PER_ABANDONED).min(2 * ABANDONED_MIN * COMPLETED_PER_ABANDONED)
        };
    }
}

#[cfg(test)]
mod tests {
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
        let admitted = fill(&backlog, now);
        assert_eq!(admitted.len(), 82, "a stall does not count");
        admitted.into_iter().for_each(Admitted::complete);
        let admitted = fill(&backlog, now + OVERLOAD_TIME / 2);
        assert_eq!(admitted.len(), 4);
        admitted.into_iter().for_each(Admitted::complete);
        assert_eq!(fill(&backlog, now + 2 * OVERLOAD_TIME).len(), 82);
    }

    #[test]
    fn impatient_writes_do_not_shorten_the_queue_of_patient_ones() {
        let (backlog, now) = (measured([125; 4]), Instant::now());
        let impatient = || backlog.admit(now, 1.0, Duration::from_millis(300));
        let mut waiting = vec![backlog.admit(now, 1.0, TIMEOUT).unwrap()];
        waiting.extend(std::iter::from_fn(impatient));
        assert_eq!(waiting.len(), 4);
        assert_eq!(waiting.len() + fill(&backlog, now).len(), 82);
    }

    #[test]
    fn only_frequent_cancellations_shorten_the_queue() {
        for (completed_per_abandoned, expected) in [(5, 82), (2, 4)] {
            let (backlog, now) = (measured([125; 4]), Instant::now());
            for _ in 0..100 {
                drop(backlog.admit(now, 1.0, TIMEOUT));
                (0..completed_per_abandoned)
                    .for_each(|_| backlog.admit(now, 1.0, TIMEOUT).unwrap().complete());
            }
            assert_eq!(fill(&backlog, now).len(), expected);
        }
    }
}
