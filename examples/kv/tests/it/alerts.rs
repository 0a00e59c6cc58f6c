//! Causes each alert of `alerts.yml` on a real cluster, and has `promtool` evaluate the rule on the scraped
//! samples. `alerts.test.yml` covers thresholds and durations.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use kv::client::{Client, ClientOptions};
use openconsensus::HealthFault;
use openconsensus_service::Program as _;
use serde_json::json;

use crate::nodes::scrape::{Scrape, http_request, metrics_address};
use crate::nodes::{Cluster, Node, TIMEOUT, kv, shared_library, until};
use crate::witness;

/// An alert rule in `alerts.yml`.
struct Rule {
    name: String,
    expr: String,
}

/// Parses `alerts.yml`. This is not a YAML parser: it panics if the layout of the file changes.
fn rules() -> Vec<Rule> {
    let text = include_str!("../../alerts.yml");
    let (_, rules) = text.split_once("    rules:\n").expect("a group with rules");
    let rules = rules.split("      - alert: ").skip(1);
    rules
        .map(|rule| {
            let (name, fields) = rule.split_once('\n').unwrap();
            let field = |name: &str| {
                let found = fields.lines().find_map(|line| line.trim_start().strip_prefix(name));
                let found = found.unwrap_or_else(|| panic!("no {name} in {rule}")).trim();
                assert!(!found.is_empty(), "{name} is empty in {rule}");
                found
            };
            for required in ["for:", "severity:", "summary:", "description:"] {
                field(required);
            }
            Rule { name: name.to_owned(), expr: field("expr:").to_owned() }
        })
        .collect()
}

/// Scrapes a set of nodes and evaluates one rule on the samples.
pub(crate) struct Watch {
    rule: Rule,
    nodes: Vec<String>,
    samples: Vec<BTreeMap<String, f64>>,
    /// Moves the time of evaluation into the future.
    days_ahead: u64,
    /// The node and the fault that the alert must name.
    names: Option<(u64, HealthFault)>,
    /// The state that was last checked, and the result.
    checked: Option<(u8, Result<(), String>)>,
}

impl Watch {
    /// Waits until the rule is inactive on these nodes.
    #[track_caller]
    pub(crate) fn new(rule: &str, nodes: &[&Node]) -> Self {
        let rule = rules().into_iter().find(|one| one.name == rule).expect("the rule is in alerts.yml");
        let nodes = nodes.iter().map(|node| metrics_address(node)).collect();
        let mut watch = Self { rule, nodes, samples: Vec::new(), days_ahead: 0, names: None, checked: None };
        until("a rule to be inactive", || watch.expect(INACTIVE));
        watch
    }

    fn scrape(&self) -> BTreeMap<String, f64> {
        let all = self.nodes.iter().flat_map(|address| {
            let labelled = move |(series, value): (String, f64)| {
                (series.replacen('{', &format!("{{instance=\"{address}\","), 1), value)
            };
            Scrape::of(address).values.into_iter().map(labelled)
        });
        let recorded = "openconsensus_fault openconsensus_peer_fault openconsensus_fault_info kv_build_info";
        let inputs = self.rule.expr.replace("kv:node_fault", recorded);
        let used = all.filter(|(series, _)| inputs.contains(series.split('{').next().unwrap()));
        // The clock of promtool starts at 0.
        let now = (std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() + self.days_ahead * 86_400) as f64;
        let shift = |series: &str| if series.contains("_timestamp_") { now } else { 0.0 };
        used.map(|(series, value)| (series.clone(), value - shift(&series))).collect()
    }

    /// Scrapes once more, and checks the rule's expression.
    fn expect(&mut self, state: u8) -> Result<(), String> {
        let sample = self.scrape();
        // Starting promtool is much slower than a scrape. A rate needs two samples, even equal ones.
        let is_unchanged = 1 < self.samples.len() && self.samples.last() == Some(&sample);
        if let Some((_, result)) = self.checked.as_ref().filter(|(last, _)| is_unchanged && *last == state) {
            return result.clone();
        }
        self.samples.push(sample);
        self.checked.insert((state, self.evaluate(state))).1.clone()
    }

