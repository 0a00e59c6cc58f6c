//! Operator commands against real clusters: elections, heartbeats, demotion, address changes, read modes,
//! purging and runtime configuration.

use kv::client::{Client, ClientOptions};

use crate::nodes::{Cluster, Node, free_address, responded, until};

impl Cluster {
    /// Returns the indexes in `nodes` of the followers.
    fn followers(&self) -> Vec<usize> {
        let leader = self.leader();
        (0..self.nodes.len()).filter(|index| *index != leader).collect()
    }

    /// Waits until the node at `index` is a voter and reports exactly the `expected` conditions.
    fn until_conditions(&self, index: usize, expected: &[&str]) {
        until("the conditions of a node", || {
            let status = &self.status_of(self.nodes[index].id)["status"];
            let is_as_expected = status["conditions"] == serde_json::json!(expected);
            if is_as_expected && status["standing"] == "voter" { Ok(()) } else { Err(status.to_string()) }
        });
    }
}

#[test]
fn explicit_campaign_works_while_elections_are_paused() {
    let mut cluster = Cluster::start(3, &[]);
    for node in &cluster.nodes {
        let paused = node.kv(&["elections", "pause"]).ok();
        assert_eq!(paused, format!("{} starts no elections on its own\n", node.address));
    }
    cluster.until_conditions(0, &["its elections are paused"]);
    let leader = cluster.leader();
    let next = (leader + 1) % 3;
    cluster.nodes[leader].kill();
    // No node campaigns on its own. An explicit campaign still works, and the third node grants its vote.
    let elected = until("a successful campaign", || {
        let result = cluster.nodes[next].kv(&["campaign", "--json", "--timeout", "5"]);
        if result.code == Some(0) { Ok(result.json()) } else { Err(format!("{result:?}")) }
    });
    assert!(1 < elected["term"].as_u64().unwrap(), "{elected}");
    assert_eq!(cluster.leader(), next);
    // On the leader, `campaign` is a no-op.
    let again = cluster.nodes[next].kv(&["campaign", "--json"]).json();
    assert_eq!(again, elected);
    cluster.kv(&["put", "k", "v"]).ok();
    let resumed = cluster.nodes[next].kv(&["elections", "resume", "--json"]).json();
    assert_eq!(resumed, serde_json::json!({ "elections_paused": false }));
    cluster.until_conditions(next, &[]);
}

#[test]
fn leader_with_paused_heartbeats_is_replaced() {
    let cluster = Cluster::start(3, &[]);
    let leader = cluster.leader();
    let address = cluster.nodes[leader].address.clone();
    // `--node` selects the node, whatever the endpoints are.
    let paused = cluster.kv(&["heartbeats", "pause", "--node", &address, "--json"]).json();
    assert_eq!(paused, serde_json::json!({ "heartbeats_paused": true }));
    until("another leader", || {
        let next = cluster.leader();
        if next == leader { Err(format!("node {} leads", next + 1)) } else { Ok(()) }
    });
    let resumed = cluster.nodes[leader].kv(&["heartbeats", "resume"]).ok();
    assert_eq!(resumed, format!("{address} sends heartbeats again while it leads\n"));
}

#[test]
fn forget_leader_works_only_on_followers() {
    let cluster = Cluster::start(3, &[]);
    let followers = cluster.followers();
    for index in &followers {
        let forgotten = cluster.nodes[*index].kv(&["forget-leader"]).ok();
        assert!(forgotten.contains("may vote for any"), "{forgotten}");
    }
    let leader = cluster.leader();
    cluster.nodes[leader].kv(&["forget-leader"]).fails(5, "transfer leadership");
    cluster.kv(&["put", "k", "v"]).ok();
    cluster.kv(&["forget-leader", "--node", "127.0.0.1:1"]).fails(3, "127.0.0.1:1");
}

