//! A node's monotonic clock, which can drift, stop and jump forward.

/// The rate of an exact clock.
pub(super) const EXACT_PPM: u64 = 1_000_000;

/// Maps simulated time to a node's local time, both in microseconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clock {
    /// The simulated time of the reference point. If it is in the future, the clock is stopped until then.
    true_us: u64,
    /// The local time at the reference point.
    local_us: u64,
    rate_ppm: u64,
}

impl Clock {
    pub(super) fn new(local_us: u64) -> Self {
        Self { true_us: 0, local_us, rate_ppm: EXACT_PPM }
    }

    /// The local time at simulated time `true_us`.
    pub(super) fn local_at(&self, true_us: u64) -> u64 {
        self.local_us + true_us.saturating_sub(self.true_us) * self.rate_ppm / 1_000_000
    }

    /// The first simulated time at which the local time is at least `local_us`.
    pub(super) fn true_at(&self, local_us: u64) -> u64 {
        let ahead = local_us.saturating_sub(self.local_us);
        self.true_us + (ahead * 1_000_000).div_ceil(self.rate_ppm)
    }

    pub(super) fn set(&mut self, true_us: u64, rate_ppm: u64, jump_us: u64) {
        self.local_us = self.local_at(true_us) + jump_us;
        self.true_us = self.true_us.max(true_us);
        self.rate_ppm = rate_ppm;
    }

    /// Stops the clock from `true_us` on, for `for_us`. Returns how much local time it loses.
    pub(super) fn stop(&mut self, true_us: u64, for_us: u64) -> u64 {
        let (local_us, until_us) = (self.local_at(true_us), self.true_us.max(true_us + for_us));
        let lost_us = self.local_at(until_us) - local_us;
        self.local_us = local_us;
        self.true_us = until_us;
        lost_us
    }

    /// Ends a stop early.
    pub(super) fn resume(&mut self, true_us: u64) {
        self.set(true_us, self.rate_ppm, 0);
        self.true_us = true_us;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_is_monotonic_and_meets_deadlines() {
        let mut clock = Clock::new(500);
        let mut last = 0;
        for step in 0..200_u64 {
            let now = step * 977;
            clock.set(now, 850_000 + step * 1_731, step % 3);
            assert!(last <= clock.local_at(now));
            last = clock.local_at(now);
            let deadline = last + 1 + step * 31;
            let at = clock.true_at(deadline);
            assert!(deadline <= clock.local_at(at), "{clock:?} at {at}");
            assert!(at == now || clock.local_at(at - 1) < deadline, "{clock:?} at {at}");
        }
    }

    #[test]
    fn stopped_clock_loses_time() {
        let mut clock = Clock::new(0);
        clock.set(0, 2 * EXACT_PPM, 0);
        assert_eq!(clock.stop(100, 50), 100);
        assert_eq!([100, 149, 150, 160].map(|at| clock.local_at(at)), [200, 200, 200, 220]);
        assert_eq!(clock.true_at(210), 155);
        assert_eq!(clock.stop(160, 40), 80);
        assert_eq!(clock.stop(170, 10), 0, "the clock is already stopped");
        // `set` does not end a stop, but `resume` does.
        clock.set(180, EXACT_PPM, 0);
        assert_eq!((clock.local_at(190), clock.local_at(210)), (220, 230));
        assert_eq!(clock.stop(210, 100), 100);
        clock.resume(220);
        assert_eq!(clock.local_at(225), 235);
    }
}