    fn evaluate(&self, state: u8) -> Result<(), String> {
        let names: BTreeSet<_> = self.samples.iter().flat_map(BTreeMap::keys).collect();
        let series = names.into_iter().map(|name| {
            // The samples are a second apart for promtool, so a node's clock must advance by that much.
            let step = if name.starts_with("kv_clock_timestamp") { 1.0 } else { 0.0 };
            let values = (0..).zip(&self.samples).map(|(second, sample)| {
                sample
                    .get(name)
                    .map_or("stale".into(), |value| (value + step * f64::from(second)).to_string())
            });
            json!({ "series": name, "values": values.collect::<Vec<_>>().join(" ") })
        });
        let (by, labels) = self.names.map_or_else(Default::default, |(node, fault)| {
            let (name, remedy) = (fault.name(), fault.remedy());
            (
                "node, fault, cause, remedy",
                format!(r#"node="{node}", fault="{name}", cause="{fault}", remedy="{remedy}""#),
            )
        });
        let rule_file = concat!(env!("CARGO_MANIFEST_DIR"), "/alerts.yml");
        // promtool loads samples only up to its last evaluation step.
        let test = json!({ "rule_files": [rule_file], "evaluation_interval": "1s", "tests": [{
            "interval": "1s",
            "input_series": series.collect::<Vec<_>>(),
            "promql_expr_test": [{
                "expr": format!("group by ({by}) ({}) or on () vector(0)", self.rule.expr),
                "eval_time": format!("{}s", self.samples.len() - 1),
                "exp_samples": [{ "labels": format!("{{{labels}}}"), "value": state }],
            }],
        }]});
        // JSON is valid YAML.
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, test.to_string()).unwrap();
        let output = Command::new("promtool").args(["test", "rules"]).arg(file.path()).output();
        let output = output.expect("promtool is in PATH");
        output.status.success().ok_or_else(|| format!("{}: {output:?}\n{test}", self.rule.name))
    }

    #[track_caller]
    fn until_it_fires(&mut self) {
        until("a rule to fire", || self.expect(FIRING));
    }

    /// Waits until the rule has exactly one alert, which names `node` and the cause and remedy of `fault`.
    #[track_caller]
    pub(crate) fn until_it_names(&mut self, node: u64, fault: HealthFault) {
        // Earlier faults would remain in the rule's range.
        (self.names, self.samples, self.checked) = (Some((node, fault)), Vec::new(), None);
        self.until_it_fires();
    }
}

const INACTIVE: u8 = 0;
const FIRING: u8 = 1;

/// Defines one test per cause of a rule, and `TESTED_RULES`, which lists the rules covered.
macro_rules! rules_fire {
    ($($test:ident: $rule:literal => $cause:expr;)*) => {
        const TESTED_RULES: &[&str] = &[$($rule),*];
        $(
            #[test]
            #[ignore = "needs promtool, and for the disk alerts permission to mount"]
            fn $test() {
                let cause: fn(&str) = $cause;
                cause($rule);
            }
        )*
    };
}

