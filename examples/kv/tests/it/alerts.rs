//! Causes each alert of `alerts.yml` on a real cluster, and has `promtool` evaluate the rule on the scraped samples.
//! `alerts.test.yml` covers thresholds and durations.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use kv::client::{Client, ClientOptions};
use openconsensus::HealthFault;
use openconsensus_service::Program as _;
use serde_json::json;

use crate::nodes::scrape::{Scrape, ask, metrics_address};
use crate::nodes::{Cluster, Node, PATIENCE, kv, shared_library, until};

/// A rule of the file.
struct Rule {
    name: String,
    expr: String,
}

/// Reads the file, of which it knows no more than is there: a change of its form fails here.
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
            for wanted in ["for:", "severity:", "summary:", "description:"] {
                field(wanted);
            }
            Rule { name: name.to_owned(), expr: field("expr:").to_owned() }
        })
        .collect()
}

/// The scrapes of some nodes, for one rule.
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
        let rule = rules().into_iter().find(|one| one.name == rule).expect("a rule of the file");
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
        let recorded = "openconsensus_fault openconsensus_peer_fault openconsensus_fault_info";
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
            let values =
                self.samples.iter().map(|sample| sample.get(name).map_or("stale".into(), f64::to_string));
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
        if output.status.success() { Ok(()) } else { Err(format!("{}: {output:?}\n{test}", self.rule.name)) }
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

