//! Bad input and misconfiguration are rejected with an actionable error, and no data is lost.

use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::{assert_matches, fs};

use openconsensus_harness::Child;

use crate::nodes::{Cluster, CommandResult, KV, Node, TIMEOUT, free_address, kv, until};

#[test]
fn empty_data_dir_requires_init_or_join() {
    let directory = tempfile::tempdir().unwrap();
    let node = Node::new(directory.path(), 1);
    node.start_fails(&[]).fails(2, "--init 1=HOST:PORT");
    assert!(!node.dir.exists());
}

#[test]
fn invalid_init_list_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let node = Node::new(directory.path(), 1);
    let own = format!("1={}", node.address);
    for (list, message) in [
        (String::new(), "the list is empty"),
        (format!("{own},1=127.0.0.1:9"), "node 1 is named twice"),
        (format!("{own},2={}", node.address), "nodes 1 and 2 have the same address"),
        ("2=127.0.0.1:9".into(), "not this one, node 1"),
        ("1=127.0.0.1:9".into(), "node 1 is at 127.0.0.1:9, but this node is at"),
        (format!("{own},two=127.0.0.1:9"), "not the id of a node"),
    ] {
        node.start_fails(&["--init", &list]).fails(2, message);
        assert!(!node.dir.exists());
    }
}

#[test]
fn occupied_port_is_reported() {
    let cluster = Cluster::start(1, &[]);
    let mut other = Node::new(cluster.folder.path(), 2);
    other.address.clone_from(&cluster.nodes[0].address);
    other.start_fails(&["--join"]).fails(5, &format!("cannot listen on {}", other.address));
    assert_eq!(cluster.kv(&["get", "started"]).ok(), "yes\n");
}

#[test]
fn data_dir_in_use_is_rejected() {
    let cluster = Cluster::start(1, &[]);
    let mut other = Node::new(cluster.folder.path(), 1);
    other.address = free_address();
    other.start_fails(&[]).fails(5, "in use");
    assert_eq!(cluster.kv(&["get", "started"]).ok(), "yes\n");
}

#[test]
fn foreign_data_dir_is_rejected_unchanged() {
    let mut cluster = Cluster::start(1, &[]);
    assert_eq!(cluster.nodes[0].terminate().code(), Some(0));
    let mut second = Node::new(cluster.folder.path(), 2);
    second.dir.clone_from(&cluster.nodes[0].dir);
    let rejected = second.start_fails(&[]);
    assert!(rejected.err.contains("node 1 of cluster \"kv\""), "{rejected:?}");
    rejected.fails(5, "node 2 of cluster \"kv\"");
    let rejected = cluster.nodes[0].start_fails(&["--cluster", "other"]);
    assert!(rejected.err.contains("node 1 of cluster \"kv\""), "{rejected:?}");
    rejected.fails(5, "node 1 of cluster \"other\"");
    cluster.nodes[0].start(&[]);
    assert_eq!(cluster.kv(&["get", "started"]).ok(), "yes\n");
}

#[test]
fn corrupt_data_file_is_rejected_and_cluster_stays_available() {
    let mut cluster = Cluster::start(3, &[]);
    let victim = (cluster.leader() + 1) % 3;
    assert_eq!(cluster.nodes[victim].terminate().code(), Some(0));
    let segments = fs::read_dir(cluster.nodes[victim].dir.join("log")).unwrap();
    let names = segments.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let first = names.filter(|name| name.ends_with(".segment")).min().unwrap();
    for name in [&format!("log/{first}"), "state.redb"] {
        let file = cluster.nodes[victim].dir.join(name);
        let intact = fs::read(&file).unwrap();
        for corrupt in [vec![0x5a; intact.len()], intact[..intact.len() / 2].to_vec(), Vec::new()] {
            fs::write(&file, &corrupt).unwrap();
            cluster.nodes[victim].start_fails(&[]).fails(5, name);
            assert_eq!(fs::read(&file).unwrap(), corrupt, "the rejected file was modified");
        }
        fs::write(&file, &intact).unwrap();
    }
    cluster.kv(&["put", "meanwhile", "yes"]).ok();
    cluster.nodes[victim].start(&[]);
    assert_eq!(cluster.nodes[victim].kv(&["get", "meanwhile"]).ok(), "yes\n");
}

