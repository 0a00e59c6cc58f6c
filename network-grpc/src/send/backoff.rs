//! Exponential backoff with jitter, between attempts to connect to a peer.

use std::time::Duration;

/// The delay doubles with each failure. It is drawn from the upper half of its range, so that nodes that lost the same
/// peer do not all reconnect at once.
#[derive(Debug)]
pub(crate) struct Backoff {
    min: Duration,
    max: Duration,
    next: Duration,
}

impl Backoff {
    pub(crate) fn new(min_ms: u64, max_ms: u64) -> Self {
        let min = Duration::from_millis(min_ms);
        Self { min, max: Duration::from_millis(max_ms), next: min }
    }

    /// The minimum delay, which applies even if a message from the peer arrives.
    pub(crate) fn min(&self) -> Duration {
        self.min
    }

    /// Restarts from the minimum delay.
    pub(crate) fn reset(&mut self) {
        self.next = self.min;
    }

    /// The delay after another failure.
    pub(crate) fn next_delay(&mut self) -> Duration {
        let delay = self.next.mul_f64(0.5 + fastrand::f64() / 2.0);
        self.next = (self.next * 2).min(self.max);
        delay
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_doubles_up_to_max_and_resets() {
        let mut backoff = Backoff::new(20, 100);
        for expected_ms in [20, 40, 80, 100, 100] {
            let expected = Duration::from_millis(expected_ms);
            let delay = backoff.next_delay();
            assert!(
                expected / 2 <= delay && delay <= expected,
                "{delay:?} is outside the upper half of {expected:?}"
            );
        }
        backoff.reset();
        assert!(backoff.next_delay() <= Duration::from_millis(20));
    }
}
