//! The catalogue of series: names, types, labels and help texts.

use metrics_facade::{KeyName, Recorder, Unit};

/// A series that [`MetricsExporter`](super::MetricsExporter) or [`HostExporter`](super::HostExporter)
/// records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Series {
    /// The name. A histogram adds the suffixes `_bucket` (with the label `le`), `_sum` and `_count`.
    pub name: &'static str,
    /// The metric type.
    pub kind: SeriesKind,
    /// Its labels besides `node`, or besides `host` in [`HOST_SERIES`].
    pub labels: &'static [&'static str],
    /// The help text.
    pub help: &'static str,
}

/// A metric type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SeriesKind {
    /// A value that can rise and fall.
    Gauge,
    /// A number that only grows while the node runs.
    Counter,
    /// A distribution. Buckets and count are exported as counters, and the sum as a gauge.
    Histogram,
}

impl SeriesKind {
    /// The lowercase name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Gauge => "gauge",
            Self::Counter => "counter",
            Self::Histogram => "histogram",
        }
    }
}

impl Series {
    fn unit(&self) -> Option<Unit> {
        if self.name.ends_with("_seconds") {
            return Some(Unit::Seconds);
        }
        let is_bytes = self.name.ends_with("_bytes") || self.name.ends_with("_bytes_total");
        is_bytes.then_some(Unit::Bytes)
    }

    /// Registers the help text and unit with `recorder`.
    pub(super) fn describe(&self, recorder: &dyn Recorder) {
        let name = |suffix: &str| KeyName::from(format!("{}{suffix}", self.name));
        match self.kind {
            SeriesKind::Gauge => recorder.describe_gauge(name(""), self.unit(), self.help.into()),
            SeriesKind::Counter => recorder.describe_counter(name(""), self.unit(), self.help.into()),
            SeriesKind::Histogram => {
                recorder.describe_counter(name("_bucket"), None, self.help.into());
                recorder.describe_counter(name("_count"), None, self.help.into());
                recorder.describe_gauge(name("_sum"), self.unit(), self.help.into());
            }
        }
    }
}