/// The error must advise replacing this node. Advice to start with empty stores could make an operator wipe a
/// healthy one.
#[test]
fn wiped_bootstrap_node_does_not_create_second_cluster() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.nodes[0].kill();
    fs::remove_dir_all(&cluster.nodes[0].dir).unwrap();
    let list = cluster.list();
    let rejected = cluster.nodes[0].start_fails(&["--init", &list]);
    assert!(rejected.err.contains("belongs to cluster") && !rejected.err.contains("empty"), "{rejected:?}");
    rejected.fails(5, "if this node was a member there and has lost its data, replace it, under a new id");
    assert_eq!(cluster.kv(&["get", "started"]).ok(), "yes\n");
}

#[test]
fn wrong_node_at_member_address_is_reported() {
    let mut cluster = Cluster::start(3, &[]);
    // A node with a different id takes over a follower's address.
    let dead = (cluster.leader() + 1) % 3;
    cluster.nodes[dead].kill();
    let mut wrong = Node::new(cluster.folder.path(), 9);
    wrong.address.clone_from(&cluster.nodes[dead].address);
    wrong.start(&["--join"]);
    let id = cluster.nodes[dead].id;
    let table = cluster.kv(&["status"]).ok();
    assert!(table.contains(&format!("node {id}: wrong node")), "{table}");
    assert!(table.contains("responds as node 9"), "{table}");
    let leader = &cluster.nodes[cluster.leader()];
    until("the leader to report the peer error", || {
        let status = cluster.status_of(leader.id);
        let errors = status["status"]["peer_errors"].to_string();
        if errors.contains('9') && errors.contains(&id.to_string()) { Ok(()) } else { Err(errors) }
    });
    cluster.kv(&["put", "k", "v"]).ok();
    assert_eq!(wrong.kv(&["status", "--json"]).code, Some(1), "the wrong node must have no leader");
}

#[test]
fn node_of_another_cluster_is_rejected() {
    let mut cluster = Cluster::start(3, &[]);
    let dead = (cluster.leader() + 1) % 3;
    cluster.nodes[dead].kill();
    let mut wrong = Node::new(cluster.folder.path(), 9);
    wrong.id = cluster.nodes[dead].id;
    wrong.address.clone_from(&cluster.nodes[dead].address);
    wrong.start(&["--join", "--cluster", "other"]);
    let leader = &cluster.nodes[cluster.leader()];
    until("the leader to name both clusters", || {
        let status = cluster.status_of(leader.id);
        let errors = status["status"]["peer_errors"].to_string();
        if errors.contains("other") && errors.contains("kv") { Ok(()) } else { Err(errors) }
    });
    cluster.kv(&["put", "k", "v"]).ok();
}

/// The node at the address is running under another id, so the error must report the mismatch and not advise
/// starting a node.
#[test]
#[ignore = "needs a long run"]
fn member_add_reports_wrong_address() {
    let (ours, other) = (Cluster::start_to_grow(&[]), Cluster::start(1, &[]));
    let added = ours.kv(&["member", "add", &format!("4={}", other.nodes[0].address)]);
    assert!(!added.err.contains("start it"), "{added:?}");
    added.fails(5, "it wants to reach node 4, this is node 1; correct the address of node 4");
}

