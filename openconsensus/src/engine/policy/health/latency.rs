//! Estimates the fixed latency of a commit from the [speeds](super::speed) of the disks, in seconds.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use crate::config::ValidConfig;
use crate::engine::log::writes::Writes;
use crate::engine::millis;
use crate::engine::policy::{NodeView, Policy};
use crate::types::TypeConfig;

/// What the guide advises for the election timeout.
const ROUND_TRIPS_PER_ELECTION_TIMEOUT: u64 = 10;

/// On saturated links, the window of writes lets entries queue for three times their two fsyncs.
const FSYNCS_PER_WINDOW: f64 = 6.0;

impl<C: TypeConfig> Policy<C> {
    /// The part of a commit that does not depend on the load. An entry waits for the fsync in flight and for
    /// its own, and for a round trip. Each batch of writes needs it, and `view` is called only if a disk is
    /// slow.
    #[inline]
    pub(in crate::engine) fn commit_latency<'a>(
        &self,
        now: Instant,
        config: &ValidConfig,
        writes: &Writes<C>,
        view: impl FnOnce() -> NodeView<'a, C>,
    ) -> f64 {
        let current = now.saturating_duration_since(writes.busy_since().unwrap_or(now));
        let fsync = if self.speeds.is_comparing() {
            self.commit_fsync(&view())
        } else {
            self.speeds.average_fsync().into()
        };
        let round_trip = millis(config.election_timeout_ms / ROUND_TRIPS_PER_ELECTION_TIMEOUT);
        fsync.max(current.as_secs_f64()) + fsync + round_trip.as_secs_f64()
    }

    /// The part of a commit's delay that says nothing about the leader's links.
    pub(in crate::engine::policy) fn disk_allowance(&self, node: &NodeView<'_, C>) -> Duration {
        let seconds =
            if self.speeds.is_comparing() { FSYNCS_PER_WINDOW * self.commit_fsync(node) } else { 0.0 };
        Duration::try_from_secs_f64(seconds).unwrap_or_default()
    }

    /// The usual fsync of the slowest disk for which a write waits.
    fn commit_fsync(&self, node: &NodeView<'_, C>) -> f64 {
        let of_others = match node.leader() {
            Some(leader) if leader != node.id => self.fsync_of(node, leader),
            // A required zone may be the slowest.
            _ if 1 < node.log.membership().commit_zones() => {
                node.log.membership().full_voters().map(|id| self.fsync_of(node, id)).fold(0.0, f32::max)
            }
            // Positive floats are ordered like their bits.
            _ => f32::from_bits(
                node.log.membership().quorum_value(|id| Reverse(self.fsync_of(node, id).to_bits())).0,
            ),
        };
        f64::from(self.speeds.average_fsync().max(of_others))
    }
}
