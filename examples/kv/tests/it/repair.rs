//! Disaster recovery: backup and restore, the loss of a quorum, and the replacement of one node.

use std::process::Command;
use std::{assert_matches, fs};

use crate::nodes::{Cluster, Node, free_address, kv, until};

/// Returns the output of `kv export`.
fn content(node: &Node) -> String {
    node.kv(&["export"]).ok()
}

/// Adds the running `node` as a voter to the cluster that `first` leads.
fn add(first: &Node, node: &Node) {
    first.kv(&["member", "add", &format!("{}={}", node.id, node.address), "--wait", "60"]).ok();
    first.kv(&["member", "promote", &node.id.to_string()]).ok();
}

#[test]
fn backup_restores_as_new_cluster_with_different_members() {
    let cluster = Cluster::start(3, &[]);
    for key in ["a", "b"] {
        cluster.kv(&["put", key, "1"]).ok();
    }
    let file = cluster.folder.path().join("backup");
    let path = file.to_str().unwrap();
    let summary = cluster.kv(&["backup", path]).ok();
    assert!(summary.contains("cluster \"kv\"") && summary.contains("its members were 1, 2, 3"), "{summary}");
    let expected = cluster.kv(&["export"]).ok();
    cluster.kv(&["put", "a", "later"]).ok();
    assert_eq!(kv(&["restore", path, "--check"]).ok(), summary);

    let (directory, address) = (tempfile::tempdir().unwrap(), free_address());
    let mut first = Node::new(directory.path(), 7);
    first.address = address.clone();
    let dir = first.dir.to_str().unwrap().to_owned();
    let restore = ["restore", path, "--id", "7", "--address", &address, "--data-dir", &dir];
    kv(&[&restore[..], &["--after-term", "5000000000"]].concat()).fails(5, "empty nodes could not join");
    let source = cluster.kv(&["status", "--json"]).json()["cluster_id"].as_str().unwrap().to_owned();
    kv(&[&restore[..], &["--from-cluster", &"7".repeat(32)]].concat())
        .fails(5, &format!("is from cluster {source}"));
    assert!(!first.dir.exists());
    let summary = kv(&[&restore[..], &["--after-term", "4000000000"]].concat()).ok();
    assert!(summary.contains(&format!("its id was {source}")), "{summary}");
    assert!(
        summary.contains(&format!("kv serve --id 7 --cluster kv --listen {address} --data-dir {dir}")),
        "{summary}"
    );
    kv(&restore).fails(5, "it exists and is not empty");
    first.start_alone();
    assert_eq!(content(&first), expected);
    // Reusing a node id of the old cluster must not disturb that cluster, which is still running.
    let mut second = Node::new(directory.path(), 2);
    second.start(&["--join"]);
    add(&first, &second);
    second.kv(&["put", "new", "2"]).ok();
    assert!(second.kv(&["status", "--json"]).out.contains("400000000"), "the term is above the floor");
    assert_eq!(second.kv(&["get", "a"]).ok(), "1\n");
    assert_eq!(cluster.kv(&["get", "a"]).ok(), "later\n");

    kv(&["restore", &format!("{path}.missing"), "--check"]).fails(5, "cannot read");
    let mut bytes = fs::read(&file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&file, &bytes).unwrap();
    kv(&["restore", path, "--check"]).fails(5, "is not a valid backup");
    fs::write(&file, &bytes[..middle]).unwrap();
    kv(&["restore", path, "--check"]).fails(5, "is not a valid backup");
}

/// A lagging node must not silently produce a backup that lacks the latest writes.
#[test]
fn backup_has_every_acknowledged_write_or_fails() {
    let cluster = Cluster::start(3, &[]);
    let leader = cluster.leader();
    let (one, other) = (&cluster.nodes[(leader + 1) % 3], &cluster.nodes[(leader + 2) % 3]);
    let file = |name: &str| cluster.folder.path().join(name).to_str().unwrap().to_owned();
    one.pause();
    cluster.kv(&["put", "late", "1"]).ok();
    cluster.nodes[leader].pause();
    other.pause();
    one.resume();
    // With the other nodes paused, it cannot confirm that it is up to date.
    one.kv(&["backup", &file("refused"), "--timeout", "3"]).fails(3, "no node could serve the request");
    one.kv(&["backup", &file("local"), "--local"]).ok();
    other.resume();
    cluster.nodes[leader].resume();
    one.kv(&["backup", &file("whole")]).ok();

    let mut new = Node::new(cluster.folder.path(), 7);
    let dir = new.dir.to_str().unwrap();
    kv(&["restore", &file("whole"), "--id", "7", "--address", &new.address, "--data-dir", dir]).ok();
    new.start_alone();
    assert_eq!(new.kv(&["get", "late"]).ok(), "1\n");
}