rules_fire! {
    fires_when_no_node_is_left: "KvAllNodesDown" => |rule| {
        let cluster = cluster(&[]);
        let mut watch = Watch::new(rule, &cluster.nodes.iter().collect::<Vec<_>>());
        // The series of a node that cannot be scraped become stale.
        watch.nodes.truncate(1);
        watch.expect(INACTIVE).unwrap();
        watch.nodes.clear();
        watch.expect(FIRING).unwrap();
    };
    fires_on_quorum_loss: "KvNoLeader" => |rule| {
        let mut cluster = cluster(&["--election-timeout-ms", "500"]);
        let (_, [one, other]) = cluster.roles();
        let mut watch = Watch::new(rule, &[&cluster.nodes[one]]);
        let leader = cluster.leader();
        cluster.nodes[other].kill();
        if leader != one {
            cluster.nodes[leader].kill();
        }
        watch.until_it_fires();
    };
    fires_while_a_leader_serves_no_client: "KvNoNodeServes" => |rule| {
        let cluster = with_tls();
        let mut watch = Watch::new(rule, &[&cluster.nodes[0]]);
        std::fs::write(cluster.folder.path().join("ca.pem"), "-----BEGIN X509 CRL-----").unwrap();
        watch.until_it_fires();
    };
    fires_after_a_majority_is_rolled_back: "KvHistoryConflict" => |rule| {
        let mut cluster = cluster(&[]);
        let backups = [0, 1].map(|index| cluster.folder.path().join(format!("backup-{index}")));
        cluster.nodes.iter_mut().for_each(Node::kill);
        cluster.nodes.iter().zip(&backups).for_each(|(node, backup)| copy(&node.dir, backup));
        cluster.nodes.iter_mut().for_each(|node| node.start(&METRICS));
        cluster.elect_first();
        cluster.kv(&["put", "later", "than the backups"]).ok();
        until("node 3 to have the write", || {
            let result = cluster.nodes[2].kv(&["get", "later", "--local"]);
            if result.code == Some(0) { Ok(()) } else { Err(format!("{result:?}")) }
        });
        let term = |cluster: &Cluster| cluster.status_of(1)["status"]["term"].as_u64().unwrap();
        let lost_term = term(&cluster);
        cluster.nodes.iter_mut().rev().for_each(|node| assert!(node.terminate().success()));
        for (node, backup) in cluster.nodes.iter_mut().zip(&backups) {
            std::fs::remove_dir_all(&node.dir).unwrap();
            copy(backup, &node.dir);
            node.start(&METRICS);
        }
        // Entries of equal terms would look equal.
        cluster.elect_first();
        while term(&cluster) <= lost_term {
            cluster.transfer(&[]);
        }
        let mut watch = Watch::new(rule, &[&cluster.nodes[0], &cluster.nodes[1]]);
        cluster.nodes[2].start(&[]);
        watch.until_it_fires();
    };
    fires_on_dead_member: "KvMemberSilent" => |rule| {
        let mut cluster = cluster(&[]);
        let (leader, [one, _]) = cluster.roles();
        let mut watch = Watch::new(rule, &[&cluster.nodes[leader]]);
        cluster.nodes[one].kill();
        watch.until_it_fires();
    };
    fires_on_member_with_lost_data: "KvMemberReplaced" => |rule| {
        let mut cluster = cluster(&[]);
        let (leader, [one, _]) = cluster.roles();
        let mut watch = Watch::new(rule, &[&cluster.nodes[leader]]);
        cluster.lose_data(one);
        watch.until_it_fires();
    };
    fires_on_member_with_stale_data: "KvMemberReplaced" => |rule| {
        let mut cluster = cluster(&[]);
        let (leader, [one, _]) = cluster.roles();
        let mut watch = Watch::new(rule, &[&cluster.nodes[leader]]);
        let backup = cluster.folder.path().join("backup");
        cluster.nodes[one].terminate();
        copy(&cluster.nodes[one].dir, &backup);
        cluster.nodes[one].start(&[]);
        cluster.kv(&["put", "later", "than the backup"]).ok();
        let last = cluster.status_of(cluster.nodes[leader].id)["status"]["last_index"].clone();
        until("the follower to apply the write", || {
            let applied = cluster.status_of(cluster.nodes[one].id)["status"]["applied_index"].clone();
            if applied == last { Ok(()) } else { Err(format!("{applied} of {last}")) }
        });
        cluster.nodes[one].terminate();
        std::fs::remove_dir_all(&cluster.nodes[one].dir).unwrap();
        copy(&backup, &cluster.nodes[one].dir);
        cluster.nodes[one].start(&[]);
        watch.until_it_fires();
    };
    fires_before_a_witness_purges: "KvWitnessLogRunsOut" => |rule| fires_when_a_replica_lacks(rule, 6);
    fires_on_only_copy_on_a_node: "KvNodeHasOnlyCopy" => |rule| fires_when_a_replica_lacks(rule, 56);
    fires_on_only_copy_in_a_zone: "KvZoneHasOnlyCopy" => |rule| fires_when_a_replica_lacks(rule, 56);
    fires_on_diverged_replica: "KvReplicaDiverged" => |rule| {
        let mut cluster = cluster(&["--compare-interval-seconds", "1"]);
        let (leader, [one, other]) = cluster.roles();
        cluster.nodes[one].terminate();
        cluster.nodes[one].alter_state();
        cluster.nodes[one].start(&METRICS);
        let mut watch = Watch::new(rule, &[&cluster.nodes[leader], &cluster.nodes[other]]);
        let healthy = std::mem::replace(&mut watch.nodes, vec![metrics_address(&cluster.nodes[one])]);
        watch.until_it_fires();
        watch.nodes = healthy;
        watch.expect(INACTIVE).unwrap();
    };
    fires_on_misaddressed_messages: "KvStrangerSpeaks" => |rule| {
        let mut cluster = cluster(&[]);
        let (_, [one, _]) = cluster.roles();
        cluster.lose_data(one);
        Watch::new(rule, &[&cluster.nodes[one]]).until_it_fires();
    };
    fires_on_rejected_sender: "KvStrangerSpeaks" => |rule| {
        let (ours, other) = (single(None, &[]), Cluster::start_to_grow(&["--cluster", "other"]));
        let mut watch = Watch::new(rule, &[&ours.nodes[0]]);
        other.kv(&["member", "add", &format!("4={}", ours.nodes[0].address)]);
        watch.until_it_fires();
        let status = ours.kv(&["status"]).ok();
        assert!(status.contains("node 1 rejects node 1: it belongs to cluster \"other\""), "{status}");
    };
    fires_on_nearly_full_disk: "KvDiskNearlyFull" => |rule| {
        let large = single(None, &[]);
        let mut watch = Watch::new(rule, &[&large.nodes[0]]);
        let small = small_disk();
        watch.nodes = vec![metrics_address(&small.nodes[0])];
        watch.until_it_fires();
    };
    fires_on_full_disk: "KvDiskReserveInUse" => |rule| {
        let small = small_disk();
        let mut watch = Watch::new(rule, &[&small.nodes[0]]);
        let value = "x".repeat(1 << 20);
        let mut key = 0;
        // Write slowly enough that the node's periodic disk check notices before the disk is exhausted.
        until("the disk to be full", || {
            key += 1;
            small.kv_with_input(&["import", "-"], format!("{key}\t{value}\n").as_bytes());
            watch.expect(FIRING)
        });
    };
    fires_on_slow_writes: "KvWritesSlow" => |rule| {
        let cluster = cluster(&["--election-timeout-ms", "20000"]);
        let (leader, others) = cluster.roles();
        let mut watch = Watch::new(rule, &[&cluster.nodes[leader]]);
        others.iter().for_each(|other| cluster.nodes[*other].pause());
        std::thread::scope(|scope| {
            let writing = scope.spawn(|| cluster.nodes[leader].kv(&["put", "k", "v"]));
            std::thread::sleep(Duration::from_secs(2)); // paces the write
            others.iter().for_each(|other| cluster.nodes[*other].resume());
            writing.join().unwrap().ok();
        });
        watch.until_it_fires();
    };
    fires_on_unknown_write_outcomes: "KvOutcomesUnknown" => |rule| {
        // The long timeout lets all writes arrive before the leader steps down, even on a busy machine.
        let cluster = cluster(&["--election-timeout-ms", "10000"]);
        let (leader, others) = cluster.roles();
        let mut watch = Watch::new(rule, &[&cluster.nodes[leader]]);
        others.iter().for_each(|other| cluster.nodes[*other].pause());
        // The node counts only responses, so the client must not abandon its attempts.
        let options = ClientOptions { timeout: TIMEOUT, attempt_timeout: TIMEOUT, ..Default::default() };
        let client = Client::new(vec![cluster.nodes[leader].address.clone()], options);
        let runtime = tokio::runtime::Runtime::new().unwrap();
        for n in 0..12 {
            let client = client.clone();
            runtime.spawn(async move { client.apply(kv::client::Command::Delete { key: n.to_string() }).await });
        }
        watch.until_it_fires();
    };
    fires_on_clock_jump: "KvClockLeaps" => |rule| drop(fires_after_clock_jump(rule));
    fires_on_skewed_clock: "KvClockSkewed" => |rule| status_names(&fires_after_clock_jump(rule), "clock_skewed");
    fires_on_clock_ahead_of_log_time: "KvClockAhead" => |rule| {
        let cluster = fires_after_clock_jump(rule);
        status_names(&cluster, "clock_ahead");
        cluster.kv(&["advance-time"]).ok();
        assert!(!cluster.kv(&["status", "--json"]).ok().contains("clock_ahead"));
    };
    fires_on_paused_elections: "KvElectionsPaused" => |rule| {
        let cluster = single(None, &[]);
        let mut watch = Watch::new(rule, &[&cluster.nodes[0]]);
        cluster.kv(&["elections", "pause"]).ok();
        watch.until_it_fires();
    };
    fires_on_expiring_certificate: "KvCertificateExpiring" => |rule| fires_before_expiry(rule, 365);
    fires_on_expiring_ca: "KvCaExpiring" => |rule| fires_before_expiry(rule, 365 + 3650);
    fires_on_invalid_tls_files: "KvTlsReloadFailed" => |rule| {
        let cluster = with_tls();
        let address = metrics_address(&cluster.nodes[0]);
        let until_health = |code: &str, text: &str| until("a health status", || {
            let (status, _, body) = http_request(&address, "GET /health HTTP/1.1\r\nhost: x\r\n\r\n");
            if status.contains(code) && body.contains(text) { Ok(()) } else { Err(body) }
        });
        let mut watch = Watch::new(rule, &[&cluster.nodes[0]]);
        std::fs::write(cluster.folder.path().join("node-1.pem"), "truncated").unwrap();
        watch.until_it_fires();
        // The node keeps its previous certificate, but it fails closed on an invalid CA file.
        until_health("200", "serves_reads");
        std::fs::write(cluster.folder.path().join("ca.pem"), "-----BEGIN X509 CRL-----").unwrap();
        until_health("503", "tls_error");
    };
}

