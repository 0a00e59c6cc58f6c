//! A node's Raft log on disk: the choice of store, `kv log`, and the handling of corruption, missing files
//! and a full disk.

mod kills;

use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::{assert_matches, fs};

use openconsensus::{Entry, LogId, Payload, PostcardCodec, RaftLogStorage, TypeConfig};
use openconsensus_wal::{Identity, WalLog, WalOptions};

use crate::migrate::files;
use crate::nodes::{Cluster, CommandResult, Node, kv};

/// Returns the non-empty segment files, in order.
fn segments(node: &Node) -> Vec<PathBuf> {
    let json = kv(&["log", "inspect", "--json", node.dir.to_str().unwrap()]).json();
    let segments = json["segments"].as_array().unwrap().iter();
    let used = segments.filter(|segment| segment["frames"] != 0);
    used.map(|segment| node.dir.join("log").join(segment["file"].as_str().unwrap())).collect()
}

fn verify(node: &Node) -> CommandResult {
    kv(&["log", "verify", node.dir.to_str().unwrap()])
}

/// Returns the offsets of the frames that hold entries in the last segment. A frame's body starts 40 bytes
/// after its offset.
fn frames(node: &Node) -> Vec<u64> {
    let file = segments(node).pop().unwrap();
    let file = file.file_name().unwrap().to_str().unwrap();
    let out = kv(&["log", "inspect", "--frames", "--json", node.dir.to_str().unwrap()]).ok();
    let lines = out.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
    let frames =
        lines.filter(|line| line["file"] == file && line["frame"]["entries"] != serde_json::Value::Null);
    frames.map(|frame| frame["offset"].as_u64().unwrap()).collect()
}

fn flip(file: &Path, offset: u64) {
    let file = fs::File::options().read(true).write(true).open(file).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[byte[0] ^ 0x10], offset).unwrap();
}

/// Simulates a torn write by zeroing 16 KiB from `offset`.
fn tear(file: &Path, offset: u64) {
    let file = fs::File::options().write(true).open(file).unwrap();
    file.write_all_at(&[0; 16 << 10], offset).unwrap();
}

fn with_some_keys(extra: &[&str]) -> Cluster {
    let cluster = Cluster::start(1, extra);
    let lines: String = (0..20).map(|number| format!("k{number}\tv\n")).collect();
    cluster.kv_with_input(&["import", "--batch", "1", "--in-flight", "1"], lines.as_bytes()).ok();
    cluster
}

#[test]
fn new_node_has_a_wal_that_can_be_inspected() {
    let mut cluster = with_some_keys(&[]);
    let node = &cluster.nodes[0];
    let dir = node.dir.to_str().unwrap().to_owned();
    let dir = dir.as_str();
    kv(&["log", "verify", dir]).fails(5, "stop the node first");
    kv(&["log", "inspect", dir]).fails(5, "stop the node first");
    assert!(!node.dir.join("log.redb").exists());
    assert!(0 < cluster.status_of(1)["status"]["log_bytes"].as_u64().unwrap());
    assert_eq!(cluster.nodes[0].terminate().code(), Some(0));
    let node = &cluster.nodes[0];
    let before = fs::read(&segments(node)[0]).unwrap();
    let report = verify(node).ok();
    assert!(report.starts_with("sound: "), "{report}");
    let text = kv(&["log", "inspect", dir]).ok();
    for part in
        ["node 1 of cluster \"kv\"", "postcard", "vote 1", "closed by its process", "ready for what comes"]
    {
        assert!(text.contains(part), "{part:?} is not in {text}");
    }
    let json = kv(&["log", "inspect", "--json", node.dir.join("log").to_str().unwrap()]).json();
    assert_eq!((&json["cluster"], &json["node"]), (&"kv".into(), &"1".into()));
    // The membership entry, the leader's blank entry, and the keys.
    assert_eq!(json["groups"][0]["last"]["index"].as_u64(), Some(23), "{json}");
    assert_eq!(json["damage"], serde_json::Value::Null);
    let with_frames = kv(&["log", "inspect", "--frames", dir]).ok();
    let last = format!("23(t{})", json["groups"][0]["last"]["term"]);
    assert!(with_frames.contains(&format!("entries {last} to {last}")), "{with_frames}");
    assert_eq!(fs::read(&segments(node)[0]).unwrap(), before, "inspection modified the log");
    cluster.nodes[0].start(&[]);
    assert_eq!(cluster.kv(&["get", "k19"]).ok(), "v\n");
}

