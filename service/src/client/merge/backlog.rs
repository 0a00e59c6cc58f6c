//! Limits a merger's writes, in flight and queued, to what their callers wait for.
//!
//! A stream has few requests in flight, so the node does not notice when one client offers more than the
//! cluster completes. The excess waits in the client, and a first-in, first-out queue would then serve only
//! callers that are about to time out. So the client applies the rules of a node to that queue.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use openconsensus::unstable::load::{Calls, Overload, Rate, Usage};
use tokio::time::Instant;

use super::task::REQUESTS_MAX;

/// How many round trips are kept. Only the fastest counts, so that one stall rejects nothing.
const ROUND_TRIPS: usize = 4;

/// The writes in flight take one part in this many of their callers' time, apart from the fixed latency.
const WINDOWS_PER_TIMEOUT: f64 = 3.0;

/// A write is worth sending if its caller waits for this many more round trips.
const ROUND_TRIPS_LEFT_MIN: f64 = 1.5;

/// The writes that wait for a stream, or are in flight on it.
#[derive(Debug, Default)]
pub(super) struct Backlog(Mutex<State>);

/// Lengths are in round trips with full requests.
#[derive(Debug, Default)]
struct State {
    length: f64,
    /// `None` until a request has succeeded.
    rate: Option<Rate>,
    /// The highest rate that the stream has reached. While responses come in time, a lower one may only mean
    /// a longer fixed latency, at which smaller requests would fall behind.
    peak: f64,
    /// The part of a round trip that smaller requests would not save.
    fixed: Duration,
    /// The latest round trips.
    round_trips: [Duration; ROUND_TRIPS],
    writes: usize,
    /// The latest deadline of any admitted write.
    deadline_max: Option<Instant>,
    /// The timeout of that write.
    timeout: Duration,
    calls: Calls,
    overload: Option<Overload>,
}

impl State {
    /// The length that may be in flight.
    fn window(&self) -> f64 {
        let backlog = self.timeout.min(self.patience()).as_secs_f64() / WINDOWS_PER_TIMEOUT;
        self.rate.map_or(1.0, |rate| rate.within(self.fixed.as_secs_f64() + backlog).min(1.0))
    }

    /// Callers may give up before the client's timeout.
    fn patience(&self) -> Duration {
        self.overload.and_then(Overload::patience).unwrap_or(Duration::MAX)
    }

    fn round_trip(&self) -> Duration {
        self.round_trips.into_iter().min().unwrap_or_default()
    }

    fn update(&mut self, now: Instant) {
        // Callers that give up long before the client's timeout would never fill the whole window.
        let short = self.rate.map_or(1.0, |rate| rate.limit(self.fixed.as_secs_f64()));
        let window = self.window().min(short);
        let usage = match self.writes {
            0 => Usage::Idle,
            _ if self.length <= window / 2.0 => Usage::Light,
            _ if self.length < window => Usage::Busy,
            _ => Usage::Full,
        };
        self.calls.waiting = self.writes as u64;
        self.overload = Overload::next(self.overload, now.into_std(), usage, self.calls);
    }
}

/// What the next request may hold.
pub(super) struct Room {
    pub(super) length: f64,
    patience: Duration,
    time_left_min: Duration,
}

impl Room {
    /// Whether a write would probably time out in flight, and take the place of one that would not.
    pub(super) fn is_too_late(&self, waited: Duration, timeout: Duration) -> bool {
        let timeout = timeout.min(self.patience);
        timeout.saturating_sub(waited) < self.time_left_min.min(timeout / 2)
    }
}

/// A write in the backlog. Dropping it before [`complete`](Self::complete) counts it as abandoned.
pub(super) struct Admitted<'a> {
    backlog: &'a Backlog,
    length: f64,
    since: Instant,
    /// How long its caller would have waited, if it was too late to send.
    timeout: Option<Duration>,
    is_complete: bool,
}

