//! Gathers the facts for the rule of readiness.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::{join, join_all};

use super::proto::Links;
use super::ready::{self, Facts, Unready};
use super::{Discovery, bootstrap, is_settled, members};
use crate::node::readiness::Route;

/// The transport responds at once, except while its first attempt to connect is in flight.
const LINK_TIMEOUT: Duration = Duration::from_secs(1);

impl Discovery {
    /// Applies the rule to a node that has just caught up with its leader.
    pub(in crate::node) async fn check_ready(&self, route: Route) -> Result<(), String> {
        // With the list and certificates of another live cluster, an empty node joins that one, and its own misses it.
        if self.may_be_misplaced.load(Ordering::Relaxed)
            && let Some(call) = self.rejections().await.last
        {
            return Err(format!(
                "this node is not in its --peers, and may have joined the wrong cluster: {}",
                call.text
            ));
        }
        let metrics = self.raft.latest_metrics();
        let leader = metrics.leader.ok_or("the node has no leader")?;
        let (mut own, mut members) = (self.report(&metrics), members(&metrics));
        let caller = self.caller.fork();
        let voters = members.nodes.iter().filter(|(id, _)| **id != own.id && members.voters.contains(id));
        let reports = voters.map(async |(id, address)| Some((*id, caller.probe_links(address).await.ok()?)));
        let (reports, links) = join(join_all(reports), self.links()).await;
        members.active = BTreeSet::from_iter(links.reached.iter().copied());
        own.links = Some(links);
        let facts = Facts {
            own,
            leader,
            members,
            is_settled: is_settled(&metrics),
            awaits_zone: self.awaits_zone.load(Ordering::Relaxed),
            first_zones: self.first_zones.get().cloned().unwrap_or_default(),
            reports: reports.into_iter().flatten().collect(),
        };
        let counts = |objection: &Unready| route == Route::Readyz || !facts.awaits_last_node(objection);
        if let Some(objection) = facts.objections().into_iter().find(counts) {
            return Err(objection.to_string());
        }
        if self.is_new {
            self.first_zones.get_or_init(|| facts.members.counted_zones());
        }
        Ok(())
    }

    /// Asks the transport, because followers exchange no messages, and would find a broken link only in an election. A leader also knows
    /// which peers accept connections but do not respond.
    pub(super) async fn links(&self) -> Links {
        let (metrics, health) = (self.raft.latest_metrics(), self.raft.health());
        let links = metrics.membership.membership.nodes().iter().map(async |(id, address)| {
            let is_reached = *id == metrics.id
                || health.condition(*id).is_none_or(|peer| peer.is_reachable())
                    && tokio::time::timeout(LINK_TIMEOUT, self.transport.connects(*id, address.clone()))
                        .await
                        == Ok(true);
            is_reached.then_some(*id)
        });
        Links { reached: join_all(links).await.into_iter().flatten().collect() }
    }

    /// Whether an ordered start needs this node to count as ready.
    pub(in crate::node) async fn awaits_other_nodes(&self) -> bool {
        if self.has_seen_leader.load(Ordering::Relaxed) {
            return false;
        }
        let probes = self.caller.fork().probe_all(&self.others()).await;
        ready::awaits_other_nodes(&self.report(&self.raft.latest_metrics()), &probes)
    }

    /// Ends the exception for ordered starts once the node sees a leader, other than that of a bootstrap.
    pub(in crate::node) async fn await_leader(self: Arc<Self>) {
        self.raft.until(&|metrics| metrics.leader.is_some() && bootstrap(metrics).is_none()).await;
        self.has_seen_leader.store(true, Ordering::Relaxed);
    }

    pub(in crate::node) fn on_zone_recorded(&self) {
        self.awaits_zone.store(false, Ordering::Relaxed);
    }
}