#[test]
fn voters_are_demoted_and_members_are_moved() {
    let mut cluster = Cluster::start(3, &[]);
    let index = cluster.followers()[0];
    let id = cluster.nodes[index].id;
    let id_text = id.to_string();
    let change = cluster.kv(&["member", "demote", &id_text, "--json"]).json();
    assert!(1 < change["index"].as_u64().unwrap() && change["note"].is_null(), "{change}");
    assert!(
        cluster
            .kv(&["member", "list"])
            .ok()
            .contains(&format!("{id}\t{}\tlearner", cluster.nodes[index].address))
    );
    cluster.kv(&["member", "demote", &id_text]).fails(5, "needs a voter");
    cluster.kv(&["member", "demote", "9"]).fails(5, "node 9 is not a member");
    cluster.nodes[index].kv(&["campaign"]).fails(5, "does not vote");

    // Restart the node at a new address, and then update the membership.
    let old = cluster.nodes[index].address.clone();
    restart_elsewhere(&mut cluster.nodes[index]);
    let address = cluster.nodes[index].address.clone();
    let moved = format!("{old}={address}");
    let printed = cluster.kv(&["member", "address", &moved]).ok();
    assert!(printed.starts_with(&format!("node {id} is at {address}")), "{printed}");
    cluster.kv(&["put", "after", "the move"]).ok();
    assert_eq!(cluster.nodes[index].kv(&["get", "after"]).ok(), "the move\n");
    assert!(cluster.kv(&["member", "list"]).ok().contains(&format!("{id}\t{address}\tlearner")));
    cluster.kv(&["member", "address", &moved]).fails(5, "no member has the address");
    cluster.kv(&["member", "address", &address]).fails(2, "lacks the member or its new address");
    cluster.kv(&["member", "address", "9=127.0.0.1:9"]).fails(5, "node 9 is not a member");
    cluster.kv(&["member", "address", "1=0.0.0.0:9"]).fails(2, "peers cannot connect");
    cluster.kv(&["member", "promote", &id_text]).ok();
}

/// Restarts the node at a new address.
fn restart_elsewhere(node: &mut Node) {
    assert!(node.terminate().success());
    node.address = free_address();
    node.start(&[]);
}

fn until_applied(node: &Node, key: &str) {
    until("the node to apply the key", || {
        let read = node.kv(&["get", key, "--local"]);
        if read.code == Some(0) { Ok(()) } else { Err(format!("{read:?}")) }
    });
}

/// Responses must reach a node that has moved, although the sender's membership has its old address. That
/// applies to the vote that elects it, and later to the responses of the node that was down.
#[test]
fn node_changes_address_while_another_is_down() {
    let mut cluster = Cluster::start(3, &[]);
    let leader = cluster.leader();
    let down = (leader + 1) % 3;
    cluster.nodes[down].kill();
    restart_elsewhere(&mut cluster.nodes[leader]);
    let (id, address) = (cluster.nodes[leader].id.to_string(), cluster.nodes[leader].address.clone());
    cluster.kv(&["member", "address", &format!("{id}={address}")]).ok();
    cluster.transfer(&[&id]).ok();
    cluster.nodes[down].start(&[]);
    cluster.kv(&["put", "after", "the move"]).ok();
    until_applied(&cluster.nodes[down], "after");
}

/// A node that has moved still replicates, over the connection that it opens.
#[test]
#[ignore = "needs a long run"]
fn status_explains_a_moved_node_that_still_counts_for_the_quorum() {
    let mut cluster = Cluster::start(3, &[]);
    let leader = cluster.leader();
    let (moved, other) = ((leader + 1) % 3, (leader + 2) % 3);
    restart_elsewhere(&mut cluster.nodes[moved]);
    until("status to explain the move", || {
        let out = cluster.nodes[leader].kv(&["status"]).out;
        let is_explained =
            out.contains("if it has moved, run `member address`") && out.contains("the cluster survives");
        is_explained.ok_or(out)
    });
    cluster.nodes[other].kill();
    cluster.nodes[leader].kv(&["put", "after", "the loss"]).ok();
}

