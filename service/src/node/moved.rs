//! What a node does while the membership has another address for it.

use std::time::Duration;

use futures::future::join_all;
use openconsensus::{RaftMetrics, RoleName};

use super::plan::Plan;
use crate::client::{Admin, ClientOptions, Connection};
use crate::process::outcome::{Failure, Result};
use crate::server::AnyRaft;
use crate::store::Untyped;

const INTERVAL: Duration = Duration::from_millis(500);

/// Stops the node unless its list says that the move is meant. A copy of a stopped member's directory would
/// otherwise vote and acknowledge writes in that member's place.
pub(super) async fn check_listed(raft: &AnyRaft, address: &str, plan: &Plan) -> Result<()> {
    let (metrics, peers) = (raft.latest_metrics(), plan.peers());
    let (id, nodes) = (metrics.id, metrics.membership.membership.nodes());
    let is_unlisted = 1 < nodes.len() && !peers.is_empty() && peers.iter().all(|peer| peer != address);
    let Some(known) =
        nodes.get(&id).filter(|known| is_unlisted && ![address, &plan.listen].contains(&known.as_str()))
    else {
        return Ok(());
    };
    raft.shutdown().await;
    Err(Failure::refused(format!(
        "the members know node {id} at {known}, and --peers lacks its present address {address}. If --data-dir is a \
         copy of its directory, start on an empty one. If you have moved the node, list it in --peers. Otherwise \
         correct --advertise"
    )))
}

/// Gives up leadership while the membership has another address than `address`, unless that is another name
/// of this node. The other members would send all clients there, including the operator who wants to correct
/// it.
pub(super) fn watch(raft: AnyRaft, address: String, plan: &Plan) -> impl Future<Output = ()> + use<> {
    let options = ClientOptions { tls: plan.tls.clone(), ..ClientOptions::default() };
    let admin = Admin::from(Connection::new(plan.profile, Vec::new(), options));
    async move {
        loop {
            let metrics = raft.latest_metrics();
            let differs =
                metrics.membership.membership.node(metrics.id).is_some_and(|known| *known != address);
            let has_moved =
                differs && advertised(&admin, &metrics, metrics.id).await.as_ref() != Some(&address);
            // For a successor that this node does not reach: Raft then passes leadership through a witness.
            if raft.set_moved(has_moved).is_err() || !differs {
                return;
            }
            if has_moved {
                hand_over(&raft, &admin).await;
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

/// The address that member `id` advertises, if it responds at the one in the membership.
async fn advertised(admin: &Admin, metrics: &RaftMetrics<Untyped>, id: u64) -> Option<String> {
    let membership = &metrics.membership.membership;
    let status = admin.status(membership.node(id)?).await.ok()?;
    (status.id == id && status.cluster_id == Some(membership.cluster().to_string())).then_some(status.address)
}

/// Transfers leadership, if this node has it, to a full voter that has not moved.
async fn hand_over(raft: &AnyRaft, admin: &Admin) {
    let metrics = raft.latest_metrics();
    let membership = &metrics.membership.membership;
    let health = raft.health();
    let others = membership.full_voters().filter(|id| *id != metrics.id && metrics.role == RoleName::Leader);
    let reachable = others.filter(|id| health.condition(*id).is_some_and(|peer| peer.is_reachable()));
    let reachable: Vec<u64> = reachable.collect();
    let addresses = join_all(reachable.iter().map(|id| advertised(admin, &metrics, *id))).await;
    let unmoved = reachable.iter().zip(addresses).filter(|(id, at)| at.as_ref() == membership.node(**id));
    let mut targets: Vec<_> = unmoved.map(|(id, _)| Some(*id)).collect();
    // Raft chooses the best successor, but does not know which voters have moved.
    if 1 < targets.len() && targets.len() == reachable.len() {
        targets = vec![None];
    }
    for target in targets {
        if let Ok(id) = raft.transfer_leadership(target).await {
            return tracing::warn!(
                "node {} has moved, so node {id} leads now: run `member address`",
                metrics.id
            );
        }
    }
}
