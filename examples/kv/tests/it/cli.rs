//! The commands of `kv` against clusters of real processes.

use std::fs;

use crate::nodes::{Cluster, Node, free_address, kv, kv_into_nowhere, responded, until};

#[test]
fn pairs_are_written_and_read_through_any_node() {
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
fn values_of_any_bytes_are_kept_and_shown() {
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
fn a_key_that_scan_prints_can_be_read_and_deleted() {
    let cluster = Cluster::start(1, &[]);
    cluster.kv_with_input(&["import", "-"], b"city\\x00\tv\n").ok();
    let line = cluster.kv(&["scan", "--prefix", "city"]).ok();
    let (key, _) = line.split_once('\t').unwrap();
    cluster.kv(&["get", key]).fails(1, "absent");
    assert_eq!(cluster.kv(&["get", key, "--escaped"]).ok(), "v\n");
    cluster.kv(&["get", r"\xff", "--escaped"]).fails(2, "not UTF-8");
    cluster.kv(&["delete", key, "--escaped"]).ok();
    assert_eq!(cluster.kv(&["scan", "--prefix", "city"]).ok(), "");
}

#[test]
fn a_value_is_replaced_only_if_it_is_as_expected() {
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
fn a_scan_shows_a_range_in_order() {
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
fn what_is_exported_is_imported_again() {
    let cluster = Cluster::start(3, &[]);
    let lines = "a\tplain\nb\t\\x00\\xff\nc\\tkey\tline\\nbreak\nempty\t\n";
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
        let summary = cluster.kv(&["import", file, "--json"]).json();
        assert_eq!(summary["imported"], 5);
        assert_eq!(cluster.kv(&["export"]).ok(), format!("{lines}started\tyes\n"));
    }
}

#[test]
fn malformed_lines_are_named_and_stop_the_import_or_not() {
    let cluster = Cluster::start(1, &[]);
    let lines = b"a\t1\nno tab here\nb\t2\nc\t\\q\nd\t4\n";
    let stopped = cluster.kv_with_input(&["import"], lines);
    assert!(stopped.out.contains("imported 1 lines"), "{stopped:?}");
    stopped.fails(1, "line 2: malformed: there is no tab");
    cluster.kv(&["get", "b"]).fails(1, "absent");
    let went_on = cluster.kv_with_input(&["import", "--on-error", "continue"], lines);
    assert!(went_on.out.contains("imported 3 lines"), "{went_on:?}");
    assert!(went_on.err.contains("line 2: malformed"), "{went_on:?}");
    went_on.fails(1, "line 4: malformed");
    assert_eq!(cluster.kv(&["get", "d"]).ok(), "4\n");
    let json = b"{\"key\":\"j\",\"value\":\"1\"}\n{\"key\":1}\n";
    cluster
        .kv_with_input(&["import", "--format", "jsonl"], json)
        .fails(1, "line 2: malformed: not a JSON object");
    assert_eq!(cluster.kv(&["get", "j"]).ok(), "1\n");
    cluster.kv(&["import", "/nonexistent/file"]).fails(1, "cannot read /nonexistent/file");
}

#[test]
fn the_status_shows_every_member_and_marks_those_that_are_down() {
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
    let named = format!("4={}", fourth.address);
    cluster.kv(&["member", "promote", "4"]).fails(5, "node 4 is not a member");
    cluster.kv(&["member", "add", &named, "--wait", "30"]).ok();
    // Adding it once more, to be sure, does no harm; at another address it is refused.
    cluster.kv(&["member", "add", &named]).ok();
    cluster.kv(&["member", "add", "4=127.0.0.1:9"]).fails(5, "node 4 is a member already");
    assert!(cluster.kv(&["member", "list"]).ok().contains(&format!("4\t{}\tlearner", fourth.address)));
    cluster.kv(&["member", "promote", "4"]).ok();
    assert!(cluster.kv(&["member", "list"]).ok().contains(&format!("4\t{}\tvoter", fourth.address)));
    cluster.kv(&["put", "k", "v"]).ok();
    assert_eq!(fourth.kv(&["get", "k"]).ok(), "v\n");
    cluster.nodes.push(fourth);
    // Also the leader may be removed: another one takes over.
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
fn the_first_members_may_be_started_in_any_order() {
    let folder = tempfile::tempdir().unwrap();
    let nodes = (1..=3).map(|id| Node::new(folder.path(), id)).collect();
    let mut cluster = Cluster { nodes, folder };
    let list = cluster.list();
    for node in cluster.nodes.iter_mut().rev() {
        node.start(&["--init", &list]);
    }
    cluster.kv(&["put", "k", "v"]).ok();
    let members = cluster.kv(&["member", "list"]).ok();
    assert_eq!(members.matches("voter").count(), 3, "{members}");
}

/// A script that waited for the member went on as if it had the data.
#[test]
fn to_wait_in_vain_for_a_new_member_is_no_success() {
    let cluster = Cluster::start(1, &["--promotion-lag", "0", "--command-bytes", "8000000"]);
    let value = "x".repeat(7 << 20);
    cluster.kv_with_input(&["import", "-"], format!("k\t{value}\n").as_bytes()).ok();
    // It has no room for this value.
    let mut new = Node::new(cluster.folder.path(), 4);
    new.start_with_small_disk(6 << 20, &["--join"]);
    let member = format!("4={}", new.address);
    let added = cluster.kv(&["member", "add", &member, "--wait", "0.5"]);
    assert!(added.out.contains("node 4 at") && added.out.contains("it is still catching up"), "{added:?}");
    assert_eq!(added.code, Some(1), "{added:?}");
}

/// The client asked again and again until its time was over, and then said that the outcome was unknown.
#[test]
fn a_node_that_does_not_run_is_not_added_and_nothing_has_happened() {
    let cluster = Cluster::start(1, &["--election-timeout-ms", "200"]);
    let absent = format!("4={}", free_address());
    let added = cluster.kv(&["member", "add", &absent]);
    assert!(added.err.contains("Connection refused"), "{added:?}");
    added.fails(1, "a node must run before it can become a member");
    assert!(!cluster.kv(&["member", "list"]).ok().contains("learner"));
}

/// It said that the outcome was unknown, which sends an operator to look for what has not happened.
#[test]
fn a_node_that_is_down_is_not_promoted_and_nothing_has_happened() {
    let cluster = Cluster::start(1, &["--election-timeout-ms", "200"]);
    let mut new = Node::new(cluster.folder.path(), 4);
    new.start(&["--join", "--election-timeout-ms", "200"]);
    cluster.kv(&["member", "add", &format!("4={}", new.address), "--wait", "30"]).ok();
    new.kill();
    until("the leader to miss it", || {
        let peer = cluster.status_of(1)["status"]["peers"][0].clone();
        // As long as a leader waits for a node that it has heard.
        if 800 < peer["contact_ms"].as_u64().unwrap_or_default() { Ok(()) } else { Err(peer.to_string()) }
    });
    responded(|| cluster.kv(&["member", "promote", "4", "--timeout", "1"])).fails(3, "4");
    assert!(cluster.kv(&["member", "list"]).ok().contains("learner"));
}

/// They panicked in `kv status | head -1`.
#[test]
fn a_reader_that_has_seen_enough_is_no_error() {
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
        let ended = kv_into_nowhere(args, &endpoints);
        assert_eq!((ended.code, ended.err.as_str()), (Some(0), ""), "{args:?}");
    }
}

#[test]
fn a_node_logs_who_leads_unless_told_otherwise() {
    let cluster = Cluster::start(1, &[]);
    until("the election in the log", || {
        let log = cluster.nodes[0].log();
        if log.contains("role changed") && log.contains("leader known") { Ok(()) } else { Err(log) }
    });
}

/// Everybody on the machine could read the data of all clients.
#[cfg(unix)]
#[test]
fn the_files_of_a_node_are_for_its_own_user() {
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
    // Without a target it is anybody else.
    until("another leader", || {
        let before = cluster.nodes[cluster.leader()].id;
        let ended = cluster.kv(&["transfer", "--json"]);
        if ended.code != Some(0) {
            return Err(format!("{ended:?}"));
        }
        assert_ne!(ended.json()["leader"], before);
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
    let ended = node.kv(&["snapshot"]);
    assert!(!ended.err.contains("std::io"), "{ended:?}");
    ended.fails(1, &format!("cannot create a snapshot file in {}: ", snapshots.display()));
    until("the event", || {
        let log = node.log();
        assert!(!log.contains("event=event"), "an event without a name has none in the log: {log}");
        if log.contains(" event=raft.unhealthy\n") { Ok(()) } else { Err(log) }
    });
}

#[test]
fn a_node_that_was_away_catches_up_by_a_snapshot() {
    let mut cluster = Cluster::start(3, &["--log-keep-entries", "10", "--log-hold-entries", "10"]);
    let away = (cluster.leader() + 1) % 3;
    cluster.nodes[away].kill();
    let lines: String = (0..3000).map(|number| format!("key{number}\t{number}\n")).collect();
    cluster.kv_with_input(&["import", "--batch", "10"], lines.as_bytes()).ok();
    // On both, so that it does not matter which of them leads.
    for node in cluster.nodes.iter().enumerate().filter(|(place, _)| *place != away).map(|(_, node)| node) {
        until("the log to be purged", || {
            let taken = node.kv(&["snapshot", "--json"]).json();
            let status = cluster.status_of(node.id);
            let purged = status["status"]["purged_index"].as_u64().unwrap();
            if 200 < purged { Ok(()) } else { Err(format!("{taken}: {status}")) }
        });
    }
    cluster.nodes[away].start(&[]);
    assert_eq!(cluster.nodes[away].kv(&["get", "key2999"]).ok(), "2999\n");
    let status = cluster.status_of(cluster.nodes[away].id);
    assert_eq!(status["status"]["counters"]["snapshots_installed"], 1, "{status}");
}

#[test]
fn writes_go_on_when_the_leader_is_killed_and_nothing_is_lost() {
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
fn sigterm_stops_a_leader_after_it_has_handed_over() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.kv(&["put", "k", "v"]).ok();
    let leader = cluster.leader();
    let status = cluster.nodes[leader].terminate();
    assert_eq!(status.code(), Some(0));
    let log = cluster.nodes[leader].log();
    assert!(log.contains("SIGTERM: stopping") && log.contains("leads now"), "{log}");
    cluster.kv(&["put", "k2", "v"]).ok();
    // Neither --init nor --join when there are data.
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
    // Each client always has a request under way, so their latencies add up to the time of all clients.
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
    // On one stream for all clients.
    let args = ["bench", "--clients", "8", "--count", "200", "--keys", "10", "--stream", "--json"];
    let report = cluster.kv(&args).json();
    assert_eq!(report["writes"]["count"], 200, "{report}");
    let table = cluster.kv(&["bench", "--clients", "2", "--duration", "0.2"]).ok();
    assert!(table.contains("writes") && table.contains("p99 ms"), "{table}");
}

#[test]
fn a_node_says_where_it_serves() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = Node::new(folder.path(), 7);
    node.address = "127.0.0.1:0".into();
    node.start(&["--join", "--json", "--cluster", "c"]);
    let ready: serde_json::Value = serde_json::from_str(&node.ready).unwrap();
    assert_eq!((&ready["event"], &ready["id"], &ready["cluster"]), (&"ready".into(), &7.into(), &"c".into()));
    node.address = ready["address"].as_str().unwrap().to_owned();
    let status = node.kv(&["status", "--json"]);
    assert_eq!(status.code, Some(1), "it waits to be added: {status:?}");
    let status: serde_json::Value = serde_json::from_str(&status.out).unwrap();
    assert_eq!(status["members"][0]["status"]["address"], ready["address"]);
    assert_eq!(status["members"][0]["member"]["kind"], "no member yet");
}

/// Only nodes need to reach the port for nodes: a firewall can see to that.
#[test]
fn peers_and_clients_may_have_ports_of_their_own() {
    let cluster = Cluster::start_with_two_ports();
    for node in &cluster.nodes {
        // Followers say where clients find the leader.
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