/// The new node's log starts with the leader's old address. If it responded there, replication would stall
/// once the leader's in-flight window is full.
#[test]
fn a_node_joins_a_cluster_whose_leader_has_moved() {
    let mut cluster = Cluster::start(1, &["--snapshot-after-bytes", "0"]);
    let lines: String = (0..24).map(|n| format!("{n}\t{}\n", "x".repeat(1 << 20))).collect();
    cluster.nodes[0].kv_with_input(&["import", "-"], lines.as_bytes()).ok();
    restart_elsewhere(&mut cluster.nodes[0]);
    let leader = &cluster.nodes[0];
    leader.kv(&["member", "address", &format!("1={}", leader.address)]).ok();
    leader.kv(&["put", "after", "the move"]).ok();
    let mut second = Node::new(cluster.folder.path(), 2);
    second.start(&["--join"]);
    leader.kv(&["member", "add", &format!("2={}", second.address)]).ok();
    until_applied(&second, "after");
}

#[test]
fn lease_read_sees_latest_write() {
    let cluster = Cluster::start(3, &["--lease-drift-ppm", "1000"]);
    for round in 0..5 {
        let value = round.to_string();
        cluster.kv(&["put", "k", &value]).ok();
        for node in &cluster.nodes {
            assert_eq!(node.kv(&["get", "k", "--lease"]).ok(), format!("{value}\n"));
        }
    }
    // Leases depend on followers not voting early, so a follower rejects both commands.
    let follower = cluster.followers()[0];
    cluster.nodes[follower].kv(&["forget-leader"]).fails(5, "leases");
    cluster.nodes[follower].kv(&["campaign"]).fails(1, "promise");
    cluster.kv(&["get", "k", "--lease", "--local"]).fails(2, "--local");
    cluster.nodes[follower]
        .start_fails(&["--lease-drift-ppm", "0"])
        .fails(2, "lease_clock_drift_ppm_max is 0");
}

#[test]
fn read_honors_requested_freshness() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.kv(&["put", "k", "v"]).ok();
    // This read contacts the leader, and its confirmation then stays fresh enough for an hour.
    assert_eq!(cluster.nodes[0].kv(&["get", "k", "--within", "3600"]).ok(), "v\n");
    let applied = cluster.status_of(1)["status"]["applied_index"].to_string();
    let next = (applied.parse::<u64>().unwrap() + 1000).to_string();
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    // Without a quorum, no new read can be confirmed.
    let alone = &cluster.nodes[0];
    for freshness in [&["--within", "3600"][..], &["--entry", &applied], &["--local"]] {
        assert_eq!(alone.kv(&[&["get", "k"], freshness].concat()).ok(), "v\n");
    }
    for freshness in [&["--within", "0.001"][..], &["--entry", &next], &[]] {
        let read = alone.kv(&[&["get", "k", "--timeout", "2"], freshness].concat());
        read.fails(3, "`kv status` shows whether it has a leader");
    }
    alone.kv(&["get", "k", "--within", "1", "--entry", "1"]).fails(2, "--entry");
}

#[test]
fn any_node_accepts_transfer_request() {
    let cluster = Cluster::start(3, &[]);
    for _ in 0..2 {
        let followers = cluster.followers();
        let (via, target) = (&cluster.nodes[followers[0]], cluster.nodes[followers[1]].id);
        let done = cluster.transfer(&[&target.to_string(), "--node", &via.address, "--json"]).json();
        assert_eq!(done, serde_json::json!({ "leader": target }));
        // A transfer to the current leader succeeds too.
        assert_eq!(cluster.transfer(&[&target.to_string()]).ok(), format!("node {target} leads\n"));
        assert_eq!(cluster.nodes[cluster.leader()].id, target);
    }
    cluster.nodes[cluster.followers()[0]].kv(&["transfer", "9"]).fails(5, "node 9 does not vote");
}

