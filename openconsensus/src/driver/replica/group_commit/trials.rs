//! Decides whether a leader with a fast log uses *long holds*, which let that log idle for more than one fsync.
//!
//! They save the calls and fsyncs of further batches, but keep the nodes from working at the same time. Which matters more depends on the
//! machines and the commands. So under a steady load the leader tries them, and keeps them only if its callers then write faster.

use std::time::{Duration, Instant};

/// The time over which the leader measures a rate, and so the shortest trial.
const WINDOW: Duration = Duration::from_millis(64);

/// A longer gap between two batches is a stall or a lull, which says nothing about holds. It counts as this long.
const GAP_MAX: Duration = Duration::from_millis(5);

/// In callers per second. A lighter load has little to gain, and a trial would delay too large a share of it.
const RATE_MIN: f64 = 4000.0;

/// A smaller gain may be noise.
const GAIN_MIN: f64 = 1.125;

/// A hold that expires makes the slowest writes slower, so it counts as this much further time.
const EXPIRY_PENALTY: Duration = Duration::from_millis(5);

/// A trial that lasts this long has succeeded. The leader then measures the rate without long holds again.
const TRIAL_MAX: Duration = Duration::from_secs(2);

/// The wait after a trial that fails grows by this factor. At its limit, trials take less than a hundredth of the time.
const BACKOFF_FACTOR: u32 = 4;
const BACKOFF_MAX: Duration = Duration::from_secs(16);

pub(super) struct Trials {
    phase: Phase,
    backoff: Duration,
    window: Window,
}

#[derive(Clone, Copy)]
enum Phase {
    Off {
        until: Instant,
    },
    On {
        until: Instant,
        rate_min: f64,
        /// The callers of this trial beyond those that `rate_min` asks for.
        surplus: f64,
    },
}

struct Window {
    began: Instant,
    submitted: Instant,
    callers: u64,
    /// The sum of the gaps between batches, and of any penalties.
    busy: Duration,
}

impl Window {
    fn new(now: Instant) -> Self {
        Self { began: now, submitted: now, callers: 0, busy: Duration::ZERO }
    }
}

impl Trials {
    pub(super) fn new(now: Instant) -> Self {
        Self { phase: Phase::Off { until: now + 2 * WINDOW }, backoff: WINDOW, window: Window::new(now) }
    }

    pub(super) fn holds_long(&self) -> bool {
        matches!(self.phase, Phase::On { .. })
    }

    /// Counts a batch. A trial begins only if the leader `may_try`.
    pub(super) fn on_submitted(&mut self, now: Instant, callers: u64, may_try: bool) {
        self.window.busy += (now - std::mem::replace(&mut self.window.submitted, now)).min(GAP_MAX);
        if self.window.began + WINDOW <= now {
            self.end_window(now, may_try);
        }
        self.window.callers += callers;
    }

    fn end_window(&mut self, now: Instant, may_try: bool) {
        let Window { began, callers, busy, .. } = std::mem::replace(&mut self.window, Window::new(now));
        let (callers, busy) = (callers as f64, busy.as_secs_f64());
        let is_steady = RATE_MIN <= callers / (now - began).as_secs_f64();
        // The next window may include the start of a load, and so have too low a rate to compare with.
        let after_next = now + 2 * WINDOW;
        match &mut self.phase {
            Phase::Off { until } if !is_steady => *until = after_next.max(*until),
            Phase::Off { until } if *until <= now && may_try => {
                self.phase =
                    Phase::On { until: now + TRIAL_MAX, rate_min: GAIN_MIN * callers / busy, surplus: 0.0 };
            }
            Phase::Off { .. } => {}
            Phase::On { until, rate_min, surplus } => {
                *surplus += callers - *rate_min * busy;
                if *surplus < 0.0 {
                    self.back_off(now);
                } else if !is_steady {
                    self.phase = Phase::Off { until: after_next };
                } else if *until <= now {
                    (self.phase, self.backoff) = (Phase::Off { until: now }, WINDOW);
                }
            }
        }
    }

    pub(super) fn on_expired(&mut self) {
        if self.holds_long() {
            self.window.busy += EXPIRY_PENALTY;
        }
    }

    /// Ends long holds for a while.
    pub(super) fn back_off(&mut self, now: Instant) {
        self.backoff = BACKOFF_MAX.min(BACKOFF_FACTOR * self.backoff);
        self.phase = Phase::Off { until: now + self.backoff };
    }
}
