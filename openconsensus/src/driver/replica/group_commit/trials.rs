//! Decides whether a leader with a fast log uses *long holds*, which let that log idle for more than one fsync.
//!
//! They save the calls and fsyncs of further batches, but keep the nodes from working at the same time. Which matters more depends on the
//! machines and the commands. So under a steady load the leader tries them, and keeps them only while its callers write faster.
//!
//! A trial that fails delays a few batches. Its credit and the wait after it are counted in *crowds*, the callers of its largest
//! batch, so that it delays the same small share of the writes at any speed, also of a load that comes and goes.

use std::time::{Duration, Instant};

/// The time over which the leader measures a rate.
const WINDOW: Duration = Duration::from_millis(64);

/// A longer gap between two batches is a stall or a lull, which says nothing about holds. It counts as this long.
const GAP_MAX: Duration = Duration::from_millis(8);

/// In callers per second. A lighter load has little to gain.
const RATE_MIN: f64 = 4000.0;

/// In callers per batch, without long holds. Callers that arrive apart usually do other work between their writes, for which a quicker
/// caller would have to wait.
const BATCH_MIN: u64 = 8;

/// A smaller gain is not worth the delay of the first holds.
const GAIN_MIN: f64 = 1.03;

/// A trial may fall short of that gain by this many crowds, because its first holds only gather the callers.
const CREDIT: f64 = 4.0;

/// A trial that exceeds that gain by this many crowds has succeeded. It saves up no more, so it ends soon after the load changes.
const SURPLUS_MAX: f64 = 32.0;

/// A hold that expires makes the slowest writes slower, so it costs this many crowds.
const EXPIRY_PENALTY: f64 = 8.0;

/// After this many consecutive batches without a miss, one batch has all callers.
const BATCHES_IN_STEP: u32 = 3;

/// After this many batches, the leader measures the rate without long holds again.
const TRIAL_MAX: u32 = 2048;

/// The wait after the first trial that fails, in crowds. It grows by the factor with each further one.
const BACKOFF_MIN: u64 = 256;
const BACKOFF_FACTOR: u64 = 4;
const BACKOFF_MAX: u64 = 65_536;

/// Noise rarely ends a trial within this many batches, so the longest wait follows at once.
const CLEAR_FAILURE: u32 = 16;

pub(super) struct Trials {
    trial: Option<Trial>,
    /// How many more callers must write before the next trial.
    wait: u64,
    /// In crowds.
    backoff: u64,
    submitted: Instant,
    window: Window,
    /// How many consecutive windows have had at least [`RATE_MIN`].
    steady_windows: u32,
    /// Without long holds, in callers per second. The latest window has half of the weight.
    rate: f64,
}

struct Trial {
    batches: u32,
    crowd: u64,
    /// The callers beyond those that [`GAIN_MIN`] asks for.
    surplus: f64,
    batches_since_miss: u32,
}

struct Window {
    began: Instant,
    batches: u64,
    callers: u64,
    /// The sum of the gaps between batches.
    busy: Duration,
}

impl Window {
    fn new(now: Instant) -> Self {
        Self { began: now, batches: 0, callers: 0, busy: Duration::ZERO }
    }
}

impl Trials {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            trial: None,
            wait: 0,
            backoff: BACKOFF_MIN,
            submitted: now,
            window: Window::new(now),
            steady_windows: 0,
            rate: 0.0,
        }
    }

    pub(super) fn holds_long(&self) -> bool {
        self.trial.is_some()
    }

    /// Whether long holds have gathered all callers into one batch.
    pub(super) fn are_callers_in_step(&self) -> bool {
        self.trial.as_ref().is_some_and(|trial| BATCHES_IN_STEP <= trial.batches_since_miss)
    }

    /// Counts a batch. A trial begins only if the leader `may_try`.
    pub(super) fn on_submitted(&mut self, now: Instant, callers: u64, may_try: bool) {
        let gap = (now - std::mem::replace(&mut self.submitted, now)).min(GAP_MAX);
        self.window.busy += gap;
        self.window.batches += 1;
        self.window.callers += callers;
        self.wait = self.wait.saturating_sub(callers);
        self.judge_batch(now, callers, gap);
        if self.window.began + WINDOW <= now {
            self.end_window(now, may_try);
        }
    }

    fn judge_batch(&mut self, now: Instant, callers: u64, gap: Duration) {
        let Some(trial) = &mut self.trial else { return };
        trial.batches += 1;
        trial.crowd = trial.crowd.max(callers);
        let crowd = trial.crowd as f64;
        // One stall of the disk must not end a trial.
        trial.surplus += (callers as f64 - GAIN_MIN * self.rate * gap.as_secs_f64()).max(-crowd);
        if SURPLUS_MAX * crowd <= trial.surplus {
            (trial.surplus, self.backoff) = (SURPLUS_MAX * crowd, BACKOFF_MIN);
        } else if trial.surplus < -CREDIT * crowd {
            self.back_off(now);
        }
    }

    fn end_window(&mut self, now: Instant, may_try: bool) {
        let Window { began, batches, callers, busy } = std::mem::replace(&mut self.window, Window::new(now));
        let is_steady = RATE_MIN <= callers as f64 / (now - began).as_secs_f64();
        self.steady_windows = if is_steady { self.steady_windows.saturating_add(1) } else { 0 };
        if self.holds_long() {
            self.trial.take_if(|trial| !is_steady || TRIAL_MAX <= trial.batches);
            return;
        }
        // The first may include the start of the load, and so have too low a rate.
        if self.steady_windows < 2 {
            return;
        }
        let rate = callers as f64 / busy.as_secs_f64();
        self.rate = if self.steady_windows == 2 { rate } else { self.rate.midpoint(rate) };
        if self.wait == 0 && may_try && BATCH_MIN * batches <= callers {
            self.trial = Some(Trial { batches: 0, crowd: 1, surplus: 0.0, batches_since_miss: 0 });
        }
    }

    /// Call it when the first write after a batch no longer waits.
    pub(super) fn on_released(&mut self, is_miss: bool) {
        if let Some(trial) = &mut self.trial {
            trial.batches_since_miss = if is_miss { 0 } else { trial.batches_since_miss + 1 };
        }
    }

    pub(super) fn on_expired(&mut self) {
        if let Some(trial) = &mut self.trial {
            trial.surplus -= EXPIRY_PENALTY * trial.crowd as f64;
        }
    }

    /// Ends long holds for a while.
    pub(super) fn back_off(&mut self, now: Instant) {
        let Some(trial) = self.trial.take() else { return };
        if trial.batches <= CLEAR_FAILURE {
            self.backoff = BACKOFF_MAX;
        }
        self.wait = self.backoff * trial.crowd;
        self.backoff = BACKOFF_MAX.min(BACKOFF_FACTOR * self.backoff);
        self.window = Window::new(now);
    }
}

#[cfg(test)]
mod tests;
