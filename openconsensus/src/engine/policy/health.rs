//! Health: how a node judges itself, and how its leader learns of that.
//!
//! A node is slow if its entries wait long between commit and apply, see [`apply_delay`], or if its peers
//! have a clearly higher [`speed`]. Each follower [`report`]s that to the leader, which adds what it sees of
//! the follower's link and log. The result is that peer's [condition](crate::engine::condition), on which
//! the policy, membership changes and the zone rule all rest.

pub(super) mod apply_delay;
mod latency;
pub(super) mod report;
pub(super) mod speed;

use std::time::Instant;

use crate::config::ValidConfig;
use crate::engine::millis;
use crate::engine::protocol::log::Log;
use crate::health::condition::Holds;
use crate::health::{Health, HealthFault, NodeHealth};
use crate::types::TypeConfig;

use super::{NodeView, Policy, Sample};

impl<C: TypeConfig> Policy<C> {
    /// The health of this node and, if it leads, of its peers.
    pub(in crate::engine) fn health(&self, node: &NodeView<'_, C>) -> Health<C> {
        let own = self.own_health(node);
        let Some(view) = node.peers() else { return Health { own, ..Health::default() } };
        let mut peers = Vec::with_capacity(view.leader.peers.values().count());
        peers.extend(view.leader.peers.iter().filter_map(|(id, _)| Some((*id, view.condition(*id)?))));
        for (id, peer) in &mut peers {
            peer.priority_wait = self.priority_wait(node, *id, peer);
        }
        let knows_peers = view.leader.since + millis(node.config.election_timeout_ms_max()) <= node.now
            || peers.iter().all(|(_, peer)| Holds::Unknown < peer.holds);
        let is_changing = node.log.committed() < node.log.membership_at().log_id.index
            || !view.leader.deferred_changes.is_empty();
        Health { own, peers, membership: knows_peers.then(|| node.log.membership().clone()), is_changing }
    }

    pub(in crate::engine) fn own_health(&self, node: &NodeView<'_, C>) -> NodeHealth {
        let fault = if node.is_disk_stalled() {
            Some(HealthFault::DiskStalled)
        } else {
            self.delay_fault(node)
                .or(self.has_failed_to_commit(node.now).then_some(HealthFault::CommitSlow))
                .or(self.is_disk_full.then_some(HealthFault::DiskFull))
                .or(node.snapshots.is_stalled(node.now, node.config).then_some(HealthFault::SnapshotStalled))
                .or(node.snapshots.is_failing(node.now).then_some(HealthFault::SnapshotFailing))
                .or(node.has_stalled_read().then_some(HealthFault::LogReadStalled))
                .or(self.speeds.fault(node.now))
        };
        let apply_delay_ms = self.apply_delay.latest(node.now).as_millis() as u64;
        NodeHealth { applied: Some(node.log.applied().index), apply_delay_ms, fault }
    }

    /// The cause, if committed entries have waited for the stall timeout.
    pub(in crate::engine) fn delay_fault(&self, node: &NodeView<'_, C>) -> Option<HealthFault> {
        let timeout = node.config.stall_timeout();
        let backlog = self.apply_delay.backlog().filter(|backlog| timeout <= backlog.delay(node.now))?;
        let is_applying = node.log.applied().index < node.log.dispatched();
        if node.snapshots.installing.is_some() && !is_applying {
            None
        } else if is_applying && backlog.progress_at + timeout <= node.now {
            Some(HealthFault::ApplyStalled)
        } else if backlog.is_disk_bound(node.now) {
            Some(HealthFault::DiskSlow)
        } else {
            Some(HealthFault::ApplySlow)
        }
    }

    /// Measures the apply delay. Returns a new sample, if a probation may need it. Each write passes through
    /// here, so it takes no whole view.
    #[inline(always)]
    pub(in crate::engine) fn observe_apply(
        &mut self,
        now: Instant,
        config: &ValidConfig,
        log: &Log<C>,
        withholds_entries: bool,
    ) -> Option<Sample> {
        let (applied, committed) = (log.applied().index, log.committed());
        if committed <= applied && self.apply_delay.backlog().is_none() {
            return None;
        }
        // An installation or an unsaved term keeps entries from the state machine, which is no stall of its own.
        let stable = if withholds_entries { log.dispatched() } else { log.stable() };
        let sample = self.apply_delay.observe(now, config.stall_timeout(), applied, committed, stable);
        sample.filter(|_| self.priorities.is_some())
    }
}