/// Stops one of two replicas beside a witness, and then makes this many [writes](witness::write).
fn fires_when_a_replica_lacks(rule: &str, writes: usize) {
    let mut cluster = witness::cluster();
    cluster.nodes[1].kill();
    witness::write(&cluster, 1);
    let mut watch = Watch::new(rule, &[&cluster.nodes[0]]);
    witness::write(&cluster, writes);
    watch.until_it_fires();
}

/// Returns a single-node cluster whose clock has jumped by an hour.
fn fires_after_clock_jump(rule: &str) -> Cluster {
    let cluster = unstarted();
    let leap = cluster.folder.path().join("leap");
    let script = format!("export {}; exec \"$0\" \"$@\"", clock_jump_env(cluster.folder.path(), &leap));
    let cluster = start_single(cluster, Some(&script), &["--lease-drift-ppm", "1000"]);
    let mut watch = Watch::new(rule, &[&cluster.nodes[0]]);
    std::fs::write(&leap, "").unwrap();
    watch.until_it_fires();
    cluster
}

/// Waits until `kv status` reports a fault of the clock of node 1, as JSON and as text.
fn status_names(cluster: &Cluster, name: &str) {
    until(name, || {
        let (json, text) = (cluster.kv(&["status", "--json"]).json(), cluster.kv(&["status"]).ok());
        let fault = json["faults"].as_array().unwrap().iter().find(|fault| fault["name"] == name);
        let is_named = fault.is_some() && text.contains("node 1 is unhealthy: its clock is");
        is_named.ok_or_else(|| format!("{json}\n{text}"))
    });
}