/// The other node is running, so the log must report a misconfiguration and not advise starting it.
#[test]
#[ignore = "needs a long run"]
fn cluster_name_mismatch_blocks_bootstrap_until_corrected() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster =
        Cluster { nodes: [1, 2].map(|id| Node::new(directory.path(), id)).into(), folder: directory };
    let list = cluster.list();
    cluster.nodes[1].start(&["--init", &list, "--cluster", "other"]);
    cluster.nodes[0].start(&["--init", &list]);
    until("the bootstrap error in the log", || {
        let log = cluster.nodes[0].log();
        if log.contains(
            "bootstrap is blocked until this is corrected: cannot send control messages to node 2 at",
        ) {
            Ok(())
        } else {
            Err(log)
        }
    });
    cluster.nodes[1].terminate();
    fs::remove_dir_all(&cluster.nodes[1].dir).unwrap();
    cluster.nodes[1].start(&["--init", &list]);
    until("the cluster to bootstrap", || {
        let put = cluster.kv(&["put", "k", "v"]);
        if put.code == Some(0) { Ok(()) } else { Err(put.err) }
    });
}

/// A member's address is changed to that of a node in another cluster. The status must not confuse that node
/// with the member, or advise replacing the member, which is healthy.
#[test]
fn status_reports_wrong_member_address_until_corrected() {
    let (ours, other) = (Cluster::start(3, &[]), Cluster::start(3, &[]));
    let leader = ours.leader();
    let moved = (leader + 1) % 3;
    let (id, right, wrong) = (moved + 1, &ours.nodes[moved].address, &other.nodes[moved].address);
    let moving = ours.kv(&["member", "address", &format!("{id}={wrong}")]);
    assert!(moving.err.contains("a node of another cluster responds there"), "{moving:?}");
    moving.ok();
    let status_with = |cluster: &Cluster, message: &str| {
        until("the status to report the wrong address", || {
            let status = cluster.kv(&["status"]).ok();
            if status.contains(message) { Ok(status) } else { Err(status) }
        })
    };
    let status = status_with(&ours, &format!("responds at the address of node {id}: correct the address"));
    assert!(status.contains(&format!("node {id}: wrong node: {wrong} responds as node {id} of")), "{status}");
    assert!(!status.contains("has lost its data"), "{status}");
    status_with(&other, "takes this node for one of its own: correct the address there");
    ours.kv(&["member", "address", &format!("{id}={right}")]).ok();
    until("the warning to clear", || {
        let status = ours.kv(&["status"]).ok();
        if status.contains("wrong") || status.contains("correct") { Err(status) } else { Ok(()) }
    });
}

/// Both clusters have the default name and number their nodes from 1. The node that receives the foreign
/// request must not mistake the sender for its own peer with that id, either when it responds or when it
/// accepts the connection.
#[test]
fn member_add_does_not_disrupt_cluster_with_same_name() {
    let (ours, mut other) = (Cluster::start_to_grow(&[]), Cluster::start(3, &[]));
    if other.leader() != 0 {
        other.transfer(&["1"]).ok();
    }
    let position = |cluster: &Cluster| {
        let status = cluster.kv(&["status", "--json"]).json();
        let leader = status["members"][0]["status"].clone();
        (status["leader"].as_u64(), leader["term"].as_u64().expect("node 1 responds"))
    };
    // With node 3 down, every quorum needs node 2, which the other cluster is about to try to add.
    other.nodes[2].kill();
    let before = position(&other);
    assert_eq!(before.0, Some(1));
    let member = format!("2={}", other.nodes[1].address);
    let stop = AtomicBool::new(false);
    let written = std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut written = 0;
            while written < 10 || !stop.load(Ordering::Relaxed) {
                written += 1;
                other.kv(&["put", "latest", &written.to_string()]).ok();
            }
            written
        });
        let rejected: Vec<_> = (0..3).map(|_| ours.kv(&["member", "add", &member])).collect();
        stop.store(true, Ordering::Relaxed);
        rejected.into_iter().for_each(|rejected| rejected.fails(5, "node 2 belongs to cluster"));
        writer.join().unwrap()
    });
    assert_eq!(other.kv(&["get", "latest"]).ok(), format!("{written}\n"));
    assert_eq!(position(&other), before);
    let log = other.nodes[0].log();
    assert!(!log.contains("replaces this one"), "the foreign node displaced node 1: {log}");
    assert_eq!(ours.kv(&["get", "started"]).ok(), "yes\n");
}

