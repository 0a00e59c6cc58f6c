//! Causes a fault for each rule of `alerts.yml`, and has `promtool` evaluate the rules on the scraped
//! samples.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::process::Command;
use std::time::UNIX_EPOCH;

use openconsensus::HealthFault;
use openconsensus_harness::eventually_blocking;
use openconsensus_tests::sim_runtime::Sim;
use serde_json::{Value, json};
use shards::control::HostState;
use shards::scheduler::Goals;

use crate::control::{pass, two_regions, until};
use crate::host::{Host, SHARDS};
use crate::page::get;
use crate::scenario;
use crate::sick_hosts::{SICK, has_fault, is_well, take_leaderships};
use crate::world::World;

const RULES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/alerts.yml");

/// Test cases for `promtool`.
#[derive(Default)]
struct Cases {
    tests: Vec<Value>,
    fired: BTreeSet<String>,
}

impl Cases {
    /// Expects exactly one alert of each of `rules`, among those with these further label matchers, if
    /// `metrics` last for 11 minutes. Without `rules`, it expects no alert that matches.
    fn add(&mut self, metrics: &str, days_ahead: u64, matchers: &str, rules: &[&str]) {
        // The clock of promtool starts at 0.
        let now = (UNIX_EPOCH.elapsed().unwrap().as_secs() + days_ahead * 86_400) as f64;
        let samples = metrics.lines().filter(|line| line.starts_with("shards_")).map(|line| {
            let (series, value) = line.rsplit_once(' ').unwrap();
            let value =
                value.parse::<f64>().unwrap() - if series.contains("_timestamp_") { now } else { 0.0 };
            json!({ "series": series, "values": format!("{value}+0x22") })
        });
        let expected =
            rules.iter().map(|rule| json!({ "labels": format!("{{alertname={rule:?}}}"), "value": 1 }));
        self.tests.push(json!({
            "interval": "30s",
            "input_series": samples.collect::<Vec<_>>(),
            "promql_expr_test": [{
                "expr": format!("count by (alertname) (ALERTS{{alertstate='firing', {matchers}}})"),
                "eval_time": "11m",
                "exp_samples": expected.collect::<Vec<_>>(),
            }],
        }));
        self.fired.extend(rules.iter().map(|rule| (*rule).to_owned()));
    }

    fn check(&self) {
        // JSON is valid YAML.
        let (file, tests) = (tempfile::NamedTempFile::new().unwrap(), &self.tests);
        let text = json!({ "rule_files": [RULES], "evaluation_interval": "30s", "tests": tests }).to_string();
        std::fs::write(&file, text).unwrap();
        let output = Command::new("promtool").args(["test", "rules"]).arg(file.path()).output();
        let output = output.expect("promtool is in PATH");
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat())
        );
    }
}

async fn scrape(world: &World) -> String {
    let mut text = String::new();
    for host in world.hosts.hosts_running() {
        text += &shards::monitor::scrape(&world.running(host).await).await.encode();
    }
    text
}

async fn sick_hosts(sim: &Sim, cases: &RefCell<Cases>) {
    let add =
        |metrics: &str, matchers: &str, rules: &[&str]| cases.borrow_mut().add(metrics, 0, matchers, rules);
    let names = |fault: HealthFault| {
        format!(
            "peer='{SICK}', problem='{}', cause={:?}, remedy={:?}",
            fault.name(),
            fault.to_string(),
            fault.remedy()
        )
    };
    let world = two_regions(sim, 3, Goals::default()).await;
    take_leaderships(&world).await;
    add(&scrape(&world).await, "", &[]);

    for (store, fault) in [
        (world.hosts.machine_faults(SICK), HealthFault::ApplyStalled),
        (world.hosts.log_faults(SICK), HealthFault::DiskStalled),
    ] {
        store.stall();
        world.client().put(b"a", None).await.unwrap();
        until(&world, "the stall to show", |now| has_fault(now, fault)).await;
        pass(&world, 1000).await;
        let metrics = scrape(&world).await;
        add(&metrics, &names(fault), &["ShardsHostUnhealthy"]);
        add(&metrics, &format!("host='{SICK}', severity='warning'"), &["ShardsHealthCheckFailing"]);
        add(&metrics, "host='', peer=''", &["ShardsRegionsDegraded"]);
        let own = format!("openconsensus_host_faults{{host=\"{SICK}\",fault=\"{}\"}} ", fault.name());
        assert!(
            metrics.lines().any(|line| line.strip_prefix(&own).is_some_and(|count| count != "0")),
            "{metrics}"
        );
        store.release();
        until(&world, "the recovery", is_well).await;
    }
    add(&scrape(&world).await, "", &[]);

    world.hosts.network().isolate(SICK);
    until(&world, "the partition to show", |now| has_fault(now, HealthFault::Unreachable)).await;
    add(&scrape(&world).await, &names(HealthFault::Unreachable), &["ShardsHostUnhealthy"]);

    world.hosts.kill(SICK);
    until(&world, "the dead host to show", |now| now.hosts[&SICK].state == HostState::Down).await;
    let metrics = scrape(&world).await;
    add(&metrics, "peer!=''", &["ShardsHostUnhealthy"]);
    add(&metrics, &format!("peer='{SICK}', problem='down'"), &["ShardsHostUnhealthy"]);

    world.hosts.kill(1);
    pass(&world, 6000).await;
    add(&scrape(&world).await, "", &["ShardsHealthCheckFailing", "ShardsReplicasLeaderless"]);

    world.hosts.kill(3);
    add(&scrape(&world).await, "", &["ShardsAllHostsDown"]);
}

fn bad_certificates(cases: &mut Cases) {
    let dir = tempfile::tempdir().unwrap();
    crate::access::write_certificates(dir.path());
    let serve = "serve 1 --listen 127.0.0.1:0 --metrics 127.0.0.1:0 --data-dir data \
                 --tls-ca ca.pem --tls-cert node-1.pem --tls-key node-1-key.pem";
    let host = Host::spawn(Command::new(SHARDS).current_dir(&dir).args(serve.split_whitespace()));
    let scrape = || get(&host.http_address(), "/metrics").1;
    let (metrics, of_tls) = (scrape(), "alertname=~'.*(Expiring|Tls).*'");
    cases.add(&metrics, 365 - 15, of_tls, &[]);
    cases.add(&metrics, 365 - 13, of_tls, &["ShardsCertificateExpiring"]);
    cases.add(&metrics, 365 + 3650 - 13, of_tls, &["ShardsCaExpiring", "ShardsCertificateExpiring"]);
    std::fs::write(dir.path().join("node-1.pem"), "truncated").unwrap();
    let metrics = eventually_blocking("the reload to fail", || {
        Some(scrape()).filter(|metrics| metrics.contains("reload_failed{host=\"1\"} 1")).ok_or(())
    });
    cases.add(&metrics, 0, of_tls, &["ShardsTlsReloadFailed"]);
}

#[test]
#[ignore = "needs promtool"]
fn every_alert_rule_fires_on_a_real_fault() {
    let cases = RefCell::default();
    scenario(|sim| sim.run(sick_hosts(sim, &cases)));
    let mut cases = cases.into_inner();
    bad_certificates(&mut cases);
    cases.check();
    let rules = std::fs::read_to_string(RULES).unwrap();
    let names = rules.lines().filter_map(|line| Some(line.split_once("- alert: ")?.1.to_owned()));
    assert_eq!(cases.fired, names.collect(), "each rule needs a fault here");
}
