//! The commands of `kv` against clusters of real processes.

use std::fs;

use crate::nodes::{Cluster, Node, free_address, kv, kv_with_closed_stdout, responded, until};

#[test]
fn any_node_serves_writes_and_reads() {
    let cluster = Cluster::start(3, &[]);
    for (number, node) in cluster.nodes.iter().enumerate() {
        let (key, value) = (format!("k{number}"), format!("v{number}"));
        assert_eq!(node.kv(&["put", &key, &value]).ok(), "");
        for reader in &cluster.nodes {
            assert_eq!(reader.kv(&["get", &key]).ok(), format!("{value}\n"));
        }
    }
    cluster.kv(&["get", "absent"]).fails(1, "the key absent is absent");
    assert_eq!(cluster.kv(&["put", "k0", "new", "--json"]).json()["previous"]["value"], "v0");
    assert_eq!(cluster.kv(&["delete", "k0", "--json"]).json()["previous"]["value"], "new");
    cluster.kv(&["get", "k0"]).fails(1, "absent");
    assert_eq!(cluster.kv(&["delete", "k0", "--json"]).json()["previous"]["value"], serde_json::Value::Null);
}

#[test]
fn binary_values_round_trip() {
    let cluster = Cluster::start(1, &[]);
    cluster.kv(&["put", "bytes", "00ff0a", "--hex"]).ok();
    assert_eq!(cluster.kv(&["get", "bytes"]).ok(), "\\x00\\xff\\n\n");
    assert_eq!(cluster.kv(&["get", "bytes", "--hex"]).ok(), "00ff0a\n");
    assert_eq!(cluster.kv(&["get", "bytes", "--json"]).json()["value_hex"], "00ff0a");
    assert_eq!(cluster.kv(&["get", "bytes", "--local", "--hex"]).ok(), "00ff0a\n");
    cluster.kv_with_input(&["put", "stdin", "-"], b"two\nlines").ok();
    assert_eq!(cluster.kv(&["get", "stdin", "--raw"]).ok(), "two\nlines");
    cluster.kv(&["put", "empty", ""]).ok();
    assert_eq!(cluster.kv(&["get", "empty"]).ok(), "\n");
}

#[test]
fn escaped_key_from_scan_can_be_read_and_deleted() {
    let cluster = Cluster::start(1, &[]);
    cluster.kv_with_input(&["import", "--escaped"], b"city\\x00\tv\n").ok();
    let line = cluster.kv(&["scan", "--prefix", "city"]).ok();
    let (key, _) = line.split_once('\t').unwrap();
    cluster.kv(&["get", key]).fails(1, "absent");
    assert_eq!(cluster.kv(&["get", key, "--escaped"]).ok(), "v\n");
    cluster.kv(&["get", r"\xff", "--escaped"]).fails(2, "not UTF-8");
    cluster.kv(&["delete", key, "--escaped"]).ok();
    assert_eq!(cluster.kv(&["scan", "--prefix", "city"]).ok(), "");
}

#[test]
fn cas_writes_only_if_value_matches() {
    let cluster = Cluster::start(1, &[]);
    cluster.kv(&["cas", "k", "--absent", "--set", "1"]).ok();
    cluster.kv(&["cas", "k", "--absent", "--set", "2"]).fails(1, "it is 1");
    cluster.kv(&["cas", "k", "--expect", "0", "--set", "2"]).fails(1, "it is 1");
    assert_eq!(cluster.kv(&["cas", "k", "--expect", "1", "--set", "2", "--json"]).json()["set"], true);
    cluster.kv(&["cas", "k", "--expect", "2", "--delete"]).ok();
    cluster.kv(&["cas", "k", "--expect", "2", "--delete"]).fails(1, "the key is absent");
    cluster.kv(&["cas", "k", "--set", "2"]).fails(2, "--expect");
    let long = "x".repeat(5000);
    cluster.kv(&["put", "k", &long]).ok();
    cluster.kv(&["cas", "k", "--absent", "--set", "3"]).fails(1, "it has 5000 bytes");
    assert_eq!(cluster.kv(&["cas", "k", "--expect", &long, "--set", "3", "--json"]).json()["set"], true);
    cluster.kv(&["put", "k", &long]).ok();
    assert_eq!(cluster.kv(&["delete", "k", "--json"]).json()["previous"]["value_bytes"], 5000);
}