impl Backlog {
    /// Admits a write that takes `length` round trips, unless it would wait too long.
    pub(super) fn admit(&self, now: Instant, length: f64, timeout: Duration) -> Option<Admitted<'_>> {
        let mut state = self.lock();
        state.update(now);
        let window = state.window();
        let queued = (state.length - window).max(0.0);
        let round_trip = state.round_trip().as_secs_f64();
        let deadline = Some(now + timeout);
        // These rates are infinite until enough round trips are measured.
        if state.overload.as_ref().is_some_and(Overload::loses_callers)
            && Rate::new(window, round_trip).limit(round_trip) / 2.0 < queued
        {
            return None;
        }
        // Unlike a node, the client need not wait to see that a caller times out. The window may be about to
        // grow, so this assumes full requests.
        if Rate::new(1.0, round_trip).within(timeout.as_secs_f64()) < queued {
            // A queue that is too long for one impatient caller may suit the others.
            let is_most_patient = state.deadline_max <= deadline;
            state.calls.abandon(is_most_patient.into(), timeout);
            return None;
        }
        state.length += length;
        state.writes += 1;
        if state.deadline_max <= deadline {
            state.deadline_max = deadline;
            state.timeout = timeout;
        }
        Some(Admitted { backlog: self, length, since: now, timeout: None, is_complete: false })
    }

    pub(super) fn room(&self) -> Room {
        let state = self.lock();
        let window = state.window();
        let round_trips = if window < state.length { ROUND_TRIPS_LEFT_MIN } else { 0.0 };
        Room {
            length: window / REQUESTS_MAX as f64,
            patience: state.patience(),
            time_left_min: state.round_trip().mul_f64(round_trips),
        }
    }

    /// Measures the rate by a successful request. Once it was sent, `commands` of this `length` were in
    /// flight.
    pub(super) fn on_success(&self, commands: usize, length: f64, round_trip: Duration) {
        let mut state = self.lock();
        state.fixed = if commands <= REQUESTS_MAX { round_trip } else { state.fixed.min(round_trip) };
        let rate = state.rate.unwrap_or(Rate::new(f64::INFINITY, 1.0));
        let time = round_trip.as_secs_f64();
        let is_in_time = round_trip.saturating_sub(state.fixed) < state.timeout.min(state.patience()) / 2;
        // Requests of one command can grow only by doubling.
        let reached = if commands <= REQUESTS_MAX { 2.0 * length } else { length };
        state.peak =
            Rate::new(if is_in_time { state.peak } else { 0.0 }, 1.0).at_least(reached, time).within(1.0);
        state.rate = Some(
            rate.at_least(length, time)
                .at_most(length, time - state.fixed.as_secs_f64())
                .at_least(state.peak, 1.0),
        );
    }

    /// Records how long a request took.
    pub(super) fn on_response(&self, round_trip: Duration) {
        let round_trips = &mut self.lock().round_trips;
        round_trips.rotate_right(1);
        round_trips[0] = round_trip;
    }

    /// Forgets the measurements, which say little about the next stream. It keeps the window while callers
    /// give up, because that may be why the stream was closed.
    pub(super) fn on_stream_closed(&self) {
        let mut state = self.lock();
        if 0 < state.writes && state.overload.as_ref().is_some_and(Overload::loses_callers) {
            state.round_trips = Default::default();
        } else {
            *state = State {
                length: state.length,
                writes: state.writes,
                timeout: state.timeout,
                ..State::default()
            };
        }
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

    /// Ends a write that was too late to send, as if its caller had waited for `timeout`.
    pub(super) fn expire(mut self, timeout: Duration) {
        self.timeout = Some(timeout);
    }
}

impl Drop for Admitted<'_> {
    fn drop(&mut self) {
        let mut state = self.backlog.lock();
        state.length -= self.length;
        state.writes -= 1;
        if self.is_complete {
            state.calls.completed += 1;
        } else {
            let time = self.timeout.map_or_else(|| self.since.elapsed(), |it| it.min(state.patience()));
            state.calls.abandon(1, time);
        }
    }
}

#[cfg(test)]
mod tests {
    use openconsensus::unstable::load::HORIZON;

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
    fn requests_shrink_for_a_low_rate_but_not_for_a_fixed_latency() {
        let backlog = Backlog::default();
        let _waiting = backlog.admit(Instant::now(), 0.001, TIMEOUT);
        let full = backlog.room().length;
        backlog.on_success(1, 0.001, TIMEOUT / 2);
        backlog.on_success(100, 0.1, TIMEOUT / 2);
        assert!(full <= backlog.room().length);
        backlog.on_success(1, 0.001, Duration::ZERO);
        backlog.on_success(1000, 1.0, TIMEOUT);
        assert!((0.3..0.4).contains(&(backlog.room().length / full)));
        backlog.on_success(300, 0.3, TIMEOUT / 100);
        assert!(full <= backlog.room().length, "one fast response ends the effect of a stall");
    }

    #[test]
    fn requests_keep_up_with_their_load_after_the_latency_has_risen() {
        let backlog = Backlog::default();
        let _waiting = backlog.admit(Instant::now(), 0.001, TIMEOUT);
        backlog.on_success(10, 0.01, Duration::from_millis(50));
        backlog.on_success(10, 0.01, Duration::from_secs(1));
        assert!(0.2 < backlog.room().length, "a request holds the writes of one round trip");
    }

    #[test]
    fn late_write_is_sent_unless_others_wait_for_its_place() {
        let backlog = measured([1000; 4]);
        let late = TIMEOUT - Duration::from_secs(1);
        assert!(!backlog.room().is_too_late(late, TIMEOUT));
        let _waiting = fill(&backlog, Instant::now());
        assert!(backlog.room().is_too_late(late, TIMEOUT));
        assert!(!backlog.room().is_too_late(TIMEOUT * 3 / 4, TIMEOUT));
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
