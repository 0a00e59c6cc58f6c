//! The rule for admission: keep in flight what a stage completes in its fixed latency plus a short backlog.

use super::{HORIZON, RESOLUTION};

/// The units per second of a stage that works in batches, such as `apply`. Times are in seconds.
///
/// A batch takes a fixed time, which a larger batch shares, and a time for each unit, which queues. Only the
/// second is a reason to admit less.
#[derive(Clone, Copy, Debug)]
pub struct Rate(f64);

impl Rate {
    /// Assumes that `amount` takes `time`, until a batch contradicts that.
    pub fn new(amount: f64, time: f64) -> Self {
        Self(amount / time)
    }

    /// Raises the rate to that of a batch of `amount`, which took `time` in all.
    #[inline]
    #[must_use]
    pub fn at_least(self, amount: f64, time: f64) -> Self {
        Self(self.0.max(amount / time.max(RESOLUTION.as_secs_f64())))
    }

    /// Lowers the rate to that of a batch of `amount`, which has taken `time` beyond the fixed time so far. A
    /// light load thus leaves a high rate as it is.
    #[inline]
    #[must_use]
    pub fn at_most(self, amount: f64, time: f64) -> Self {
        let time = time - RESOLUTION.as_secs_f64();
        if amount < self.0 * time { Self(amount / time) } else { self }
    }

    /// What completes in `time`.
    pub fn within(self, time: f64) -> f64 {
        self.0 * time
    }

    /// What completes in `latency` plus the horizon.
    pub fn limit(self, latency: f64) -> f64 {
        self.within(latency + HORIZON.as_secs_f64())
    }
}