/// A test for each cause of a rule, and the list of all rules that have one.
macro_rules! rules_fire {
    ($($test:ident: $rule:literal => $cause:expr;)*) => {
        const TRIED: &[&str] = &[$($rule),*];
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
    the_loss_of_the_quorum_is_noticed: "KvNoLeader" => |rule| {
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
    a_member_that_has_died_is_noticed: "KvMemberSilent" => |rule| {
        let mut cluster = cluster(&[]);
        let (leader, [one, _]) = cluster.roles();
        let mut watch = Watch::new(rule, &[&cluster.nodes[leader]]);
        cluster.nodes[one].kill();
        watch.until_it_fires();
    };
    a_member_that_came_back_without_its_data_is_noticed: "KvMemberReplaced" => |rule| {
        let mut cluster = cluster(&[]);
        let (leader, [one, _]) = cluster.roles();
        let mut watch = Watch::new(rule, &[&cluster.nodes[leader]]);
        cluster.lose_data(one);
        watch.until_it_fires();
    };
    a_member_that_came_back_with_old_data_is_noticed: "KvMemberReplaced" => |rule| {
        let mut cluster = cluster(&[]);
        let (leader, [one, _]) = cluster.roles();
        let mut watch = Watch::new(rule, &[&cluster.nodes[leader]]);
        let backup = cluster.folder.path().join("backup");
        cluster.nodes[one].terminate();
        copy(&cluster.nodes[one].dir, &backup);
        cluster.nodes[one].start(&[]);
        cluster.kv(&["put", "later", "than the backup"]).ok();
        let last = cluster.status_of(cluster.nodes[leader].id)["status"]["last_index"].clone();
        until("the node to have it", || {
            let has = cluster.status_of(cluster.nodes[one].id)["status"]["applied_index"].clone();
            if has == last { Ok(()) } else { Err(format!("{has} of {last}")) }
        });
        cluster.nodes[one].terminate();
        std::fs::remove_dir_all(&cluster.nodes[one].dir).unwrap();
        copy(&backup, &cluster.nodes[one].dir);
        cluster.nodes[one].start(&[]);
        watch.until_it_fires();
    };
    a_replica_with_other_data_is_noticed: "KvReplicaDiverged" => |rule| {
        let mut cluster = cluster(&["--compare-interval-seconds", "1"]);
        let (leader, [one, other]) = cluster.roles();
        cluster.nodes[one].terminate();
        let database = redb::Database::open(cluster.nodes[one].dir.join("state.redb")).unwrap();
        let transaction = database.begin_write().unwrap();
        let pairs = redb::TableDefinition::<&str, &[u8]>::new("kv");
        transaction.open_table(pairs).unwrap().insert("never written", &[1][..]).unwrap();
        transaction.commit().unwrap();
        drop(database);
        cluster.nodes[one].start(&METRICS);
        let mut watch = Watch::new(rule, &[&cluster.nodes[leader], &cluster.nodes[other]]);
        let healthy = std::mem::replace(&mut watch.nodes, vec![metrics_address(&cluster.nodes[one])]);
        watch.until_it_fires();
        watch.nodes = healthy;
        watch.expect(INACTIVE).unwrap();
    };
    messages_for_another_node_are_noticed: "KvStrangerSpeaks" => |rule| {
        let mut cluster = cluster(&[]);
        let (_, [one, _]) = cluster.roles();
        cluster.lose_data(one);
        Watch::new(rule, &[&cluster.nodes[one]]).until_it_fires();
    };
    a_caller_that_is_not_let_in_is_noticed: "KvStrangerSpeaks" => |rule| {
        let (ours, other) = (single(None, &[]), single(None, &["--cluster", "other"]));
        let mut watch = Watch::new(rule, &[&ours.nodes[0]]);
        other.kv(&["member", "add", &format!("4={}", ours.nodes[0].address)]);
        watch.until_it_fires();
        let status = ours.kv(&["status"]).ok();
        assert!(status.contains("node 1 rejects node 1: it belongs to cluster \"other\""), "{status}");
    };
    a_disk_with_little_room_is_noticed: "KvDiskNearlyFull" => |rule| {
        let large = single(None, &[]);
        let mut watch = Watch::new(rule, &[&large.nodes[0]]);
        let small = small_disk();
        watch.nodes = vec![metrics_address(&small.nodes[0])];
        watch.until_it_fires();
    };
    a_disk_that_is_full_is_noticed: "KvDiskReserveInUse" => |rule| {
        let small = small_disk();
        let mut watch = Watch::new(rule, &[&small.nodes[0]]);
        let value = "x".repeat(1 << 20);
        let mut key = 0;
        // Not faster than the node looks at its disk.
        until("the disk to be full", || {
            key += 1;
            small.kv_with_input(&["import", "-"], format!("{key}\t{value}\n").as_bytes());
            watch.expect(FIRING)
        });
    };
    slow_writes_are_noticed: "KvWritesSlow" => |rule| {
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
    writes_with_an_unknown_outcome_are_noticed: "KvOutcomesUnknown" => |rule| {
        // On a busy machine all clients must have written before the leader gives up.
        let cluster = cluster(&["--election-timeout-ms", "10000"]);
        let (leader, others) = cluster.roles();
        let mut watch = Watch::new(rule, &[&cluster.nodes[leader]]);
        others.iter().for_each(|other| cluster.nodes[*other].pause());
        // The node counts only responses, so the client must not abandon its attempts.
        let options = ClientOptions { timeout: PATIENCE, attempt_timeout: PATIENCE, ..Default::default() };
        let client = Client::new(vec![cluster.nodes[leader].address.clone()], options);
        let runtime = tokio::runtime::Runtime::new().unwrap();
        for n in 0..12 {
            let client = client.clone();
            runtime.spawn(async move { client.apply(kv::client::Command::Delete { key: n.to_string() }).await });
        }
        watch.until_it_fires();
    };
    a_clock_that_leaps_is_noticed: "KvClockLeaps" => |rule| {
        let folder = tempfile::tempdir().unwrap();
        let leap = folder.path().join("leap");
        let cluster = single(
            Some(&format!("export {}; exec \"$0\" \"$@\"", clock(folder.path(), &leap))),
            &["--lease-drift-ppm", "1000"],
        );
        let mut watch = Watch::new(rule, &[&cluster.nodes[0]]);
        std::fs::write(&leap, "").unwrap();
        watch.until_it_fires();
    };
    elections_that_stay_paused_are_noticed: "KvElectionsPaused" => |rule| {
        let cluster = single(None, &[]);
        let mut watch = Watch::new(rule, &[&cluster.nodes[0]]);
        cluster.kv(&["elections", "pause"]).ok();
        watch.until_it_fires();
    };
    an_expiring_certificate_is_noticed: "KvCertificateExpiring" => |rule| fires_before_expiry(rule, 365);
    an_expiring_ca_is_noticed: "KvCaExpiring" => |rule| fires_before_expiry(rule, 365 + 3650);
    invalid_tls_files_are_noticed: "KvTlsReloadFailed" => |rule| {
        let cluster = with_tls();
        let address = metrics_address(&cluster.nodes[0]);
        let until_health = |code: &str, text: &str| until("a health status", || {
            let (status, _, body) = ask(&address, "GET /health HTTP/1.1\r\nhost: x\r\n\r\n");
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

fn fires_before_expiry(rule: &str, valid_days: u64) {
    let cluster = with_tls();
    let mut watch = Watch::new(rule, &[&cluster.nodes[0]]);
    for (days_left, state) in [(15, INACTIVE), (13, FIRING)] {
        watch.days_ahead = valid_days - days_left;
        watch.expect(state).unwrap();
    }
}

fn with_tls() -> Cluster {
    let mut cluster = idle();
    let dir = cluster.folder.path().to_str().unwrap();
    kv(&["certs", dir, "1"]).ok();
    let files = [("cert", "node-1"), ("key", "node-1-key"), ("ca", "ca")];
    let [cert, key, ca] = files.map(|(flag, file)| format!("--tls-{flag}={dir}/{file}.pem"));
    let list = cluster.list();
    cluster.nodes[0].start(&[&METRICS[..], &["--init", &list, &cert, &key, &ca]].concat());
    cluster
}

#[test]
fn every_rule_has_been_seen_to_fire() {
    let names: Vec<String> = rules().into_iter().map(|rule| rule.name).collect();
    let tried: BTreeSet<&str> = TRIED.iter().copied().chain(crate::faults::RULES).collect();
    let listed: BTreeSet<&str> = names.iter().map(String::as_str).collect();
    assert_eq!(listed, tried, "each rule of alerts.yml needs a test that fires it");
    for name in names {
        assert!(
            include_str!("../../alerts.test.yml").contains(&name),
            "{name} needs a test in alerts.test.yml"
        );
    }
}

#[test]
#[ignore = "needs promtool"]
fn no_rule_fires_while_all_is_well() {
    let cluster = cluster(&["--lease-drift-ppm", "1000"]);
    let (leader, [one, _]) = cluster.roles();
    for rule in rules() {
        let mut watch = Watch::new(&rule.name, &[&cluster.nodes[leader], &cluster.nodes[one]]);
        cluster.kv(&["put", "k", "v"]).ok();
        watch.expect(INACTIVE).unwrap();
    }
}

const METRICS: [&str; 2] = ["--metrics", "127.0.0.1:0"];

fn cluster(more: &[&str]) -> Cluster {
    Cluster::start(3, &[&METRICS, more].concat())
}

/// A cluster of one node, started by a script if there is one.
fn single(script: Option<&str>, more: &[&str]) -> Cluster {
    start_single(idle(), script, more)
}

/// A cluster of one node with a disk of 128 MiB.
fn small_disk() -> Cluster {
    let mut cluster = idle();
    cluster.nodes[0].mount_small_disk(128);
    start_single(cluster, None, &["--disk-reserve-bytes", "33554432"])
}

/// One node that does not run yet.
fn idle() -> Cluster {
    let folder = tempfile::tempdir().unwrap();
    Cluster { nodes: vec![Node::new(folder.path(), 1)], folder }
}

fn start_single(mut cluster: Cluster, script: Option<&str>, more: &[&str]) -> Cluster {
    let list = cluster.list();
    let args = [&METRICS[..], &["--init", &list], more].concat();
    match script {
        Some(script) => cluster.nodes[0].start_in_shell(script, &args),
        None => cluster.nodes[0].start(&args),
    }
    cluster.elect_first();
    cluster
}

/// What to add to the environment of a process so that its time of day leaps by an hour once there is a file `leap`.
fn clock(folder: &Path, leap: &Path) -> String {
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
    format!("LEAP={} LD_PRELOAD={}", leap.display(), shared_library(folder, text).display())
}

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-r").args([from, to]).status().unwrap().success());
}

impl Cluster {
    /// The places of the leader of three, and of the others.
    fn roles(&self) -> (usize, [usize; 2]) {
        let leader = self.leader();
        (leader, [(leader + 1) % 3, (leader + 2) % 3])
    }

    /// Kills a node, and starts it without its data.
    fn lose_data(&mut self, place: usize) {
        let node = &mut self.nodes[place];
        node.kill();
        std::fs::remove_dir_all(&node.dir).unwrap();
        node.start(&[&METRICS[..], &["--join"]].concat());
    }
}

#[test]
fn the_file_has_the_rules_of_the_service_crate() {
    let file = include_str!("../../alerts.yml");
    assert_eq!(file, openconsensus_service::alerts::rules(&kv::KvProgram::PROFILE));
    assert_eq!(kv(&["alerts"]).ok(), file);
}