fn fires_before_expiry(rule: &str, valid_days: u64) {
    let cluster = with_tls();
    let mut watch = Watch::new(rule, &[&cluster.nodes[0]]);
    for (days_left, state) in [(15, INACTIVE), (13, FIRING)] {
        watch.days_ahead = valid_days - days_left;
        watch.expect(state).unwrap();
    }
}

fn with_tls() -> Cluster {
    let mut cluster = unstarted();
    let dir = cluster.folder.path().to_str().unwrap();
    kv(&["certs", dir, "1"]).ok();
    let files = [("cert", "node-1"), ("key", "node-1-key"), ("ca", "ca")];
    let [cert, key, ca] = files.map(|(flag, file)| format!("--tls-{flag}={dir}/{file}.pem"));
    let list = cluster.list();
    cluster.nodes[0].start(&[&METRICS[..], &["--init", &list, &cert, &key, &ca]].concat());
    cluster
}

#[test]
fn every_rule_has_a_test() {
    let names: Vec<String> = rules().into_iter().map(|rule| rule.name).collect();
    let tested: BTreeSet<&str> = TESTED_RULES.iter().copied().chain(crate::faults::RULES).collect();
    let listed: BTreeSet<&str> = names.iter().map(String::as_str).collect();
    assert_eq!(listed, tested, "each rule of alerts.yml needs a test that fires it");
    for name in names {
        assert!(
            include_str!("../../alerts.test.yml").contains(&name),
            "{name} needs a test in alerts.test.yml"
        );
    }
}

