//! Has the leader record the zone of this node.

use std::time::Duration;

use super::discovery::check_zone;
use super::plan::Plan;
use crate::client::{Admin, ClientOptions, Connection};
use crate::server::AnyRaft;

const INTERVAL: Duration = Duration::from_millis(250);

/// Retries until the current membership has `zone` for this node. An operator's later change stands until the
/// node restarts.
pub(super) fn record(raft: AnyRaft, zone: String, plan: &Plan) -> impl Future<Output = ()> + use<> {
    let (profile, options) =
        (plan.profile, ClientOptions { tls: plan.tls.clone(), ..ClientOptions::default() });
    async move {
        let mut logged = String::new();
        loop {
            // The membership of a node that lags may have a zone that was changed since.
            let is_current = raft.catches_up().await;
            let metrics = raft.latest_metrics();
            let (id, membership) = (metrics.id, &metrics.membership.membership);
            if is_current
                && membership.zone(id) == Some(&zone)
                && metrics.membership.log_id.index <= metrics.committed
            {
                return;
            }
            let is_due = is_current && membership.is_member(id) && membership.zone(id) != Some(&zone);
            if let Some(leader) = metrics.leader.filter(|_| is_due).and_then(|leader| membership.node(leader))
            {
                let admin = Admin::from(Connection::new(profile, vec![leader.clone()], options.clone()));
                let admin = admin.with_cluster_id(membership.cluster());
                let record = async {
                    check_zone(&metrics, &zone)?;
                    admin.set_zones([(id, zone.clone())].into()).await.map_err(|error| error.to_string())
                };
                if let Err(error) = record.await
                    && error != logged
                {
                    tracing::warn!("the zone {zone} of node {id} is not recorded yet: {error}");
                    logged = error;
                }
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }
}
