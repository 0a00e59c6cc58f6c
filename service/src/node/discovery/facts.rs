//! Gathers the facts for the rule of readiness.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::{join, join_all};
use tokio::time::{Instant, timeout, timeout_at};

use super::proto::{Links, ProbeRequest, Report, Start};
use super::ready::{self, Facts, Unready};
use super::rules::Probe;
use super::{Discovery, bootstrap, is_settled, lock, members};
use crate::node::readiness::Route;

/// The transport responds at once, except while its first attempt to connect is in flight.
const LINK_TIMEOUT: Duration = Duration::from_millis(400);

impl Discovery {
    /// Probes the other voters, and returns this node's links. A probe that misses the `deadline` continues,
    /// and serves the next check.
    pub(in crate::node) async fn survey(&self, deadline: Instant) -> Links {
        let mut members = members(&self.raft.latest_metrics());
        members.nodes.retain(|id, _| *id != self.constant.id && members.voters.contains(id));
        lock(&self.voters).retain(|id, _| members.nodes.contains_key(id));
        let probes = members.nodes.into_iter().map(|(id, address)| {
            let (caller, voters) = (self.caller.fork(), self.voters.clone());
            tokio::spawn(async move {
                let probe = caller.probe(&address, ProbeRequest { links: true }).await;
                lock(&voters).insert(id, probe);
            })
        });
        join(timeout_at(deadline, join_all(probes)), self.links()).await.1
    }

    /// Applies the rule to a node that has just caught up with its leader, and made a [survey](Self::survey).
    pub(in crate::node) async fn check_ready(
        &self,
        route: Route,
        links: Links,
        deadline: Instant,
    ) -> Result<(), String> {
        const PENDING: &str = "the node is checking its connections";
        // With the list and certificates of another live cluster, an empty node joins that one, and its own
        // misses it.
        if self.may_be_misplaced.load(Ordering::Relaxed)
            && let Some(call) = timeout_at(deadline, self.rejections()).await.or(Err(PENDING))?.last
        {
            return Err(format!(
                "this node is not in its --peers, and may have joined the wrong cluster: {}",
                call.text
            ));
        }
        let metrics = self.raft.latest_metrics();
        let facts = Facts {
            own: Report { links: Some(links), ..self.report(&metrics) },
            leader: metrics.leader.ok_or("the node has no leader")?,
            members: members(&metrics),
            is_settled: is_settled(&metrics),
            awaits_zone: self.awaits_zone.load(Ordering::Relaxed),
            first_zones: self.first_zones.get().cloned().unwrap_or_default(),
            probes: lock(&self.voters).clone(),
        };
        if facts.members.voters.iter().any(|id| *id != metrics.id && !facts.probes.contains_key(id)) {
            return Err(PENDING.into());
        }
        let counts =
            |objection: &Unready| route == Route::Readyz || !facts.awaits_last_node(objection, self.is_new);
        if let Some(objection) = facts.objections().into_iter().find(counts) {
            return Err(objection.to_string());
        }
        if self.is_new {
            self.first_zones.get_or_init(|| facts.members.counted_zones());
        }
        Ok(())
    }

    /// Asks the transport, because followers exchange no messages, and would find a broken link only in an
    /// election. A leader also knows which peers accept connections but do not respond.
    pub(super) async fn links(&self) -> Links {
        let (metrics, health) = (self.raft.latest_metrics(), self.raft.health());
        let links = metrics.membership.membership.nodes().iter().map(async |(id, address)| {
            let is_reached = *id == metrics.id
                || health.condition(*id).is_none_or(|peer| peer.is_reachable())
                    && timeout(LINK_TIMEOUT, self.transport.connects(*id, address.clone())).await == Ok(true);
            is_reached.then_some(*id)
        });
        let reached = join_all(links).await.into_iter().flatten().collect();
        let mut starts = vec![Start { id: metrics.id, time_ms: self.started_ms }];
        for (id, probe) in &*lock(&self.voters) {
            if let Probe::Up(Report { links: Some(links), .. }) = probe {
                starts.extend(links.starts.iter().find(|start| start.id == *id));
            }
        }
        let is_stranded = |id: &u64| health.condition(*id).is_some_and(|peer| peer.is_stranded());
        Links { reached, starts, stranded: health.peers().map(|(id, _)| id).filter(is_stranded).collect() }
    }

    /// Whether an ordered start needs this node to count as ready.
    pub(in crate::node) async fn awaits_other_nodes(&self) -> bool {
        if self.has_seen_leader.load(Ordering::Relaxed) {
            return false;
        }
        let probes = self.caller.fork().probe_all(&self.others()).await;
        let metrics = self.raft.latest_metrics();
        ready::awaits_other_nodes(&self.report(&metrics), &members(&metrics), &probes)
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
