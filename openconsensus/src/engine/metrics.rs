//! The metrics of an engine.

use std::collections::BTreeMap;
use std::time::Instant;

use crate::monitoring::metrics::{Histograms, PeerMetrics, QueueMetrics, RaftMetrics};
use crate::types::{LogId, TypeConfig, inserted};

use super::Engine;
use super::protocol::leader::Leader;

impl<C: TypeConfig> Engine<C> {
    /// The node's metrics. `queues` covers only the engine's queues, and a driver adds its own. `fatal` is
    /// always `None`, because only the driver knows the cause of a failure.
    pub fn metrics(&self, now: Instant) -> RaftMetrics<C> {
        RaftMetrics {
            id: self.id(),
            store: self.hard_state().store,
            stranger: self.recent_rejected_sender(now),
            role: self.role(),
            is_resting: self.is_settled(now),
            term: self.term(),
            voted_for: self.hard_state().voted_for,
            leader: self.leader(),
            last: self.log().last(),
            stable: self.log().stable(),
            committed: self.log().committed(),
            applied: self.log().applied(),
            snapshot: self.snapshot(),
            snapshot_bytes: self.snapshots().meta.as_ref().and_then(|meta| meta.size_bytes),
            snapshot_age_ms: (self.snapshots().last != LogId::ZERO)
                .then(|| ms_since(self.snapshots().since, now)),
            is_building_snapshot: self.snapshots().building.is_some(),
            is_installing_snapshot: self.snapshots().installing.is_some(),
            purged: self.log().purged(),
            log_bytes: self.log().sizes().all(),
            log_bytes_since_snapshot: self
                .log()
                .sizes()
                .between(self.snapshots().last.index, self.log().last().index),
            membership: self.log().membership_at().clone(),
            standing: self.standing(),
            transfer_to: self.transfer_target(),
            peers: self.as_leader().map_or_else(BTreeMap::new, |leader| self.peer_metrics(leader, now)),
            quorum_contact_ms: self.quorum_contact(now).map(|contact| ms_since(contact, now)),
            leader_contact_ms: self.leader_contact().map(|contact| ms_since(contact, now)),
            lease_ms: self.lease_left(now).map(|left| left.as_millis() as u64),
            elections_paused: self.elections_paused,
            heartbeats_paused: self.heartbeats_paused,
            disk_stalled: self.is_disk_stalled(now),
            tail_bytes: self.log().tail_bytes(),
            queues: QueueMetrics {
                uncommitted_bytes: self.log().uncommitted_bytes(),
                apply_backlog_bytes: self.log().unapplied_bytes(),
                ..QueueMetrics::default()
            },
            counters: self.counters,
            histograms: Histograms::empty(),
            fatal: None,
        }
    }

    fn peer_metrics(&self, leader: &Leader<C>, now: Instant) -> BTreeMap<C::NodeId, PeerMetrics> {
        let metrics = leader.peers.iter().map(|(id, progress)| {
            let metrics = PeerMetrics {
                progress: progress.name(),
                matched: progress.matched(),
                next: progress.next(),
                lag_entries: self.log().last().index - progress.matched(),
                lag_bytes: self.log().recent_bytes_after(progress.matched()),
                inflight_appends: progress.inflight_appends(),
                inflight_bytes: progress.inflight_bytes(),
                contact_ms: progress.liveness.contact.map(|contact| ms_since(contact, now)),
                unreachable: progress.liveness.is_unreachable,
                replaced: progress
                    .liveness
                    .wrong_store()
                    .is_some_and(|wrong_store| wrong_store.cluster.is_none()),
                other_cluster: progress.liveness.wrong_store().and_then(|wrong_store| wrong_store.cluster),
                active: !progress.quiescence.is_absent()
                    && progress.is_alive_within(self.config().election_timeout_ms_max(), now),
            };
            (*id, metrics)
        });
        inserted(metrics)
    }
}

fn ms_since(at: Instant, now: Instant) -> u64 {
    u64::try_from(now.saturating_duration_since(at).as_millis()).unwrap_or(u64::MAX)
}
