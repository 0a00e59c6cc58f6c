//! `kv demo` with a small workload, with bad input, and when interrupted.

use std::fs;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use openconsensus_harness::{Signal, poll_blocking, send_signal};
use serde_json::Value;

use crate::nodes::TIMEOUT;

fn demo(args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_kv"));
    // With a long election timeout, only a kill changes the leader, even on a busy machine.
    command.arg("demo").args(["--election-timeout-ms", "2000"]).args(args);
    command
}

fn text(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

/// Polls often, because the demo runs on and the tests must act before it finishes.
fn until(what: &str, condition: impl Fn() -> bool) {
    let result = poll_blocking(TIMEOUT, Duration::from_millis(5), || condition().ok_or(()));
    assert!(result.is_ok(), "still waiting for {what}");
}

/// Returns the processes that have a path under `directory` on their command line.
fn processes_of(directory: &Path) -> Vec<u32> {
    let directory = directory.to_str().unwrap();
    let pids =
        fs::read_dir("/proc").unwrap().filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    pids.filter(|pid: &u32| {
        let command = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        String::from_utf8_lossy(&command).split('\0').any(|arg| arg.starts_with(directory))
    })
    .collect()
}

#[test]
#[ignore = "needs a long run"]
fn leader_kill_under_load_loses_nothing() {
    let mut command = demo(&["--lines", "2000", "--clients", "2", "--kills", "1", "--json"]);
    // The settings for another cluster must not reach the nodes.
    let output = command.env("KV_PEERS", "127.0.0.1:1").env("KV_TLS_CERT", "missing").output().unwrap();
    assert!(output.status.success(), "{}", text(&output));
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(report["ok"], true);
    assert_eq!(report["lost"], 0);
    assert_eq!(report["differing"], 0);
    assert_eq!(report["stale_reads"], 0);
    assert_eq!(report["import"]["lines"], 2000);
    assert!(report["import"]["batches_resent"].is_u64());
    assert_eq!(report["kills"].as_array().unwrap().len(), 1);
    let kill = &report["kills"][0];
    assert!(kill["term"].as_u64() < kill["next_term"].as_u64());
    assert_ne!(kill["node"], kill["next_leader"]);
    assert!(0.0 < kill["write_ms"].as_f64().unwrap());
    // Node 4 replaced one of the initial three.
    let nodes = report["nodes"].as_array().unwrap();
    assert_eq!(nodes.len(), 3);
    assert_eq!(nodes[2]["node"], 4);
    for node in nodes {
        assert!(2000 < node["contents"]["keys"].as_u64().unwrap());
        assert_eq!(node["checksum"]["checksum"], report["checksum"]["checksum"]);
        assert_eq!(node["checksum"]["applied"], report["checksum"]["applied"]);
        assert!(0 < node["log_bytes"].as_u64().unwrap());
    }
    assert!(100 < report["load"]["acknowledged"].as_u64().unwrap());
    assert!(100 < report["load"]["reads"].as_u64().unwrap());
    assert_eq!(report["folder"], Value::Null);
}

#[test]
#[ignore = "needs a long run"]
fn lost_and_unexpected_keys_are_reported() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let args =
        ["--dir", data.to_str().unwrap(), "--lines", "2000", "--clients", "1", "--kills", "1", "--json"];
    let child = demo(&args).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // From outside the demo, delete an acknowledged key and write a key that it does not know.
    let log = data.join("node-1.log");
    until("node 1 to serve", || fs::read_to_string(&log).is_ok_and(|log| log.contains("ready: ")));
    let log = fs::read_to_string(&log).unwrap();
    let address = log.split_once("--listen ").unwrap().1.split_whitespace().next().unwrap();
    let kv = |args: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_kv"));
        command.args(args).args(["--endpoints", address]).output().unwrap().status.success()
    };
    until("a line to be imported", || kv(&["get", "person/00000007"]));
    until("the key to be deleted", || kv(&["delete", "person/00000007"]));
    until("a foreign key to be written", || kv(&["put", "intruder", "x"]));

    let output = child.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{}", text(&output));
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(report["ok"], false);
    assert_eq!(report["lost"], 1);
    assert_eq!(report["differing"], 1);
    assert_eq!(report["stale_reads"], 0);
    assert_eq!(report["folder"], data.to_str().unwrap());
    for node in report["nodes"].as_array().unwrap() {
        let faults = node["contents"]["faults"].as_array().unwrap();
        let keys: Vec<_> = faults.iter().map(|fault| fault["key"].as_str().unwrap()).collect();
        assert_eq!(keys, ["person/00000007", "intruder"]);
    }
}

#[test]
fn input_file_is_imported_and_summarized() {
    let directory = tempfile::tempdir().unwrap();
    let input = directory.path().join("input.jsonl");
    // For duplicate keys the last line wins. Malformed lines are skipped.
    let mut lines: String =
        (0..300).map(|i| format!("{{\"key\":\"k{}\",\"value\":\"{i}\"}}\n", i % 100)).collect();
    lines.push_str("not a record\n");
    fs::write(&input, lines).unwrap();
    let data = directory.path().join("data");
    let args = [
        "--input",
        input.to_str().unwrap(),
        "--dir",
        data.to_str().unwrap(),
        "--kills",
        "0",
        "--clients",
        "2",
    ];
    let output = demo(&args).output().unwrap();
    assert!(output.status.success(), "{}", text(&output));
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(report.contains("Nothing is lost"), "{report}");
    assert!(report.contains("300 lines"), "{report}");
    assert!(report.contains("1 lines, left out"), "{report}");
    // The demo keeps a directory given with `--dir`.
    assert!(data.join("node-4.log").exists());
    until("the nodes to exit", || processes_of(&data).is_empty());
}

#[test]
fn interrupted_demo_stops_nodes_and_prints_directory() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let child = demo(&["--dir", data.to_str().unwrap(), "--lines", "100000"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    // The demo and its three nodes.
    until("the nodes to run", || processes_of(&data).len() == 4);
    send_signal(child.id(), Signal::Interrupt).unwrap();
    let output = child.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{}", text(&output));
    let printed = text(&output);
    assert!(printed.contains("interrupted by SIGINT"), "{printed}");
    assert!(printed.contains(data.to_str().unwrap()), "{printed}");
    until("the nodes to exit", || processes_of(&data).is_empty());
}

#[test]
fn non_empty_directory_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("precious"), "data").unwrap();
    let output = demo(&["--dir", directory.path().to_str().unwrap()]).output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    let printed = text(&output);
    assert!(printed.contains("is not empty: name a new or an empty one"), "{printed}");
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
}

#[test]
fn input_without_records_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let input = directory.path().join("input.tsv");
    fs::write(&input, "no tab\n").unwrap();
    let output = demo(&["--input", input.to_str().unwrap()]).output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    let printed = text(&output);
    assert!(printed.contains("there is nothing to import: line 1: "), "{printed}");
}
