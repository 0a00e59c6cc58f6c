//! Exports a node's metrics through the `metrics` facade, for Prometheus, OpenTelemetry or StatsD.
//!
//! Series names are stable, and every series has the label `node`. [`SERIES`] and [the
//! guide](crate::guide::names) list them. For a [`Host`](crate::Host), [`HostExporter`] aggregates the health
//! of all groups.
//!
//! ```
//! # async fn example<C: openconsensus::TypeConfig>(raft: openconsensus::Raft<C>) {
//! // Every second, until the node stops. Or call `MetricsExporter::record_latest` on each scrape.
//! let exporting = openconsensus::export::export(&raft, std::time::Duration::from_secs(1));
//! # exporting.await;
//! # }
//! ```

mod host;
mod out;
mod series;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use metrics_facade::with_recorder;

use crate::monitoring::Exported;
use crate::monitoring::health::Health;
use crate::monitoring::metrics::RaftMetrics;
use crate::raft::{MetricsWatch, Raft};
use crate::runtime::MaybeSend;
use crate::sync::clock::deadline_after;
use crate::types::{Membership, TypeConfig};

pub use host::HostExporter;
use out::{Out, ROLES, STANDINGS, flag, seconds};
pub use series::{HOST_SERIES, SERIES, Series, SeriesKind};

/// Records a node's metrics now and every `interval` until it stops. Spawn it as a task; it does not keep the
/// node alive.
pub fn export<C: TypeConfig>(
    raft: &Raft<C>,
    interval: Duration,
) -> impl Future<Output = ()> + MaybeSend + 'static {
    let (watch, clock) = (raft.metrics(), raft.clock());
    async move {
        let mut exporter = MetricsExporter::new();
        loop {
            if exporter.record_latest(&watch).fatal.is_some() {
                return;
            }
            clock.sleep_until(deadline_after(&*clock, interval)).await;
        }
    }
}

/// Records one node's metrics in the installed global or thread-local recorder.
///
/// Call it on each scrape or once a second. It resets the series of a removed member once, and then no longer
/// records them. The facade cannot delete a series, so if members come and go, let your recorder expire idle
/// ones.
#[derive(Clone, Debug)]
pub struct MetricsExporter {
    peers: BTreeSet<String>,
    leaders: BTreeSet<String>,
    members: BTreeSet<String>,
    zones: BTreeSet<String>,
}

/// All that a [`MetricsWatch`] has.
#[derive(Debug)]
pub(crate) struct Sample<'a, C: TypeConfig> {
    pub(crate) metrics: &'a RaftMetrics<C>,
    pub(crate) health: Option<&'a Health<C>>,
    pub(crate) has_diverged: Option<bool>,
    pub(crate) clock_skew_ms: Option<i64>,
}

impl Default for MetricsExporter {
    /// As [`new`](Self::new).
    fn default() -> Self {
        Self::new()
    }
}

impl MetricsExporter {
    /// Creates an exporter, and describes all series to the installed recorder.
    pub fn new() -> Self {
        with_recorder(|recorder| SERIES.iter().for_each(|series| series.describe(recorder)));
        Self {
            peers: BTreeSet::new(),
            leaders: BTreeSet::new(),
            members: BTreeSet::new(),
            zones: BTreeSet::new(),
        }
    }

    /// Records the latest metrics of a node, and returns them. It adds to each counter what is new since any
    /// exporter has last read that node, so counters go on when the node restarts within the process.
    pub fn record_latest<C: TypeConfig>(&mut self, watch: &MetricsWatch<C>) -> Arc<RaftMetrics<C>> {
        let (metrics, health) = (watch.latest(), watch.health());
        let (has_diverged, clock_skew_ms) = (watch.has_diverged(), watch.clock_skew_ms());
        let sample = Sample { metrics: &metrics, health: Some(&health), has_diverged, clock_skew_ms };
        self.record_sample(&sample, Some(watch.exported()));
        metrics
    }

    /// Records `metrics`, and sets each counter to its total. They lack [`health`](MetricsWatch::health),
    /// [`has_diverged`](MetricsWatch::has_diverged) and [`clock_skew_ms`](MetricsWatch::clock_skew_ms), so
    /// prefer [`record_latest`](Self::record_latest).
    pub fn record<C: TypeConfig>(&mut self, metrics: &RaftMetrics<C>) {
        self.record_sample(&Sample { metrics, health: None, has_diverged: None, clock_skew_ms: None }, None);
    }

    pub(crate) fn record_sample<C: TypeConfig>(
        &mut self,
        sample: &Sample<'_, C>,
        exported: Option<&Exported>,
    ) {
        let &Sample { metrics, health, has_diverged, clock_skew_ms } = sample;
        let out = Out { source: ("node", &metrics.id.to_string()), exported };
        out.divergence(has_diverged);
        out.clock_skew(clock_skew_ms);
        out.own_health(health.map(Health::own));
        self.peers(&out, metrics, health);
        self.losses(&out, &metrics.membership.membership, health);
        self.node(&out, metrics);
        self.forget_former_members(metrics);
    }

