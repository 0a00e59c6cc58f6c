//! What a node does while the membership has another address for it.

use std::time::Duration;

use openconsensus::{RaftMetrics, RoleName};

use super::plan::Plan;
use crate::client::{Admin, ClientOptions, Connection};
use crate::process::outcome::{Failure, Result};
use crate::server::AnyRaft;
use crate::store::Untyped;

const INTERVAL: Duration = Duration::from_millis(500);

/// Fails if the same node responds at that address: two processes with one id could vote twice, and lose writes. The original may
/// start later.
///
/// If the node does not respond there, it gives up leadership. The other members would send all clients to that address, including
/// the operator who wants to correct it.
pub(super) fn watch(raft: AnyRaft, address: String, plan: &Plan) -> impl Future<Output = Result<()>> + use<> {
    let options = ClientOptions { tls: plan.tls.clone(), ..ClientOptions::default() };
    let admin = Admin::from(Connection::new(plan.profile, Vec::new(), options));
    let dir = plan.data_dir.display().to_string();
    async move {
        loop {
            let metrics = raft.latest_metrics();
            let id = metrics.id;
            let known = metrics.membership.membership.node(id);
            let Some(known) = known.filter(|known| **known != address) else { return Ok(()) };
            match advertised(&admin, &metrics, id).await {
                // It is this node, under another name.
                Some(found) if found == address => {}
                Some(_) => {
                    return Err(Failure::refused(format!(
                        "node {id} is running at {known}, and {dir} is a copy of its directory: start this node on its own \
                         directory, or on an empty one"
                    )));
                }
                None => hand_over(&raft, &admin).await,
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
    for id in membership.full_voters().filter(|id| *id != metrics.id && metrics.role == RoleName::Leader) {
        if advertised(admin, &metrics, id).await.as_ref() == membership.node(id)
            && raft.transfer_leadership(Some(id)).await.is_ok()
        {
            return tracing::warn!(
                "node {} has moved, so node {id} leads now: run `member address`",
                metrics.id
            );
        }
    }
}
