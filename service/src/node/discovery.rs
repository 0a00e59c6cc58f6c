//! Bootstraps or joins a cluster, given only the expected addresses of its nodes.

mod calls;
mod rules;
mod server;
mod task;

#[allow(dead_code, missing_docs, unreachable_pub, unused_qualifications, clippy::all)]
mod proto {
    include!("../../proto/openconsensus.discovery.v1.rs");
}

use openconsensus::{Raft, RaftMetrics, RoleName, Standing, StoreId};
use openconsensus_network_grpc::cluster::format_id;

use self::calls::Caller;
use self::proto::Report;
use self::rules::{Bootstrap, Probe};
use super::plan::{Origin, Plan};
use crate::NodeTypes;

pub(super) use task::Task;

/// The schema as an encoded `FileDescriptorSet`.
pub(super) const DESCRIPTORS: &[u8] = include_bytes!("../../proto/openconsensus.discovery.v1.binpb");

pub(super) const REQUEST_BYTES_MAX: usize = 4096;

/// The name of the gRPC service.
pub(crate) const SERVICE: &str = "openconsensus.discovery.v1.Discovery";

/// The part of a node that other nodes discover. Every node has one, so that no node bootstraps over its cluster.
pub(super) struct Discovery<C: NodeTypes> {
    raft: Raft<C>,
    /// The fields of the report that do not change while the node runs.
    constant: Report,
    /// Only forked, so that a settled node keeps no connections.
    caller: Caller,
    promote_joiners: bool,
}

impl<C: NodeTypes> Discovery<C> {
    pub(super) fn new(raft: Raft<C>, plan: &Plan, address: String, abandoned: Vec<String>) -> Self {
        let mut peers = match &plan.origin {
            Origin::Peers(peers) => peers.clone(),
            Origin::First(_) | Origin::Joins | Origin::Restarts => Vec::new(),
        };
        peers.sort();

        let (id, cluster_name) = (raft.id(), plan.cluster.clone());
        let constant = Report { cluster_name, id, address, peers, abandoned, ..Report::default() };
        Self { raft, constant, caller: Caller::new(plan), promote_joiners: plan.promote_joiners }
    }

    /// Whether the node has expected addresses.
    pub(super) fn is_enabled(&self) -> bool {
        !self.constant.peers.is_empty()
    }

    /// Whether this node, which serves no reads, can only wait until further nodes have started.
    pub(super) async fn awaits_quorum(&self) -> bool {
        if !self.is_enabled() {
            return false;
        }
        let probes = self.caller.fork().probe_all(&self.constant.peers).await;
        rules::awaits_other_nodes(&self.report(&self.raft.metrics().latest()), &probes)
    }

    /// Whether the promotion of this node waits for that of another, which has not started.
    pub(super) async fn awaits_learner(&self) -> bool {
        let membership = self.raft.metrics().latest().membership.membership.clone();
        let learners = membership.goal().difference(membership.voters());
        let addresses = learners.filter_map(|id| membership.node(*id));
        let is_expected =
            |address: &&String| **address != self.constant.address && self.constant.peers.contains(address);
        let addresses: Vec<String> = addresses.filter(is_expected).cloned().collect();
        self.caller.fork().probe_all(&addresses).await.values().any(|probe| matches!(probe, Probe::Down(_)))
    }

    /// Fails if most of the expected addresses belong to another cluster. It probes only those that are no members.
    pub(super) async fn check_cluster(&self) -> Result<(), String> {
        let metrics = self.raft.metrics().latest();
        let members = metrics.membership.membership.nodes();
        let is_member = |address: &&String| members.values().any(|member| member == *address);
        let others: Vec<String> =
            self.constant.peers.iter().filter(|address| !is_member(address)).cloned().collect();
        if others.len() <= members.len() {
            return Ok(());
        }
        let probes = self.caller.fork().probe_all(&others).await;
        rules::find_larger_cluster(&self.report(&metrics), members.len(), &probes).map_or(Ok(()), Err)
    }

    fn report(&self, metrics: &RaftMetrics<C>) -> Report {
        let membership = &metrics.membership.membership;
        Report {
            store_id: format_store(metrics.store),
            cluster_id: format_id(membership.cluster()),
            is_empty: metrics.last.index == 0 && membership.is_empty() && metrics.leader.is_none(),
            is_outsider: metrics.standing == Standing::Outsider,
            is_bootstrapping: bootstrap(metrics).is_some(),
            is_leader: metrics.role == RoleName::Leader,
            leader: metrics.leader.and_then(|id| membership.node(id)).cloned(),
            ..self.constant.clone()
        }
    }
}

/// Whether this node is a member that has its final role, and has replaced any earlier member at its address.
pub(super) fn has_joined<C: NodeTypes>(metrics: &RaftMetrics<C>) -> bool {
    let (id, membership) = (metrics.id, &metrics.membership.membership);
    let is_alone = |address: &String| rules::others_at(membership.nodes(), id, address).next().is_none();
    matches!(metrics.standing, Standing::Voter | Standing::Learner)
        && membership.node(id).is_some_and(is_alone)
        && (membership.is_voter(id) || !membership.goal().contains(&id))
}

/// The bootstrap in progress, if this node's log has nothing else.
///
/// The leader admits no writes while the first entry is the membership. It does in the joint membership that follows its blank entry,
/// so that one counts only at the end of the log.
fn bootstrap<C: NodeTypes>(metrics: &RaftMetrics<C>) -> Option<Bootstrap> {
    let (index, membership) = (metrics.membership.log_id.index, &metrics.membership.membership);
    let is_joint = membership.is_joint();
    let founders = match index {
        1 if !membership.goal().is_empty() => membership.voters(),
        3 if is_joint && metrics.last.index == 3 => membership.outgoing_voters(),
        _ => return None,
    };
    let store = |id: &u64| format_store(membership.store(*id).unwrap_or_default());
    let stores = membership.nodes().iter().map(|(id, address)| (address.clone(), store(id))).collect();
    let founder = membership.node(*founders.first()?)?.clone();
    // An outsider may be replaying the first entries of a cluster that has long finished its bootstrap.
    (metrics.standing != Standing::Outsider).then_some(Bootstrap { stores, founder, is_joint })
}

fn format_store(id: StoreId) -> String {
    format!("{:032x}", id.bits())
}