    /// Stops recording the nodes and zones that `metrics` no longer name.
    pub(crate) fn forget_former_members<C: TypeConfig>(&mut self, metrics: &RaftMetrics<C>) {
        let membership = &metrics.membership.membership;
        let ids = membership.nodes().keys().chain(metrics.peers.keys()).chain(&metrics.leader);
        let (ids, zones) = (BTreeSet::from_iter(ids.map(ToString::to_string)), membership.zones());
        for known in [&mut self.peers, &mut self.leaders, &mut self.members] {
            known.retain(|id| ids.contains(id));
        }
        self.zones.retain(|zone| zones.contains(zone.as_str()));
    }

    fn losses<C: TypeConfig>(
        &mut self,
        out: &Out<'_>,
        membership: &Membership<C>,
        health: Option<&Health<C>>,
    ) {
        let of_member = |member: &C::NodeId| Some((member.to_string(), health?.loss(|id| id == *member)?));
        let of_zone =
            |zone: &str| Some((zone.to_owned(), health?.loss(|id| membership.zone(id) == Some(zone))?));
        let members: BTreeMap<_, _> = membership.nodes().keys().filter_map(of_member).collect();
        let zones: BTreeMap<_, _> = membership.zones().into_iter().filter_map(of_zone).collect();
        for (name, label, known, losses) in [
            ("openconsensus_node_loss", "member", &mut self.members, members),
            ("openconsensus_zone_loss", "zone", &mut self.zones, zones),
        ] {
            known.extend(losses.keys().cloned());
            known.iter().for_each(|value| out.loss(name, (label, value), losses.get(value).copied()));
        }
    }

    fn node<C: TypeConfig>(&mut self, out: &Out<'_>, metrics: &RaftMetrics<C>) {
        // The pattern is exhaustive, so that a new field must be exported or excluded here.
        let RaftMetrics {
            id: _,
            // Identifiers, which are of no use as series.
            store: _,
            stranger: _,
            role,
            term,
            voted_for: _,
            leader,
            last,
            stable,
            committed,
            applied,
            snapshot,
            snapshot_bytes,
            snapshot_age_ms,
            // Exported by `Out::conditions`, as are the other flags.
            is_resting: _,
            is_building_snapshot: _,
            is_installing_snapshot: _,
            purged,
            log_bytes,
            log_bytes_since_snapshot,
            membership,
            standing,
            transfer_to: _,
            // Exported by `Self::peers`.
            peers: _,
            quorum_contact_ms,
            leader_contact_ms,
            lease_ms,
            elections_paused: _,
            heartbeats_paused: _,
            disk_stalled: _,
            tail_bytes,
            queues,
            counters,
            histograms,
            fatal: _,
        } = metrics;
        out.choice("openconsensus_role", "role", &ROLES, role);
        out.choice("openconsensus_standing", "standing", &STANDINGS, standing);
        self.leader(out, leader.map(|leader| leader.to_string()));
        out.gauge("openconsensus_term", &[], *term as f64);
        out.positions(&[
            ("last", last.index),
            ("stable", *stable),
            ("committed", *committed),
            ("applied", applied.index),
            ("snapshot", snapshot.index),
            ("purged", purged.index),
            ("membership", membership.log_id.index),
        ]);
        out.log_bytes(&[("all", *log_bytes), ("since_snapshot", *log_bytes_since_snapshot)]);
        out.gauge("openconsensus_tail_bytes", &[], *tail_bytes as f64);
        out.snapshot(*snapshot_bytes, *snapshot_age_ms);
        out.contacts(*quorum_contact_ms, *leader_contact_ms);
        out.gauge("openconsensus_lease_seconds", &[], seconds(*lease_ms));
        out.conditions(metrics);
        out.members(&membership.membership);
        out.queues(queues);
        out.counters(counters);
        out.histograms(histograms);
    }

    fn leader(&mut self, out: &Out<'_>, leader: Option<String>) {
        self.leaders.extend(leader.clone());
        for known in &self.leaders {
            let leads = leader.as_ref() == Some(known);
            out.gauge("openconsensus_leader", &[("leader", known)], flag(leads));
        }
    }

    fn peers<C: TypeConfig>(&mut self, out: &Out<'_>, metrics: &RaftMetrics<C>, health: Option<&Health<C>>) {
        let mut removed = self.peers.clone();
        for (id, peer) in &metrics.peers {
            let label = id.to_string();
            out.peer(&label, Some(peer));
            out.peer_health(&label, health.and_then(|health| health.peer(*id)));
            out.witness_log_used(&label, health.and_then(|health| health.witness_log_used_percent(*id)));
            removed.remove(&label);
            self.peers.insert(label);
        }
        for label in &removed {
            out.peer(label, None);
            out.peer_health(label, None);
            out.witness_log_used(label, None);
        }
    }
}

#[cfg(test)]
mod tests;
