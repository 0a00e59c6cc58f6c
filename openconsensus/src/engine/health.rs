//! Health: how a node judges itself, and how its leader learns of that.
//!
//! A node is slow if its entries wait long between commit and apply, see [`apply_delay`], or if its peers
//! have a clearly higher [`speed`]. Each follower [`report`]s that to the leader, which adds what it sees of
//! the follower's link and log. The result is that peer's [`condition`], on which the
//! [leadership policy](super::policy), membership changes and the zone rule all rest. A leader also compares
//! its [`links`] with those of its followers.

pub(super) mod apply_delay;
pub(super) mod condition;
mod latency;
pub(super) mod links;
pub(super) mod report;
pub(super) mod speed;

use std::time::Instant;

use crate::health::condition::Holds;
use crate::health::{Health, HealthFault, NodeHealth};
use crate::types::TypeConfig;

use super::{Engine, millis};
use condition::View;

impl<C: TypeConfig> Engine<C> {
    /// The health of this node and, if it leads, of its peers.
    pub fn health(&self, now: Instant) -> Health<C> {
        let own = self.own_health(now);
        let Some(view) = self.view(now) else { return Health { own, ..Health::default() } };
        let mut peers = Vec::with_capacity(view.leader.peers.values().count());
        peers.extend(view.leader.peers.iter().filter_map(|(id, _)| Some((*id, view.condition(*id)?))));
        let knows_peers = view.leader.since + millis(self.config.election_timeout_ms_max()) <= now
            || peers.iter().all(|(_, peer)| Holds::Unknown < peer.holds);
        let is_changing = self.log.committed() < self.log.membership_at().log_id.index
            || !view.leader.deferred_changes.is_empty();
        Health { own, peers, membership: knows_peers.then(|| self.log.membership().clone()), is_changing }
    }

    /// This node's knowledge of its peers, if it leads.
    #[inline]
    pub(super) fn view(&self, now: Instant) -> Option<View<'_, C>> {
        Some(View { leader: self.as_leader()?, config: &self.config, log: &self.log, now })
    }

    pub(super) fn own_health(&self, now: Instant) -> NodeHealth {
        let fault = if self.is_disk_stalled(now) {
            Some(HealthFault::DiskStalled)
        } else {
            self.delay_fault(now)
                .or(self.has_committed_slowly(now).then_some(HealthFault::CommitSlow))
                .or(self.is_disk_full.then_some(HealthFault::DiskFull))
                .or(self.snapshots.is_failing().then_some(HealthFault::SnapshotFailing))
                .or(self.speeds.fault(now))
        };
        let apply_delay_ms = self.apply_delay.latest(now).as_millis() as u64;
        NodeHealth { applied: Some(self.log.applied().index), apply_delay_ms, fault }
    }

    /// The cause, if committed entries have waited for the stall timeout.
    pub(super) fn delay_fault(&self, now: Instant) -> Option<HealthFault> {
        let timeout = self.config.stall_timeout();
        let backlog = self.apply_delay.backlog().filter(|backlog| timeout <= backlog.delay(now))?;
        let is_applying = self.log.applied().index < self.log.dispatched();
        if self.snapshots.installing.is_some() && !is_applying {
            None
        } else if is_applying && backlog.progress_at + timeout <= now {
            Some(HealthFault::ApplyStalled)
        } else if backlog.is_disk_bound(now) {
            Some(HealthFault::DiskSlow)
        } else {
            Some(HealthFault::ApplySlow)
        }
    }

    /// Measures the apply delay. Call it whenever the commit, durable or applied index may have advanced.
    #[inline]
    pub(super) fn observe_apply(&mut self, now: Instant) {
        let (applied, committed) = (self.log.applied().index, self.log.committed());
        // An installation keeps further entries from the state machine, which is no stall of its own.
        let stable =
            if self.snapshots.installing.is_some() { self.log.dispatched() } else { self.log.stable() };
        let sample = self.apply_delay.observe(now, self.config.stall_timeout(), applied, committed, stable);
        if let Some(sample) = sample
            && self.priorities.is_some()
        {
            self.check_probation_sample(now, sample);
        }
    }
}
