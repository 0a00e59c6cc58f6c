//! The clock with which a leader timestamps its entries.

use std::time::Instant;

use crate::engine::Engine;
use crate::types::{LogTime, TypeConfig};

/// A wall-clock time that advances with the monotonic clock from its last setting.
#[derive(Clone, Copy, Debug)]
pub(in crate::engine) struct LogClock {
    set_at: Instant,
    time: LogTime,
    /// When the engine was last called.
    now: Instant,
    /// The latest timestamp in the log, and when it arrived.
    observed: (LogTime, Instant),
}

impl LogClock {
    pub(in crate::engine) fn new(now: Instant, log_time: LogTime) -> Self {
        Self { set_at: now, time: LogTime::ZERO, now, observed: (log_time, now) }
    }

    /// Records the time of the current call to the engine.
    pub(in crate::engine) fn tick(&mut self, now: Instant) {
        self.now = now;
    }

    pub(in crate::engine) fn time(&self) -> LogTime {
        self.time + self.now.saturating_duration_since(self.set_at)
    }

    fn set(&mut self, time: LogTime) {
        (self.set_at, self.time) = (self.now, time);
    }

    /// Records the latest timestamp in the log.
    pub(in crate::engine) fn observe(&mut self, time: LogTime) {
        if self.observed.0 < time {
            self.observed = (time, self.now);
        }
    }

    /// Advances the clock to at least the log's latest timestamp `time`, plus the time since that entry arrived. A new
    /// leader's clock may lag its predecessor's.
    ///
    /// For example, the last entry is stamped 12:00:05 and this clock reads 12:00:00. The next entry gets 12:00:05, and
    /// one a minute later 12:01:05. Waiting for the clock to catch up would instead freeze log time for 5 seconds.
    /// After a predecessor whose clock was a year ahead, nothing in the state machine would expire for a year.
    pub(in crate::engine) fn catch_up(&mut self, time: LogTime) {
        self.observe(time);
        let time = time + self.now.saturating_duration_since(self.observed.1);
        if self.time() < time {
            self.set(time);
        }
    }
}

impl<C: TypeConfig> Engine<C> {
    /// A leader ignores the input, so that log time advances steadily even if the system clock is set.
    pub(in crate::engine) fn on_time_of_day(&mut self, time: LogTime) {
        if self.leading_term().is_none() {
            self.clock.set(time);
        }
    }
}