#[test]
fn recover_picks_most_up_to_date_survivor() {
    let mut cluster = Cluster::start(5, &[]);
    cluster.kv(&["put", "a", "1"]).ok();
    // Nodes 4 and 5 will survive. Node 5 misses the last write.
    cluster.nodes[4].terminate();
    cluster.kv(&["put", "a", "2"]).ok();
    let members = &cluster.nodes[..4];
    until("the running nodes to apply the write", || {
        let applied = members.iter().all(|node| node.kv(&["get", "a", "--local"]).out == "2\n");
        applied.ok_or_else(|| "not yet".into())
    });
    for node in &mut cluster.nodes[..4] {
        node.kill();
    }
    let (old_root, new) = (cluster.folder.path(), tempfile::tempdir().unwrap());
    let dir_of = |id: u64| old_root.join(format!("node{id}")).to_str().unwrap().to_owned();
    let (fourth, fifth, mut first) = (dir_of(4), dir_of(5), Node::new(new.path(), 4));
    let (dir, address) = (first.dir.to_str().unwrap().to_owned(), first.address.clone());
    let recover = ["recover", &fifth, &fourth, "--data-dir", &dir, "--address", &address];
    // The old directories must stay unchanged, and the new address must be one that peers can connect to.
    let inside = format!("{fourth}/new");
    let nested = ["recover", &fourth, "--yes", "--address", &address, "--data-dir", &inside];
    kv(&nested).fails(5, "stays as it is: name a directory elsewhere");
    let unroutable = ["recover", &fourth, "--yes", "--address", "0.0.0.0:7001", "--data-dir", &dir];
    kv(&unroutable).fails(2, "peers cannot connect to 0.0.0.0:7001");
    // Without `--yes` and with no input, the confirmation prompt aborts.
    let unconfirmed = kv(&recover);
    assert!(unconfirmed.out.contains("Node 4 is the most up-to-date"), "{unconfirmed:?}");
    unconfirmed.fails(5, "nothing was changed");
    assert!(!first.dir.exists());
    kv(&[&recover[..], &["--yes"]].concat()).ok();
    first.start_alone();
    assert_eq!(first.kv(&["get", "a"]).ok(), "2\n");
    // The old directory still starts, and its node must not disturb the new cluster.
    cluster.nodes[3].start(&[]);
    let mut second = Node::new(new.path(), 1);
    second.start(&["--join"]);
    add(&first, &second);
    second.kv(&["put", "a", "3"]).ok();
}

/// The directories of a lost cluster and of the cluster recovered from it both belong to node 1 of "kv". Only
/// the cluster id tells them apart.
#[test]
fn recover_neither_mixes_clusters_nor_modifies_sources() {
    let [old, new, other] = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let [mut old, mut new, mut other] = [&old, &new, &other].map(|directory| Node::new(directory.path(), 1));
    let dirs = [&old, &new, &other].map(|node| node.dir.to_str().unwrap().to_owned());
    let [old_dir, new_dir, other_dir] = dirs.each_ref().map(String::as_str);
    let bootstrap = |node: &mut Node, extra: &[&str]| {
        node.start(&[&["--init", &format!("1={}", node.address)], extra].concat());
        node.kv(&["put", "a", "1"]).ok();
        node.kill();
    };
    bootstrap(&mut old, &["--log-store", "redb"]);
    bootstrap(&mut other, &["--cluster", "other"]);
    let address = new.address.clone();
    let recover = |sources: &[&str], to: &str| {
        kv(&[&["recover"], sources, &["--data-dir", to, "--address", &address, "--yes"]].concat())
    };
    let log = || fs::read(format!("{old_dir}/log.redb")).unwrap();
    let before = log();
    recover(&[old_dir], new_dir).ok();
    assert!(log() == before, "recovery modified the old log");
    new.start_alone();
    assert_eq!(new.kv(&["get", "a"]).ok(), "1\n");
    recover(&[new_dir], "unused").fails(5, "is in use");
    // After the purge, only the snapshot records the cluster id.
    new.kv(&["snapshot"]).ok();
    new.kv(&["purge"]).ok();
    new.terminate();
    recover(&[old_dir, other_dir], "unused")
        .fails(5, &format!("but {other_dir} of cluster \"other\" with the id"));
    let rejected = recover(&[old_dir, new_dir], "unused");
    assert_eq!(rejected.err.matches("cluster \"kv\" with the id").count(), 2, "{rejected:?}");
    rejected.fails(5, "only one of the two was in use last");
}

