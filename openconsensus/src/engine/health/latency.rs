//! Estimates the fixed latency of a commit from the [speeds](super::speed) of the disks, in seconds.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use crate::engine::{Engine, millis};
use crate::types::TypeConfig;

/// What the guide advises for the election timeout.
const ROUND_TRIPS_PER_ELECTION_TIMEOUT: u64 = 10;

/// On saturated links, the window of writes lets entries queue for three times their two fsyncs.
const FSYNCS_PER_WINDOW: f64 = 6.0;

impl<C: TypeConfig> Engine<C> {
    /// The part of a commit that does not depend on the load. An entry waits for the fsync in flight and for
    /// its own, and for a round trip.
    pub(crate) fn commit_latency(&self, now: Instant) -> f64 {
        let current = now.saturating_duration_since(self.writes.busy_since().unwrap_or(now));
        let fsync = self.commit_fsync(now);
        let round_trip = millis(self.config.election_timeout_ms / ROUND_TRIPS_PER_ELECTION_TIMEOUT);
        fsync.max(current.as_secs_f64()) + fsync + round_trip.as_secs_f64()
    }

    /// The part of a commit's delay that says nothing about the leader's links.
    pub(in crate::engine) fn disk_allowance(&self, now: Instant) -> Duration {
        let seconds =
            if self.speeds.is_comparing() { FSYNCS_PER_WINDOW * self.commit_fsync(now) } else { 0.0 };
        Duration::try_from_secs_f64(seconds).unwrap_or_default()
    }

    /// The usual fsync of the slowest disk for which a write waits.
    fn commit_fsync(&self, now: Instant) -> f64 {
        let of_others = match self.leader() {
            _ if !self.speeds.is_comparing() => 0.0,
            Some(leader) if leader != self.id => self.fsync_of(now, leader),
            // A required zone may be the slowest.
            _ if 1 < self.log.membership().commit_zones() => {
                self.log.membership().full_voters().map(|id| self.fsync_of(now, id)).fold(0.0, f32::max)
            }
            // Positive floats are ordered like their bits.
            _ => f32::from_bits(
                self.log.membership().quorum_value(|id| Reverse(self.fsync_of(now, id).to_bits())).0,
            ),
        };
        f64::from(self.speeds.average_fsync().max(of_others))
    }
}
