//! Bounds a node's writes in flight by time: it admits what it completes in about a second.
//!
//! A limit in bytes alone admits minutes of work for a slow state machine, and an appended write cannot be cancelled. So the node times
//! how long the writes in flight take to complete, and scales their amount to the horizon. Each node measures its own writes from
//! submission to response, which covers forwarding, slow disks and links, and whatever the groups of a host share.

use std::time::{Duration, Instant};

use super::load::Load;

/// The shortest horizon. A longer stall timeout extends it, for stores whose single calls take that long.
const HORIZON_MIN: Duration = Duration::from_secs(1);
const HORIZONS_PER_STALL_TIMEOUT: u32 = 5;

/// Time outside `apply` counts at a fraction: much of it is the latency of fsync and links, which a smaller window would not shorten.
const TOTAL_TIME_PERCENT: u32 = 67;

/// A node counts as slow, or sheds, for at most this many horizons. In steady overload, the next measurement has ended by then.
const LASTING_HORIZONS: u32 = 2;

/// A node is slow once a measurement takes this fraction of the horizon.
const SLOW_DIVISOR: u32 = 4;

/// A measurement that has taken this multiple of the previous one lowers the limit before it ends.
const UNUSUAL_FACTOR: u32 = 2;

/// The limit before the first measurement. The groups of a host each start with it, so it must be small beside their shared links.
const INITIAL: Load = Load { commands: 64, bytes: 1 << 20 };

/// One measurement raises the limit to at most this multiple of what it has seen.
const GROWTH_MAX: u64 = 16;

/// Added to each measurement, so that nodes which share a bottleneck converge to equal shares.
const INCREMENT: Load = Load { commands: 1, bytes: 1 << 10 };

/// Callers count as impatient once they abandon one write for this many that complete.
const COMPLETED_PER_ABANDONED: u64 = 4;

/// The clocks of a node at one time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clocks {
    pub(crate) now: Instant,
    /// The total time in calls of the state machine. Only differences count.
    pub(crate) applying: Duration,
    /// The number of those calls that have ended. Only differences count.
    pub(crate) apply_calls: u64,
    pub(crate) is_applying: bool,
    pub(crate) stall_timeout: Duration,
}

/// The totals of a write queue since its start.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Totals {
    pub(super) taken: Load,
    pub(super) completed: Load,
    /// The commands whose callers stopped waiting.
    pub(super) abandoned: u64,
}

/// A measurement, which ends when as many commands have completed as had been taken at its start.
#[derive(Clone, Copy, Debug)]
struct Probe {
    clocks: Clocks,
    totals: Totals,
}

/// A period in which measurements are slow.
#[derive(Debug)]
struct Slowness {
    until: Instant,
    /// How long the latest slow measurement took, or zero until one has ended.
    usual: Duration,
    /// A second slow measurement has ended, so the cause is more than one stall.
    is_lasting: bool,
    /// The latest measurement was fast.
    was_fast: bool,
}

#[derive(Debug)]
pub(super) struct Window {
    /// What the completed measurements allow.
    measured: Load,
    /// The same, or less while the current measurement is unusually slow.
    limit: Load,
    horizon: Duration,
    probe: Option<Probe>,
    slowness: Option<Slowness>,
    /// Until when the queue is kept short, because callers time out in it.
    sheds_until: Option<Instant>,
    /// The queue has shed writes since the last update.
    has_shed: bool,
}

impl Window {
    pub(super) fn new() -> Self {
        Self {
            measured: INITIAL,
            limit: INITIAL,
            horizon: HORIZON_MIN,
            probe: None,
            slowness: None,
            sheds_until: None,
            has_shed: false,
        }
    }

    /// A window that admits everything.
    #[cfg(test)]
    pub(super) fn open() -> Self {
        let all = INITIAL.map(|_| u64::MAX);
        Self { measured: all, limit: all, ..Self::new() }
    }

    /// The most that may be in flight.
    pub(super) fn limit(&self) -> Load {
        self.limit
    }

    /// Whether a write that exceeds the limit would wait long. Otherwise the limit is about to rise.
    pub(super) fn is_slow(&self) -> bool {
        self.slowness.is_some()
    }

    /// Whether the node has been slow for longer than one stall.
    pub(super) fn is_overloaded(&self) -> bool {
        self.slowness.as_ref().is_some_and(|slowness| slowness.is_lasting)
    }

    /// A measurement or a wait that takes this long is slow.
    pub(super) fn slow_time(&self) -> Duration {
        self.horizon / SLOW_DIVISOR
    }

    /// Whether to reject writes that would wait long. A first-in, first-out queue whose callers time out otherwise serves only those that
    /// are about to.
    pub(super) fn sheds(&self) -> bool {
        self.sheds_until.is_some() && self.is_slow()
    }

    /// Shedding continues for as long as it rejects anything: its success hides the timeouts that started it.
    pub(super) fn on_shed(&mut self) {
        self.has_shed = true;
    }

