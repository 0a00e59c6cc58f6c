//! Logs the changes in the health of a node and of its peers.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::monitoring::health::{Health, HealthFault};
use crate::monitoring::metrics::RaftMetrics;
use crate::types::TypeConfig;

/// The least time between two rounds of events about peers. Under load a peer may lag and catch up many times
/// a second.
const PEER_INTERVAL: Duration = Duration::from_secs(1);

/// The faults that have not ended.
pub(super) struct FaultLog<C: TypeConfig> {
    own: Option<HealthFault>,
    peers: BTreeMap<C::NodeId, UnhealthyPeer>,
    peers_not_before: Instant,
}

struct UnhealthyPeer {
    since: Instant,
    logged: Option<HealthFault>,
}

impl<C: TypeConfig> FaultLog<C> {
    pub(super) fn new(now: Instant) -> Self {
        Self { own: None, peers: BTreeMap::new(), peers_not_before: now }
    }

    pub(super) fn log_changes(
        &mut self,
        now: Instant,
        health: &Health<C>,
        metrics: &RaftMetrics<C>,
        is_hosted: bool,
        stall_timeout: Duration,
    ) {
        let (node, term) = (metrics.id, metrics.term);
        if std::mem::replace(&mut self.own, health.own.fault) != self.own {
            match self.own {
                Some(fault) => tracing::warn!(
                    name: "raft.unhealthy", %node, term, fault = fault.name(), "this node is unhealthy: {fault}; {}", fault.remedy()
                ),
                None => {
                    tracing::info!(name: "raft.recovered_health", %node, term, "this node is healthy again")
                }
            }
        }
        self.peers.retain(|peer, _| health.peer(*peer).is_some());
        if now < self.peers_not_before {
            return;
        }
        for (peer, fault) in health.peers().map(|(peer, health)| (peer, health.fault)) {
            // One dead host would otherwise be logged for each of its groups.
            if is_hosted && fault == Some(HealthFault::Unreachable) {
                continue;
            }
            let Some(fault) = fault else {
                if self.peers.remove(&peer).is_some_and(|known| known.logged.is_some()) {
                    self.peers_not_before = now + PEER_INTERVAL;
                    tracing::info!(name: "raft.peer_recovered", %node, term, %peer, "node {peer} is healthy again");
                }
                continue;
            };
            let known = self.peers.entry(peer).or_insert(UnhealthyPeer { since: now, logged: None });
            // A bootstrap or a burst of writes makes a healthy peer lag, and a restart makes it unreachable.
            let may_be_brief = matches!(fault, HealthFault::LogLagging | HealthFault::Unreachable)
                && now < known.since + stall_timeout;
            if !may_be_brief && known.logged.replace(fault) != Some(fault) {
                self.peers_not_before = now + PEER_INTERVAL;
                tracing::warn!(
                    name: "raft.peer_unhealthy", %node, term, %peer, fault = fault.name(),
                    "node {peer} is unhealthy: {fault}; {}", fault.remedy()
                );
            }
        }
        if self.peers.is_empty() {
            // An emptied map keeps its allocation, and a host has one for each group.
            self.peers.clear();
        }
    }
}
