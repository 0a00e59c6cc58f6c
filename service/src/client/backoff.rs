//! `Backoff`: the pauses between the attempts of one call.

use std::time::Duration;

/// A busy node needs time to work off its backlog, so the pause may grow to this multiple of the usual
/// maximum.
const BUSY_FACTOR: u32 = 10;

/// Why a call makes another attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retry {
    /// A better node is known.
    Redirected,
    Rejected,
    Busy,
}

#[derive(Debug)]
pub(super) struct Backoff {
    next: Duration,
    max: Duration,
    may_redirect: bool,
}

impl Backoff {
    pub(super) fn new(min: Duration, max: Duration) -> Self {
        Self { next: min, max, may_redirect: true }
    }

    /// The pause before the next attempt, if there is one. `random` is between 0 and 1.
    pub(super) fn pause(&mut self, retry: Retry, random: f64) -> Option<Duration> {
        // Two nodes may point at each other, so only every second redirect is immediate.
        let is_immediate = retry == Retry::Redirected && self.may_redirect;
        self.may_redirect = !is_immediate;
        if is_immediate {
            return None;
        }
        let max = if retry == Retry::Busy { self.max.saturating_mul(BUSY_FACTOR) } else { self.max };
        let pause = self.next.min(max);
        self.next = pause.saturating_mul(2);
        Some(pause.mul_f64(0.5 + random / 2.0))
    }
}