    /// Whether [`update`](Self::update) can change anything without new writes.
    pub(super) fn is_active(&self) -> bool {
        self.probe.is_some() || self.is_slow() || self.sheds_until.is_some()
    }

    /// Advances the measurement, and starts the next if writes are in flight. Returns how soon the node may turn out to be slow.
    pub(super) fn update(&mut self, clocks: Clocks, totals: Totals) -> Option<Duration> {
        self.horizon = HORIZON_MIN.max(clocks.stall_timeout / HORIZONS_PER_STALL_TIMEOUT);
        let lasts_until = clocks.now + self.horizon * LASTING_HORIZONS;
        self.slowness.take_if(|slowness| slowness.until <= clocks.now);
        self.sheds_until.take_if(|until| *until <= clocks.now);
        if std::mem::take(&mut self.has_shed) {
            self.sheds_until = Some(lasts_until);
        }
        let mut until_slow = self.slow_time();
        if let Some(probe) = self.probe {
            let sample = probe.sample(clocks, totals, self.horizon);
            if sample.is_slow() {
                let new = Slowness {
                    until: lasts_until,
                    usual: Duration::ZERO,
                    is_lasting: false,
                    was_fast: false,
                };
                self.slowness.get_or_insert(new).until = lasts_until;
            }
            let is_unusual = |slowness: &Slowness| UNUSUAL_FACTOR * slowness.usual < sample.elapsed;
            if probe.totals.taken.commands <= totals.completed.commands {
                if sample.is_slow() && sample.completed.commands <= sample.abandoned * COMPLETED_PER_ABANDONED
                {
                    self.sheds_until = Some(lasts_until);
                }
                self.finish(&sample);
            } else if sample.is_slow() && self.slowness.as_ref().is_some_and(is_unusual) {
                // The rate may have dropped, and a whole measurement would take too long to show it.
                self.limit = self.measured.min(sample.scaled() + INITIAL);
            } else {
                until_slow = until_slow.saturating_sub(sample.elapsed);
            }
        }
        if self.probe.is_none() && totals.completed.commands < totals.taken.commands {
            self.probe = Some(Probe { clocks, totals });
        }
        (self.probe.is_some() && !self.is_slow()).then_some(until_slow)
    }

    fn finish(&mut self, sample: &Sample) {
        // One fast measurement may only have seen the end of a batch that had waited long. The next covers whole writes, but
        // may be fast only because the queue sheds.
        let has_recovered = !sample.is_slow() && sample.has_applied && self.sheds_until.is_none();
        self.slowness.take_if(|slowness| slowness.was_fast && has_recovered);
        if let Some(slowness) = &mut self.slowness {
            slowness.was_fast = !sample.is_slow();
            if sample.is_slow() {
                slowness.is_lasting = !slowness.usual.is_zero();
                slowness.usual = sample.elapsed;
            }
        }
        // A few fast writes say little about a much larger amount.
        let supported =
            sample.scaled().min(sample.completed.map(|amount| amount.saturating_mul(GROWTH_MAX))) + INCREMENT;
        // Rejected writes complete too, but say nothing about the rate.
        if sample.has_applied {
            // A sample within the horizon may only reflect a light load, so it takes away no more than a slow node has left unused.
            self.measured = match (sample.is_slow(), sample.horizon <= sample.elapsed) {
                (_, true) => supported,
                (true, false) => supported.max(self.measured.min(sample.used + INITIAL)),
                (false, false) if self.is_slow() => self.measured,
                (false, false) => supported.max(self.measured),
            };
        }
        (self.probe, self.limit) = (None, self.measured);
    }
}

/// What has happened since the start of a [`Probe`].
struct Sample {
    horizon: Duration,
    elapsed: Duration,
    completed: Load,
    /// All that was in flight at some time.
    used: Load,
    abandoned: u64,
    has_applied: bool,
}

impl Probe {
    fn sample(&self, clocks: Clocks, totals: Totals, horizon: Duration) -> Sample {
        let total_time = clocks.now.saturating_duration_since(self.clocks.now);
        Sample {
            horizon,
            elapsed: (total_time * TOTAL_TIME_PERCENT / 100)
                .max(clocks.applying.saturating_sub(self.clocks.applying)),
            completed: totals.completed - self.totals.completed,
            used: totals.taken - self.totals.completed,
            abandoned: totals.abandoned - self.totals.abandoned,
            has_applied: clocks.is_applying || self.clocks.apply_calls < clocks.apply_calls,
        }
    }
}

impl Sample {
    fn is_slow(&self) -> bool {
        self.horizon / SLOW_DIVISOR <= self.elapsed
    }

    /// What completes within the horizon at this rate.
    fn scaled(&self) -> Load {
        let (horizon_ms, elapsed_ms) =
            (self.horizon.as_millis() as u64, self.elapsed.as_millis().max(1) as u64);
        self.completed.map(|amount| amount.saturating_mul(horizon_ms) / elapsed_ms)
    }
}
