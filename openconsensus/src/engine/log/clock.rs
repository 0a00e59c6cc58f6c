//! The clock of the log: what time a leader writes on its entries.

use std::time::Instant;

use crate::engine::Engine;
use crate::entry::LogTime;
use crate::type_config::TypeConfig;

/// A time of day that goes on by itself from what it was set to.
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

    /// The engine is called.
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

    /// Advances to the log's latest timestamp `time`, plus the time since it arrived.
    /// The clock of a new leader may be behind that of the one before it.
    ///
    /// Example: the last entry is of 12:00:05, and this clock says 12:00:00. The next entry is of 12:00:05, and one that
    /// comes a minute later is of 12:01:05. If the clock only waited until it had caught up, no time would pass for 5
    /// seconds; and if the clock before it had been a year ahead, no lease would run out for a year.
    pub(in crate::engine) fn catch_up(&mut self, time: LogTime) {
        self.observe(time);
        let time = time + self.now.saturating_duration_since(self.observed.1);
        if self.time() < time {
            self.set(time);
        }
    }
}

impl<C: TypeConfig> Engine<C> {
    /// A leader takes no notice: its clock only goes on, whoever sets that of its machine.
    pub(in crate::engine) fn on_time_of_day(&mut self, time: LogTime) {
        if self.leading_term().is_none() {
            self.clock.set(time);
        }
    }
}
