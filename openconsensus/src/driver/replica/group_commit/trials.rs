//! Decides whether a leader with a fast log uses *long holds*, which let that log idle for more than one fsync.
//!
//! They save the calls and fsyncs of further batches, but keep the nodes from working at the same time. Which matters more depends on the
//! machines and the commands. So under a steady load the leader tries them, and keeps them only if its callers then write faster.

use std::time::{Duration, Instant};

/// The time over which the leader measures a rate.
const WINDOW: Duration = Duration::from_millis(64);

/// A longer gap between two batches is a stall or a lull, which says nothing about holds. It counts as this long.
const GAP_MAX: Duration = Duration::from_millis(8);

/// In callers per second. A lighter load has little to gain, and a trial would delay too large a share of it.
const RATE_MIN: f64 = 4000.0;

/// A smaller gain may be noise.
const GAIN_MIN: f64 = 1.125;

/// A trial may fall short of that gain by this share of one window's callers, because its first holds only gather them.
const CREDIT: f64 = 0.25;

/// A hold that expires makes the slowest writes slower, so it counts as this much further time.
const EXPIRY_PENALTY: Duration = Duration::from_millis(5);

/// A trial that lasts this long has succeeded. The leader then measures the rate without long holds again.
const TRIAL_MAX: Duration = Duration::from_secs(2);

/// The wait after a trial that fails grows by this factor. It grows faster if no hold was a hit, which noise does not explain.
const BACKOFF_FACTOR: u32 = 2;
const BACKOFF_FACTOR_WITHOUT_HIT: u32 = 16;

/// Trials then take far less than a hundredth of the time.
const BACKOFF_MAX: Duration = Duration::from_secs(60);

pub(super) struct Trials {
    phase: Phase,
    backoff: Duration,
    window: Window,
    /// How many consecutive windows have had at least [`RATE_MIN`].
    steady_windows: u32,
    /// Without long holds, in callers per second. The latest window has half of the weight.
    rate: f64,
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
        has_hit: bool,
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
        Self {
            phase: Phase::Off { until: now },
            backoff: WINDOW,
            window: Window::new(now),
            steady_windows: 0,
            rate: 0.0,
        }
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
        self.steady_windows = if is_steady { self.steady_windows.saturating_add(1) } else { 0 };
        match &mut self.phase {
            // The first may include the start of the load, and so have too low a rate.
            Phase::Off { .. } if self.steady_windows < 2 => {}
            Phase::Off { until } => {
                let rate = callers / busy;
                self.rate = if self.steady_windows == 2 { rate } else { self.rate.midpoint(rate) };
                if *until <= now && may_try {
                    let (rate_min, surplus) = (GAIN_MIN * self.rate, CREDIT * callers);
                    self.phase = Phase::On { until: now + TRIAL_MAX, rate_min, surplus, has_hit: false };
                }
            }
            Phase::On { until, rate_min, surplus, .. } => {
                *surplus += callers - *rate_min * busy;
                if *surplus < 0.0 {
                    self.back_off(now);
                } else if !is_steady {
                    self.phase = Phase::Off { until: now };
                } else if *until <= now {
                    (self.phase, self.backoff) = (Phase::Off { until: now }, WINDOW);
                }
            }
        }
    }

    pub(super) fn on_hit(&mut self) {
        if let Phase::On { has_hit, .. } = &mut self.phase {
            *has_hit = true;
        }
    }

    pub(super) fn on_expired(&mut self) {
        if self.holds_long() {
            self.window.busy += EXPIRY_PENALTY;
        }
    }

    /// Ends long holds for a while.
    pub(super) fn back_off(&mut self, now: Instant) {
        let has_hit = matches!(self.phase, Phase::On { has_hit: true, .. });
        let factor = if has_hit { BACKOFF_FACTOR } else { BACKOFF_FACTOR_WITHOUT_HIT };
        self.backoff = BACKOFF_MAX.min(factor * self.backoff);
        self.phase = Phase::Off { until: now + self.backoff };
    }
}
