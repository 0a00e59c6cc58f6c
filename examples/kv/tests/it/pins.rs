//! What an operator sees of pins, and of a node that waits.

use crate::nodes::scrape::http_request;
use crate::nodes::{Cluster, Node, free_address, kv, until};

const WRONG: &str = "77777777777777777777777777777777";

fn cluster_id(cluster: &Cluster) -> String {
    cluster.kv(&["status", "--json"]).json()["cluster_id"].as_str().unwrap().to_owned()
}

fn page(address: &str, path: &str) -> String {
    http_request(address, &format!("GET {path} HTTP/1.1\r\nhost: x\r\n\r\n")).2
}

#[test]
fn log_status_and_metrics_show_the_pin() {
    let metrics = free_address();
    let mut cluster = Cluster::start(1, &["--metrics", &metrics]);
    let id = cluster_id(&cluster);
    assert!(cluster.nodes[0].log().contains("this node is not pinned"));
    assert!(
        cluster.kv(&["status"]).ok().contains("pinned to it: no node; without --require-cluster-id: node 1")
    );
    assert!(
        page(&metrics, "/metrics").lines().any(|line| line.starts_with("kv_pinned{") && line.ends_with(" 0"))
    );

    cluster.nodes[0].kill();
    cluster.nodes[0].start(&["--metrics", &metrics, "--require-cluster-id", &id]);
    assert!(cluster.nodes[0].log().contains(&format!("this node is pinned to cluster {id}")));
    assert!(cluster.kv(&["status"]).out.contains("pinned to it: all nodes"));
    let is_pinned = |line: &str| line.starts_with("kv_pinned{") && line.contains(&id) && line.ends_with(" 1");
    assert!(page(&metrics, "/metrics").lines().any(is_pinned));
}

#[test]
fn wrong_pin_is_named_to_a_pinned_client() {
    let mut cluster = Cluster::start(2, &[]);
    let (id, metrics) = (cluster_id(&cluster), free_address());
    let cause = format!("cannot join cluster {id}, because its --require-cluster-id is {WRONG}");
    let mut new = Node::new(cluster.folder.path(), 3);
    // It takes the place of a member.
    cluster.nodes[1].kill();
    new.address.clone_from(&cluster.nodes[1].address);
    new.start(&["--join", "--require-cluster-id", WRONG, "--metrics", &metrics]);

    let own = new.kv(&["status", "--cluster-id", &id]);
    assert!(own.out.contains(&cause) && !own.out.contains("cluster id:"), "{own:?}");
    assert!(page(&metrics, "/readyz").contains(WRONG));
    let seen = cluster.nodes[0].kv(&["status", "--json", "--cluster-id", &id]).out;
    let seen: serde_json::Value = serde_json::from_str(&seen).unwrap();
    assert_eq!(seen["members"][1]["error_cause"], "empty_node", "{seen}");
    assert!(seen["members"][1]["error"].as_str().unwrap().contains(&cause), "{seen}");
    let newcomer = format!("3={}", new.address);
    cluster.nodes[0].kv(&["member", "add", &newcomer]).fails(5, &cause);
    cluster.nodes[0].kv(&["member", "replace", "2", &newcomer, "--cluster-id", &id]).fails(5, &cause);
}

#[test]
fn rehearsal_does_not_advise_new_pins_for_the_live_cluster() {
    let cluster = Cluster::start(1, &[]);
    let path = |name: &str| cluster.folder.path().join(name).to_str().unwrap().to_owned();
    cluster.kv(&["backup", &path("backup")]).ok();
    let restore = |name: &str, flags: &[&str]| {
        let (backup, dir) = (path("backup"), path(name));
        kv(&[&["restore", &backup, "--address", "127.0.0.1:1", "--data-dir", &dir], flags].concat()).ok()
    };
    let (real, rehearsal) = (restore("real", &[]), restore("rehearsal", &["--no-fence"]));
    assert!(real.contains("on every node") && real.contains("  KV_CLUSTER_ID="), "{real}");
    assert!(!rehearsal.contains("on every node") && rehearsal.contains("--cluster-id "), "{rehearsal}");
}

#[test]
fn status_of_a_lone_node_names_the_start_wait() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = Node::new(folder.path(), 1);
    let init = format!("--init=1={}", node.address);
    let assert_waits = |node: &mut Node| {
        node.start(&[&init, "--election-timeout-ms", "60000"]);
        let status = node.kv(&["status"]);
        assert!(status.out.contains("node 1: it is in its start wait"), "{status:?}");
        node.kill();
    };
    assert_waits(&mut node);
    node.start(&[&init, "--election-timeout-ms", "100"]);
    let status = until("a leader", || {
        Some(node.kv(&["status"])).filter(|it| it.code == Some(0)).ok_or_else(String::new)
    });
    assert!(!status.out.contains("start wait"), "{status:?}");
    node.kill();
    assert_waits(&mut node);
}
