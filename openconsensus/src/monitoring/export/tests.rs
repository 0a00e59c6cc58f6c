//! Checks the recorded series against the catalogue and the guide.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use metrics_facade::{
    Counter, CounterFn, Gauge, GaugeFn, Histogram as FacadeHistogram, Key, KeyName, Metadata, Recorder,
    SharedString, Unit, with_local_recorder,
};

use super::*;
use crate::config::Config;
use crate::engine::{Engine, Recovered};
use crate::monitoring::health::{HealthFault, NodeHealth, PeerStatus};
use crate::monitoring::metrics::{Histogram, Histograms, PeerMetrics, ProgressName};
use crate::testing::{U64, placed};

fn record_with(exporter: &mut MetricsExporter, metrics: &RaftMetrics<U64>, health: &Health<U64>) {
    let sample = Sample { metrics, health: Some(health), has_diverged: None, clock_skew_ms: None };
    exporter.record_sample(&sample, None);
}

/// The latest value of each series, by kind, name and labels.
#[derive(Default)]
struct Recorded {
    values: Mutex<BTreeMap<(Kind, String), f64>>,
    described: Mutex<BTreeMap<String, Kind>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Gauge,
    Counter,
}

#[derive(Clone, Default)]
struct TestRecorder(Arc<Recorded>);

struct Cell {
    recorded: Arc<Recorded>,
    key: (Kind, String),
}

impl Cell {
    fn set(&self, value: f64) {
        self.recorded.values.lock().unwrap().insert(self.key.clone(), value);
    }
}

impl GaugeFn for Cell {
    fn increment(&self, _value: f64) {
        panic!("gauges are set");
    }
    fn decrement(&self, _value: f64) {
        panic!("gauges are set");
    }
    fn set(&self, value: f64) {
        Self::set(self, value);
    }
}

/// As in the Prometheus recorder, a counter never falls.
impl CounterFn for Cell {
    fn increment(&self, value: u64) {
        *self.recorded.values.lock().unwrap().entry(self.key.clone()).or_default() += value as f64;
    }
    fn absolute(&self, value: u64) {
        let mut values = self.recorded.values.lock().unwrap();
        let total = values.entry(self.key.clone()).or_default();
        *total = total.max(value as f64);
    }
}

impl TestRecorder {
    fn cell(&self, kind: Kind, key: &Key) -> Arc<Cell> {
        let labels: Vec<_> = key.labels().map(|label| format!("{}={}", label.key(), label.value())).collect();
        let key = (kind, format!("{} {}", key.name(), labels.join(",")));
        Arc::new(Cell { recorded: self.0.clone(), key })
    }

    fn value(&self, name_and_labels: &str) -> Option<f64> {
        let values = self.0.values.lock().unwrap();
        values.iter().find(|((_, name), _)| name == name_and_labels).map(|(_, value)| *value)
    }

    fn record(&self, exporter: &mut MetricsExporter, metrics: &RaftMetrics<U64>) {
        with_local_recorder(self, || exporter.record(metrics));
    }
}

impl Recorder for TestRecorder {
    fn describe_counter(&self, key: KeyName, _unit: Option<Unit>, _help: SharedString) {
        self.0.described.lock().unwrap().insert(key.as_str().to_owned(), Kind::Counter);
    }
    fn describe_gauge(&self, key: KeyName, _unit: Option<Unit>, _help: SharedString) {
        self.0.described.lock().unwrap().insert(key.as_str().to_owned(), Kind::Gauge);
    }
    fn describe_histogram(&self, key: KeyName, _unit: Option<Unit>, _help: SharedString) {
        panic!("{key:?} must not use the facade's histograms");
    }
    fn register_counter(&self, key: &Key, _metadata: &Metadata<'_>) -> Counter {
        Counter::from_arc(self.cell(Kind::Counter, key))
    }
    fn register_gauge(&self, key: &Key, _metadata: &Metadata<'_>) -> Gauge {
        Gauge::from_arc(self.cell(Kind::Gauge, key))
    }
    fn register_histogram(&self, key: &Key, _metadata: &Metadata<'_>) -> FacadeHistogram {
        panic!("{key:?} must not use the facade's histograms");
    }
}

fn metrics() -> RaftMetrics<U64> {
    let now = Instant::now();
    let engine = Engine::new(Config::default().validate().unwrap(), Recovered::fresh(1), now).unwrap();
    engine.metrics(now)
}

