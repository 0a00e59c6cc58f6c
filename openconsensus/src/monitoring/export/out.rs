//! Maps each metric to its series in the installed recorder.

use metrics_facade::{Key, Label, Level, Metadata, with_recorder};

use crate::monitoring::Exported;
use crate::monitoring::health::{HealthFault, NodeHealth};
use crate::monitoring::metrics::{
    ApplyTimes, Counters, DiskTimes, Histogram, Histograms, MessageCounters, PeerMetrics, ProgressName,
    QueueMetrics, RaftMetrics, ReadTimes, RoleName, Standing, WriteTimes,
};
use crate::sync::lock;
use crate::types::{Index, Membership, TypeConfig, ZoneLoss};

pub(super) const ROLES: [RoleName; 4] =
    [RoleName::Follower, RoleName::PreCandidate, RoleName::Candidate, RoleName::Leader];
pub(super) const STANDINGS: [Standing; 4] =
    [Standing::Voter, Standing::Learner, Standing::Removed, Standing::Outsider];
const PROGRESS: [ProgressName; 3] = [ProgressName::Probe, ProgressName::Replicate, ProgressName::Snapshot];

/// A gauge without a value is NaN.
fn or_nan(value: Option<u64>) -> f64 {
    value.map_or(f64::NAN, |value| value as f64)
}

pub(super) fn seconds(ms: Option<u64>) -> f64 {
    or_nan(ms) / 1000.0
}

pub(super) fn flag(holds: bool) -> f64 {
    f64::from(u8::from(holds))
}

fn has_fault(health: Option<NodeHealth>, fault: HealthFault) -> f64 {
    health.map_or(f64::NAN, |health| flag(health.fault == Some(fault)))
}

/// NaN for a peer that has sent no report.
fn apply_delay(health: Option<NodeHealth>) -> f64 {
    seconds(health.and_then(|health| health.applied.map(|_| health.apply_delay_ms)))
}

/// Writes series with the label of one node or host to the installed recorder.
pub(super) struct Out<'a> {
    pub(super) source: (&'static str, &'a str),
    /// The counts that the recorder already has from this run of the node. Without them, counters are set to
    /// their totals.
    pub(super) exported: Option<&'a Exported>,
}

const METADATA: Metadata<'static> = Metadata::new("openconsensus", Level::INFO, None);

