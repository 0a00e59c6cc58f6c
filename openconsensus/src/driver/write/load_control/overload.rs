//! The rule for rejection: keep a queue short if it does not drain, and its callers cannot wait.

use std::time::{Duration, Instant};

use super::{HORIZON, RESOLUTION};

/// Callers cannot wait if they abandon one call for this many that complete.
const COMPLETED_PER_ABANDONED: u64 = 4;

/// While no call completes, the same holds for this many that wait.
const WAITING_PER_ABANDONED: u64 = 64;

/// A write takes up to two and a half backlogs: half in the queue, one for the call of `apply` in flight, and
/// one for its own. The rest of its caller's time is for the fixed latency, and for earlier attempts.
const BACKLOGS_PER_PATIENCE: u32 = 6;

/// Callers that give up sooner have cancelled. A backlog short enough for them would starve a distant
/// cluster.
const TIMEOUT_MIN: Duration = HORIZON.checked_div(2).unwrap();

/// With a shorter backlog than this allows, no batch could show that a rate has risen.
const PATIENCE_MIN: Duration = RESOLUTION.saturating_mul(2 * BACKLOGS_PER_PATIENCE);

/// Added for each horizon in which few callers give up, so that a wave of timeouts has no lasting effect.
const PATIENCE_GROWTH: Duration = HORIZON.checked_div(8).unwrap();

/// A queue whose backlog is below the horizon runs empty by chance, so it must be idle this long after it was
/// busy.
const IDLE_MIN: Duration = HORIZON.checked_div(4).unwrap();

/// How many calls wait, and how many have ended in each way. A call counts once, however many commands it
/// has.
#[derive(Clone, Copy, Debug, Default)]
pub struct Calls {
    /// They are in the queue now.
    pub waiting: u64,
    /// They have a response.
    pub completed: u64,
    /// Their callers have stopped waiting.
    pub abandoned: u64,
    /// How long those callers had waited, summed over the calls.
    pub abandoned_after: Duration,
}

impl Calls {
    /// Counts `count` calls whose callers have given up after `time`.
    pub fn abandon(&mut self, count: u32, time: Duration) {
        self.abandoned += u64::from(count);
        self.abandoned_after = self.abandoned_after.saturating_add(time.saturating_mul(count));
    }
}

/// How much of its window a queue uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// No write is queued or in flight.
    Idle,
    /// Those that are take at most half the window.
    Light,
    /// They take more, but fit.
    Busy,
    /// Some have to wait.
    Full,
}

/// The state of a queue that has been full. It ends when the queue is idle, or its use has been light for the
/// horizon. Rejections do not prolong it.
#[derive(Clone, Copy, Debug)]
pub struct Overload {
    busy_at: Instant,
    /// The queue has been full without a break since then.
    full_since: Option<Instant>,
    /// It has been at least busy since then. These were the counts at that time.
    start: Option<(Instant, Calls)>,
    is_lasting: bool,
    patience: Option<Duration>,
}

impl Overload {
    /// The state that follows `previous`.
    pub fn next(previous: Option<Self>, now: Instant, usage: Usage, calls: Calls) -> Option<Self> {
        let new = Self { busy_at: now, full_since: None, start: None, is_lasting: false, patience: None };
        let calm_for = |time| {
            previous.filter(|it| now < it.busy_at + time).map(|it| Self {
                full_since: None,
                start: None,
                ..it
            })
        };
        match usage {
            Usage::Idle => calm_for(IDLE_MIN).filter(|it| it.has_short_backlog()),
            Usage::Light => calm_for(HORIZON),
            // The writes in flight may time out although none has to wait.
            Usage::Busy => previous.map(|it| Self { full_since: None, ..it }.count_calls(now, calls)),
            Usage::Full => {
                let mut next = previous.unwrap_or(new);
                next.is_lasting |= *next.full_since.get_or_insert(now) + HORIZON <= now;
                Some(next.count_calls(now, calls))
            }
        }
    }

    /// Judges the calls since `start` after a horizon. One abandoned call may be an ordinary cancellation, so
    /// among few calls, such as large batches, the count goes on until there is a second, or enough have
    /// completed.
    fn count_calls(mut self, now: Instant, calls: Calls) -> Self {
        let (since, before) = *self.start.get_or_insert((now, calls));
        if since + HORIZON <= now {
            let (completed, abandoned) =
                (calls.completed - before.completed, calls.abandoned - before.abandoned);
            let is_common = match completed {
                0 => calls.waiting <= abandoned * WAITING_PER_ABANDONED,
                _ => completed <= abandoned * COMPLETED_PER_ABANDONED,
            };
            if abandoned == 0 || !is_common {
                // Rejections prevent timeouts, so their absence does not show that callers have become
                // patient.
                self.patience = self.patience.map(|time| time.saturating_add(PATIENCE_GROWTH));
                self.start = Some((now, calls));
            } else if 1 < abandoned {
                let mean = (calls.abandoned_after - before.abandoned_after).div_f64(abandoned as f64);
                self.patience = self.patience_after(mean);
                self.start = Some((now, calls));
            }
        }
        Self { busy_at: now, ..self }
    }

    /// Many callers have given up, after `mean` on average.
    fn patience_after(self, mean: Duration) -> Option<Duration> {
        // Once writes are rejected, their retries have only the rest of a timeout.
        if TIMEOUT_MIN <= mean || self.has_short_backlog() {
            Some(mean.max(PATIENCE_MIN))
        } else {
            self.patience.or(self.is_lasting.then_some(Duration::MAX))
        }
    }

    pub(crate) fn has_short_backlog(&self) -> bool {
        self.backlog().is_some_and(|time| time < HORIZON)
    }

    /// Whether to reject the callers that have asked not to wait.
    pub fn is_lasting(&self) -> bool {
        self.is_lasting || self.loses_callers()
    }

    /// Whether to reject the others too. A long FIFO queue would serve only those whose time is nearly up.
    pub fn loses_callers(&self) -> bool {
        self.patience.is_some()
    }

    /// How long callers wait before they give up, once many do. It is unlimited if they only cancel.
    pub fn patience(self) -> Option<Duration> {
        self.patience
    }

    /// How long the writes in flight may then queue.
    pub(crate) fn backlog(&self) -> Option<Duration> {
        self.patience.map(|time| HORIZON.min(time / BACKLOGS_PER_PATIENCE))
    }
}
