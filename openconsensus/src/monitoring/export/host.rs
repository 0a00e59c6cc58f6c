//! Exports the health of a host's groups, aggregated so that the number of series does not depend on the
//! number of groups.

use std::collections::{BTreeMap, BTreeSet};

use metrics_facade::with_recorder;

use crate::host::Host;
use crate::monitoring::health::{Health, HealthFault, NodeHealth};
use crate::types::TypeConfig;

use super::HOST_SERIES;
use super::out::{Out, seconds};

/// Records the health of a [`Host`]'s nodes and of their peers in the installed global or thread-local
/// recorder.
///
/// It records [`HOST_SERIES`], and resets those of a former peer host once. Call it on each scrape.
#[derive(Clone, Debug)]
pub struct HostExporter {
    peers: BTreeMap<String, Totals>,
}

/// The health of the nodes on one host.
#[derive(Clone, Debug, Default)]
struct Totals {
    faults: BTreeMap<HealthFault, u64>,
    apply_delay_ms_max: Option<u64>,
}

impl Default for HostExporter {
    /// As [`new`](Self::new).
    fn default() -> Self {
        Self::new()
    }
}

impl HostExporter {
    /// Creates an exporter, and describes all series to the installed recorder.
    pub fn new() -> Self {
        with_recorder(|recorder| HOST_SERIES.iter().for_each(|series| series.describe(recorder)));
        Self { peers: BTreeMap::new() }
    }

    /// Records the latest health of all nodes of `host`. It wakes no quiesced group.
    pub fn record_latest<C: TypeConfig>(&mut self, host: &Host<C>) {
        self.record(host.id(), host.nodes().iter().map(|(_, raft)| raft.metrics().health()));
    }

    pub(super) fn record<C: TypeConfig>(&mut self, host: C::NodeId, nodes: impl Iterator<Item = Health<C>>) {
        let (mut own, mut peers) = (Totals::default(), BTreeMap::<C::NodeId, Totals>::new());
        for health in nodes {
            own.add(health.own());
            health.peers().for_each(|(id, peer)| peers.entry(C::host(id)).or_default().add(peer));
        }
        self.peers.values_mut().for_each(|totals| *totals = Totals::default());
        let current = BTreeSet::from_iter(peers.keys().map(ToString::to_string));
        self.peers.extend(peers.into_iter().map(|(id, totals)| (id.to_string(), totals)));

        let out = Out { source: ("host", &host.to_string()), exported: None };
        out.fault_info("openconsensus_host_fault_info");
        out.faults("openconsensus_host_faults", &[], |fault| own.count(fault));
        out.gauge("openconsensus_host_apply_delay_seconds", &[], seconds(own.apply_delay_ms_max));
        for (id, totals) in &self.peers {
            let peer = [("peer", id.as_str())];
            out.faults("openconsensus_host_peer_faults", &peer, |fault| totals.count(fault));
            out.gauge(
                "openconsensus_host_peer_apply_delay_seconds",
                &peer,
                seconds(totals.apply_delay_ms_max),
            );
        }
        self.peers.retain(|id, _| current.contains(id));
    }
}

impl Totals {
    fn add(&mut self, node: NodeHealth) {
        if let Some(fault) = node.fault {
            *self.faults.entry(fault).or_default() += 1;
        }
        self.apply_delay_ms_max = self.apply_delay_ms_max.max(node.applied.map(|_| node.apply_delay_ms));
    }

    fn count(&self, fault: HealthFault) -> f64 {
        self.faults.get(&fault).map_or(0.0, |count| *count as f64)
    }
}
