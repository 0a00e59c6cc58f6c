//! After how long a log write counts as stalled.
//!
//! A node with a stalled write neither leads nor supports a leader, so that faster nodes take over. But all
//! disks may be that slow, as when thousands of groups start on each. With fsyncs of 6 s and a stall timeout
//! of 5 s, each new leader would step down, and nothing would commit.
//!
//! So a slow write during an election raises the node's timeout to twice the time of that write, and at most
//! 64-fold. Each faster append lowers it again.

use std::time::{Duration, Instant};

use crate::config::ValidConfig;
use crate::engine::protocol::log::Log;
use crate::engine::protocol::log::writes::Writes;
use crate::types::{Term, TypeConfig};

/// A slow election raises the stall timeout by at most this factor: by default to 320 seconds.
const STALL_FACTOR_MAX: u32 = 64;

/// After this many stall timeouts without a write, a raised timeout is out of date.
const RAISE_VALID_TIMEOUTS: u32 = 4;

/// The configured stall timeout, as slow elections have raised it.
#[derive(Clone, Debug, Default)]
pub(in crate::engine) struct StallTimeout {
    /// Replaces the configured timeout, if it is longer.
    raised: Option<Duration>,
    /// When it becomes out of date.
    raised_until: Option<Instant>,
}

impl StallTimeout {
    #[inline]
    pub(in crate::engine) fn current(&self, config: &ValidConfig) -> Duration {
        self.raised.unwrap_or_default().max(config.stall_timeout())
    }

    /// Whether the oldest write in flight has exceeded the timeout.
    #[inline]
    pub(in crate::engine) fn is_exceeded<C: TypeConfig>(
        &self,
        now: Instant,
        config: &ValidConfig,
        writes: &Writes<C>,
    ) -> bool {
        writes.busy_since().is_some_and(|since| since + self.current(config) <= now)
    }

    /// Adjusts the timeout to the oldest write, which is about to complete. An election lasts until an entry
    /// of the node's `term` is committed.
    #[inline]
    pub(in crate::engine) fn time_write<C: TypeConfig>(
        &mut self,
        now: Instant,
        config: &ValidConfig,
        writes: &Writes<C>,
        log: &Log<C>,
        term: Term,
    ) {
        let (Some(since), Some(stable_to)) = (writes.busy_since(), writes.oldest_stable_to()) else { return };
        if self.raised.is_none() && now <= since + config.stall_timeout() / 2 {
            return;
        }
        let (current, wanted) = (self.current(config), 2 * now.saturating_duration_since(since));
        let is_electing = log.log_id_at(log.committed()).is_none_or(|id| id.term < term);
        // Saving a vote may be much cheaper than an append.
        let lowest = if log.stable() < stable_to { config.stall_timeout() } else { current };
        let highest = if is_electing { config.stall_timeout() * STALL_FACTOR_MAX } else { current };
        self.raised = Some(wanted.max(lowest).min(highest)).filter(|it| config.stall_timeout() < *it);
        self.raised_until = self.raised.map(|_| now + config.stall_timeout() * RAISE_VALID_TIMEOUTS);
    }

    /// Call it while another voter has the entries of a write in flight. An idle node cannot notice that the
    /// disks have recovered, but a voter that took less than the configured stall timeout shows it.
    pub(in crate::engine) fn on_outpaced<C: TypeConfig>(
        &mut self,
        now: Instant,
        config: &ValidConfig,
        writes: &Writes<C>,
    ) {
        if let Some((until, since)) = self.raised_until.zip(writes.busy_since())
            && until <= since
            && now < since + config.stall_timeout()
        {
            (self.raised, self.raised_until) = (None, None);
        }
    }
}
