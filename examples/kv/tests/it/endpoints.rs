//! Clients use one cluster, through whichever endpoint they can reach.

use std::io::{BufRead, BufReader};
use std::time::Duration;
use std::{assert_matches, fs};

use kv::client::{Client, ClientError, ClientOptions, Command};
use openconsensus::ClusterId;
use openconsensus_network_grpc::cluster::{fence, parse_id};
use tonic::Code;
use tonic::transport::Channel;

use crate::nodes::{Cluster, Node, free_address, kv, responded, until};

fn id_of(node: &Node) -> String {
    node.kv(&["status", "--json"]).json()["cluster_id"].as_str().unwrap().to_owned()
}

#[test]
fn endpoints_of_two_clusters_require_a_cluster_id() {
    let (one, other) = (Cluster::start(1, &[]), Cluster::start(1, &[]));
    let both = format!("{},{}", one.endpoints(), other.endpoints());
    // On a busy machine an endpoint may respond too late for the check.
    let rejected = until("both endpoints to respond", || {
        let result = kv(&["get", "started", "--endpoints", &both]);
        if result.code == Some(0) { Err(format!("{result:?}")) } else { Ok(result) }
    });
    let id = id_of(&other.nodes[0]);
    rejected.fails(5, &format!("{} is in {id}", other.endpoints()));
    for command in [&["snapshot"][..], &["purge"], &["config", "set", "log=info"], &["elections", "resume"]] {
        until("a node command to be rejected", || {
            let result = kv(&[command, &["--endpoints", &both]].concat());
            result.err.contains("different clusters").ok_or_else(|| format!("{result:?}"))
        });
    }
    kv(&["put", "k", "v", "--endpoints", &both, "--cluster-id", &id]).ok();
    assert_eq!(other.kv(&["get", "k"]).ok(), "v\n");
    for command in [&["put", "k", "v"][..], &["scan"], &["status"], &["elections", "pause"]] {
        one.kv(&[command, &["--cluster-id", &id]].concat()).fails(5, "wrong cluster");
    }
    one.kv(&["get", "k"]).fails(1, "");
}

#[tokio::test]
async fn a_node_is_fenced_only_under_its_own_cluster_id() {
    let cluster = Cluster::start(1, &[]);
    let (own, other) = (parse_id(&id_of(&cluster.nodes[0])).unwrap(), ClusterId::new(7));
    let channel = Channel::from_shared(format!("http://{}", cluster.endpoints())).unwrap().connect_lazy();
    for (old, successor, code) in [
        (other, own, Code::FailedPrecondition),
        (own, own, Code::InvalidArgument),
        (ClusterId::NONE, other, Code::InvalidArgument),
    ] {
        assert_eq!(fence(channel.clone(), old, successor).await.unwrap_err().code(), code);
    }
    cluster.kv(&["put", "k", "v"]).ok();
}

#[test]
fn a_recovered_cluster_fences_the_old_majority_when_it_returns() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.nodes[2].kv(&["get", "started"]).ok();
    cluster.nodes.iter_mut().for_each(Node::kill);
    let (old, survivor) = cluster.nodes.split_at_mut(2);
    let survivor = &mut survivor[0];
    let recover = |name: &str, extra: &[&str]| {
        let dir = cluster.folder.path().join(name);
        let (from, to) = (survivor.dir.to_str().unwrap(), dir.to_str().unwrap());
        kv(&[&["recover", from, "--data-dir", to, "--address", &survivor.address, "--yes"], extra].concat())
            .ok();
        dir
    };
    assert!(!recover("rehearsal", &["--no-fence"]).join("fence-targets").exists());
    survivor.dir = recover("new", &[]);
    survivor.start_alone();
    survivor.kv(&["put", "started", "again"]).ok();
    old.iter_mut().for_each(|node| node.start(&[]));
    for node in old {
        assert_eq!(node.wait().code(), Some(5));
    }
    assert_eq!(cluster.kv(&["get", "started"]).ok(), "again\n");

    // The fence outlasts the new cluster, and leaves the data intact.
    let successor = id_of(&cluster.nodes[2]);
    cluster.nodes[2].kill();
    for node in &mut cluster.nodes[..2] {
        node.start_fails(&[]).fails(5, "this node is fenced");
        let (dir, copy) = (node.dir.to_str().unwrap(), node.dir.with_extension("recovered"));
        let recover = ["recover", dir, "--data-dir", copy.to_str().unwrap(), "--address", &node.address];
        let unconfirmed = kv(&recover);
        let warning = format!("{dir} was fenced by its successor, cluster {successor}");
        assert!(unconfirmed.code == Some(5) && unconfirmed.out.contains(&warning), "{unconfirmed:?}");
        let output = kv(&[&recover[..], &["--yes", "--json"]].concat()).json();
        assert_eq!(output["fenced"], serde_json::json!([{ "data_dir": dir, "successor": successor }]));
        fs::remove_file(node.dir.join("fenced")).unwrap();
        node.start(&["--election-timeout-ms", "500"]);
    }
    assert_eq!(cluster.kv(&["get", "started"]).ok(), "yes\n");
    fs::write(cluster.nodes[2].dir.join("fence-targets"), "typo\n").unwrap();
    cluster.nodes[2].start_fails(&[]).fails(5, "expected CLUSTER_ID HOST:PORT");
}