#[test]
fn every_rule_is_limited_to_its_own_program() {
    for Rule { name, expr } in rules() {
        for alternative in expr.split(" or ") {
            assert!(alternative.contains("kv_") || alternative.contains("kv:"), "{name}: {alternative}");
        }
    }
}

#[test]
#[ignore = "needs promtool"]
fn no_rule_fires_on_healthy_cluster() {
    let cluster = cluster(&["--lease-drift-ppm", "1000"]);
    let (leader, [one, _]) = cluster.roles();
    for rule in rules() {
        let mut watch = Watch::new(&rule.name, &[&cluster.nodes[leader], &cluster.nodes[one]]);
        cluster.kv(&["put", "k", "v"]).ok();
        watch.expect(INACTIVE).unwrap();
    }
}

const METRICS: [&str; 2] = ["--metrics", "127.0.0.1:0"];

fn cluster(extra: &[&str]) -> Cluster {
    Cluster::start(3, &[&METRICS, extra].concat())
}

/// Starts a single-node cluster, through the shell script `script` if given.
fn single(script: Option<&str>, extra: &[&str]) -> Cluster {
    start_single(unstarted(), script, extra)
}

/// Starts a single-node cluster on a 128 MiB disk.
fn small_disk() -> Cluster {
    let mut cluster = unstarted();
    cluster.nodes[0].mount_small_disk(128);
    start_single(cluster, None, &["--disk-reserve-bytes", "33554432"])
}

/// Returns a single-node cluster that has not been started.
fn unstarted() -> Cluster {
    let directory = tempfile::tempdir().unwrap();
    Cluster { nodes: vec![Node::new(directory.path(), 1)], folder: directory }
}

fn start_single(mut cluster: Cluster, script: Option<&str>, extra: &[&str]) -> Cluster {
    let list = cluster.list();
    let args = [&METRICS[..], &["--init", &list], extra].concat();
    match script {
        Some(script) => cluster.nodes[0].start_in_shell(script, &args),
        None => cluster.nodes[0].start(&args),
    }
    cluster.elect_first();
    cluster
}

/// Returns environment variables that make a process's wall clock jump forward by an hour once the file
/// `leap` exists.
fn clock_jump_env(directory: &Path, leap: &Path) -> String {
    let text = r#"
        #define _GNU_SOURCE
        #include <stdlib.h>
        #include <sys/syscall.h>
        #include <time.h>
        #include <unistd.h>
        int clock_gettime(clockid_t clock, struct timespec *time) {
            int result = syscall(SYS_clock_gettime, clock, time);
            if (clock == CLOCK_REALTIME && access(getenv("LEAP"), F_OK) == 0) time->tv_sec += 3600;
            return result;
        }
    "#;
    format!("LEAP={} LD_PRELOAD={}", leap.display(), shared_library(directory, text).display())
}

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-r").args([from, to]).status().unwrap().success());
}

impl Cluster {
    /// Returns the indexes in `nodes` of the leader and of its two followers.
    fn roles(&self) -> (usize, [usize; 2]) {
        let leader = self.leader();
        (leader, [(leader + 1) % 3, (leader + 2) % 3])
    }

    /// Kills a node and restarts it with an empty data directory.
    fn lose_data(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        node.kill();
        std::fs::remove_dir_all(&node.dir).unwrap();
        node.start(&[&METRICS[..], &["--join"]].concat());
    }
}

#[test]
fn rule_file_matches_generated_rules() {
    let file = include_str!("../../alerts.yml");
    assert_eq!(file, openconsensus_service::unstable::alerts::rules(&kv::KvProgram::PROFILE));
    assert_eq!(kv(&["alerts"]).ok(), file);
}
