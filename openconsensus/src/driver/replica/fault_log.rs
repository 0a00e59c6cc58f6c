//! Logs the changes in the health of a node and of its peers.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::monitoring::health::{Health, HealthFault};
use crate::monitoring::metrics::RaftMetrics;
use crate::types::TypeConfig;

/// The least time between two rounds of events about peers. Under load a peer may lag and catch up many times a second.
const PEER_INTERVAL: Duration = Duration::from_secs(1);

/// The faults that have been logged, and have not ended.
pub(super) struct FaultLog<C: TypeConfig> {
    own: Option<HealthFault>,
    peers: BTreeMap<C::NodeId, HealthFault>,
    peers_not_before: Instant,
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
            let is_host_fault = is_hosted && fault == Some(HealthFault::Unreachable);
            if is_host_fault || self.peers.get(&peer).copied() == fault {
                continue;
            }
            self.peers_not_before = now + PEER_INTERVAL;
            if let Some(fault) = fault {
                self.peers.insert(peer, fault);
                tracing::warn!(
                    name: "raft.peer_unhealthy", %node, term, %peer, fault = fault.name(),
                    "node {peer} is unhealthy: {fault}; {}", fault.remedy()
                );
            } else {
                self.peers.remove(&peer);
                tracing::info!(name: "raft.peer_recovered", %node, term, %peer, "node {peer} is healthy again");
            }
        }
    }
}
