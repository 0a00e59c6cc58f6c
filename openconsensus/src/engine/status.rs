//! Accessors and metrics.

use std::collections::BTreeMap;
use std::time::Instant;

use crate::config::ValidConfig;
use crate::monitoring::metrics::{Counters, Histograms, PeerMetrics, QueueMetrics, RaftMetrics, RoleName};
use crate::types::{Index, LogId, MembershipAt, Term, TypeConfig, inserted};

use super::leader::Leader;
use super::{Engine, Role};

impl<C: TypeConfig> Engine<C> {
    /// This node's current role.
    pub fn role(&self) -> RoleName {
        match &self.role {
            Role::Follower(_) => RoleName::Follower,
            Role::PreCandidate(_) => RoleName::PreCandidate,
            Role::Candidate(_) => RoleName::Candidate,
            Role::Leader(_) => RoleName::Leader,
        }
    }

    /// The current configuration.
    pub fn config(&self) -> &ValidConfig {
        &self.config
    }

    /// The current term.
    pub fn term(&self) -> Term {
        self.term
    }

    /// The leader of the current term, if known.
    pub fn leader(&self) -> Option<C::NodeId> {
        self.role.leader(self.id)
    }

    /// The effective membership and its entry.
    pub fn membership_at(&self) -> &MembershipAt<C> {
        self.log.membership_at()
    }

    /// The last entry of the log.
    pub fn last(&self) -> LogId {
        self.log.last()
    }

    /// The last purged entry.
    pub(crate) fn purged(&self) -> LogId {
        self.log.purged()
    }

    /// The last index that the state machine has been given.
    pub(crate) fn dispatched(&self) -> Index {
        self.log.dispatched()
    }

    /// The highest index that is durable on this node.
    pub fn stable(&self) -> Index {
        self.log.stable()
    }

    /// The term in which this node leads, if it does.
    pub fn leading_term(&self) -> Option<Term> {
        matches!(self.role, Role::Leader(_)).then_some(self.term)
    }

    /// The commit index, as far as this node knows it.
    pub fn committed(&self) -> Index {
        self.log.committed()
    }

    /// Whether the log has this entry, durable or not.
    pub(crate) fn has_entry(&self, entry: LogId) -> bool {
        self.log.contains(entry)
    }

    /// The last entry that the state machine is known to have applied.
    pub fn applied(&self) -> LogId {
        self.log.applied()
    }

    /// The match index of `peer`: its log durably equals the leader's up to there. `None` if this node is not the
    /// leader, or does not track that peer.
    pub fn matched(&self, peer: C::NodeId) -> Option<Index> {
        self.as_leader()?.peers.get(&peer).map(|progress| progress.proven())
    }

    /// The last entry of the latest snapshot.
    pub fn snapshot(&self) -> LogId {
        self.snapshots.last
    }

    /// Event counts since start-up.
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// The node's metrics. `queues` covers only the engine's queues, and a driver adds its own. `fatal` is always
    /// `None`, because only the driver knows the cause of a failure.
    pub fn metrics(&self, now: Instant) -> RaftMetrics<C> {
        RaftMetrics {
            id: self.id,
            store: self.store,
            stranger: self.recent_rejected_sender(now),
            role: self.role(),
            is_resting: self.is_settled(now),
            term: self.term,
            voted_for: self.voted_for,
            leader: self.leader(),
            last: self.log.last(),
            stable: self.log.stable(),
            committed: self.log.committed(),
            applied: self.log.applied(),
            snapshot: self.snapshot(),
            snapshot_bytes: self.snapshots.meta.as_ref().and_then(|meta| meta.size_bytes),
            snapshot_age_ms: (self.snapshots.last != LogId::ZERO)
                .then(|| ms_since(self.snapshots.since, now)),
            is_building_snapshot: self.snapshots.building.is_some(),
            is_installing_snapshot: self.snapshots.installing.is_some(),
            purged: self.log.purged(),
            log_bytes: self.log.sizes().all(),
            log_bytes_since_snapshot: self
                .log
                .sizes()
                .between(self.snapshots.last.index, self.log.last().index),
            membership: self.log.membership_at().clone(),
            standing: self.standing(),
            transfer_to: self.transfer_target(),
            peers: self.as_leader().map_or_else(BTreeMap::new, |leader| self.peer_metrics(leader, now)),
            quorum_contact_ms: self.quorum_contact(now).map(|contact| ms_since(contact, now)),
            leader_contact_ms: self.leader_contact().map(|contact| ms_since(contact, now)),
            lease_ms: self.lease_left(now).map(|left| left.as_millis() as u64),
            elections_paused: self.elections_paused,
            heartbeats_paused: self.heartbeats_paused,
            disk_stalled: self.is_disk_stalled(now),
            tail_bytes: self.log.tail_bytes(),
            queues: QueueMetrics {
                uncommitted_bytes: self.log.uncommitted_bytes(),
                apply_backlog_bytes: self.log.unapplied_bytes(),
                ..QueueMetrics::default()
            },
            counters: self.counters,
            histograms: Histograms::empty(),
            fatal: None,
        }
    }

    pub(super) fn leader_contact(&self) -> Option<Instant> {
        let Role::Follower(contact) = &self.role else { return None };
        contact.map(|contact| contact.at)
    }

    fn peer_metrics(&self, leader: &Leader<C>, now: Instant) -> BTreeMap<C::NodeId, PeerMetrics> {
        let metrics = leader.peers.iter().map(|(id, progress)| {
            let metrics = PeerMetrics {
                progress: progress.name(),
                matched: progress.matched(),
                next: progress.next(),
                lag_entries: self.log.last().index - progress.matched(),
                lag_bytes: self.log.recent_bytes_after(progress.matched()),
                inflight_appends: progress.inflight_appends(),
                inflight_bytes: progress.inflight_bytes(),
                contact_ms: progress.contact.map(|contact| ms_since(contact, now)),
                unreachable: progress.is_unreachable,
                replaced: progress.wrong_store().is_some_and(|wrong_store| wrong_store.cluster.is_none()),
                other_cluster: progress.wrong_store().and_then(|wrong_store| wrong_store.cluster),
                active: !progress.presence.is_absent()
                    && progress.is_alive_within(self.config.election_timeout_ms_max(), now),
            };
            (*id, metrics)
        });
        inserted(metrics)
    }
}

fn ms_since(at: Instant, now: Instant) -> u64 {
    u64::try_from(now.saturating_duration_since(at).as_millis()).unwrap_or(u64::MAX)
}
