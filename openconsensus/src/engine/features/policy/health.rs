//! Health: how a node judges itself, and how its leader learns of that.
//!
//! Heartbeats do not show a sick node: one whose `apply` hangs still responds to them, and would stop all
//! writes as leader. Nor does its lag in entries, which means nothing without the write rate, and of which
//! the leader has only a stale view.
//!
//! So each node measures its own time from commit to apply, the [`apply_delay`], which covers a slow disk and
//! a slow or stuck state machine. That time misses a backlog that has just arrived, see
//! [`catch_up`](crate::engine::features::catch_up), and a slow store that load control hides, see [`speed`].
//! Under a custom driver, an engine has neither load control nor measured speeds.
//!
//! Each follower [`report`]s its health to the leader, which adds what it sees of the follower's link and
//! log. The result is that peer's [condition](crate::engine::features::condition), on which the policy,
//! membership changes and the zone rule all rest.

pub(super) mod apply_delay;
mod latency;
pub(super) mod report;
pub(super) mod speed;

use std::time::Instant;

use crate::config::ValidConfig;
use crate::engine::features::catch_up::{CatchUp, FEW_ENTRIES};
use crate::engine::millis;
use crate::engine::protocol::log::Log;
use crate::monitoring::health::condition::Holds;
use crate::monitoring::health::{Health, HealthFault, NodeHealth};
use crate::types::{LogId, TypeConfig};

use super::{ApplyDelay, NodeView, Policy};

/// During a catch-up, a call of `apply` may take one stall timeout for this many entries. Load control sizes
/// all other calls.
const ENTRIES_PER_STALL_TIMEOUT: u64 = 32;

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
            // A build begins only after the entries before it, so a backlog explains its delay.
            let is_stalled =
                node.snapshots.is_stalled(node.now, node.config) && self.delay_fault(node).is_none();
            self.reported_delay_fault(node)
                .or(self.host_fault)
                .or(node.has_diverged.then_some(HealthFault::Diverged))
                .or(self.has_failed_to_commit(node.now).then_some(HealthFault::CommitSlow))
                .or(self.is_disk_full.then_some(HealthFault::DiskFull))
                .or(is_stalled.then_some(HealthFault::SnapshotStalled))
                .or(node.snapshots.is_failing(node.now).then_some(HealthFault::SnapshotFailing))
                .or(node.has_stalled_read().then_some(HealthFault::LogReadStalled))
                .or(self.speeds.fault(node.now))
        };
        let apply_delay_ms = self.apply_delay.latest(node.now).as_millis().min(u32::MAX.into()) as u64;
        NodeHealth { applied: Some(node.log.applied().index), apply_delay_ms, fault }
    }

    /// Like [`delay_fault`](Self::delay_fault), but a catch-up that makes progress is no fault.
    fn reported_delay_fault(&self, node: &NodeView<'_, C>) -> Option<HealthFault> {
        let (timeout, backlog) = (node.config.stall_timeout(), self.apply_delay.backlog()?);
        if self.opening_since.is_some() {
            return backlog.has_waited(node.now, timeout).then_some(HealthFault::SnapshotStalled);
        }
        // After a wait for the log, a first call that has yet to return may be slow or hung.
        let fault =
            self.delay_fault(node).filter(|it| *it != HealthFault::ApplySlow || backlog.has_progressed)?;
        let timeouts =
            backlog.entries.min(node.config.tuning.apply_entries_max).div_ceil(ENTRIES_PER_STALL_TIMEOUT);
        let is_hung =
            fault == HealthFault::ApplyStalled && backlog.progress_at + timeout * timeouts as u32 <= node.now;
        match self.catch_up.filter(|_| !is_hung && fault != HealthFault::DiskSlow) {
            Some(catch_up) => (!catch_up.is_gaining()).then_some(HealthFault::ApplySlow),
            None => Some(fault),
        }
    }

    /// The cause, if committed entries have waited for the stall timeout, and not for a snapshot call.
    pub(in crate::engine) fn delay_fault(&self, node: &NodeView<'_, C>) -> Option<HealthFault> {
        let timeout = node.config.stall_timeout();
        let backlog = self.apply_delay.backlog().filter(|backlog| timeout <= backlog.delay(node.now))?;
        let is_applying = node.log.applied().index < node.log.dispatched();
        if self.opening_since.is_some() || node.snapshots.installing.is_some() && !is_applying {
            None
        } else if is_applying && backlog.progress_at + timeout <= node.now {
            Some(HealthFault::ApplyStalled)
        } else if backlog.is_disk_bound(node.now) {
            Some(HealthFault::DiskSlow)
        } else {
            Some(HealthFault::ApplySlow)
        }
    }

    /// Begins or ends this node's catch-up, given the leader's `commit`. That is current only if it has the
    /// leader's term.
    pub(in crate::engine) fn note_commit(&mut self, node: &NodeView<'_, C>, commit: LogId) {
        let (now, applied) = (node.now, node.log.applied().index);
        if node.snapshots.installing.is_some() {
            self.expect_backlog(node);
        }
        let has_missed = || node.log.last().index < commit.index || applied + FEW_ENTRIES < commit.index;
        if now < self.expects_backlog_until && has_missed() {
            self.catch_up = Some(CatchUp::new(now, applied, commit.index));
        }
        let Some(catch_up) = self.catch_up.take_if(|_| commit.term == node.term) else { return };
        let is_prompt = self.apply_delay.current(now) < node.config.stall_timeout() / 2;
        if commit.index <= applied || catch_up.has_reached_end(applied) && is_prompt {
            // The delay of a backlog is no estimate for the next entry.
            self.apply_delay.sample = Default::default();
        } else {
            self.catch_up = Some(catch_up.measured(now, node.config.stall_timeout(), applied, commit.index));
        }
    }

    /// Makes a backlog that appears soon count as a catch-up, and not as a fault. That lasts for several
    /// heartbeats, because the first ones after a partition may be as old as the partition.
    pub(super) fn expect_backlog(&mut self, node: &NodeView<'_, C>) {
        self.expects_backlog_until = node.now + millis(node.config.election_timeout_ms_max());
    }

    /// Records whether a call of `current_snapshot` for a peer occupies the state machine. A successor would
    /// make the same call, so a delay that is mostly due to it does not count against this node.
    pub(in crate::engine) fn note_opening(&mut self, now: Instant, is_opening: bool) {
        let ended = std::mem::replace(&mut self.opening_since, is_opening.then_some(now));
        if ended.is_some_and(|since| self.apply_delay.current(now) < 2 * (now - since)) {
            self.apply_delay = ApplyDelay::default();
        }
    }

    /// Measures the apply delay. Each write passes through here, so it takes no whole view.
    #[inline(always)]
    pub(in crate::engine) fn observe_apply(
        &mut self,
        now: Instant,
        config: &ValidConfig,
        log: &Log<C>,
        withholds_entries: bool,
    ) {
        let (applied, committed) = (log.applied().index, log.committed());
        if committed <= applied && self.apply_delay.backlog().is_none() {
            return;
        }
        // An installation or an unsaved term keeps entries from the state machine, which is no stall of its
        // own.
        let stable = if withholds_entries { log.dispatched() } else { log.stable() };
        self.apply_delay.observe(now, config.stall_timeout(), applied, committed, stable);
    }
}
