//! The rule for rejection: keep a queue short if it does not drain, and its callers cannot wait.

use std::time::Instant;

use super::HORIZON;

/// Callers cannot wait if they abandon one write for this many that complete.
const COMPLETED_PER_ABANDONED: u64 = 4;

/// While no write completes, the same holds for this many that wait.
const WAITING_PER_ABANDONED: u64 = 64;

/// How many writes wait, and how many have ended in each way.
#[derive(Clone, Copy, Debug, Default)]
pub struct Calls {
    /// They are in the queue now.
    pub waiting: u64,
    /// They have a response.
    pub completed: u64,
    /// Their callers have stopped waiting.
    pub abandoned: u64,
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
    /// The queue has been full without a break since then, or at least busy once the overload lasts. These were
    /// the counts at that time.
    start: Option<(Instant, Calls)>,
    is_lasting: bool,
    loses_callers: bool,
}

impl Overload {
    /// The state that follows `previous`.
    pub fn next(previous: Option<Self>, now: Instant, usage: Usage, calls: Calls) -> Option<Self> {
        let new = Self { busy_at: now, start: None, is_lasting: false, loses_callers: false };
        match usage {
            Usage::Idle => None,
            Usage::Light => {
                previous.filter(|it| now < it.busy_at + HORIZON).map(|it| Self { start: None, ..it })
            }
            // Rejecting the callers that have asked not to wait empties the queue, but those in flight may time out.
            Usage::Busy if previous.is_some_and(Self::is_lasting) => {
                previous.map(|it| it.count_calls(now, calls))
            }
            Usage::Busy => previous.map(|it| Self { busy_at: now, start: None, ..it }),
            Usage::Full => Some(previous.unwrap_or(new).count_calls(now, calls)),
        }
    }

    fn count_calls(mut self, now: Instant, calls: Calls) -> Self {
        let (since, before) = *self.start.get_or_insert((now, calls));
        if since + HORIZON <= now {
            let (completed, abandoned) =
                (calls.completed - before.completed, calls.abandoned - before.abandoned);
            let is_common = match completed {
                0 => calls.waiting <= abandoned * WAITING_PER_ABANDONED,
                _ => completed <= abandoned * COMPLETED_PER_ABANDONED,
            };
            // One abandoned write is an ordinary cancellation.
            self.loses_callers |= 1 < abandoned && is_common;
            (self.start, self.is_lasting) = (Some((now, calls)), true);
        }
        Self { busy_at: now, ..self }
    }

    /// Whether to reject the callers that have asked not to wait.
    pub fn is_lasting(self) -> bool {
        self.is_lasting
    }

    /// Whether to reject the others too. A long FIFO queue would serve only those whose time is nearly up.
    pub fn loses_callers(self) -> bool {
        self.loses_callers
    }
}
