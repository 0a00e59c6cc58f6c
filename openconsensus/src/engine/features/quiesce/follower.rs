//! When a follower quiesces, and how soon it campaigns after it wakes.

use std::time::Instant;

use crate::config::ValidConfig;
use crate::engine::{Rng, millis};

use super::Quiescence;

/// A quiesced follower wakes after one to two times this long. That is a backstop for drivers that monitor
/// only whole hosts, and so miss a failed leader on a live host until the next request.
const BACKSTOP_MS: u64 = 600_000;

/// The state of a follower that has received a quiesce request.
pub(in crate::engine) struct Readiness {
    /// It has the leader's log, and nothing is pending.
    pub(in crate::engine) is_idle: bool,
    pub(in crate::engine) is_disk_stalled: bool,
    pub(in crate::engine) probation_end: Option<Instant>,
}

impl Quiescence {
    /// Accepts a quiesce request and returns when to wake at the latest, or declines it.
    #[must_use]
    pub(in crate::engine) fn accept(
        &mut self,
        now: Instant,
        heartbeat_ms: u64,
        readiness: &Readiness,
        rng: &mut Rng,
    ) -> Option<Instant> {
        let Readiness { is_idle, is_disk_stalled, probation_end } = *readiness;
        // The driver may still hold writes for which it woke this node.
        let is_quiet = self.last_local + millis(heartbeat_ms) <= now;
        let accepts = self.is_quiesced || self.is_on_host && is_quiet && is_idle;
        if !accepts || is_disk_stalled || probation_end.is_some_and(|end| end <= now) {
            return None;
        }
        self.set_quiesced(true);
        let backstop = now + millis(rng.between(BACKSTOP_MS, 2 * BACKSTOP_MS));
        Some(probation_end.map_or(backstop, |end| end.min(backstop)))
    }

    /// Wakes a follower that has waited for its leader `since` then. Returns when its election timeout
    /// starts.
    #[must_use]
    pub(in crate::engine) fn wake_follower(
        &mut self,
        now: Instant,
        config: &ValidConfig,
        mut since: Instant,
        is_local: bool,
    ) -> Instant {
        if !is_local {
            // The peer may be campaigning. If this node's timer expired at once, the two could split the
            // votes.
            let head_start = config.heartbeat_interval_ms();
            let elapsed_max = millis(config.election_timeout_ms.saturating_sub(head_start));
            since += now.saturating_duration_since(since).saturating_sub(elapsed_max);
        }
        self.set_quiesced(false);
        self.awaits_leader = true;
        since
    }

    /// Ends the hold on writes, because the leader has responded, and returns whether there was one. The held
    /// writes count as a new local request.
    #[inline]
    pub(in crate::engine) fn end_waking(&mut self, now: Instant) -> bool {
        let was_waking = std::mem::take(&mut self.awaits_leader);
        if was_waking {
            self.last_local = now;
        }
        was_waking
    }
}