#[test]
fn scan_returns_range_in_order() {
    let cluster = Cluster::start(1, &[]);
    let lines: String = (0..5000).map(|number| format!("key{number:05}\tvalue {number}\n")).collect();
    cluster.kv_with_input(&["import"], lines.as_bytes()).ok();
    let all = cluster.kv(&["scan", "--prefix", "key"]).ok();
    assert_eq!(all, lines);
    assert_eq!(
        cluster.kv(&["scan", "--prefix", "key0499", "--limit", "2"]).ok(),
        "key04990\tvalue 4990\nkey04991\tvalue 4991\n"
    );
    assert_eq!(cluster.kv(&["scan", "--start", "key00001", "--end", "key00002"]).ok(), "key00001\tvalue 1\n");
    assert_eq!(cluster.kv(&["scan", "--start", "b", "--end", "a"]).ok(), "");
    let json = cluster.kv(&["scan", "--prefix", "key", "--limit", "1", "--json"]).json();
    assert_eq!(json, serde_json::json!({ "key": "key00000", "value": "value 0" }));
    assert_eq!(cluster.kv(&["scan", "--local", "--prefix", "key"]).ok(), lines);
}

#[test]
fn export_and_import_round_trip() {
    let cluster = Cluster::start(3, &[]);
    let lines = "a\tplain\nb\t\\x00\\xff\t#escaped\nc\\tkey\tline\\nbreak\t#escaped\nempty\t\n";
    cluster.kv_with_input(&["import", "-"], lines.as_bytes()).ok();
    for name in ["out.tsv", "out.jsonl"] {
        let file = cluster.folder.path().join(name);
        let file = file.to_str().unwrap();
        cluster.kv(&["export", file]).ok();
        let exported = fs::read_to_string(file).unwrap();
        assert_eq!(exported.lines().count(), 5, "{exported}");
        for key in ["a", "b", "c\tkey", "empty", "started"] {
            cluster.kv(&["delete", key]).ok();
        }
        assert_eq!(cluster.kv(&["export"]).ok(), "");
        cluster.kv(&["export", file]).fails(5, "--overwrite");
        let summary = cluster.kv(&["import", file, "--json"]).json();
        assert_eq!(summary["imported"], 5);
        assert_eq!(cluster.kv(&["export"]).ok(), format!("{lines}started\tyes\n"));
    }
}

#[test]
fn import_reports_malformed_lines_and_obeys_on_error() {
    let cluster = Cluster::start(1, &[]);
    let lines = b"a\t1\nno tab here\nb\t2\nc\t\\q\nd\t4\n";
    let stopped = cluster.kv_with_input(&["import"], lines);
    assert!(stopped.out.contains("imported 1 lines"), "{stopped:?}");
    stopped.fails(1, "line 2: malformed: there is no tab");
    cluster.kv(&["get", "b"]).fails(1, "absent");
    let continued = cluster.kv_with_input(&["import", "--on-error", "continue"], lines);
    assert!(continued.out.contains("imported 3 lines"), "{continued:?}");
    assert!(continued.err.contains("line 2: malformed"), "{continued:?}");
    continued.fails(1, "line 4: malformed");
    assert_eq!(cluster.kv(&["get", "d"]).ok(), "4\n");
    let json = b"{\"key\":\"j\",\"value\":\"1\"}\n{\"key\":1}\n";
    cluster
        .kv_with_input(&["import", "--format", "jsonl"], json)
        .fails(1, "line 2: malformed: not a JSON object");
    assert_eq!(cluster.kv(&["get", "j"]).ok(), "1\n");
    cluster.kv(&["import", "/nonexistent/file"]).fails(1, "cannot read /nonexistent/file");
}

#[test]
fn status_lists_members_and_marks_unreachable_ones() {
    let mut cluster = Cluster::start(3, &[]);
    let leader = cluster.leader();
    let down = (leader + 1) % 3;
    let table = cluster.kv(&["status"]).ok();
    assert_eq!(table.matches("follower").count(), 2, "{table}");
    assert_eq!(table.matches("leader").count(), 1, "{table}");
    cluster.nodes[down].kill();
    let table = cluster.kv(&["status"]).ok();
    assert_eq!(table.matches("unreachable").count(), 2, "{table}");
    let status = cluster.status_of(cluster.nodes[down].id);
    assert!(status["status"].is_null());
    let status = cluster.status_of(cluster.nodes[leader].id);
    assert_eq!(status["status"]["role"], "leader");
    assert!(0 < status["status"]["log_bytes"].as_u64().unwrap());
}