fn peer() -> PeerMetrics {
    PeerMetrics {
        progress: ProgressName::Replicate,
        matched: 7,
        next: 10,
        lag_entries: 3,
        lag_bytes: None,
        inflight_appends: 2,
        inflight_bytes: 300,
        contact_ms: Some(250),
        active: true,
        unreachable: false,
        replaced: false,
        other_cluster: None,
    }
}

fn peer_with(report: NodeHealth) -> PeerStatus {
    PeerStatus { report: Some(report), ..PeerStatus::of("ok") }
}

fn reported(fault: Option<HealthFault>, apply_delay_ms: u64) -> NodeHealth {
    NodeHealth { applied: Some(5), apply_delay_ms, fault }
}

/// The leader of two full voters and a witness, each in a zone of its own.
fn beside_a_witness(voter: &str, witness: &str) -> (RaftMetrics<U64>, Health<U64>) {
    let mut metrics = RaftMetrics { leader: Some(1), peers: [(2, peer()), (3, peer())].into(), ..metrics() };
    metrics.membership.membership = placed("abC", 1);
    let peers = vec![(2, PeerStatus::of(voter)), (3, PeerStatus::of(witness))];
    (
        metrics,
        Health { own: reported(None, 0), peers, membership: Some(placed("abC", 1)), is_changing: false },
    )
}

#[test]
fn leader_exports_what_each_loss_would_do_until_it_steps_down() {
    let (recorder, mut exporter) = (TestRecorder::default(), MetricsExporter::default());
    let value = |series: &str| recorder.value(&format!("openconsensus_{series}")).unwrap();
    let series = [
        "node_loss node=1,member=1,outcome=may_lose_writes",
        "node_loss node=1,member=2,outcome=survives",
        "zone_loss node=1,zone=c,outcome=awaits_member",
        "peer_witness_log_used_ratio node=1,peer=2",
    ];
    let (metrics, health) = beside_a_witness("far silent", "witness purged");
    with_local_recorder(&recorder, || record_with(&mut exporter, &metrics, &health));
    assert_eq!(series.map(value), [1.0; 4]);
    assert_eq!(value("node_loss node=1,member=1,outcome=survives"), 0.0);
    with_local_recorder(&recorder, || record_with(&mut exporter, &metrics, &Health::default()));
    assert_eq!(series.map(|series| value(series).is_nan()), [true; 4]);
}

#[test]
fn new_and_default_both_describe_all_series() {
    let described = |make: fn() -> MetricsExporter| {
        let recorder = TestRecorder::default();
        with_local_recorder(&recorder, make);
        recorder.0.described.lock().unwrap().clone()
    };
    let all = described(MetricsExporter::new);
    assert!(SERIES.len() <= all.len());
    assert_eq!(described(MetricsExporter::default), all);
}

#[test]
fn recorded_series_match_the_catalogue() {
    let recorder = TestRecorder::default();
    let mut exporter = with_local_recorder(&recorder, MetricsExporter::new);
    let (metrics, health) = beside_a_witness("ok", "witness");
    with_local_recorder(&recorder, || record_with(&mut exporter, &metrics, &health));
    assert_matches_catalogue(&recorder, "node", SERIES);

    let recorder = TestRecorder::default();
    with_local_recorder(&recorder, || HostExporter::new().record(1, [health].into_iter()));
    assert_matches_catalogue(&recorder, "host", HOST_SERIES);
}

fn assert_matches_catalogue(recorder: &TestRecorder, source: &str, catalogue: &[Series]) {
    let mut listed = BTreeMap::new();
    for series in catalogue {
        assert!(series.name.starts_with("openconsensus_") && !series.help.is_empty());
        let mut labels = vec![source];
        labels.extend(series.labels);
        let mut add = |suffix: &str, kind, labels: Vec<&str>| {
            let before = listed.insert(format!("{}{suffix}", series.name), (kind, labels.join(",")));
            assert_eq!(before, None, "{} is listed twice", series.name);
        };
        match series.kind {
            SeriesKind::Gauge => add("", Kind::Gauge, labels),
            SeriesKind::Counter => add("", Kind::Counter, labels),
            SeriesKind::Histogram => {
                add("_sum", Kind::Gauge, labels.clone());
                add("_count", Kind::Counter, labels.clone());
                labels.push("le");
                add("_bucket", Kind::Counter, labels);
            }
        }
    }
    let mut recorded = BTreeMap::new();
    for (kind, name) in recorder.0.values.lock().unwrap().keys() {
        let (name, labels) = name.split_once(' ').unwrap();
        let labels: Vec<_> = labels.split(',').filter_map(|label| Some(label.split_once('=')?.0)).collect();
        recorded.insert(name.to_owned(), (*kind, labels.join(",")));
    }
    assert_eq!(recorded, listed);
    let described = recorder.0.described.lock().unwrap().clone();
    let kinds = listed.into_iter().map(|(name, (kind, _))| (name, kind)).collect();
    assert_eq!(described, kinds);
}