#[test]
fn log_survives_kill_and_torn_tail_is_reported_and_truncated() {
    let mut cluster = with_some_keys(&[]);
    // Save the state from before the last write. After a kill, that write may or may not have reached the
    // state file.
    assert!(cluster.nodes[0].terminate().success());
    let (state, before) = (cluster.nodes[0].dir.join("state.redb"), cluster.folder.path().join("before"));
    fs::copy(&state, &before).unwrap();
    cluster.nodes[0].start(&[]);
    cluster.kv(&["put", "last", "v"]).ok();
    cluster.nodes[0].kill();
    fs::copy(&before, &state).unwrap();
    let node = &cluster.nodes[0];
    let text = kv(&["log", "inspect", node.dir.to_str().unwrap()]).ok();
    assert!(text.contains("whole; its process was killed"), "{text}");
    // Only a prefix of the last write reached the disk.
    let frames = frames(node);
    let offset = frames.last().unwrap();
    let file = segments(node).pop().unwrap();
    tear(&file, offset + 50);
    let report = verify(node).ok();
    assert!(report.contains(&format!("torn at offset {offset}")), "{report}");
    let json = kv(&["log", "verify", "--json", node.dir.to_str().unwrap()]).json();
    assert_eq!(json["torn_tail"]["offset"].as_u64(), Some(*offset));
    assert_eq!(json["sound"], true);
    cluster.nodes[0].start(&[]);
    assert!(cluster.nodes[0].log().contains("a torn write"), "{}", cluster.nodes[0].log());
}

#[test]
fn corrupt_log_is_rejected_with_file_and_offset() {
    let mut cluster = with_some_keys(&[]);
    assert_eq!(cluster.nodes[0].terminate().code(), Some(0));
    let node = &cluster.nodes[0];
    let (file, frames) = (segments(node).pop().unwrap(), frames(node));
    let name = file.file_name().unwrap().to_str().unwrap();
    let offset = &frames[frames.len() / 2];
    // Corrupt a frame's body, a frame's header, and the segment header.
    for (at, reported) in [(offset + 41, *offset), (offset + 9, *offset), (100, 0)] {
        flip(&file, at);
        for rejected in [verify(node), kv(&["log", "inspect", node.dir.to_str().unwrap()])] {
            assert!(rejected.err.contains(&format!("offset {reported}")), "{rejected:?}");
            assert!(rejected.err.contains("replace the node, under a new id"), "{rejected:?}");
            rejected.fails(1, name);
        }
        let json = kv(&["log", "verify", "--json", node.dir.to_str().unwrap()]);
        assert_eq!(json.code, Some(1));
        assert!(json.out.contains("\"sound\":false"), "{json:?}");
        let rejected = node.start_fails(&[]);
        assert!(rejected.err.contains(&format!("offset {reported}")), "{rejected:?}");
        rejected.fails(5, name);
        flip(&file, at);
    }
    verify(node).ok();
    cluster.nodes[0].start(&[]);
    assert_eq!(cluster.kv(&["get", "k19"]).ok(), "v\n");
}

#[test]
fn log_commands_explain_missing_wal() {
    let directory = tempfile::tempdir().unwrap();
    let text = directory.path().to_str().unwrap();
    kv(&["log", "verify", text]).fails(5, "there is no log in");
    kv(&["log", "inspect", "/nowhere/at/all"]).fails(5, "is not a directory");
    fs::write(directory.path().join("log.redb"), "x").unwrap();
    kv(&["log", "inspect", text]).fails(5, "log.redb, a database");
    kv(&["log", "inspect"]).fails(2, "DIR");
}

#[test]
fn node_keeps_its_existing_log_store() {
    let mut cluster = with_some_keys(&["--log-store", "redb"]);
    assert!(cluster.nodes[0].dir.join("log.redb").exists());
    assert_eq!(cluster.nodes[0].terminate().code(), Some(0));
    cluster.nodes[0].start_fails(&["--log-store", "wal"]).fails(5, "--log-store redb");
    assert!(!cluster.nodes[0].dir.join("log").exists(), "a log was created");
    // Without `--log-store`, the node opens the store that it finds.
    cluster.nodes[0].start(&[]);
    assert!(cluster.nodes[0].log().contains("log.redb, and stays there"), "{}", cluster.nodes[0].log());
    assert_eq!(cluster.kv(&["get", "k19"]).ok(), "v\n");
    assert_eq!(cluster.nodes[0].terminate().code(), Some(0));
    cluster.nodes[0].start(&["--log-store", "redb"]);
    assert_eq!(cluster.nodes[0].terminate().code(), Some(0));

    let mut cluster = with_some_keys(&[]);
    assert_eq!(cluster.nodes[0].terminate().code(), Some(0));
    cluster.nodes[0].start_fails(&["--log-store", "redb"]).fails(5, "--log-store wal");
    assert!(!cluster.nodes[0].dir.join("log.redb").exists(), "a log was created");
    fs::write(cluster.nodes[0].dir.join("log.redb"), "").unwrap();
    cluster.nodes[0].start_fails(&[]).fails(5, "there are two logs");
    kv(&["log", "verify", cluster.nodes[0].dir.to_str().unwrap()]).fails(5, "there are two logs");
    fs::remove_file(cluster.nodes[0].dir.join("log.redb")).unwrap();
    cluster.nodes[0].start(&["--log-store", "wal"]);
    assert_eq!(cluster.kv(&["get", "k19"]).ok(), "v\n");
}

