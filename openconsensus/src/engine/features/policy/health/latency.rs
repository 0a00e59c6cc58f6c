//! Estimates the fixed latency of a commit from the [speeds](super::speed) of the disks, in seconds. Load
//! control needs it to tell a slow disk from a queue.

use std::cmp::Reverse;
use std::time::Instant;

use crate::config::ValidConfig;
use crate::engine::features::policy::{NodeView, Policy};
use crate::engine::millis;
use crate::engine::protocol::log::writes::Writes;
use crate::types::{Membership, TypeConfig};

/// What the guide advises for the election timeout.
const ROUND_TRIPS_PER_ELECTION_TIMEOUT: u64 = 10;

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

    /// The usual fsync of the slowest disk for which a write waits.
    fn commit_fsync(&self, node: &NodeView<'_, C>) -> f64 {
        let (membership, fsync_of) = (node.log.membership(), |id| f64::from(self.fsync_of(node, id)));
        let of_others = match node.leader() {
            Some(leader) if leader != node.id => fsync_of(leader),
            // A required zone may be the slowest.
            _ if 1 < membership.commit_zones() => membership.full_voters().map(fsync_of).fold(0.0, f64::max),
            _ => quorum_time(membership, fsync_of),
        };
        of_others.max(self.speeds.average_fsync().into())
    }
}

/// When a quorum is done, given the time that each voter takes.
pub(super) fn quorum_time<C: TypeConfig>(
    membership: &Membership<C>,
    time_of: impl Fn(C::NodeId) -> f64,
) -> f64 {
    // Positive floats are ordered like their bits.
    f64::from_bits(membership.quorum_value(|id| Reverse(time_of(id).to_bits())).0)
}