#[test]
fn oversized_command_is_rejected() {
    let cluster = Cluster::start(1, &["--command-bytes", "10000"]);
    let value = "x".repeat(20_000);
    cluster.kv(&["put", "large", &value]).fails(5, "the limit command_bytes_max is 10000");
    cluster.kv_with_input(&["put", "large", "-"], &vec![b'x'; 8 << 20]).fails(5, "too large");
    cluster.kv(&["get", "large"]).fails(1, "absent");
    let lines = format!("a\t1\nlarge\t{value}\nb\t2\n");
    let import = cluster.kv_with_input(&["import", "--on-error", "continue"], lines.as_bytes());
    assert!(import.out.contains("imported 2 lines"), "{import:?}");
    import.fails(5, "line 2: refused");
    assert_eq!(cluster.kv(&["get", "b"]).ok(), "2\n");
    cluster.kv(&["put", "", "v"]).fails(2, "the key is empty");
}

#[test]
fn invalid_membership_changes_are_rejected() {
    let cluster = Cluster::start(1, &[]);
    cluster.kv(&["member", "remove", "7"]).fails(5, "node 7 is not a member");
    cluster.kv(&["member", "promote", "7"]).fails(5, "node 7 is not a member");
    cluster.kv(&["member", "remove", "1"]).fails(5, "no voter");
    cluster.kv(&["member", "promote", "1"]).fails(5, "node 1 is");
    cluster.kv(&["transfer", "7"]).fails(5, "node 7 does not vote");
    cluster.kv(&["transfer"]).fails(5, "no other voter");
    cluster.kv(&["member", "add", "2"]).fails(2, "not id=host:port");
    cluster.kv(&["member", "add", "2=0.0.0.0:1"]).fails(2, "cannot connect");
    let second = format!("2={}", free_address());
    cluster.kv(&["member", "add", &second]).fails(5, "with --join in place of --init");
    cluster.kv(&["member", "replace", "1", &second]).fails(5, "the cluster cannot grow yet");
    let members = cluster.kv(&["member", "list"]).ok();
    assert_eq!(members, format!("1\t{}\tvoter\n", cluster.nodes[0].address));
    cluster.kv(&["put", "k", "v"]).ok();
}

#[test]
fn full_disk_stops_node_without_losing_acknowledged_writes() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = Node::new(directory.path(), 1);
    let list = format!("1={}", node.address);
    node.start_with_small_disk(6 << 20, &["--init", &list]);
    node.kv(&["put", "first", "of all"]).ok();
    let value = "x".repeat(120_000);
    let mut acknowledged = 0;
    let last = loop {
        let result = node.kv(&["put", &format!("key{acknowledged:05}"), &value, "--timeout", "3"]);
        if result.code != Some(0) {
            break result;
        }
        acknowledged += 1;
        assert!(acknowledged < 1000, "the disk never filled up");
    };
    assert_matches!(last.code, Some(3 | 4), "{last:?}");
    assert!(0 < acknowledged);
    assert_eq!(node.wait().code(), Some(6));
    assert!(node.log().contains("the node has stopped"), "{}", node.log());
    node.start(&[]);
    let keys = node.kv(&["scan", "--prefix", "key"]).ok().lines().count();
    assert!(acknowledged <= keys && keys <= acknowledged + 1, "{keys} of {acknowledged}");
}

#[test]
fn commands_fail_without_reachable_endpoint() {
    let closed_port = free_address();
    for args in
        [&["get", "k"][..], &["put", "k", "v"], &["status"], &["scan"], &["member", "list"], &["bench"]]
    {
        let all = [args, &["--endpoints", &closed_port, "--timeout", "0.3"]].concat();
        kv(&all).fails(3, &closed_port);
    }
    kv(&["get", "k"]).fails(2, "--endpoints");
    kv(&["get", "k", "--endpoints", "nonsense"]).fails(2, "host:port");
}

