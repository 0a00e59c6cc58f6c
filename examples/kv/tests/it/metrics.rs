//! The Prometheus metrics and health endpoint of real nodes, and what `kv status` reports.

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::time::Duration;

use crate::nodes::scrape::{Scrape, http_request, lint, metrics_address};
use crate::nodes::{Cluster, Node, TIMEOUT, free_address, kv, kv_with_input, until};

fn put_many(cluster: &Cluster, prefix: &str, count: usize) {
    let lines: String = (0..count).map(|n| format!("{prefix}{n}\t{n}\n")).collect();
    kv_with_input(&["import", "-"], &cluster.endpoints(), lines.as_bytes()).ok();
}

#[test]
fn metrics_reflect_cluster_activity() {
    let cluster = Cluster::start(3, &["--metrics", "127.0.0.1:0", "--election-timeout-ms", "2000"]);
    put_many(&cluster, "a", 500);
    let leader = cluster.leader();
    let id = cluster.nodes[leader].id;
    let address = metrics_address(&cluster.nodes[leader]);
    // Histograms are published every 100 ms.
    let whole = format!("openconsensus_write_seconds_count{{node=\"{id}\",stage=\"whole\"}}");
    let first = until("the writes to be counted", || {
        let scrape = Scrape::of(&address);
        if 0.0 < scrape.value(&whole) { Ok(scrape) } else { Err("no write counted".into()) }
    });
    let of = |name: &str, labels: &str| format!("openconsensus_{name}{{node=\"{id}\"{labels}}}");
    assert_eq!(first.value(&of("role", ",role=\"leader\"")), 1.0);
    assert_eq!(first.value(&of("role", ",role=\"follower\"")), 0.0);
    assert_eq!(first.value(&of("leader", &format!(",leader=\"{id}\""))), 1.0);
    assert_eq!(first.value(&of("members", ",kind=\"voter\"")), 3.0);
    assert_eq!(first.value(&of("condition", ",condition=\"stopped\"")), 0.0);
    assert!(1.0 <= first.value(&of("term", "")));
    let applied = first.value(&of("log_index", ",position=\"applied\""));
    assert!(2.0 < applied && applied <= first.value(&of("log_index", ",position=\"last\"")));
    assert!(first.value(&of("quorum_contact_seconds", "")) < TIMEOUT.as_secs_f64());
    for peer in cluster.nodes.iter().map(|node| node.id).filter(|peer| *peer != id) {
        assert_eq!(first.value(&of("peer_active", &format!(",peer=\"{peer}\""))), 1.0);
        assert!(0.0 <= first.value(&of("peer_lag_entries", &format!(",peer=\"{peer}\""))));
    }
    // Every write stage has samples with a plausible mean.
    for stage in ["queued", "stable", "committed", "applied"] {
        let labels = format!(",stage=\"{stage}\"");
        let count = first.value(&of("write_seconds_count", &labels));
        let sum = first.value(&of("write_seconds_sum", &labels));
        assert!(0.0 < count && sum / count < TIMEOUT.as_secs_f64(), "{stage}: {sum} s for {count} writes");
        let all = first.value(&of("write_seconds_bucket", &format!("{labels},le=\"+Inf\"")));
        assert_eq!(all, count);
    }
    // A follower reports its own view.
    let follower = (leader + 1) % 3;
    let other = Scrape::of(&metrics_address(&cluster.nodes[follower]));
    let other_id = cluster.nodes[follower].id;
    assert_eq!(other.value(&format!("openconsensus_leader{{node=\"{other_id}\",leader=\"{id}\"}}")), 1.0);

    put_many(&cluster, "b", 500);
    let expected = [
        "write_seconds_count",
        "commands_appended_total",
        "messages_total",
        "message_bytes_total",
        "disk_seconds_bucket",
    ];
    // Counters and histograms are not published at the same time.
    until("more writes to be counted", || {
        let now = Scrape::of(&address);
        let mut grown = BTreeSet::new();
        for (series, before) in first.counters() {
            let now = now.value(series);
            assert!(before <= now, "{series} fell from {before} to {now}");
            if before < now {
                grown.insert(series.split('{').next().unwrap_or_default().to_owned());
            }
        }
        let has_grown = |name: &&str| grown.contains(&format!("openconsensus_{name}"));
        match expected.iter().find(|name| !has_grown(name)) {
            None => Ok(()),
            Some(name) => Err(format!("{name} has not grown: {grown:?}")),
        }
    });
    // Process, disk and request metrics.
    let own = |series: &str, labels: &str| first.value(&format!("{series}{{node=\"{id}\"{labels}}}"));
    assert!((1e6..1e10).contains(&own("process_resident_memory_bytes", "")));
    assert!((10.0..1e4).contains(&own("process_open_fds", "")));
    assert!(0.0 < own("kv_disk_bytes", ",part=\"state\""));
    assert!(0.0 < own("kv_disk_free_bytes", ""));
    assert_eq!(own("kv_disk_reserve_in_use", ""), 0.0);
    assert_eq!(own("kv_build_info", &format!(",version=\"{}\"", env!("CARGO_PKG_VERSION"))), 1.0);
    assert!(1.0 <= own("kv_requests_total", ",call=\"apply\",outcome=\"done\""));
    let (status, ..) = http_request(&address, "GET /other HTTP/1.1\r\nhost: x\r\n\r\n");
    assert!(status.contains("404"), "{status}");
    let (status, headers, _) =
        http_request(&address, "POST /metrics HTTP/1.1\r\nhost: x\r\ncontent-length: 0\r\n\r\n");
    assert!(status.contains("405") && headers.contains("allow: get"), "{status} {headers}");
}