#[test]
fn members_are_added_promoted_and_removed() {
    let mut cluster = Cluster::start(3, &[]);
    let mut fourth = Node::new(cluster.folder.path(), 4);
    fourth.start(&["--join"]);
    let member = format!("4={}", fourth.address);
    cluster.kv(&["member", "promote", "4"]).fails(5, "node 4 is not a member");
    cluster.kv(&["member", "add", &member, "--wait", "30"]).ok();
    // Adding a member again is idempotent, unless the address differs.
    cluster.kv(&["member", "add", &member]).ok();
    cluster.kv(&["member", "add", "4=127.0.0.1:9"]).fails(5, "node 4 is a member already");
    assert!(cluster.kv(&["member", "list"]).ok().contains(&format!("4\t{}\tlearner", fourth.address)));
    cluster.kv(&["member", "promote", "4"]).ok();
    assert!(cluster.kv(&["member", "list"]).ok().contains(&format!("4\t{}\tvoter", fourth.address)));
    cluster.kv(&["put", "k", "v"]).ok();
    assert_eq!(fourth.kv(&["get", "k"]).ok(), "v\n");
    cluster.nodes.push(fourth);
    // The leader can be removed too: another voter takes over.
    let leader = cluster.leader();
    let id = cluster.nodes[leader].id;
    cluster.kv(&["member", "remove", &id.to_string()]).ok();
    let removed = cluster.nodes.remove(leader);
    let members = cluster.kv(&["member", "list", "--json"]).json();
    let ids: Vec<u64> =
        members["members"].as_array().unwrap().iter().map(|member| member["id"].as_u64().unwrap()).collect();
    assert_eq!(ids, (1..=4).filter(|other| *other != id).collect::<Vec<_>>());
    cluster.kv(&["put", "after", "removal"]).ok();
    drop(removed);
}

#[test]
fn initial_members_start_in_any_order() {
    let directory = tempfile::tempdir().unwrap();
    let nodes = (1..=3).map(|id| Node::new(directory.path(), id)).collect();
    let mut cluster = Cluster { nodes, folder: directory };
    let list = cluster.list();
    for node in cluster.nodes.iter_mut().rev() {
        node.start(&["--init", &list]);
    }
    cluster.kv(&["put", "k", "v"]).ok();
    let members = cluster.kv(&["member", "list"]).ok();
    assert_eq!(members.matches("voter").count(), 3, "{members}");
}

/// A script that waits for a new member must not continue as if the member had caught up.
#[test]
fn member_add_fails_if_wait_times_out() {
    let cluster = Cluster::start_to_grow(&["--promotion-lag", "0", "--command-bytes", "8000000"]);
    let value = "x".repeat(7 << 20);
    cluster.kv_with_input(&["import", "-"], format!("k\t{value}\n").as_bytes()).ok();
    // The value does not fit on the new node's disk, so the node never catches up.
    let mut new = Node::new(cluster.folder.path(), 4);
    new.start_with_small_disk(6 << 20, &["--join"]);
    let member = format!("4={}", new.address);
    let added = cluster.kv(&["member", "add", &member, "--wait", "0.5"]);
    assert!(added.out.contains("node 4 at") && added.out.contains("it is still catching up"), "{added:?}");
    assert_eq!(added.code, Some(1), "{added:?}");
}

/// The client must report a definite failure, not retry until its timeout and report an unknown outcome.
#[test]
fn adding_unreachable_node_fails_without_effect() {
    let cluster = Cluster::start_to_grow(&["--election-timeout-ms", "200"]);
    let absent = format!("4={}", free_address());
    let added = cluster.kv(&["member", "add", &absent]);
    assert!(added.err.contains("Connection refused"), "{added:?}");
    added.fails(1, "a node must run before it can become a member");
    assert!(!cluster.kv(&["member", "list"]).ok().contains("learner"));
}

/// The failure is definite. An unknown outcome would make the operator check for a change that never
/// happened.
#[test]
fn promoting_unreachable_node_fails_without_effect() {
    let cluster = Cluster::start_to_grow(&["--election-timeout-ms", "200"]);
    let mut new = Node::new(cluster.folder.path(), 4);
    new.start(&["--join", "--election-timeout-ms", "200"]);
    cluster.kv(&["member", "add", &format!("4={}", new.address), "--wait", "30"]).ok();
    new.kill();
    until("the leader to lose contact", || {
        let peer = cluster.status_of(1)["status"]["peers"][0].clone();
        // The leader treats a peer as reachable for this long after its last response.
        if 800 < peer["contact_ms"].as_u64().unwrap_or_default() { Ok(()) } else { Err(peer.to_string()) }
    });
    responded(|| cluster.kv(&["member", "promote", "4", "--timeout", "1"])).fails(3, "4");
    assert!(cluster.kv(&["member", "list"]).ok().contains("learner"));
}

