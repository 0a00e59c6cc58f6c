//! The dashboard's data. `tests/tools/browser` tests its page.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use openconsensus_harness::{Signal, send_signal};
use serde_json::Value;

use crate::nodes::scrape::http_request;
use crate::nodes::{Cluster, Node, free_address, kv, until};

const DASHBOARD: [&str; 2] = ["--dashboard", "127.0.0.1:0"];

/// Returns the dashboard address from the node's ready line.
pub(crate) fn dashboard_address(node: &Node) -> &str {
    let url = node.ready.split("dashboard at http://").nth(1).unwrap_or_else(|| panic!("{}", node.ready));
    url.split('/').next().unwrap()
}

/// Polls `/cluster.json` until `is_shown` accepts it.
#[track_caller]
pub(crate) fn until_dashboard(address: &str, what: &str, is_shown: impl Fn(&Value) -> bool) -> Value {
    until(what, || {
        let (status, _, body) = http_request(address, "GET /cluster.json HTTP/1.1\r\nhost: x\r\n\r\n");
        // On a busy machine, all nodes may miss the status timeout.
        let data = serde_json::from_str(&body).ok().filter(|_| status == "HTTP/1.1 200 OK");
        data.filter(|data| is_shown(data)).ok_or(body)
    })
}

fn is_healthy(data: &Value) -> bool {
    data["writes"]["state"] == "yes" && data["attention"] == serde_json::json!([])
}

#[test]
fn dashboard_reports_all_nodes_and_leader_failure() {
    let mut cluster = Cluster::start(3, &DASHBOARD);
    let leader = cluster.leader();
    let (id, other) = (cluster.nodes[leader].id, (leader + 1) % 3);
    let address = dashboard_address(&cluster.nodes[other]).to_owned();
    let before = until_dashboard(&address, "a healthy cluster", is_healthy);
    let members = before["members"].as_array().unwrap();
    assert!(members.len() == 3 && members.iter().all(|one| one["status"]["term"].is_u64()), "{before}");
    assert_eq!(before["host"], format!("node {}", cluster.nodes[other].id));
    let event = before["events"][0]["what"].as_str().unwrap();
    assert!(event.starts_with(&format!("node {id} leads in term ")), "{before}");

    let (_, _, page) = http_request(&address, "GET / HTTP/1.1\r\nhost: x\r\n\r\n");
    assert!(!page.contains("://"), "the page refers to an external resource");

    cluster.nodes[leader].kill();
    let after = until_dashboard(&address, "another leader", |data| {
        data["leader"].as_u64().is_some_and(|leader| leader != id)
            && data["attention"]
                .to_string()
                .contains(&format!("node {id} does not respond to the leader: unreachable"))
    });
    let dead = after["members"].as_array().unwrap().iter().find(|one| one["member"]["id"] == id).unwrap();
    assert!(dead["status"].is_null() && dead["error"].is_string(), "{after}");
    let advice = after["attention"].to_string();
    assert!(advice.contains("Start it, or check the link to it."), "{advice}");
    let events = after["events"].as_array().unwrap();
    let leads = format!("node {} leads in term ", after["leader"]);
    assert!(events[0]["what"].as_str().unwrap().starts_with(&leads), "{events:?}");
    assert!(events[0]["at_ms"].as_u64() > before["events"][0]["at_ms"].as_u64(), "{events:?}");
}

#[test]
fn removed_node_says_so_first_and_does_not_speak_for_the_cluster() {
    let cluster = Cluster::start(3, &DASHBOARD);
    let removed = &cluster.nodes[(cluster.leader() + 1) % 3];
    cluster.kv(&["member", "remove", &removed.id.to_string()]).ok();
    let notice = format!("node {} at {} was removed from the cluster", removed.id, removed.address);
    let data =
        until_dashboard(dashboard_address(removed), &notice, |data| data["writes"]["reason"] == notice);
    assert!(data["leader"].is_null() && data["members"].as_array().unwrap().len() == 1, "{data}");
    assert!(!data["attention"].to_string().contains("leader"), "{data}");
    until("the status of the members", || {
        let status = removed.kv(&["status"]);
        (status.code == Some(0) && status.out.starts_with(&notice)).ok_or(status.out)
    });
}

#[test]
fn dashboard_works_with_tls() {
    let directory = tempfile::tempdir().unwrap();
    let certs = directory.path().join("certs");
    kv(&["certs", certs.to_str().unwrap(), "1"]).ok();
    let file = |name: &str| certs.join(name).to_str().unwrap().to_owned();
    let (cert, key, ca) = (file("node-1.pem"), file("node-1-key.pem"), file("ca.pem"));
    let mut node = Node::new(directory.path(), 1);
    node.address = format!("{}/{}", node.address, free_address());
    let list = format!("1={}", node.address);
    let tls = ["--tls-cert", &cert, "--tls-key", &key, "--tls-ca", &ca];
    node.start(&[&["--init", &list], &tls[..], &DASHBOARD[..]].concat());
    until_dashboard(dashboard_address(&node), "the node", is_healthy);
}

#[test]
fn demo_serves_dashboard() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_kv"));
    command.args(["demo", "--dashboard", "--election-timeout-ms", "2000"]).stderr(Stdio::piped());
    let mut demo = command.spawn().unwrap();
    let mut stderr_lines = BufReader::new(demo.stderr.take().unwrap());
    let address = loop {
        let mut line = String::new();
        assert!(0 < stderr_lines.read_line(&mut line).unwrap(), "the demo exited early");
        if let Some((_, address)) = line.trim().trim_end_matches('/').split_once("dashboard at http://") {
            break address.to_owned();
        }
    };
    let data = until_dashboard(&address, "three nodes", |data| {
        data["members"].as_array().is_some_and(|all| all.len() == 3)
    });
    assert_eq!(data["host"], "the demonstration");
    send_signal(demo.id(), Signal::Terminate).unwrap();
    demo.wait().unwrap();
}
