//! Stops a node that runs on a copy of a running member's directory. Two processes with one id could vote twice, and lose writes.

use std::time::Duration;

use openconsensus::Raft;

use super::plan::Plan;
use crate::NodeTypes;
use crate::client::{Admin, ClientOptions, Connection};
use crate::process::outcome::{Failure, Result};

const INTERVAL: Duration = Duration::from_millis(500);

/// While the membership has another address for this node, fails if the same node responds there. The original may start later.
pub(super) fn check<C: NodeTypes>(
    raft: Raft<C>,
    address: String,
    plan: &Plan,
) -> impl Future<Output = Result<()>> + use<C> {
    let options = ClientOptions { tls: plan.tls.clone(), ..ClientOptions::default() };
    let admin = Admin::from(Connection::new(plan.profile, Vec::new(), options));
    let dir = plan.data_dir.display().to_string();
    async move {
        loop {
            let metrics = raft.metrics().latest();
            let (id, membership) = (metrics.id, &metrics.membership.membership);
            let Some(known) = membership.node(id).filter(|known| **known != address) else { return Ok(()) };
            // A response with this node's own address has come from itself, under another name.
            if let Ok(other) = admin.status(known).await
                && (other.id, &other.cluster_id) == (id, &Some(membership.cluster().to_string()))
                && other.address != address
            {
                return Err(Failure::refused(format!(
                    "node {id} is running at {known}, and {dir} is a copy of its directory: start this node on its own directory, \
                     or on an empty one"
                )));
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }
}