#[test]
fn missing_log_or_state_is_never_treated_as_empty() {
    let mut cluster = with_some_keys(&[]);
    assert_eq!(cluster.nodes[0].terminate().code(), Some(0));
    let node = &cluster.nodes[0];
    let moved = node.dir.join("away");
    for (name, message) in [
        ("log", "the file is missing, though the state is of"),
        ("state.redb", "the file is missing, though the log is there"),
    ] {
        fs::rename(node.dir.join(name), &moved).unwrap();
        node.start_fails(&[]).fails(5, message);
        // An empty log directory also counts as a missing log.
        if name == "log" {
            fs::create_dir_all(node.dir.join(name)).unwrap();
            node.start_fails(&[]).fails(5, message);
            node.start_fails(&["--log-store", "redb"]).fails(5, message);
            assert_eq!(fs::read_dir(node.dir.join(name)).unwrap().count(), 0, "a log was created");
            fs::remove_dir(node.dir.join(name)).unwrap();
        }
        assert!(!node.dir.join(name).exists(), "{name} was created");
        fs::rename(&moved, node.dir.join(name)).unwrap();
    }
    cluster.nodes[0].start(&[]);
    assert_eq!(cluster.kv(&["get", "k19"]).ok(), "v\n");
}

#[test]
fn full_log_disk_stops_node_without_losing_acknowledged_writes() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = Node::new(directory.path(), 1);
    let list = format!("1={}", node.address);
    // The size limit admits the state files, but not a log segment.
    node.start_with_small_disk_fails(6 << 20, &["--init", &list, "--log-segment-bytes", "8388608"])
        .fails(5, "log");
    // With smaller segments, the node starts in the same directory.
    let small = ["--log-segment-bytes", "65536", "--command-bytes", "16777216"];
    node.start_with_small_disk(6 << 20, &[&["--init", list.as_str()], &small[..]].concat());
    node.kv(&["put", "small", "value"]).ok();
    // This command needs a segment of its own, which exceeds the size limit.
    let file = directory.path().join("value");
    fs::write(&file, vec![b'x'; 8 << 20]).unwrap();
    let result = node.kv_with_input(&["put", "large", "-", "--timeout", "5"], &fs::read(&file).unwrap());
    assert_matches!(result.code, Some(3 | 4), "{result:?}");
    assert_eq!(node.wait().code(), Some(6));
    assert!(node.log().contains("the node has stopped"), "{}", node.log());
    node.start(&[]);
    assert_eq!(node.kv(&["get", "small"]).ok(), "value\n");
    node.kv(&["put", "later", "value"]).ok();
}

/// A later kv, with a command variant that this one lacks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct NewerKv;

impl TypeConfig for NewerKv {
    type Command = u8;
    type Response = ();
    type NodeId = u64;
    type Node = String;

    fn command_bytes(_: &u8) -> u64 {
        1
    }
}

#[tokio::test]
async fn a_command_of_a_newer_release_is_unsupported_and_no_file_changes() {
    let mut cluster = Cluster::start(1, &["--disk-reserve-bytes", "0"]);
    let node = &mut cluster.nodes[0];
    node.kill();
    let options = WalOptions { segment_bytes: 1 << 16, ..WalOptions::default() };
    let mut log =
        WalLog::<NewerKv, PostcardCodec>::open(node.dir.join("log"), &Identity::new("kv", 1), &options)
            .unwrap();
    let LogId { term, index } = log.opened_state().last;
    log.append(vec![Entry::new(LogId::new(term, index + 1), Payload::Command(99))].into(), 0).await.unwrap();
    drop(log);
    let (dir, before) = (node.dir.to_str().unwrap(), files(&node.dir));
    for (result, code) in [(verify(node), 1), (kv(&["log", "inspect", dir]), 1), (node.start_fails(&[]), 5)] {
        let text = format!("{result:?}");
        assert!(["damaged", "corrupt", "replace"].iter().all(|word| !text.contains(word)), "{text}");
        result.fails(code, "the program that wrote it");
    }
    let json: serde_json::Value = serde_json::from_str(&kv(&["log", "verify", "--json", dir]).out).unwrap();
    assert!(json["damage"].is_null() && json["unsupported"].is_string(), "{json}");
    assert!(before == files(&node.dir), "a file changed");
}
