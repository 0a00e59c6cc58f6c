//! Converts values between two `TypeConfig`s that have the same node types.
//!
//! The service crate converts them to a configuration of its own, so that its administration is compiled
//! once, and not again in each application.

use crate::message::SnapshotMeta;
use crate::monitoring::health::Health;
use crate::monitoring::metrics::{RaftMetrics, RejectedSender};
use crate::types::{Membership, MembershipAt, MembershipChange, MembershipFields, TypeConfig};

/// A value that depends only on the node types of its `TypeConfig`.
pub trait Retype<C: TypeConfig> {
    /// Its type under `D`.
    type As<D: TypeConfig>;

    /// The same value under `D`.
    fn retype<D: TypeConfig<NodeId = C::NodeId, Node = C::Node>>(self) -> Self::As<D>;
}

impl<C: TypeConfig> Membership<C> {
    fn retype<D: TypeConfig<NodeId = C::NodeId, Node = C::Node>>(&self) -> Membership<D> {
        let MembershipFields { incoming, outgoing, retiring, nodes, goal, cluster, stores, zones, ancestors } =
            MembershipFields::<C>::from(self);
        MembershipFields::<D> { incoming, outgoing, retiring, nodes, goal, cluster, stores, zones, ancestors }
            .into()
    }
}

impl<C: TypeConfig> MembershipAt<C> {
    fn retype<D: TypeConfig<NodeId = C::NodeId, Node = C::Node>>(&self) -> MembershipAt<D> {
        MembershipAt { log_id: self.log_id, membership: self.membership.retype() }
    }
}

impl<C: TypeConfig> Retype<C> for MembershipChange<C> {
    type As<D: TypeConfig> = MembershipChange<D>;

    fn retype<D: TypeConfig<NodeId = C::NodeId, Node = C::Node>>(self) -> MembershipChange<D> {
        match self {
            Self::AddLearners(nodes) => MembershipChange::AddLearners(nodes),
            Self::Promote(ids) => MembershipChange::Promote(ids),
            Self::Demote(ids) => MembershipChange::Demote(ids),
            Self::Remove(ids) => MembershipChange::Remove(ids),
            Self::SetVoters(ids) => MembershipChange::SetVoters(ids),
            Self::UpdateNodes(nodes) => MembershipChange::UpdateNodes(nodes),
            Self::Set { voters, nodes } => MembershipChange::Set { voters, nodes },
            Self::SetZones(zones) => MembershipChange::SetZones(zones),
            Self::SetCommitZones(zones) => MembershipChange::SetCommitZones(zones),
        }
    }
}

impl<C: TypeConfig> Retype<C> for &SnapshotMeta<C> {
    type As<D: TypeConfig> = SnapshotMeta<D>;

    fn retype<D: TypeConfig<NodeId = C::NodeId, Node = C::Node>>(self) -> SnapshotMeta<D> {
        let SnapshotMeta { last, time, ref membership, size_bytes } = *self;
        SnapshotMeta { last, time, membership: membership.retype(), size_bytes }
    }
}

impl<C: TypeConfig> Retype<C> for Health<C> {
    type As<D: TypeConfig> = Health<D>;

    fn retype<D: TypeConfig<NodeId = C::NodeId, Node = C::Node>>(self) -> Health<D> {
        let Self { own, peers, membership, is_changing } = self;
        Health { own, peers, membership: membership.as_ref().map(Membership::retype), is_changing }
    }
}

impl<C: TypeConfig> Retype<C> for &RaftMetrics<C> {
    type As<D: TypeConfig> = RaftMetrics<D>;

    fn retype<D: TypeConfig<NodeId = C::NodeId, Node = C::Node>>(self) -> RaftMetrics<D> {
        let stranger = |RejectedSender::<C> { id, recipient, is_impossible }| RejectedSender {
            id,
            recipient,
            is_impossible,
        };
        RaftMetrics {
            id: self.id,
            store: self.store,
            stranger: self.stranger.map(stranger),
            role: self.role,
            is_resting: self.is_resting,
            term: self.term,
            voted_for: self.voted_for,
            leader: self.leader,
            last: self.last,
            stable: self.stable,
            committed: self.committed,
            applied: self.applied,
            snapshot: self.snapshot,
            snapshot_bytes: self.snapshot_bytes,
            snapshot_age_ms: self.snapshot_age_ms,
            is_building_snapshot: self.is_building_snapshot,
            is_installing_snapshot: self.is_installing_snapshot,
            purged: self.purged,
            log_bytes: self.log_bytes,
            log_bytes_since_snapshot: self.log_bytes_since_snapshot,
            membership: self.membership.retype(),
            standing: self.standing,
            transfer_to: self.transfer_to,
            peers: self.peers.clone(),
            quorum_contact_ms: self.quorum_contact_ms,
            leader_contact_ms: self.leader_contact_ms,
            lease_ms: self.lease_ms,
            elections_paused: self.elections_paused,
            heartbeats_paused: self.heartbeats_paused,
            disk_stalled: self.disk_stalled,
            tail_bytes: self.tail_bytes,
            queues: self.queues,
            counters: self.counters,
            histograms: self.histograms.clone(),
            fatal: self.fatal.clone(),
        }
    }
}
