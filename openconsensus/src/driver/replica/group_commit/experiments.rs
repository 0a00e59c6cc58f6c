//! Decides by experiment whether a leader with a fast log uses *long* batching delays, which let that log
//! idle for more than one fsync.
//!
//! Suppose that an fsync takes 0.3 ms, but that busy followers need 2 ms to commit a batch, and its callers
//! another millisecond to write again. An ordinary delay does not wait that long, so the callers stay split
//! into several batches, each with its own fsyncs and network calls. A long delay gathers them into one
//! batch, but keeps leader, followers and callers from working at the same time. Which matters more depends
//! on the machines and the commands.
//!
//! So under a steady load the leader measures the rate of writes, switches long delays on, and keeps them
//! only while that rate is higher. Without this module, a fast log gets only ordinary delays, or none.
//!
//! An experiment keeps a balance: the callers that it has served, minus those that the earlier rate plus a
//! minimum gain would have served. The limits of that balance, and the wait after a failure, are in *full
//! batches*: multiples of the callers in the experiment's largest batch. So failed experiments delay the same
//! small share of the writes at any speed, also under a load that comes and goes.

use std::time::{Duration, Instant};

/// The time over which the leader measures a rate.
const WINDOW: Duration = Duration::from_millis(64);

/// A longer gap between two batches is a stall or a lull, which says nothing about batching delays. It counts
/// as this long.
const GAP_MAX: Duration = Duration::from_millis(8);

/// The lowest rate for an experiment, in callers per second. A lighter load has little to gain.
const RATE_MIN: f64 = 4000.0;

/// The smallest mean batch for an experiment, in callers. Callers that arrive in smaller batches usually do
/// other work between their writes, and a long delay would make the quick ones wait for the slow ones.
const BATCH_MIN: u64 = 8;

/// Long delays must raise the rate by this factor. A smaller gain is not worth the cost of gathering the
/// callers.
const GAIN_MIN: f64 = 1.03;

/// An experiment fails once its balance is this many full batches below zero. Its first delays only gather
/// the callers, so it begins with a loss.
const DEFICIT_MAX: f64 = 4.0;

/// An experiment has succeeded once its balance reaches this many full batches. The balance grows no further,
/// so that long delays end soon after the load changes.
const BALANCE_MAX: f64 = 32.0;

/// Each delay that times out lowers the balance by this many full batches, because it raises the tail latency
/// even if the rate is good.
const EXPIRY_PENALTY: f64 = 8.0;

/// After this many consecutive batches without a miss, one batch has all callers.
const BATCHES_IN_STEP: u32 = 3;

/// After this many batches, the leader measures the rate without long delays again.
const EXPERIMENT_BATCHES_MAX: u32 = 2048;

/// How many full batches of callers must write after a failed experiment, before the next. Each further
/// failure multiplies that by the factor.
const BACKOFF_MIN: u64 = 256;
const BACKOFF_FACTOR: u64 = 4;
const BACKOFF_MAX: u64 = 65_536;

/// An experiment that fails within this many batches gets the longest wait at once, because noise rarely ends
/// one so soon.
const CLEAR_FAILURE: u32 = 16;

pub(super) struct Experiments {
    experiment: Option<Experiment>,
    /// How many more callers must write before the next experiment.
    wait: u64,
    /// In full batches.
    backoff: u64,
    submitted: Instant,
    window: Window,
    /// How many consecutive windows have had at least [`RATE_MIN`].
    steady_windows: u32,
    /// Without long delays, in callers per second. The latest window has half of the weight.
    rate: f64,
}

struct Experiment {
    batches: u32,
    full_batch: u64,
    /// The balance: the callers beyond those that [`GAIN_MIN`] asks for.
    balance: f64,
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

impl Experiments {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            experiment: None,
            wait: 0,
            backoff: BACKOFF_MIN,
            submitted: now,
            window: Window::new(now),
            steady_windows: 0,
            rate: 0.0,
        }
    }

    pub(super) fn delays_long(&self) -> bool {
        self.experiment.is_some()
    }

    /// Whether long delays have gathered all callers into one batch.
    pub(super) fn are_callers_in_step(&self) -> bool {
        self.experiment.as_ref().is_some_and(|experiment| BATCHES_IN_STEP <= experiment.batches_since_miss)
    }

    /// Counts a batch. An experiment begins only if the leader `may_try`.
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
        let Some(experiment) = &mut self.experiment else { return };
        experiment.batches += 1;
        experiment.full_batch = experiment.full_batch.max(callers);
        let full_batch = experiment.full_batch as f64;
        // One stall of the disk must not end an experiment.
        experiment.balance += (callers as f64 - GAIN_MIN * self.rate * gap.as_secs_f64()).max(-full_batch);
        if BALANCE_MAX * full_batch <= experiment.balance {
            (experiment.balance, self.backoff) = (BALANCE_MAX * full_batch, BACKOFF_MIN);
        } else if experiment.balance < -DEFICIT_MAX * full_batch {
            self.back_off(now);
        }
    }

    fn end_window(&mut self, now: Instant, may_try: bool) {
        let Window { began, batches, callers, busy } = std::mem::replace(&mut self.window, Window::new(now));
        let is_steady = RATE_MIN <= callers as f64 / (now - began).as_secs_f64();
        self.steady_windows = if is_steady { self.steady_windows.saturating_add(1) } else { 0 };
        if self.delays_long() {
            self.experiment.take_if(|experiment| !is_steady || EXPERIMENT_BATCHES_MAX <= experiment.batches);
            return;
        }
        // The first window may include the start of the load, and so have too low a rate.
        if self.steady_windows < 2 {
            return;
        }
        let rate = callers as f64 / busy.as_secs_f64();
        self.rate = if self.steady_windows == 2 { rate } else { self.rate.midpoint(rate) };
        if self.wait == 0 && may_try && BATCH_MIN * batches <= callers {
            self.experiment =
                Some(Experiment { batches: 0, full_batch: 1, balance: 0.0, batches_since_miss: 0 });
        }
    }

    /// Call it when the first write after a batch no longer waits.
    pub(super) fn on_released(&mut self, is_miss: bool) {
        if let Some(experiment) = &mut self.experiment {
            experiment.batches_since_miss = if is_miss { 0 } else { experiment.batches_since_miss + 1 };
        }
    }

    pub(super) fn on_expired(&mut self) {
        if let Some(experiment) = &mut self.experiment {
            experiment.balance -= EXPIRY_PENALTY * experiment.full_batch as f64;
        }
    }

    /// Ends long delays for a while.
    pub(super) fn back_off(&mut self, now: Instant) {
        let Some(experiment) = self.experiment.take() else { return };
        if experiment.batches <= CLEAR_FAILURE {
            self.backoff = BACKOFF_MAX;
        }
        self.wait = self.backoff * experiment.full_batch;
        self.backoff = BACKOFF_MAX.min(BACKOFF_FACTOR * self.backoff);
        self.window = Window::new(now);
    }
}

#[cfg(test)]
mod tests;