#[test]
fn log_is_purged_up_to_snapshot() {
    let cluster = Cluster::start(1, &[]);
    cluster.kv(&["purge"]).fails(5, "there is no snapshot");
    for key in ["a", "b", "c"] {
        cluster.kv(&["put", key, "v"]).ok();
    }
    let snapshot = cluster.kv(&["snapshot", "--json"]).json();
    let index = snapshot["index"].as_u64().unwrap();
    assert!(0 < snapshot["size_bytes"].as_u64().unwrap(), "{snapshot}");
    assert_eq!(cluster.kv(&["purge", "2", "--json"]).json()["index"], 2);
    cluster.kv(&["purge", "1000"]).fails(5, "entry 1000 is not in the latest snapshot");
    let text = cluster.kv(&["purge"]).ok();
    assert!(text.contains(&format!("is purged up to entry {index} of term")), "{text}");
    assert_eq!(cluster.status_of(1)["status"]["purged_index"], index);
    let text = cluster.kv(&["snapshot"]).ok();
    assert!(text.contains(&format!("ends with entry {index} of term")) && text.contains(" bytes"), "{text}");
}

#[test]
fn no_wait_write_is_rejected_under_backpressure() {
    // The election timeout is long enough that the leader keeps leading without followers until the test
    // ends.
    let limits = ["--election-timeout-ms", "4000", "--uncommitted-bytes", "2000", "--command-bytes", "2000"];
    let directory = tempfile::tempdir().unwrap();
    let mut nodes: Vec<Node> = (1..=3).map(|id| Node::new(directory.path(), id)).collect();
    let list = nodes.iter().map(|node| format!("{}={}", node.id, node.address)).collect::<Vec<_>>().join(",");
    for node in &mut nodes {
        node.start(&[&["--init", list.as_str()], &limits[..]].concat());
    }
    let leads = until("a successful campaign", || {
        let result = nodes[0].kv(&["campaign", "--timeout", "5"]);
        if result.code == Some(0) { Ok(result.out) } else { Err(format!("{result:?}")) }
    });
    assert!(leads.contains("leads in term"), "{leads}");
    // This write waits until bootstrap has made all nodes voters.
    nodes[0].kv(&["put", "first", "v"]).ok();
    let uncontended = nodes[0].kv(&["put", "k", "v", "--no-wait", "--json"]).json();
    assert_eq!(uncontended["previous"]["value"], serde_json::Value::Null);

    let (leader, followers) = nodes.split_at_mut(1);
    followers.iter_mut().for_each(Node::kill);
    let value = "x".repeat(1200);
    std::thread::scope(|scope| {
        // This write is admitted but cannot commit, so its outcome is unknown.
        let waiting = scope.spawn(|| leader[0].kv(&["put", "waiting", &value, "--timeout", "3"]));
        let rejected = until("the leader to be busy", || {
            let result = leader[0].kv(&["put", "refused", &value, "--no-wait", "--timeout", "0.3"]);
            // An early attempt may arrive before the waiting write.
            if result.err.contains("busy") { Ok(result) } else { Err(format!("{result:?}")) }
        });
        rejected.fails(3, "the limit uncommitted_bytes_max is 2000");
        waiting.join().unwrap().fails(4, "outcome unknown");
    });
}

/// A purge immediately after a snapshot must see that snapshot, even if the published metrics do not show it
/// yet.
#[tokio::test(flavor = "multi_thread")]
async fn purge_sees_snapshot_that_was_just_built() {
    let cluster = Cluster::start(1, &["--log-keep-entries", "1000000"]);
    let node = &cluster.nodes[0].address;
    let client = Client::new(vec![node.clone()], ClientOptions::default());
    // Constant writes keep the metrics throttled, so that they lag the snapshot.
    let (writer, delete) = (client.clone(), kv::client::Command::Delete { key: "k".into() });
    let writing = tokio::spawn(async move { while writer.apply(delete.clone()).await.is_ok() {} });
    for _ in 0..20 {
        let snapshot = client.snapshot(node).await.unwrap();
        assert_eq!(client.purge(node, None).await.unwrap(), (snapshot.index, snapshot.term));
    }
    writing.abort();
}