const fn gauge(name: &'static str, labels: &'static [&'static str], help: &'static str) -> Series {
    Series { name, kind: SeriesKind::Gauge, labels, help }
}

const fn counter(name: &'static str, labels: &'static [&'static str], help: &'static str) -> Series {
    Series { name, kind: SeriesKind::Counter, labels, help }
}

const fn histogram(name: &'static str, labels: &'static [&'static str], help: &'static str) -> Series {
    Series { name, kind: SeriesKind::Histogram, labels, help }
}

/// All series of a node, in documentation order. A gauge without a value is NaN.
pub const SERIES: &[Series] = &[
    gauge("openconsensus_role", &["role"], "1 for the role of the node, 0 for the others"),
    gauge("openconsensus_standing", &["standing"], "1 for the node's membership status, 0 for the others"),
    gauge("openconsensus_leader", &["leader"], "1 for the current leader, 0 for former leaders"),
    gauge("openconsensus_term", &[], "The term"),
    gauge("openconsensus_condition", &["condition"], "1 while the node is in this condition, else 0"),
    gauge(
        "openconsensus_replica_diverged",
        &[],
        "1 if the latest replica comparison found this node diverged; NaN before the first",
    ),
    gauge("openconsensus_fault", &["fault"], "1 for the node's most serious health fault, 0 for the others"),
    gauge(
        "openconsensus_fault_info",
        &["fault", "cause", "remedy"],
        "Always 1; gives alerts the cause and remedy of each fault",
    ),
    gauge(
        "openconsensus_apply_delay_seconds",
        &[],
        "Time from commit to apply, of the current or else the latest entries",
    ),
    gauge("openconsensus_members", &["kind"], "Voters and learners in the effective membership"),
    gauge("openconsensus_log_index", &["position"], "Log index of each position"),
    gauge("openconsensus_log_bytes", &["part"], "Log size, in total and after the snapshot"),
    gauge("openconsensus_tail_bytes", &[], "Bytes of entries kept in memory"),
    gauge("openconsensus_queue_bytes", &["queue"], "Bytes in each queue"),
    gauge("openconsensus_queue_length", &["queue"], "Pending items in each queue"),
    gauge("openconsensus_snapshot_bytes", &[], "Bytes of the latest snapshot"),
    gauge("openconsensus_snapshot_age_seconds", &[], "Age of the latest snapshot"),
    gauge("openconsensus_quorum_contact_seconds", &[], "Time since this leader heard from a quorum"),
    gauge("openconsensus_leader_contact_seconds", &[], "Time since this follower heard from its leader"),
    gauge("openconsensus_lease_seconds", &[], "Remaining leader lease"),
    gauge(
        "openconsensus_clock_skew_seconds",
        &[],
        "The wall clock minus log time; NaN until the node leads or a leader has told it the time",
    ),
    gauge("openconsensus_peer_active", &["peer"], "1 while a peer responds to this leader, else 0"),
    gauge(
        "openconsensus_peer_progress",
        &["peer", "progress"],
        "1 for a peer's replication state, 0 for the others",
    ),
    gauge("openconsensus_peer_matched_index", &["peer"], "Match index of a peer"),
    gauge("openconsensus_peer_next_index", &["peer"], "Next index of a peer"),
    gauge("openconsensus_peer_lag_entries", &["peer"], "Replication lag of a peer in entries"),
    gauge(
        "openconsensus_peer_lag_bytes",
        &["peer"],
        "Replication lag of a peer in bytes; NaN unless all those entries are in memory",
    ),
    gauge("openconsensus_peer_inflight_appends", &["peer"], "Unacknowledged appends to a peer"),
    gauge("openconsensus_peer_inflight_bytes", &["peer"], "Unacknowledged bytes of entries to a peer"),
    gauge("openconsensus_peer_contact_seconds", &["peer"], "Time since the last contact with a peer"),
    gauge("openconsensus_peer_unreachable", &["peer"], "1 while the network cannot reach a peer, else 0"),
    gauge(
        "openconsensus_peer_replaced",
        &["peer"],
        "1 if a peer lost data and must be replaced with an empty node, else 0",
    ),
    gauge(
        "openconsensus_peer_fault",
        &["peer", "fault"],
        "1 for a peer's most serious health fault, 0 for the others",
    ),
    gauge("openconsensus_peer_applied_index", &["peer"], "Applied index that a peer last reported"),
    gauge(
        "openconsensus_peer_apply_delay_seconds",
        &["peer"],
        "Time from commit to apply that a peer last reported",
    ),
    gauge(
        "openconsensus_peer_witness_log_used_ratio",
        &["peer"],
        "A full voter's lag as a share of the log that a witness retains; 1 once no witness covers it",
    ),
    gauge(
        "openconsensus_node_loss",
        &["member", "outcome"],
        "On the leader, 1 for what the loss of a member would do now, 0 for the other outcomes",
    ),
    gauge(
        "openconsensus_zone_loss",
        &["zone", "outcome"],
        "On the leader, 1 for what the loss of a zone would do now, 0 for the other outcomes",
    ),
    counter("openconsensus_elections_started_total", &[], "Elections that this node started"),
    counter("openconsensus_elections_won_total", &[], "Elections that this node won"),
    counter("openconsensus_campaigns_refused_total", &[], "Campaigns blocked by a lease promise"),
    counter("openconsensus_transfers_total", &["what"], "Leadership transfers from this node, by outcome"),
    counter("openconsensus_truncations_total", &[], "Truncations of conflicting entries"),
    counter("openconsensus_snapshots_total", &["what"], "Snapshots, by outcome"),
    counter("openconsensus_commands_appended_total", &[], "Commands appended as the leader"),
    counter("openconsensus_reads_confirmed_total", &["by"], "Batches of reads confirmed as the leader"),
    counter("openconsensus_catch_up_reads_total", &[], "Log reads for lagging peers"),
    counter("openconsensus_clock_jumps_total", &[], "Detected clock stops and jumps"),
    counter("openconsensus_messages_refused_total", &[], "Messages rejected as misdirected or invalid"),
    counter("openconsensus_messages_total", &["direction", "kind"], "Messages sent to peers and received"),
    counter(
        "openconsensus_message_entries_total",
        &["direction"],
        "Entries in messages sent to peers and received",
    ),
    counter(
        "openconsensus_message_bytes_total",
        &["direction"],
        "Bytes of messages sent to peers and received, as limits count them",
    ),
    histogram("openconsensus_write_seconds", &["stage"], "Stages of writes while this node leads"),
    histogram(
        "openconsensus_read_seconds",
        &["by"],
        "Linearizable reads, from the call until they may be served",
    ),
    histogram("openconsensus_disk_seconds", &["call"], "Latency of log storage calls"),
    histogram(
        "openconsensus_disk_append_size",
        &["unit"],
        "Entries and bytes appended to the log by one call",
    ),
    histogram("openconsensus_apply_seconds", &["call"], "Latency of state machine calls"),
    histogram("openconsensus_apply_size", &["unit"], "Entries applied by one call"),
];

/// All series of a [`Host`](crate::Host). Each has the label `host`, and `peer` is the id of another host.
pub const HOST_SERIES: &[Series] = &[
    gauge(
        "openconsensus_host_faults",
        &["fault"],
        "Nodes on this host whose most serious health fault is this one",
    ),
    gauge(
        "openconsensus_host_fault_info",
        &["fault", "cause", "remedy"],
        "Always 1; gives alerts the cause and remedy of each fault",
    ),
    gauge(
        "openconsensus_host_apply_delay_seconds",
        &[],
        "Longest time from commit to apply among the nodes on this host",
    ),
    gauge(
        "openconsensus_host_peer_faults",
        &["peer", "fault"],
        "Nodes on a peer host with this fault, in the groups that this host leads",
    ),
    gauge(
        "openconsensus_host_peer_apply_delay_seconds",
        &["peer"],
        "Longest time from commit to apply on a peer host, in the groups that this host leads",
    ),
];