#[test]
fn guide_lists_the_catalogue() {
    [SERIES, HOST_SERIES].into_iter().for_each(assert_guide_lists);
}

fn assert_guide_lists(catalogue: &[Series]) {
    let table: String = catalogue
        .iter()
        .map(|series| {
            let labels: Vec<_> = series.labels.iter().map(|label| format!("`{label}`")).collect();
            format!(
                "| `{}` | {} | {} | {} |\n",
                series.name,
                series.kind.name(),
                labels.join(", "),
                series.help
            )
        })
        .collect();
    let text = include_str!("../../../guide/names.md");
    assert!(text.contains(&table), "the table of series in guide/names.md should be:\n\n{table}");
}

#[test]
fn series_of_former_peers_and_leaders_are_reset() {
    let recorder = TestRecorder::default();
    let mut exporter = MetricsExporter::default();
    let leading = RaftMetrics { leader: Some(1), peers: [(2, peer())].into(), ..metrics() };
    recorder.record(&mut exporter, &leading);
    assert_eq!(recorder.value("openconsensus_leader node=1,leader=1"), Some(1.0));
    assert_eq!(recorder.value("openconsensus_peer_active node=1,peer=2"), Some(1.0));
    assert_eq!(recorder.value("openconsensus_peer_contact_seconds node=1,peer=2"), Some(0.25));
    assert!(recorder.value("openconsensus_peer_lag_bytes node=1,peer=2").unwrap().is_nan());
    let following = RaftMetrics { leader: Some(3), peers: BTreeMap::new(), ..metrics() };
    recorder.record(&mut exporter, &following);
    assert_eq!(recorder.value("openconsensus_leader node=1,leader=1"), Some(0.0));
    assert_eq!(recorder.value("openconsensus_leader node=1,leader=3"), Some(1.0));
    // NaN, not 0: otherwise a former leader would raise an alert for each of its peers.
    assert!(recorder.value("openconsensus_peer_active node=1,peer=2").unwrap().is_nan());
    assert_eq!(recorder.value("openconsensus_peer_progress node=1,peer=2,progress=replicate"), Some(0.0));
    assert!(recorder.value("openconsensus_peer_lag_entries node=1,peer=2").unwrap().is_nan());
}

#[test]
fn former_members_are_not_recorded_after_their_reset() {
    let with = |id| RaftMetrics { leader: Some(id), peers: [(id, peer())].into(), ..metrics() };
    let (mut exporter, mut host) = (MetricsExporter::default(), HostExporter::default());
    let is_recorded = [7, 8, 8].map(|id| {
        let recorder = TestRecorder::default();
        recorder.record(&mut exporter, &with(id));
        let health = Health::<U64> { peers: vec![(id, PeerStatus::of("mute"))], ..Health::default() };
        with_local_recorder(&recorder, || host.record(1, [health].into_iter()));
        ["peer_active node=1,peer=7", "leader node=1,leader=7", "host_peer_apply_delay_seconds host=1,peer=7"]
            .map(|series| recorder.value(&format!("openconsensus_{series}")).is_some())
    });
    assert_eq!(is_recorded, [[true; 3], [true; 3], [false; 3]]);
}

#[test]
fn buckets_of_histograms_are_cumulative_and_times_are_in_seconds() {
    let recorder = TestRecorder::default();
    let mut stable = Histogram::default();
    stable.record_time(Duration::from_millis(5), 3);
    stable.record_time(Duration::from_millis(80), 1);
    let mut histograms = Histograms::default();
    histograms.writes.stable = Arc::new(stable);
    let metrics = RaftMetrics { histograms: Arc::new(histograms), ..metrics() };
    recorder.record(&mut MetricsExporter::default(), &metrics);
    let value = |of: &str| recorder.value(&format!("openconsensus_write_seconds{of}")).unwrap();
    assert_eq!(value("_count node=1,stage=stable"), 4.0);
    assert!((value("_sum node=1,stage=stable") - 0.095).abs() < 1e-9);
    assert_eq!(value("_bucket node=1,stage=stable,le=0.004194304"), 0.0);
    assert_eq!(value("_bucket node=1,stage=stable,le=0.008388608"), 3.0);
    assert_eq!(value("_bucket node=1,stage=stable,le=0.134217728"), 4.0);
    assert_eq!(value("_bucket node=1,stage=stable,le=+Inf"), 4.0);
    assert_eq!(value("_count node=1,stage=queued"), 0.0);
}

