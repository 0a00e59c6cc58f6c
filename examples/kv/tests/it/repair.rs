//! What an operator does when nodes are lost: backup and restore, a majority that is gone, one damaged node.

use std::fs;
use std::process::Command;

use crate::nodes::{Cluster, Node, free_address, kv, until};

/// What `kv export` prints.
fn content(node: &Node) -> String {
    node.kv(&["export"]).ok()
}

/// Adds `node`, which runs, as a voter to the cluster that `first` leads.
fn add(first: &Node, node: &Node) {
    first.kv(&["member", "add", &format!("{}={}", node.id, node.address), "--wait", "60"]).ok();
    first.kv(&["member", "promote", &node.id.to_string()]).ok();
}

#[test]
fn a_backup_is_restored_as_a_new_cluster_with_other_members() {
    let cluster = Cluster::start(3, &[]);
    for key in ["a", "b"] {
        cluster.kv(&["put", key, "1"]).ok();
    }
    let file = cluster.folder.path().join("backup");
    let path = file.to_str().unwrap();
    let said = cluster.kv(&["backup", path]).ok();
    assert!(said.contains("cluster \"kv\"") && said.contains("its members were 1, 2, 3"), "{said}");
    let expected = cluster.kv(&["export"]).ok();
    cluster.kv(&["put", "a", "later"]).ok();
    assert_eq!(kv(&["restore", path, "--check"]).ok(), said);

    let (folder, address) = (tempfile::tempdir().unwrap(), free_address());
    let mut first = Node::new(folder.path(), 7);
    first.address = address.clone();
    let dir = first.dir.to_str().unwrap().to_owned();
    let restore = ["restore", path, "--id", "7", "--address", &address, "--data-dir", &dir];
    kv(&[&restore[..], &["--after-term", "5000000000"]].concat()).fails(5, "empty nodes could not join");
    let said = kv(&[&restore[..], &["--after-term", "4000000000"]].concat()).ok();
    assert!(
        said.contains(&format!("kv serve --id 7 --cluster kv --listen {address} --data-dir {dir}")),
        "{said}"
    );
    kv(&restore).fails(5, "it exists and is not empty");
    first.start(&[]);
    assert_eq!(content(&first), expected);
    // The id of a node of the old cluster, which goes on undisturbed.
    let mut second = Node::new(folder.path(), 2);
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

/// A node that had not heard of the latest writes made a backup without them, and said nothing.
#[test]
fn a_backup_has_every_acknowledged_write_or_is_refused() {
    let cluster = Cluster::start(3, &[]);
    let leader = cluster.leader();
    let (one, other) = (&cluster.nodes[(leader + 1) % 3], &cluster.nodes[(leader + 2) % 3]);
    let file = |name: &str| cluster.folder.path().join(name).to_str().unwrap().to_owned();
    one.pause();
    cluster.kv(&["put", "late", "1"]).ok();
    cluster.nodes[leader].pause();
    other.pause();
    one.resume();
    // Nobody can tell it what it lacks.
    one.kv(&["backup", &file("refused"), "--timeout", "3"]).fails(3, "no node could serve the request");
    one.kv(&["backup", &file("local"), "--local"]).ok();
    other.resume();
    cluster.nodes[leader].resume();
    one.kv(&["backup", &file("whole")]).ok();

    let mut new = Node::new(cluster.folder.path(), 7);
    let dir = new.dir.to_str().unwrap();
    kv(&["restore", &file("whole"), "--id", "7", "--address", &new.address, "--data-dir", dir]).ok();
    new.start(&[]);
    assert_eq!(new.kv(&["get", "late"]).ok(), "1\n");
}

#[test]
fn the_node_that_has_most_goes_on_when_a_majority_is_lost() {
    let mut cluster = Cluster::start(5, &[]);
    cluster.kv(&["put", "a", "1"]).ok();
    // Two nodes are left at the end, and one of them was away when the last writes came.
    cluster.nodes[4].terminate();
    cluster.kv(&["put", "a", "2"]).ok();
    let members = &cluster.nodes[..4];
    until("all to have it", || {
        let have = members.iter().all(|node| node.kv(&["get", "a", "--local"]).out == "2\n");
        if have { Ok(()) } else { Err("not yet".into()) }
    });
    for node in &mut cluster.nodes[..4] {
        node.kill();
    }
    let (left, new) = (cluster.folder.path(), tempfile::tempdir().unwrap());
    let folder_of = |id: u64| left.join(format!("node{id}")).to_str().unwrap().to_owned();
    let (fourth, fifth, mut first) = (folder_of(4), folder_of(5), Node::new(new.path(), 4));
    let (dir, address) = (first.dir.to_str().unwrap().to_owned(), first.address.clone());
    let recover = ["recover", &fifth, &fourth, "--data-dir", &dir, "--address", &address];
    // The old folders stay as they are, and nobody would find the new node.
    let inside = format!("{fourth}/new");
    let place = ["recover", &fourth, "--yes", "--address", &address, "--data-dir", &inside];
    kv(&place).fails(5, "stays as it is: name a directory elsewhere");
    let nowhere = ["recover", &fourth, "--yes", "--address", "0.0.0.0:7001", "--data-dir", &dir];
    kv(&nowhere).fails(2, "peers cannot connect to 0.0.0.0:7001");
    // Nobody answers the question.
    let asked = kv(&recover);
    assert!(asked.out.contains("Node 4 is the most up-to-date"), "{asked:?}");
    asked.fails(5, "nothing was changed");
    assert!(!first.dir.exists());
    kv(&[&recover[..], &["--yes"]].concat()).ok();
    first.start(&[]);
    assert_eq!(first.kv(&["get", "a"]).ok(), "2\n");
    // The old folder is as it was, and may not disturb the new cluster.
    cluster.nodes[3].start(&[]);
    let mut second = Node::new(new.path(), 1);
    second.start(&["--join"]);
    add(&first, &second);
    second.kv(&["put", "a", "3"]).ok();
}

/// The folders of a lost cluster and of the one that was made of it lie side by side, and both are of node 1 of "kv".
#[test]
fn what_is_left_of_two_clusters_is_neither_mixed_nor_changed() {
    let [old, new, other] = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let [mut old, mut new, mut other] = [&old, &new, &other].map(|folder| Node::new(folder.path(), 1));
    let dirs = [&old, &new, &other].map(|node| node.dir.to_str().unwrap().to_owned());
    let [old_dir, new_dir, other_dir] = dirs.each_ref().map(String::as_str);
    let begin = |node: &mut Node, more: &[&str]| {
        node.start(&[&["--init", &format!("1={}", node.address)], more].concat());
        node.kv(&["put", "a", "1"]).ok();
        node.kill();
    };
    begin(&mut old, &["--log-store", "redb"]);
    begin(&mut other, &["--cluster", "other"]);
    let address = new.address.clone();
    let recover = |folders: &[&str], to: &str| {
        kv(&[&["recover"], folders, &["--data-dir", to, "--address", &address, "--yes"]].concat())
    };
    let log = || fs::read(format!("{old_dir}/log.redb")).unwrap();
    let before = log();
    recover(&[old_dir], new_dir).ok();
    assert!(log() == before, "it has written to the old log");
    new.start(&[]);
    assert_eq!(new.kv(&["get", "a"]).ok(), "1\n");
    recover(&[new_dir], "unused").fails(5, "is in use");
    // Then only the snapshot tells to which cluster the node belongs.
    new.kv(&["snapshot"]).ok();
    new.kv(&["purge"]).ok();
    new.terminate();
    recover(&[old_dir, other_dir], "unused")
        .fails(5, &format!("but {other_dir} of cluster \"other\" with the id"));
    let refused = recover(&[old_dir, new_dir], "unused");
    assert_eq!(refused.err.matches("cluster \"kv\" with the id").count(), 2, "{refused:?}");
    refused.fails(5, "only one of the two was in use last");
}

/// The state of the only node that was left was sound, and nothing could be made of it.
#[test]
fn a_state_goes_on_without_its_log_when_nothing_better_is_left() {
    let (folder, new) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut old = Node::new(folder.path(), 1);
    old.start(&["--init", &format!("1={}", old.address)]);
    old.kv(&["put", "a", "1"]).ok();
    old.terminate();
    let (sound, lost) = (old.dir.to_str().unwrap(), folder.path().join("lost"));
    assert!(Command::new("cp").arg("-r").args([&old.dir, &lost]).status().unwrap().success());
    for file in fs::read_dir(lost.join("log")).unwrap() {
        fs::write(file.unwrap().path(), b"damaged").unwrap();
    }
    let (lost, mut first) = (lost.to_str().unwrap(), Node::new(new.path(), 1));
    let dir = first.dir.to_str().unwrap().to_owned();
    let recover = |folders: &[&str]| {
        kv(&[&["recover"], folders, &["--data-dir", &dir, "--address", &first.address]].concat())
    };
    let both = recover(&[sound, lost]);
    assert!(both.out.contains("whose log is lost") && !both.out.contains("last resort"), "{both:?}");
    let asked = recover(&[lost]);
    assert!(asked.out.contains("This is a last resort: the log of node 1 is lost"), "{asked:?}");
    asked.fails(5, "nothing was changed");
    recover(&[lost, "--yes"]).ok();
    first.start(&[]);
    assert_eq!(first.kv(&["get", "a"]).ok(), "1\n");
    let mut second = Node::new(new.path(), 2);
    second.start(&["--join"]);
    add(&first, &second);
    second.kv(&["put", "a", "2"]).ok();
}

/// Its folder is gone. The command was interrupted, and given again.
#[test]
fn a_lost_node_is_replaced_by_one_command() {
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
    let begun = cluster.kv(&[&replace[..], &["0.001"]].concat());
    assert!(matches!(begun.code, Some(0 | 1)), "{begun:?}");
    cluster.kv(&[&replace[..], &["60"]].concat()).ok();
    cluster.kv(&[&replace[..], &["60"]].concat()).ok();
    let members = cluster.kv(&["member", "list"]).ok();
    assert_eq!(members.matches("voter").count(), 3, "{members}");
    assert!(members.contains(&format!("4\t{}\tvoter", fourth.address)), "{members}");
    cluster.kv(&["put", "a", "2"]).ok();
    assert_eq!(fourth.kv(&["get", "a"]).ok(), "2\n");
}

/// It knows no members, and was believed: there were none to list, no leader, and nobody to be replaced.
#[test]
fn a_node_without_its_data_may_be_the_first_that_a_command_reaches() {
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
    // It was still complained of for a while.
    let status = cluster.kv(&["status"]).ok();
    assert!(!status.contains("node 1 "), "{status}");
}

/// Nodes 1 and 2 acknowledge a write, node 2 loses its folder, and node 1 is down. Nodes 2 and 3 elected a leader that lacked the write.
#[test]
fn a_node_that_has_lost_its_folder_does_not_vote_acknowledged_writes_away() {
    let mut cluster = Cluster::start(3, &["--election-timeout-ms", "500"]);
    let first_start = ["--init", &cluster.list(), "--election-timeout-ms", "500"].map(str::to_owned);
    let first_start = first_start.each_ref().map(String::as_str);
    cluster.nodes[2].kill();
    cluster.kv(&["put", "k", "acknowledged"]).ok();
    for node in &mut cluster.nodes[..2] {
        node.kill();
    }
    fs::remove_dir_all(&cluster.nodes[1].dir).unwrap();
    // As they were started at first: that is what is at hand.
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