/// Load balancers poll `/health`, so a node that cannot serve requests must fail the check.
#[test]
fn health_reports_liveness_leader_and_read_availability() {
    let mut cluster = Cluster::start(2, &["--metrics", "127.0.0.1:0", "--election-timeout-ms", "500"]);
    let until_health = |node: &Node, status: &str, expected: &str| {
        let address = metrics_address(node);
        until("the health of a node", || {
            let (status_line, headers, body) =
                http_request(&address, "GET /health HTTP/1.1\r\nhost: x\r\n\r\n");
            assert!(headers.contains("content-type: application/json"), "{headers}");
            let body: serde_json::Value = serde_json::from_str(&body).unwrap();
            let expected: serde_json::Value = serde_json::from_str(expected).unwrap();
            if status_line.contains(status) && body == expected {
                Ok(())
            } else {
                Err(format!("{status_line}: {body}"))
            }
        });
    };
    for node in &cluster.nodes {
        until_health(node, "200", r#"{"lives": true, "has_leader": true, "serves_reads": true}"#);
    }
    cluster.nodes[0].kill();
    until_health(&cluster.nodes[1], "503", r#"{"lives": true, "has_leader": false, "serves_reads": false}"#);
}

/// One violation for each rule of `promtool check metrics`. Every scrape in these tests is checked against
/// those rules.
#[test]
fn lint_catches_invalid_metric_names() {
    for (name, kind, label, message) in [
        ("kv_requests", "counter", "node", "_total"),
        ("kv_requests_total", "gauge", "node", "_total"),
        ("kv_wait_milliseconds", "gauge", "node", "seconds"),
        ("kv_wait_minutes", "gauge", "node", "seconds"),
        ("kv_disk_kibibytes", "gauge", "node", "bytes"),
        ("kv_bytes_free", "gauge", "node", "last"),
        ("kv_wait_ms", "gauge", "node", "abbreviates"),
        ("kv_request_count", "gauge", "node", "reserved"),
        ("kv_requests", "gauge", "le", "reserved"),
        ("kv_requests", "histogram", "quantile", "reserved"),
        ("kv_gauge_of_requests", "gauge", "node", "type"),
        ("kv_requestsOpen", "gauge", "node", "snake"),
        ("kv_requests", "gauge", "nodeId", "snake"),
        ("kv:requests", "gauge", "node", "snake"),
    ] {
        let violation = lint(name, kind, &[label]);
        assert!(
            violation.as_ref().is_some_and(|violation| violation.contains(message)),
            "{name} {kind} {label}: {violation:?}"
        );
    }
    assert_eq!(lint("kv_disk_free_bytes", "gauge", &["node"]), None);
    assert_eq!(lint("kv_sent_bytes_total", "counter", &["node"]), None);
    assert_eq!(lint("kv_write_seconds", "histogram", &["node", "le"]), None);
}

/// A node that restarts under its old id without its data passes a liveness check, so the status and the
/// metrics must flag it.
#[test]
fn member_with_lost_data_appears_in_status_and_metrics() {
    let mut cluster = Cluster::start(3, &["--metrics", "127.0.0.1:0"]);
    let leader = cluster.leader();
    let lost = (leader + 1) % 3;
    cluster.nodes[lost].kill();
    std::fs::remove_dir_all(&cluster.nodes[lost].dir).unwrap();
    cluster.nodes[lost].start(&["--join", "--metrics", "127.0.0.1:0"]);
    let (id, lost_id) = (cluster.nodes[leader].id, cluster.nodes[lost].id);
    let replaced = format!(
        "node {lost_id} has lost its data, or some of it: restart it on the right volume if that still exists; otherwise \
         replace it, under a new id, or remove it and add it again empty"
    );
    let status = until("the leader to notice", || {
        let status = cluster.status_of(id)["status"].clone();
        let conditions = status["conditions"].as_array().unwrap();
        if conditions.iter().any(|one| *one == *replaced) { Ok(status) } else { Err(status.to_string()) }
    });
    let peer = status["peers"].as_array().unwrap().iter().find(|peer| peer["id"] == lost_id).unwrap().clone();
    assert_eq!(peer["replaced"], true, "{status}");
    let own = until("the node to reject messages for its previous incarnation", || {
        let own = cluster.status_of(lost_id)["status"].clone();
        if own["counters"]["messages_refused"] == 0 { Err(own.to_string()) } else { Ok(own) }
    });
    assert!(own["stranger"].is_u64(), "{own}");
    let table = cluster.kv(&["status"]).ok();
    assert!(table.contains(&format!("node {id}: {replaced}")), "{table}");
    assert!(table.contains(&format!("node {lost_id}: it has rejected")), "{table}");
    assert_eq!(table.matches("replace it").count(), 1, "only the leader knows that it is safe: {table}");
    let scrape = Scrape::of(&metrics_address(&cluster.nodes[leader]));
    let series = format!("openconsensus_peer_replaced{{node=\"{id}\",peer=\"{lost_id}\"}}");
    assert_eq!(scrape.value(&series), 1.0);
    let scrape = Scrape::of(&metrics_address(&cluster.nodes[lost]));
    assert!(0.0 < scrape.value(&format!("openconsensus_messages_refused_total{{node=\"{lost_id}\"}}")));

    cluster.kv(&["member", "remove", &lost_id.to_string()]).ok();
    until("the series of the removed member to end", || {
        let labels = ["peer", "member", "leader"].map(|label| format!("{label}=\"{lost_id}\""));
        let mut series = Scrape::of(&metrics_address(&cluster.nodes[leader])).values.into_keys();
        series.find(|series| labels.iter().any(|label| series.contains(label))).map_or(Ok(()), Err)
    });
}

#[test]
fn occupied_metrics_port_is_reported() {
    let directory = tempfile::tempdir().unwrap();
    let node = Node::new(directory.path(), 1);
    let taken = free_address();
    let _listener = TcpListener::bind(&taken).unwrap();
    let message = format!("cannot listen on {taken} for metrics");
    node.start_fails(&["--init", &format!("1={}", node.address), "--metrics", &taken]).fails(5, &message);
    assert!(!node.dir.exists(), "the data directory was created");
}

#[test]
fn status_reports_stage_latencies_lag_and_queues() {
    let cluster = Cluster::start(3, &["--election-timeout-ms", "2000"]);
    put_many(&cluster, "a", 100);
    let leader = &cluster.nodes[cluster.leader()];
    let status = until("latencies of writes", || {
        let status = cluster.status_of(leader.id)["status"].clone();
        let latencies = status["latencies"].as_array().cloned().unwrap_or_default();
        let all: BTreeSet<_> = latencies.iter().filter_map(|one| one["what"].as_str()).collect();
        let expected = [
            "write.queued",
            "write.stable",
            "write.committed",
            "write.applied",
            "write.whole",
            "disk.append",
        ];
        if expected.iter().all(|what| all.contains(what)) { Ok(status) } else { Err(status.to_string()) }
    });
    for latency in status["latencies"].as_array().unwrap() {
        let number = |field: &str| latency[field].as_u64().unwrap();
        assert!(number("p50_ns") <= number("p99_ns") && number("p99_ns") <= number("max_ns"), "{latency}");
        assert!(0 < number("count"), "{latency}");
    }
    assert!(status["quorum_contact_ms"].is_u64() && status["leader_contact_ms"].is_null(), "{status}");
    assert!(status["queues"]["admitted_bytes"].is_u64(), "{status}");
    let peers = status["peers"].as_array().unwrap();
    assert!(peers.iter().all(|peer| peer["lag_bytes"].is_u64() && peer["contact_ms"].is_u64()), "{peers:?}");
    let table = cluster.kv(&["status"]).ok();
    for word in ["p50", "p99", "write.committed", "disk.append", "waiting on node"] {
        assert!(table.contains(word), "{word} is not in\n{table}");
    }
}

#[test]
fn without_a_majority_only_the_leader_serves_and_a_recovery_picks_it() {
    let mut cluster = Cluster::start(2, &[]);
    let flags = ["--metrics", "127.0.0.1:0", "--compare-interval-seconds", "1"];
    cluster.nodes.iter_mut().for_each(|node| _ = node.terminate());
    cluster.nodes[0].alter_state();
    cluster.nodes.iter_mut().for_each(|node| node.start(&flags));
    let serves = |node: &Node| {
        !http_request(&metrics_address(node), "GET /readyz HTTP/1.0\r\n\r\n").2.contains("serves no reads")
    };
    let leader = until("the verdicts", || {
        let out = cluster.kv(&["status", "--json"]).out;
        let status: serde_json::Value = serde_json::from_str(&out).unwrap_or_default();
        let has_verdicts = (0..2).all(|index| status["members"][index]["has_diverged"] == true);
        if has_verdicts { Ok(cluster.leader()) } else { Err(out) }
    });
    cluster.kv(&["put", "started", "again"]).ok();
    assert_eq!(cluster.kv(&["get", "started"]).ok(), "again\n");
    assert_eq!([leader, 1 - leader].map(|index| serves(&cluster.nodes[index])), [true, false]);

    cluster.nodes.iter_mut().for_each(Node::kill);
    let [other, led] = [1 - leader, leader].map(|index| cluster.nodes[index].dir.display().to_string());
    let node = &mut cluster.nodes[leader];
    node.dir = node.dir.with_extension("recovered");
    kv(&[
        "recover",
        &other,
        &led,
        "--data-dir",
        node.dir.to_str().unwrap(),
        "--address",
        &node.address,
        "--yes",
    ])
    .ok();
    node.start_alone();
    assert_eq!(node.kv(&["get", "started"]).ok(), "again\n");
    assert!(node.kv(&["status"]).out.contains("its state differed"));
}

#[test]
fn status_names_the_diverged_replica_and_each_version() {
    let mut cluster = Cluster::start(3, &[]);
    let index = (cluster.leader() + 1) % 3;
    let node = &mut cluster.nodes[index];
    node.terminate();
    node.alter_state();
    node.start(&[]);
    let id = node.id;
    let status = until("the verdicts", || {
        cluster.kv(&["compare"]);
        let out = cluster.kv(&["status", "--json"]).out;
        let status: serde_json::Value = serde_json::from_str(&out).unwrap_or_default();
        let has_verdicts = (0..3).all(|other| status["members"][other]["has_diverged"] == (other == index));
        if has_verdicts { Ok(status) } else { Err(out) }
    });
    let fault = status["faults"].as_array().unwrap().iter().find(|fault| fault["name"] == "diverged");
    assert_eq!(fault.unwrap()["node"], id, "{status}");
    // Earlier clients read only this.
    assert_eq!(status["members"][index]["status"]["health"]["fault"]["name"], "diverged");
    until("the table", || {
        let out = cluster.kv(&["status"]).out;
        let rows =
            out.lines().filter(|line| line.contains(env!("CARGO_PKG_VERSION")) && line.contains("voter"));
        let health: Vec<_> = rows.filter_map(|row| row.split_whitespace().last()).collect();
        let expected = [0, 1, 2].map(|other| if other == index { "diverged" } else { "ok" });
        let has_remark = out.contains(&format!("node {id} is unhealthy: its state differed"));
        if health == expected && has_remark { Ok(()) } else { Err(out) }
    });
}

#[test]
#[ignore = "needs a long run"]
fn diverged_node_serves_nothing_and_fails_its_probes_until_it_is_cleared() {
    const FLAGS: &[&str] = &["--metrics", "127.0.0.1:0"];
    let mut cluster = Cluster::start(3, FLAGS);
    cluster.kv(&["put", "key", "value"]).ok();
    let index = (cluster.leader() + 1) % 3;
    cluster.nodes[index].terminate();
    cluster.nodes[index].alter_state();
    cluster.nodes[index].start(FLAGS);
    until("the verdict", || {
        let out = cluster.kv(&["compare"]).out;
        out.contains("differs from the majority").ok_or(out)
    });
    cluster.nodes[index].kill();
    cluster.nodes[index].start(FLAGS);

    let node = &cluster.nodes[index];
    let probe = |path| http_request(&metrics_address(node), &format!("GET {path} HTTP/1.0\r\n\r\n"));
    assert!(probe("/health").0.contains("503"));
    assert!(probe("/readyz").2.contains("its state differed"));
    let backup = node.dir.with_extension("backup");
    let backup = ["backup", "--local", backup.to_str().unwrap()];
    for command in [&["get", "--local", "key"][..], &["scan", "--local"], &["watch", "key"], &backup] {
        node.kv(&[command, &["--timeout", "1"]].concat()).fails(3, "state differs");
    }
    assert_eq!(cluster.kv(&["get", "--local", "key"]).ok().trim(), "value");

    node.kv(&["clear-divergence"]).ok();
    assert_eq!(node.kv(&["get", "key"]).ok().trim(), "value");
    assert!(probe("/health").0.contains("200"));
}

/// Other commands skip an endpoint that responds much later than the first.
#[test]
fn status_reports_a_second_cluster_that_responds_late() {
    let (one, other) = (Cluster::start(1, &[]), Cluster::start(1, &[]));
    let both = format!("{},{}", one.endpoints(), other.endpoints());
    let result = until("the second endpoint to respond within the timeout", || {
        other.nodes[0].pause();
        let result = std::thread::scope(|scope| {
            let status = scope.spawn(|| kv(&["status", "--endpoints", &both]));
            std::thread::sleep(Duration::from_secs(1)); // paces the second endpoint
            other.nodes[0].resume();
            status.join().unwrap()
        });
        if result.code == Some(0) { Err(result.out) } else { Ok(result) }
    });
    assert!(result.err.contains("keep the data of all"), "{result:?}");
    result.fails(5, "the endpoints belong to different clusters");
}

/// As with a port-forward, the client cannot connect to the advertised addresses.
#[test]
fn status_of_a_member_is_proxied() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster =
        Cluster { nodes: (1..=2).map(|id| Node::new(directory.path(), id)).collect(), folder: directory };
    let (real, advertised) = (cluster.list(), [(); 2].map(|()| free_address()));
    let init = format!("--init=1={},2={}", advertised[0], advertised[1]);
    for (node, address) in cluster.nodes.iter_mut().zip(&advertised) {
        node.start(&["--advertise", address, "--peer-via", &real, &init]);
    }
    until("the clocks of both members", || {
        let out = cluster.nodes[0].kv(&["status", "--json"]).out;
        let status: serde_json::Value = serde_json::from_str(&out).unwrap_or_default();
        (0..2).all(|index| status["members"][index]["clock_offset_ms"] == 0).ok_or(out)
    });
}