#[test]
fn leader_exports_the_health_of_its_peers_until_it_steps_down() {
    let (recorder, mut exporter) = (TestRecorder::default(), MetricsExporter::default());
    let value = |series: &str| recorder.value(&format!("openconsensus_{series}")).unwrap();
    let leading = RaftMetrics { peers: [(2, peer()), (3, peer())].into(), ..metrics() };
    let peers =
        vec![(2, peer_with(reported(Some(HealthFault::ApplyStalled), 7000))), (3, PeerStatus::of("mute"))];
    let health =
        Health { own: reported(Some(HealthFault::SnapshotFailing), 250), peers, ..Health::default() };
    with_local_recorder(&recorder, || record_with(&mut exporter, &leading, &health));
    assert_eq!(value("fault node=1,fault=snapshot_failing"), 1.0);
    assert_eq!(value("fault node=1,fault=apply_stalled"), 0.0);
    assert_eq!(value("apply_delay_seconds node=1"), 0.25);
    assert_eq!(value("peer_fault node=1,peer=2,fault=apply_stalled"), 1.0);
    assert_eq!(value("peer_applied_index node=1,peer=2"), 5.0);
    assert_eq!(value("peer_apply_delay_seconds node=1,peer=2"), 7.0);
    // Node 3 has sent no report.
    assert_eq!(value("peer_fault node=1,peer=3,fault=apply_stalled"), 0.0);
    assert!(value("peer_applied_index node=1,peer=3").is_nan());
    assert!(value("peer_apply_delay_seconds node=1,peer=3").is_nan());

    with_local_recorder(&recorder, || record_with(&mut exporter, &metrics(), &Health::default()));
    assert!(value("peer_fault node=1,peer=2,fault=apply_stalled").is_nan());
    assert!(value("peer_applied_index node=1,peer=2").is_nan());
}

#[test]
fn host_counts_faults_over_its_groups_and_resets_former_peers() {
    let (recorder, mut exporter) = (TestRecorder::default(), HostExporter::default());
    let value = |series: &str| recorder.value(&format!("openconsensus_host_{series}")).unwrap();
    let groups = (0..100).map(|group| Health::<U64> {
        own: reported((group < 3).then_some(HealthFault::DiskSlow), group),
        peers: vec![(
            2,
            peer_with(reported((group < 40).then_some(HealthFault::ApplyStalled), 9000 - group)),
        )],
        ..Health::default()
    });
    with_local_recorder(&recorder, || exporter.record(1, groups));
    assert_eq!(value("faults host=1,fault=disk_slow"), 3.0);
    assert_eq!(value("apply_delay_seconds host=1"), 0.099);
    assert_eq!(value("peer_faults host=1,peer=2,fault=apply_stalled"), 40.0);
    assert_eq!(value("peer_apply_delay_seconds host=1,peer=2"), 9.0);
    assert_eq!(recorder.0.values.lock().unwrap().len(), 3 * HealthFault::ALL.len() + 2);

    with_local_recorder(&recorder, || exporter.record(1, [Health::<U64>::default()].into_iter()));
    assert_eq!(value("faults host=1,fault=disk_slow"), 0.0);
    assert_eq!(value("peer_faults host=1,peer=2,fault=apply_stalled"), 0.0);
    assert!(value("peer_apply_delay_seconds host=1,peer=2").is_nan());
}

#[test]
fn counters_go_on_when_a_node_restarts_within_the_process() {
    let recorder = TestRecorder::default();
    let mut metrics = metrics();
    let mut totals = Vec::new();
    for run in [[5, 7, 7], [0, 1, 2]] {
        let exported = Exported::default();
        for elections_won in run {
            metrics.counters.elections_won = elections_won;
            let sample = Sample { metrics: &metrics, health: None, has_diverged: None, clock_skew_ms: None };
            with_local_recorder(&recorder, || MetricsExporter::new().record_sample(&sample, Some(&exported)));
            totals.extend(recorder.value("openconsensus_elections_won_total node=1"));
        }
    }
    assert_eq!(totals, [5.0, 7.0, 7.0, 7.0, 8.0, 9.0]);
}
