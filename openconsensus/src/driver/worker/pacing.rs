//! Decides when a worker yields or spins instead of starting a round or sleeping.

use std::time::{Duration, Instant};

/// Rounds that follow each other this closely mean that the worker is busy.
const SHORT_PAUSE: Duration = Duration::from_micros(50);

/// A longer pause means that the worker waits for a disk or a network. Spinning would then only waste CPU
/// time.
const LONG_PAUSE: Duration = Duration::from_micros(200);
/// The worker then does not spin for this many rounds.
const ROUNDS_WITHOUT_SPINS: u32 = 16;

/// A busy worker polls for input before it sleeps, because waking a thread costs hundreds of polls. The
/// number of polls doubles if they find input and halves if they do not, within these bounds. Other tasks of
/// the thread run between two polls.
const SPINS_MIN: u32 = 32;
const SPINS_MAX: u32 = 512;

pub(super) struct Pacing {
    /// `None` on a host, where other tasks need the CPU.
    spins: Option<u32>,
    spins_left: u32,
    rounds_without_spins: u32,
    started: Instant,
    is_busy: bool,
    has_slept: bool,
}

impl Pacing {
    pub(super) fn new(now: Instant, may_spin: bool) -> Self {
        Self {
            spins: may_spin.then_some(SPINS_MAX),
            spins_left: 0,
            rounds_without_spins: 0,
            started: now,
            is_busy: false,
            has_slept: false,
        }
    }

    /// Whether to let other tasks run before the next round. Executors often run a woken task at once, ahead
    /// of the clients that are about to add to its batch.
    pub(super) fn yields(&mut self) -> bool {
        std::mem::take(&mut self.has_slept) && self.is_busy
    }

    /// Records the start of a round with this many visits.
    pub(super) fn start_round(&mut self, now: Instant, visits: usize) {
        let pause = now.saturating_duration_since(std::mem::replace(&mut self.started, now));
        self.is_busy = pause < SHORT_PAUSE || 1 < visits;
        if let Some(spins) = &mut self.spins {
            if 0 < self.spins_left && self.spins_left + 1 < *spins {
                *spins = (*spins * 2).min(SPINS_MAX);
            }
            self.rounds_without_spins = if LONG_PAUSE < pause {
                ROUNDS_WITHOUT_SPINS
            } else {
                self.rounds_without_spins.saturating_sub(1)
            };
            // No time passes between rounds only in a simulation, where spinning is useless.
            self.spins_left =
                if self.is_busy && !pause.is_zero() && self.rounds_without_spins == 0 { *spins } else { 0 };
        }
    }

    /// Whether a worker without input polls again instead of sleeping.
    pub(super) fn spins(&mut self) -> bool {
        if self.spins_left == 1 {
            self.spins = self.spins.map(|spins| (spins / 2).max(SPINS_MIN));
        }
        self.spins_left = self.spins_left.saturating_sub(1);
        self.has_slept = self.spins_left == 0;
        !self.has_slept
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spins_only_among_short_pauses() {
        let mut now = crate::testing::start();
        let mut pacing = Pacing::new(now, true);
        let mut spins_after = |pause| {
            now += pause;
            pacing.start_round(now, 1);
            pacing.spins()
        };
        assert!(spins_after(SHORT_PAUSE / 2));
        assert!(!spins_after(2 * LONG_PAUSE));
        assert!((1..ROUNDS_WITHOUT_SPINS).all(|_| !spins_after(SHORT_PAUSE / 2)));
        assert!(spins_after(SHORT_PAUSE / 2));
    }
}