/// Commands must not panic in a pipeline such as `kv status | head -1`.
#[test]
fn closed_stdout_is_not_an_error() {
    let cluster = Cluster::start(1, &[]);
    let endpoints = cluster.endpoints();
    for args in [
        &["status"][..],
        &["status", "--json"],
        &["get", "started"],
        &["get", "started", "--raw"],
        &["scan"],
        &["member", "list"],
        &["completions", "bash"],
    ] {
        let result = kv_with_closed_stdout(args, &endpoints);
        assert_eq!((result.code, result.err.as_str()), (Some(0), ""), "{args:?}");
    }
}

#[test]
fn node_logs_leader_changes() {
    let cluster = Cluster::start(1, &[]);
    until("the election in the log", || {
        let log = cluster.nodes[0].log();
        if log.contains("role changed") && log.contains("leader known") { Ok(()) } else { Err(log) }
    });
}

/// Other users of the machine must not be able to read the stored data.
#[cfg(unix)]
#[test]
fn data_files_are_private_to_owner() {
    use std::os::unix::fs::PermissionsExt as _;
    let cluster = Cluster::start(1, &[]);
    cluster.kv(&["snapshot"]).ok();
    let mut paths = vec![cluster.nodes[0].dir.clone()];
    let mut files = 0;
    while let Some(path) = paths.pop() {
        let meta = fs::metadata(&path).unwrap();
        assert_eq!(meta.permissions().mode() & 0o077, 0, "{}", path.display());
        if meta.is_dir() {
            paths.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        } else {
            files += 1;
        }
    }
    assert!(3 < files, "only {files} files");
}

#[test]
fn leadership_is_transferred() {
    let cluster = Cluster::start(3, &[]);
    let target = cluster.nodes[(cluster.leader() + 1) % 3].id;
    assert_eq!(cluster.transfer(&[&target.to_string()]).ok(), format!("node {target} leads\n"));
    assert_eq!(cluster.nodes[cluster.leader()].id, target);
    // Without a target, any other voter may become leader.
    until("another leader", || {
        let before = cluster.nodes[cluster.leader()].id;
        let result = cluster.kv(&["transfer", "--json"]);
        if result.code != Some(0) {
            return Err(format!("{result:?}"));
        }
        assert_ne!(result.json()["leader"], before);
        Ok(())
    });
}

#[test]
fn a_failed_snapshot_names_its_directory_and_logs_a_named_event() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let snapshots = node.dir.join("snapshots");
    fs::remove_dir_all(&snapshots).unwrap();
    fs::write(&snapshots, "not a directory").unwrap();
    let result = node.kv(&["snapshot"]);
    assert!(!result.err.contains("std::io"), "{result:?}");
    result.fails(1, &format!("cannot create a snapshot file in {}: ", snapshots.display()));
    until("the event", || {
        let log = node.log();
        assert!(!log.contains("event=event"), "unnamed events must have no event field: {log}");
        log.contains(" event=raft.unhealthy\n").ok_or(log)
    });
}

#[test]
fn lagging_node_catches_up_from_snapshot() {
    let mut cluster = Cluster::start(3, &["--log-keep-entries", "10", "--log-hold-entries", "10"]);
    let lagging = (cluster.leader() + 1) % 3;
    cluster.nodes[lagging].kill();
    let lines: String = (0..3000).map(|number| format!("key{number}\t{number}\n")).collect();
    cluster.kv_with_input(&["import", "--batch", "10"], lines.as_bytes()).ok();
    // Snapshot both running nodes, because either may be the leader.
    for node in cluster.nodes.iter().enumerate().filter(|(index, _)| *index != lagging).map(|(_, node)| node)
    {
        until("the log to be purged", || {
            let snapshot = node.kv(&["snapshot", "--json"]).json();
            let status = cluster.status_of(node.id);
            let purged = status["status"]["purged_index"].as_u64().unwrap();
            if 200 < purged { Ok(()) } else { Err(format!("{snapshot}: {status}")) }
        });
    }
    cluster.nodes[lagging].start(&[]);
    assert_eq!(cluster.nodes[lagging].kv(&["get", "key2999"]).ok(), "2999\n");
    let status = cluster.status_of(cluster.nodes[lagging].id);
    assert_eq!(status["status"]["counters"]["snapshots_installed"], 1, "{status}");
}

#[test]
fn writes_survive_leader_kills() {
    let mut cluster = Cluster::start(3, &[]);
    for round in 0..3 {
        cluster.kv(&["put", &format!("before{round}"), "yes"]).ok();
        let leader = cluster.leader();
        cluster.nodes[leader].kill();
        cluster.kv(&["put", &format!("after{round}"), "yes"]).ok();
        cluster.nodes[leader].start(&[]);
    }
    for node in &cluster.nodes {
        for round in 0..3 {
            assert_eq!(node.kv(&["get", &format!("before{round}")]).ok(), "yes\n");
            assert_eq!(node.kv(&["get", &format!("after{round}")]).ok(), "yes\n");
        }
    }
}