#[test]
fn write_is_not_acknowledged_without_quorum() {
    let mut cluster = Cluster::start(3, &[]);
    let leader = cluster.leader();
    for other in [(leader + 1) % 3, (leader + 2) % 3] {
        cluster.nodes[other].kill();
    }
    let result = cluster.nodes[leader].kv(&["put", "k", "v", "--timeout", "1"]);
    assert_matches!(result.code, Some(3 | 4), "{result:?}");
    cluster.nodes[leader].kv(&["get", "started", "--timeout", "1"]).fails(3, "no node could serve");
    assert_eq!(cluster.nodes[leader].kv(&["get", "started", "--local"]).ok(), "yes\n");
}

#[test]
fn command_above_default_message_size_replicates_with_raised_limit() {
    let cluster = Cluster::start(2, &["--command-bytes", "33554432", "--election-timeout-ms", "10000"]);
    cluster.kv_with_input(&["put", "large", "-"], &vec![b'x'; 17 << 20]).ok();
    assert_eq!(cluster.kv(&["delete", "large", "--json"]).json()["previous"]["value_bytes"], 17 << 20);
}

/// Runs `kv` with these environment variables.
fn kv_in(variables: &[(&str, &str)], args: &[&str]) -> CommandResult {
    let mut command = Command::new(KV);
    command.envs(variables.iter().copied()).args(args).stdout(Stdio::piped()).stderr(Stdio::piped());
    let output = Child::spawn(&mut command).unwrap().output(TIMEOUT).expect("the command exits");
    let [out, err] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    CommandResult { code: output.status.code(), out, err }
}

#[test]
fn node_and_client_share_an_environment_file_with_windows_line_endings() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = Node::new(directory.path(), 1);
    let certs = directory.path().join("certs").display().to_string();
    let file = format!(
        "KV_CLUSTER=prod\r\nKV_PEERS={0}\r\nKV_ENDPOINTS={0}\r\nKV_ZONE=a\r\nKV_LOG=info\r\nKV_TIMEOUT=60\r\nKV_NO_BOOTSTRAP=false\r\n\
         KV_ELECTION_PRIORITY={0}=1\r\nKV_NO_SLOW_LEADER_TRANSFER=true\r\n\
         KV_TLS_CERT={certs}/node.pem\r\nKV_TLS_KEY={certs}/node-key.pem\r\nKV_TLS_CA={certs}/ca.pem\r\nKV_TLS_CONNECTION_SECONDS=600\r\n",
        node.address
    );
    let variables: Vec<_> = file.split('\n').filter_map(|line| line.split_once('=')).collect();
    kv_in(&variables, &["certs", &certs]).ok();
    node.start_in_shell(&format!("set -a\n{file}exec \"$0\" \"$@\""), &["--election-timeout-ms", "300"]);
    assert!(node.ready.contains("of cluster prod at"), "{}", node.ready);
    kv_in(&variables, &["put", "k", "v"]).ok();
}

#[test]
fn variable_that_renames_an_existing_cluster_is_named_in_the_error() {
    let mut cluster = Cluster::start(1, &[]);
    let node = &mut cluster.nodes[0];
    node.terminate();
    let serve = ["serve", "--id", "1", "--listen", &node.address, "--data-dir", node.dir.to_str().unwrap()];
    let rejected = kv_in(&[("KV_CLUSTER", "prod")], &serve);
    assert!(rejected.err.contains("keep its data directory"), "{rejected:?}");
    rejected.fails(5, "KV_CLUSTER sets the cluster name \"prod\"");
    node.start_in_shell("KV_CLUSTER=prod exec \"$0\" \"$@\"", &["--cluster", "kv"]);
    assert_eq!(cluster.kv(&["get", "started"]).ok(), "yes\n");
}