/// An intact state machine must be recoverable even if the only surviving log is corrupt.
#[test]
fn recover_uses_state_without_log_as_last_resort() {
    let (directory, new) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut old = Node::new(directory.path(), 1);
    old.start(&["--init", &format!("1={}", old.address)]);
    old.kv(&["put", "a", "1"]).ok();
    old.terminate();
    let (intact, lost) = (old.dir.to_str().unwrap(), directory.path().join("lost"));
    assert!(Command::new("cp").arg("-r").args([&old.dir, &lost]).status().unwrap().success());
    for file in fs::read_dir(lost.join("log")).unwrap() {
        fs::write(file.unwrap().path(), b"damaged").unwrap();
    }
    let (lost, mut first) = (lost.to_str().unwrap(), Node::new(new.path(), 1));
    let dir = first.dir.to_str().unwrap().to_owned();
    let recover = |sources: &[&str]| {
        kv(&[&["recover"], sources, &["--data-dir", &dir, "--address", &first.address]].concat())
    };
    let both = recover(&[intact, lost]);
    assert!(both.out.contains("whose log is lost") && !both.out.contains("last resort"), "{both:?}");
    let unconfirmed = recover(&[lost]);
    assert!(unconfirmed.out.contains("This is a last resort: the log of node 1 is lost"), "{unconfirmed:?}");
    unconfirmed.fails(5, "nothing was changed");
    recover(&[lost, "--yes"]).ok();
    first.start_alone();
    assert_eq!(first.kv(&["get", "a"]).ok(), "1\n");
    let mut second = Node::new(new.path(), 2);
    second.start(&["--join"]);
    add(&first, &second);
    second.kv(&["put", "a", "2"]).ok();
}

/// The old node's data is gone. The command can be repeated after a timeout and after success.
#[test]
fn member_replace_replaces_lost_node_idempotently() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.kv(&["put", "a", "1"]).ok();
    let lost = cluster.nodes.iter().position(|node| node.id != 1).unwrap();
    cluster.nodes[lost].kill();
    let gone = cluster.nodes.remove(lost);
    fs::remove_dir_all(&gone.dir).unwrap();
    let mut fourth = Node::new(cluster.folder.path(), 4);
    fourth.start(&["--join"]);
    let (old, new) = (gone.id.to_string(), format!("4={}", fourth.address));
    let replace = ["member", "replace", &old, &new, "--wait"];
    let first_attempt = cluster.kv(&[&replace[..], &["0.001"]].concat());
    assert_matches!(first_attempt.code, Some(0 | 1), "{first_attempt:?}");
    cluster.kv(&[&replace[..], &["60"]].concat()).ok();
    cluster.kv(&[&replace[..], &["60"]].concat()).ok();
    let members = cluster.kv(&["member", "list"]).ok();
    assert_eq!(members.matches("voter").count(), 3, "{members}");
    assert!(members.contains(&format!("4\t{}\tvoter", fourth.address)), "{members}");
    cluster.kv(&["put", "a", "2"]).ok();
    assert_eq!(fourth.kv(&["get", "a"]).ok(), "2\n");
}

/// A wiped node knows no members and no leader. Commands must not take its view for that of the cluster.
#[test]
fn commands_work_when_first_endpoint_is_wiped() {
    let mut cluster = Cluster::start(3, &[]);
    if cluster.leader() == 0 {
        cluster.transfer(&["2"]).ok();
    }
    cluster.nodes[0].kill();
    fs::remove_dir_all(&cluster.nodes[0].dir).unwrap();
    cluster.nodes[0].start(&["--join"]);
    let members = cluster.kv(&["member", "list"]).ok();
    assert_eq!(members.matches("voter").count(), 3, "{members}");
    cluster.kv(&["status"]).ok();
    let mut fourth = Node::new(cluster.folder.path(), 4);
    fourth.start(&["--join"]);
    cluster.kv(&["member", "replace", "1", &format!("4={}", fourth.address)]).ok();
    // Warnings about the removed node must disappear immediately.
    let status = cluster.kv(&["status"]).ok();
    assert!(!status.contains("node 1 "), "{status}");
}

/// Nodes 1 and 2 acknowledge a write. Then node 2 loses its data while node 1 is down. Nodes 2 and 3 must not
/// elect a leader, because it would lack the write.
#[test]
fn wiped_node_does_not_help_elect_stale_leader() {
    let mut cluster = Cluster::start(3, &["--election-timeout-ms", "500"]);
    let first_start = ["--init", &cluster.list(), "--election-timeout-ms", "500"].map(str::to_owned);
    let first_start = first_start.each_ref().map(String::as_str);
    cluster.nodes[2].kill();
    cluster.kv(&["put", "k", "acknowledged"]).ok();
    for node in &mut cluster.nodes[..2] {
        node.kill();
    }
    fs::remove_dir_all(&cluster.nodes[1].dir).unwrap();
    // Restart with the original arguments, as an operator or a supervisor would.
    for node in &mut cluster.nodes[1..] {
        node.start(&first_start);
    }
    for _ in 0..3 {
        let elected = cluster.nodes[2].kv(&["campaign", "--timeout", "2"]);
        assert_ne!(elected.code, Some(0), "{elected:?}");
    }
    assert_ne!(cluster.nodes[2].kv(&["get", "k", "--timeout", "1"]).code, Some(0));
    cluster.nodes[0].start(&first_start);
    assert_eq!(cluster.kv(&["get", "k"]).ok(), "acknowledged\n");
}