/// As with a port-forward, the client cannot connect to the advertised addresses.
#[test]
fn one_reachable_follower_is_enough() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster =
        Cluster { nodes: (1..=3).map(|id| Node::new(directory.path(), id)).collect(), folder: directory };
    let (real, advertised) = (cluster.list(), [(); 3].map(|()| free_address()));
    let init = format!("--init=1={},2={}", advertised[0], advertised[1]);
    for ((node, address), origin) in cluster.nodes.iter_mut().zip(&advertised).zip([&init, &init, "--join"]) {
        node.start(&["--advertise", address, "--peer-via", &real, origin]);
    }
    cluster.elect_first();
    cluster.transfer(&["1"]).ok();
    let follower = &cluster.nodes[1];
    follower.kv(&["put", "k", "v"]).ok();
    follower.kv(&["member", "add", &format!("3={}", advertised[2]), "--wait", "60"]).ok();
    until("the status of all members", || {
        let result = follower.kv(&["status"]);
        let is_complete =
            result.code == Some(0) && result.out.contains("learner") && !result.out.contains("unreachable");
        is_complete.ok_or_else(|| format!("{result:?}"))
    });
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = Client::new(vec![follower.address.clone()], Default::default());
        let writer = client.with_timeout(crate::nodes::TIMEOUT).writer();
        for value in ["1", "2", "3"] {
            writer.apply(Command::Put { key: "k".into(), value: value.into() }).await.unwrap();
        }
    });
    assert_eq!(follower.kv(&["get", "k"]).ok(), "3\n");
}

/// A listener that never accepts behaves like a paused process: the kernel completes the connection.
fn hung_endpoint() -> (std::net::TcpListener, String) {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (listener, address)
}

#[tokio::test]
async fn calls_start_at_an_endpoint_that_responded_to_the_check() {
    let (cluster, (_listener, hung)) = (Cluster::start(1, &[]), hung_endpoint());
    // An attempt at the hung endpoint would take the whole call.
    let timeout = crate::nodes::TIMEOUT;
    let options = ClientOptions { timeout, attempt_timeout: timeout, ..ClientOptions::default() };
    let client = Client::new(vec![hung, cluster.endpoints()], options);
    client.apply(Command::Put { key: "k".into(), value: "v".into() }).await.unwrap();
}

#[tokio::test]
async fn non_idempotent_request_avoids_hung_endpoint() {
    let (cluster, (_listener, hung)) = (Cluster::start(1, &[]), hung_endpoint());
    let id = parse_id(&id_of(&cluster.nodes[0])).unwrap();
    let options = ClientOptions { attempt_timeout: Duration::from_millis(100), ..ClientOptions::default() };
    // With a cluster id, no check finds the hung endpoint first.
    let client = || Client::new(vec![hung.clone(), cluster.endpoints()], options.clone()).with_cluster_id(id);
    assert_eq!(client().transfer(Some(1)).await, Ok(1));
    let removed = client().member_remove(&[9]).await;
    assert_matches!(removed, Err(ClientError::Refused(_)));
}

#[test]
fn status_does_not_advise_running_status() {
    let (_listener, hung) = hung_endpoint();
    let result = kv(&["status", "--endpoints", &hung, "--timeout", "0.3"]);
    assert!(result.code == Some(3) && !result.err.contains("`kv status`"), "{result:?}");
}

#[test]
fn a_backup_skips_an_endpoint_that_is_down() {
    let cluster = Cluster::start(1, &[]);
    let file = cluster.folder.path().join("backup");
    let backup = |endpoints: String| kv(&["backup", file.to_str().unwrap(), "--endpoints", &endpoints]);
    backup(format!("{},{}", free_address(), cluster.endpoints())).ok();
    backup(format!("{}, {}", cluster.endpoints(), free_address())).ok();
    backup(format!("http://{}", cluster.endpoints())).fails(2, "it is a URL");
    let (file, endpoints) = (file.to_str().unwrap(), format!("{},{}", free_address(), cluster.endpoints()));
    kv(&["backup", file, "--local", "--endpoints", &endpoints, "--timeout", "0.3"]).fails(3, "with --node");
    let dir = format!("{file}.recovered");
    kv(&["recover", file, "--data-dir", &dir, "--address", &free_address()]).fails(5, "`kv restore`");
    cluster.kv(&["backup", "-"]).fails(2, "standard output");
}

#[test]
fn status_finds_members_whose_addresses_changed() {
    let mut cluster = Cluster::start(2, &[]);
    cluster.nodes.iter_mut().for_each(Node::kill);
    for node in &mut cluster.nodes {
        node.address = free_address();
        node.start(&[]);
    }
    until("both mismatches", || {
        let out = cluster.kv(&["status"]).out;
        if out.matches("--peer-via").count() == 2 && !out.contains("unreachable") { Ok(()) } else { Err(out) }
    });
}

#[test]
fn watch_fails_once_only_another_cluster_responds() {
    let other = Cluster::start(1, &[]);
    // Like a fenced node, it drops a call in flight and then closes its port.
    let old = std::net::TcpListener::bind(free_address()).unwrap();
    let endpoints = format!("{},{}", old.local_addr().unwrap(), other.endpoints());
    std::thread::spawn(move || {
        let bytes = BufReader::new(old.accept().unwrap().0).split(b'~');
        bytes.take(4).for_each(drop);
    });
    let id = "7".repeat(32);
    responded(|| kv(&["watch", "~~~~", "--endpoints", &endpoints, "--cluster-id", &id, "--timeout", "2"]))
        .fails(5, "wrong cluster");
}