#[test]
fn lists_may_be_separated_by_spaces_but_have_no_gaps() {
    let cluster = Cluster::start(1, &[]);
    let list = format!("{} {}", free_address(), cluster.endpoints());
    assert_eq!(cluster.kv(&["get", "started", "--endpoints", &list]).ok(), "yes\n");
    let mut node = Node::new(cluster.folder.path(), 2);
    node.start_fails(&["--peers", &format!("{},,", node.address)]).fails(2, "an empty item");
    node.start(&["--peers", &format!("{} {}", node.address, free_address())]);
}

#[test]
fn control_characters_in_names_and_addresses_are_not_printed() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = Node::new(directory.path(), 1);
    let list = format!("1={}", node.address);
    node.start(&["--init", &list, "--cluster", "a\x1bcb"]);
    node.kv(&["member", "add", "2=\x1bclocalhost:1"]).fails(2, "control character");
    let backup = directory.path().join("\x1bc").display().to_string();
    for printed in
        [node.kv(&["backup", &backup]).ok(), node.kv(&["status"]).ok(), node.ready.clone(), node.log()]
    {
        assert!(!printed.contains('\x1b'), "{printed:?}");
    }
    assert!(node.kv(&["status", "--json"]).json().to_string().contains("a\\u001bcb"));
}

/// The systemd unit restarts a node after exit code 3, but not after 5.
#[test]
fn listen_address_that_is_not_assigned_yet_is_worth_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = Node::new(directory.path(), 1);
    // RFC 5737 reserves it for documentation, so no machine has it.
    let unassigned = "192.0.2.1:7001";
    node.start_fails(&["--join", "--metrics", unassigned]).fails(3, "cannot listen");
    node.address = unassigned.into();
    node.start_fails(&["--join"]).fails(3, "cannot listen");
}

#[test]
fn backup_replaces_only_a_backup_of_the_same_cluster() {
    let (ours, other) = (Cluster::start(1, &[]), Cluster::start(1, &[]));
    let path = ours.folder.path().join("backup").display().to_string();
    fs::write(&path, "").unwrap();
    for flags in [&[][..], &["--compress"], &[]] {
        ours.kv(&[&["backup", &path], flags].concat()).ok();
        let saved = fs::read(&path).unwrap();
        other.kv(&["backup", &path]).fails(5, "is a backup of cluster \"kv\" with the id");
        assert_eq!(fs::read(&path).unwrap(), saved);
    }
    fs::write(&path, "the operator's notes").unwrap();
    ours.kv(&["backup", &path]).fails(5, "cannot be read as a backup");
    assert_eq!(fs::read_to_string(&path).unwrap(), "the operator's notes");
}

#[test]
fn backup_from_another_compressor_is_read_or_named() {
    let cluster = Cluster::start(1, &[]);
    let path = cluster.folder.path().join("backup").display().to_string();
    cluster.kv(&["backup", &path, "--compress"]).ok();
    let frame = fs::read(&path).unwrap();
    // `pzstd` begins with a skippable frame.
    let parallel = [&b"\x50\x2a\x4d\x18\x04\0\0\0size"[..], &frame].concat();
    // The window descriptor of `zstd --long=28`.
    let long = [&frame[..5], &[(28 - 10) << 3], &frame[6..]].concat();
    for bytes in [parallel, long] {
        fs::write(&path, bytes).unwrap();
        kv(&["restore", &path, "--check"]).ok();
    }
    fs::write(&path, b"\x1f\x8b\x08\0").unwrap();
    kv(&["restore", &path, "--check"]).fails(5, "compressed with gzip");
    cluster.kv(&["backup", &format!("{path}.plain")]).ok();
    let plain = fs::read(format!("{path}.plain")).unwrap();
    cluster.kv_with_input(&["restore", "/dev/stdin", "--check"], &plain).fails(5, "not a regular file");
}