#[test]
fn leader_transfers_leadership_on_sigterm() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.kv(&["put", "k", "v"]).ok();
    let leader = cluster.leader();
    let status = cluster.nodes[leader].terminate();
    assert_eq!(status.code(), Some(0));
    let log = cluster.nodes[leader].log();
    assert!(log.contains("SIGTERM: stopping") && log.contains("leads now"), "{log}");
    cluster.kv(&["put", "k2", "v"]).ok();
    // A node that has data needs neither --init nor --join.
    cluster.nodes[leader].start(&[]);
    assert_eq!(cluster.nodes[leader].kv(&["get", "k2"]).ok(), "v\n");
    for node in &mut cluster.nodes {
        assert_eq!(node.terminate().code(), Some(0));
    }
    let list = cluster.list();
    for node in &mut cluster.nodes {
        node.start(&["--init", &list]);
    }
    assert_eq!(cluster.kv(&["get", "k"]).ok(), "v\n");
}

#[test]
fn the_benchmark_measures_writes_and_reads() {
    let cluster = Cluster::start(1, &[]);
    let args = ["bench", "--clients", "4", "--count", "200", "--read-share", "0.5", "--keys", "10", "--json"];
    let report = cluster.kv(&args).json();
    let count = |kind: &str| report[kind]["count"].as_u64().unwrap();
    assert_eq!(count("writes") + count("reads"), 200, "{report}");
    // Each client always has one request in flight, so the latencies sum to the run time multiplied by the
    // number of clients.
    let total_us: f64 = ["writes", "reads"]
        .map(|kind| report[kind]["count"].as_f64().unwrap() * report[kind]["mean_us"].as_f64().unwrap())
        .iter()
        .sum();
    let clients_us = report["seconds"].as_f64().unwrap() * 4.0 * 1e6;
    assert!((0.5..=1.01).contains(&(total_us / clients_us)), "{report}");
    let percentiles = ["p50_us", "p90_us", "p99_us", "p999_us", "max_us"];
    let micros = percentiles.map(|name| report["writes"][name].as_u64().unwrap());
    assert!(micros.is_sorted() && 0 < micros[0], "{report}");
    assert_eq!(report["errors"], serde_json::json!({}));
    // All clients share one stream.
    let args = ["bench", "--clients", "8", "--count", "200", "--keys", "10", "--stream", "--json"];
    let report = cluster.kv(&args).json();
    assert_eq!(report["writes"]["count"], 200, "{report}");
    let table = cluster.kv(&["bench", "--clients", "2", "--duration", "0.2"]).ok();
    assert!(table.contains("writes") && table.contains("p99 ms"), "{table}");
}

#[test]
fn ready_line_reports_bound_address() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = Node::new(directory.path(), 7);
    node.address = "127.0.0.1:0".into();
    node.start(&["--join", "--json", "--cluster", "c"]);
    let ready: serde_json::Value = serde_json::from_str(&node.ready).unwrap();
    assert_eq!((&ready["event"], &ready["id"], &ready["cluster"]), (&"ready".into(), &7.into(), &"c".into()));
    node.address = ready["address"].as_str().unwrap().to_owned();
    let status = node.kv(&["status", "--json"]);
    assert_eq!(status.code, Some(1), "the node is not a member yet: {status:?}");
    let status: serde_json::Value = serde_json::from_str(&status.out).unwrap();
    assert_eq!(status["members"][0]["status"]["address"], ready["address"]);
    assert_eq!(status["members"][0]["member"]["kind"], "no member yet");
}

/// Separate ports let a firewall restrict the peer port to the nodes.
#[test]
fn peers_and_clients_can_use_separate_ports() {
    let cluster = Cluster::start_with_two_ports();
    for node in &cluster.nodes {
        // Followers redirect to the leader's client port.
        let (_, clients) = node.address.split_once('/').unwrap();
        kv(&["put", "a", "1", "--endpoints", clients]).ok();
        assert_eq!(cluster.status_of(node.id)["status"]["address"], node.address);
    }
    let (peers, _) = cluster.nodes[0].address.split_once('/').unwrap();
    responded(|| kv(&["put", "a", "1", "--endpoints", peers, "--timeout", "1"]))
        .fails(3, "only peers are served");
}

#[test]
fn completions_are_printed() {
    for shell in ["bash", "zsh", "fish"] {
        assert!(kv(&["completions", shell]).ok().contains("member"));
    }
}
