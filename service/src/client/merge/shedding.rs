//! Keeps a merger's queue short while its callers time out.
//!
//! A stream has few requests in flight, so the node does not notice when one client offers more than the cluster completes. The excess waits
//! in the client, and a first-in, first-out queue would then serve only callers that are about to time out.

use std::time::Duration;

use tokio::time::Instant;

/// A command is stale after this long in the queue, or after a quarter of its timeout.
const WAIT_MAX: Duration = Duration::from_millis(250);
const TIMEOUT_DIVISOR: u32 = 4;

/// Shedding starts once callers abandon one command for this many that are served.
const SERVED_PER_ABANDONED: usize = 4;

/// It ends this long after the last rejection.
const LASTS: Duration = Duration::from_secs(2);

/// When a command that is queued `now` becomes stale.
pub(super) fn stale_at(now: Instant, timeout: Duration) -> Instant {
    now + WAIT_MAX.min(timeout / TIMEOUT_DIVISOR)
}

#[derive(Debug, Default)]
pub(super) struct Shedding {
    /// The latest command that left the queue was stale.
    is_backlogged: bool,
    /// The commands that were abandoned in the queue since the latest response.
    abandoned: usize,
    until: Option<Instant>,
}

impl Shedding {
    /// Counts a command whose caller has left it in the queue.
    pub(super) fn on_abandoned(&mut self) {
        self.abandoned += 1;
    }

    /// Whether to reject the command that leaves the queue.
    pub(super) fn rejects(&mut self, now: Instant, stale_at: Instant) -> bool {
        self.is_backlogged = stale_at < now;
        let rejects = self.is_backlogged && self.until.is_some_and(|until| now < until);
        if rejects {
            self.until = Some(now + LASTS);
        }
        rejects
    }

    /// Counts the callers of a request that still wait for its response, and those that have left.
    pub(super) fn on_response(&mut self, now: Instant, served: usize, abandoned: usize) {
        let abandoned = abandoned + std::mem::take(&mut self.abandoned);
        if self.is_backlogged && served <= abandoned * SERVED_PER_ABANDONED {
            self.until = Some(now + LASTS);
        }
    }
}