#[test]
fn config_changes_at_runtime() {
    let mut cluster = Cluster::start(1, &["--snapshot-after", "0", "--command-bytes", "10000"]);
    let node = &cluster.nodes[0];
    let shown = node.kv(&["config", "show"]).ok();
    assert!(shown.contains("snapshot-after=0\n") && shown.contains("log=info\n"), "{shown}");
    assert!(shown.contains("heartbeat-interval-ms=\n"), "it is derived from the election timeout: {shown}");

    // One invalid value rejects the whole change.
    for (wrong, message) in [
        ("heartbeat-interval-ms=76", "allowed: 1 to 75"),
        ("lease-drift-ppm=1000", "cannot change while the node runs"),
        ("command-bytes=10001", "restart it for longer ones"),
        ("read-timeout-ms=soon", "a whole number is expected"),
        ("read-timeout-ms=", "read-timeout-ms is empty"),
        ("threads=2", "there is no threads to be changed, only apply-entries, command-bytes"),
        ("log=kv=loud", "no filter"),
        // If these were accepted as module names, they would turn off all logging.
        ("log=inof", "\"inof\" is no level"),
        ("log=info,openconsensus", "\"openconsensus\" is no level"),
        ("log=", "\"\" is no level"),
    ] {
        node.kv(&["config", "set", "promotion-lag=5", wrong]).fails(5, message);
    }
    assert_eq!(node.kv(&["config", "show"]).ok(), shown);

    let set = node.kv(&["config", "set", "--json", "snapshot-after=10", "log=debug", "command-bytes=100"]);
    assert_eq!(set.json()["snapshot-after"], "10");
    node.kv(&["put", "k", &"x".repeat(101)]).fails(5, "the limit command_bytes_max is 100");
    for n in 0..10 {
        node.kv(&["put", &n.to_string(), "v"]).ok();
    }
    until("a snapshot and debug logging", || {
        let status = cluster.status_of(1)["status"].clone();
        let has_debug = cluster.nodes[0].log().contains(" DEBUG ");
        if status["snapshot_index"] == 0 || !has_debug { Err(status.to_string()) } else { Ok(()) }
    });

    // A restart reverts to the command-line settings.
    cluster.nodes[0].terminate();
    cluster.nodes[0].start(&["--snapshot-after", "0", "--command-bytes", "10000"]);
    assert_eq!(cluster.nodes[0].kv(&["config", "show"]).ok(), shown);
}

#[test]
#[ignore = "needs some seconds"]
fn status_shows_priorities_and_why_the_preferred_node_does_not_lead() {
    let mut cluster = Cluster::start(3, &[]);
    assert!(!responded(|| cluster.kv(&["status"])).out.contains("priorit"));
    let flag = format!("--election-priority={}=5", cluster.nodes[2].address);
    for node in &mut cluster.nodes {
        node.kill();
    }
    for node in &mut cluster.nodes[..2] {
        node.start(&[&flag]);
    }
    let await_remark = |cluster: &Cluster, text: &str| {
        until(text, || {
            let status = cluster.kv(&["status"]).out;
            status.contains(text).ok_or(status)
        });
    };
    await_remark(&cluster, "election priorities: 5 for node 3\n");
    await_remark(&cluster, "node 3 has a higher priority, but does not lead: it is unreachable");
    until("the priority in JSON", || {
        let status = cluster.kv(&["status", "--json"]).out;
        status.contains(r#""priority":5"#).ok_or(status)
    });
    cluster.nodes[2].start(&[]);
    await_remark(&cluster, "has other election priorities");
}