impl Out<'_> {
    fn key(&self, name: &'static str, labels: &[(&'static str, &str)]) -> Key {
        let mut all = vec![Label::new(self.source.0, self.source.1.to_owned())];
        all.extend(labels.iter().map(|(label, value)| Label::new(*label, (*value).to_owned())));
        Key::from_parts(name, all)
    }

    pub(super) fn gauge(&self, name: &'static str, labels: &[(&'static str, &str)], value: f64) {
        let key = self.key(name, labels);
        with_recorder(|recorder| recorder.register_gauge(&key, &METADATA)).set(value);
    }

    pub(super) fn counter(&self, name: &'static str, labels: &[(&'static str, &str)], value: u64) {
        let key = self.key(name, labels);
        let counter = with_recorder(|recorder| recorder.register_counter(&key, &METADATA));
        let Some(exported) = self.exported else { return counter.absolute(value) };
        // A recorder never lowers a counter, so after a restart within the process, a total would have no
        // effect for long.
        let mut exported = lock(exported);
        let known = exported.entry(key).or_default();
        counter.increment(value.saturating_sub(*known));
        *known = value.max(*known);
    }

    /// Records an enum as one gauge per variant: 1 for `chosen`, 0 for the others.
    pub(super) fn choice<T: PartialEq + ToString>(
        &self,
        name: &'static str,
        label: &'static str,
        all: &[T],
        chosen: &T,
    ) {
        for one in all {
            self.gauge(name, &[(label, &one.to_string())], flag(one == chosen));
        }
    }

    pub(super) fn positions(&self, positions: &[(&str, Index)]) {
        for (position, index) in positions {
            self.gauge("openconsensus_log_index", &[("position", position)], *index as f64);
        }
    }

    pub(super) fn snapshot(&self, bytes: Option<u64>, age_ms: Option<u64>) {
        self.gauge("openconsensus_snapshot_bytes", &[], or_nan(bytes));
        self.gauge("openconsensus_snapshot_age_seconds", &[], seconds(age_ms));
    }

    pub(super) fn contacts(&self, quorum_ms: Option<u64>, leader_ms: Option<u64>) {
        self.gauge("openconsensus_quorum_contact_seconds", &[], seconds(quorum_ms));
        self.gauge("openconsensus_leader_contact_seconds", &[], seconds(leader_ms));
    }

    pub(super) fn divergence(&self, has_diverged: Option<bool>) {
        self.gauge("openconsensus_replica_diverged", &[], has_diverged.map_or(f64::NAN, flag));
    }

    pub(super) fn clock_skew(&self, ms: Option<i64>) {
        self.gauge("openconsensus_clock_skew_seconds", &[], ms.map_or(f64::NAN, |ms| ms as f64 / 1000.0));
    }

    /// Records one gauge per fault.
    pub(super) fn faults(
        &self,
        name: &'static str,
        labels: &[(&'static str, &str)],
        value: impl Fn(HealthFault) -> f64,
    ) {
        for fault in HealthFault::ALL {
            self.gauge(name, &[labels, &[("fault", fault.name())]].concat(), value(*fault));
        }
    }

    /// Records the texts in a series of their own, so that rewording one does not end the history of a fault.
    pub(super) fn fault_info(&self, name: &'static str) {
        for fault in HealthFault::ALL {
            let cause = fault.to_string();
            self.gauge(name, &[("fault", fault.name()), ("cause", &cause), ("remedy", fault.remedy())], 1.0);
        }
    }

    pub(super) fn own_health(&self, health: Option<NodeHealth>) {
        self.fault_info("openconsensus_fault_info");
        self.faults("openconsensus_fault", &[], |fault| has_fault(health, fault));
        self.gauge("openconsensus_apply_delay_seconds", &[], apply_delay(health));
    }

    pub(super) fn peer_health(&self, id: &str, health: Option<NodeHealth>) {
        let (peer, applied) = ([("peer", id)], health.and_then(|health| health.applied));
        self.faults("openconsensus_peer_fault", &peer, |fault| has_fault(health, fault));
        self.gauge("openconsensus_peer_applied_index", &peer, or_nan(applied));
        self.gauge("openconsensus_peer_apply_delay_seconds", &peer, apply_delay(health));
    }

    pub(super) fn witness_log_used(&self, peer: &str, percent: Option<u64>) {
        self.gauge("openconsensus_peer_witness_log_used_ratio", &[("peer", peer)], or_nan(percent) / 100.0);
    }

    /// `label` is `member` or `zone`.
    pub(super) fn loss(&self, name: &'static str, label: (&'static str, &str), loss: Option<ZoneLoss>) {
        use ZoneLoss::{AwaitsMember, BlocksWrites, MayLoseWrites, NeedsRecovery, Survives};
        for outcome in [Survives, AwaitsMember, BlocksWrites, NeedsRecovery, MayLoseWrites] {
            let value = loss.map_or(f64::NAN, |loss| flag(loss == outcome));
            self.gauge(name, &[label, ("outcome", outcome.name())], value);
        }
    }

    pub(super) fn log_bytes(&self, parts: &[(&str, u64)]) {
        for (part, bytes) in parts {
            self.gauge("openconsensus_log_bytes", &[("part", part)], *bytes as f64);
        }
    }

    pub(super) fn conditions<C: TypeConfig>(&self, metrics: &RaftMetrics<C>) {
        let conditions = [
            ("building_snapshot", metrics.is_building_snapshot),
            ("installing_snapshot", metrics.is_installing_snapshot),
            ("transferring", metrics.transfer_to.is_some()),
            ("resting", metrics.is_resting),
            ("elections_paused", metrics.elections_paused),
            ("heartbeats_paused", metrics.heartbeats_paused),
            ("disk_stalled", metrics.disk_stalled),
            ("leaderless", metrics.leader.is_none()),
            ("stopped", metrics.fatal.is_some()),
        ];
        for (condition, holds) in conditions {
            self.gauge("openconsensus_condition", &[("condition", condition)], flag(holds));
        }
    }

    pub(super) fn members<C: TypeConfig>(&self, membership: &Membership<C>) {
        let voters = membership.all_voters().count();
        let kinds = [("voter", voters), ("learner", membership.nodes().len() - voters)];
        for (kind, count) in kinds {
            self.gauge("openconsensus_members", &[("kind", kind)], count as f64);
        }
        let condition = [("condition", "joint_membership")];
        self.gauge("openconsensus_condition", &condition, flag(membership.is_joint()));
    }

    /// Records the leader's view of a peer. For a former peer (`None`) the gauges become NaN, so that no
    /// alert fires for it.
    pub(super) fn peer(&self, id: &str, peer: Option<&PeerMetrics>) {
        for progress in PROGRESS {
            let labels = [("peer", id), ("progress", &*progress.to_string())];
            let holds = peer.is_some_and(|peer| peer.progress == progress);
            self.gauge("openconsensus_peer_progress", &labels, flag(holds));
        }
        let gauges: [(&'static str, f64); 10] = match peer {
            None => PEER_GAUGES.map(|name| (name, f64::NAN)),
            Some(peer) => {
                let PeerMetrics {
                    progress: _,
                    matched,
                    next,
                    lag_entries,
                    lag_bytes,
                    inflight_appends,
                    inflight_bytes,
                    contact_ms,
                    active,
                    unreachable,
                    replaced,
                    other_cluster: _,
                } = peer;
                let values = [
                    flag(*active),
                    flag(*unreachable),
                    *matched as f64,
                    *next as f64,
                    *lag_entries as f64,
                    or_nan(*lag_bytes),
                    *inflight_appends as f64,
                    *inflight_bytes as f64,
                    seconds(*contact_ms),
                    flag(*replaced),
                ];
                let mut values = values.into_iter();
                PEER_GAUGES.map(|name| (name, values.next().unwrap_or(f64::NAN)))
            }
        };
        for (name, value) in gauges {
            self.gauge(name, &[("peer", id)], value);
        }
    }

    pub(super) fn queues(&self, queues: &QueueMetrics) {
        let QueueMetrics {
            admitted_bytes,
            writers_waiting,
            uncommitted_bytes,
            received_bytes,
            apply_backlog_bytes,
            pending_reads,
            pending_requests,
        } = *queues;
        let bytes = [
            ("admitted", admitted_bytes),
            ("uncommitted", uncommitted_bytes),
            ("received", received_bytes),
            ("apply", apply_backlog_bytes),
        ];
        for (queue, bytes) in bytes {
            self.gauge("openconsensus_queue_bytes", &[("queue", queue)], bytes as f64);
        }
        let lengths =
            [("writers", writers_waiting), ("reads", pending_reads), ("requests", pending_requests)];
        for (queue, length) in lengths {
            self.gauge("openconsensus_queue_length", &[("queue", queue)], length as f64);
        }
    }

    pub(super) fn counters(&self, counters: &Counters) {
        let Counters {
            elections_started,
            elections_won,
            truncations,
            snapshots_built,
            snapshots_failed,
            snapshots_damaged,
            snapshots_installed,
            snapshots_refused,
            snapshots_sent,
            snapshots_unsent,
            commands_appended,
            catch_up_reads,
            transfers_begun,
            transfers_succeeded,
            transfers_failed,
            reads_by_lease,
            reads_by_round,
            campaigns_refused,
            clock_jumps,
            messages_refused,
            sent,
            received,
        } = counters;
        let simple = [
            ("openconsensus_elections_started_total", elections_started),
            ("openconsensus_elections_won_total", elections_won),
            ("openconsensus_campaigns_refused_total", campaigns_refused),
            ("openconsensus_truncations_total", truncations),
            ("openconsensus_commands_appended_total", commands_appended),
            ("openconsensus_catch_up_reads_total", catch_up_reads),
            ("openconsensus_clock_jumps_total", clock_jumps),
            ("openconsensus_messages_refused_total", messages_refused),
        ];
        for (name, count) in simple {
            self.counter(name, &[], *count);
        }
        let snapshots = [
            ("built", snapshots_built),
            ("failed", snapshots_failed),
            ("damaged", snapshots_damaged),
            ("installed", snapshots_installed),
            ("refused", snapshots_refused),
            ("sent", snapshots_sent),
            ("unsent", snapshots_unsent),
        ];
        let transfers =
            [("begun", transfers_begun), ("succeeded", transfers_succeeded), ("failed", transfers_failed)];
        let reads = [("lease", reads_by_lease), ("round", reads_by_round)];
        self.family("openconsensus_snapshots_total", "what", &snapshots);
        self.family("openconsensus_transfers_total", "what", &transfers);
        self.family("openconsensus_reads_confirmed_total", "by", &reads);
        self.messages("sent", sent);
        self.messages("received", received);
    }

    fn family(&self, name: &'static str, label: &'static str, counts: &[(&str, &u64)]) {
        for (value, count) in counts {
            self.counter(name, &[(label, value)], **count);
        }
    }

    fn messages(&self, direction: &str, counters: &MessageCounters) {
        for (kind, count) in counters.by_kind() {
            let labels = [("direction", direction), ("kind", kind)];
            self.counter("openconsensus_messages_total", &labels, count);
        }
        let direction = [("direction", direction)];
        self.counter("openconsensus_message_entries_total", &direction, counters.entries);
        self.counter("openconsensus_message_bytes_total", &direction, counters.bytes);
    }

    pub(super) fn histograms(&self, histograms: &Histograms) {
        let Histograms { writes, reads, disk, apply } = histograms;
        let WriteTimes { queued, stable, committed, applied, whole } = writes;
        let stages = [
            ("queued", queued),
            ("stable", stable),
            ("committed", committed),
            ("applied", applied),
            ("whole", whole),
        ];
        for (stage, histogram) in stages {
            self.times(&WRITE, ("stage", stage), histogram);
        }
        let ReadTimes { by_round, by_lease } = reads;
        for (by, histogram) in [("round", by_round), ("lease", by_lease)] {
            self.times(&READ, ("by", by), histogram);
        }
        let DiskTimes { save_hard_state, append, truncate, purge, append_entries, append_bytes } = disk;
        let calls = [
            ("save_hard_state", save_hard_state),
            ("append", append),
            ("truncate", truncate),
            ("purge", purge),
        ];
        for (call, histogram) in calls {
            self.times(&DISK, ("call", call), histogram);
        }
        let ApplyTimes { call, entries } = apply;
        self.times(&APPLY, ("call", "apply"), call);
        for (unit, histogram) in [("entries", append_entries), ("bytes", append_bytes)] {
            self.sizes(&DISK_SIZE, ("unit", unit), histogram);
        }
        self.sizes(&APPLY_SIZE, ("unit", "entries"), entries);
    }

    fn times(&self, names: &HistogramNames, label: (&'static str, &str), histogram: &Histogram) {
        // From 4 microseconds to 17 seconds.
        self.histogram(names, label, histogram, (12..=34).map(|bits| 1 << bits), 1e9);
    }

    fn sizes(&self, names: &HistogramNames, label: (&'static str, &str), histogram: &Histogram) {
        self.histogram(names, label, histogram, (0..=26).step_by(2).map(|bits| 1 << bits), 1.0);
    }

    /// Records cumulative `le` buckets in the Prometheus convention. The facade's own histograms take one
    /// value per call, which is too slow for a million values a second.
    fn histogram(
        &self,
        names: &HistogramNames,
        label: (&'static str, &str),
        histogram: &Histogram,
        bounds: impl Iterator<Item = u64>,
        unit: f64,
    ) {
        for bound in bounds {
            let le = (bound as f64 / unit).to_string();
            self.counter(names.bucket, &[label, ("le", &le)], histogram.count_up_to(bound));
        }
        self.counter(names.bucket, &[label, ("le", "+Inf")], histogram.count());
        self.gauge(names.sum, &[label], histogram.sum() as f64 / unit);
        self.counter(names.count, &[label], histogram.count());
    }
}

const PEER_GAUGES: [&str; 10] = [
    "openconsensus_peer_active",
    "openconsensus_peer_unreachable",
    "openconsensus_peer_matched_index",
    "openconsensus_peer_next_index",
    "openconsensus_peer_lag_entries",
    "openconsensus_peer_lag_bytes",
    "openconsensus_peer_inflight_appends",
    "openconsensus_peer_inflight_bytes",
    "openconsensus_peer_contact_seconds",
    "openconsensus_peer_replaced",
];

/// The three series of a histogram.
struct HistogramNames {
    bucket: &'static str,
    sum: &'static str,
    count: &'static str,
}

macro_rules! histogram_names {
    ($name:literal) => {
        HistogramNames {
            bucket: concat!($name, "_bucket"),
            sum: concat!($name, "_sum"),
            count: concat!($name, "_count"),
        }
    };
}

const WRITE: HistogramNames = histogram_names!("openconsensus_write_seconds");
const READ: HistogramNames = histogram_names!("openconsensus_read_seconds");
const DISK: HistogramNames = histogram_names!("openconsensus_disk_seconds");
const DISK_SIZE: HistogramNames = histogram_names!("openconsensus_disk_append_size");
const APPLY: HistogramNames = histogram_names!("openconsensus_apply_seconds");
const APPLY_SIZE: HistogramNames = histogram_names!("openconsensus_apply_size");
