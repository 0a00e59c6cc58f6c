//! When a slow leader transfers leadership: once another voter has long been much faster.
//!
//! A leader whose fsyncs take 1 s is not stuck, so it would stay, and every write would take that long. But
//! nothing moves leadership back after a transfer, and the faster voter may be far from the clients. So the
//! leader waits until a passing load would have ended, and the gain must outweigh any distance. Half an
//! election timeout per write does, because that timeout should be ten round trips.

use std::time::Duration;

use crate::engine::features::policy::health::latency::quorum_time;
use crate::engine::features::policy::{NodeView, Policy};
use crate::engine::millis;
use crate::monitoring::health::HealthFault;
use crate::types::TypeConfig;

use super::{Comparison, Speed};

/// A leader tolerates being slow for this many times as long as being stuck.
const SLOWNESS_FACTOR: u32 = 6;

impl<C: TypeConfig> Policy<C> {
    pub(in crate::engine::features::policy) fn slowness_tolerance(&self, node: &NodeView<'_, C>) -> Duration {
        self.tolerance(node) * SLOWNESS_FACTOR
    }

    pub(in crate::engine::features::policy) fn has_long_been_outpaced(&self, node: &NodeView<'_, C>) -> bool {
        self.speeds.comparison(node.now).is_some_and(|it| self.slowness_tolerance(node) <= it.outpaced_for)
    }

    /// The fault of this leader's slow store, if a transfer would remedy it.
    pub(in crate::engine::features::policy) fn outpaced_fault(
        &self,
        node: &NodeView<'_, C>,
    ) -> Option<HealthFault> {
        let may_transfer = node.as_leader().is_some() && node.config.tuning.slow_leader_transfer;
        self.speeds.fault(node.now).filter(|_| may_transfer && !self.faster_voters(node).is_empty())
    }

    /// The voters that may lead, and would save half an election timeout per write.
    pub(in crate::engine::features::policy) fn faster_voters(
        &self,
        node: &NodeView<'_, C>,
    ) -> Vec<C::NodeId> {
        let Some(Comparison { peers, log, machine, .. }) = self.speeds.comparison(node.now) else {
            return Vec::new();
        };
        let (membership, speed_of) = (node.log.membership(), |id| peers.get(&id).map(|(speed, _)| *speed));
        // Any leader waits for the disks of a quorum. A voter of unknown speed counts like this node.
        let quorum =
            quorum_time(membership, |id| speed_of(id).map_or(log.time, |it| it.of_append(log.amount)));
        let own = log.time.max(quorum) + machine.time;
        let margin = millis(node.config.election_timeout_ms).as_secs_f64() / 2.0;
        let is_faster = |speed: Speed| {
            let time = speed.of_append(log.amount).max(quorum) + speed.of_apply(machine.amount);
            time + margin <= own && !speed.has_paused_elections
        };
        membership.full_voters().filter(|id| speed_of(*id).is_some_and(is_faster)).collect()
    }

    /// Runs at the end of each period. The gain itself must last, or one long call would depose a leader that
    /// is always a little slower.
    pub(super) fn time_slowness(&mut self, node: &NodeView<'_, C>) {
        let (is_outpaced, limit) = (self.outpaced_fault(node).is_some(), self.slowness_tolerance(node));
        let Some(Comparison { outpaced_for, timed_at, .. }) = self.speeds.comparison.as_deref_mut() else {
            return;
        };
        let elapsed = node.now.saturating_duration_since(std::mem::replace(timed_at, node.now));
        *outpaced_for = if is_outpaced {
            // A longer period was mostly idle.
            limit.min(*outpaced_for + elapsed.min(node.config.stall_timeout()))
        } else {
            outpaced_for.saturating_sub(elapsed)
        };
    }
}
