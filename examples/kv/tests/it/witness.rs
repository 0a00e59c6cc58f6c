//! What `status` and `recover` say about two replicas and a witness.

use crate::nodes::{Cluster, Node, kv, until};

/// Nodes in the zones a, b and c, of which the last is a witness that retains 1 MiB of log. The first one
/// leads.
pub(crate) fn cluster() -> Cluster {
    let folder = tempfile::tempdir().unwrap();
    let mut cluster = Cluster { nodes: (1..=3).map(|id| Node::new(folder.path(), id)).collect(), folder };
    (0..3).for_each(|index| start(&mut cluster, index));
    cluster.elect_first();
    until_status_has(
        &cluster,
        &["if one of the nodes 1, 2, 3 is lost, the cluster survives", "zone a", "zone b", "zone c"],
    );
    cluster.transfer(&["1"]);
    cluster
}

fn start(cluster: &mut Cluster, index: usize) {
    let list = cluster.list();
    let all = ["--init", &list, "--snapshot-after-bytes", "1048576", "--metrics", "127.0.0.1:0", "--zone"];
    cluster.nodes[index].start(&[&all, [&["a"][..], &["b"], &["c", "--witness"]][index]].concat());
}

/// Writes this many times 64 KiB.
pub(crate) fn write(cluster: &Cluster, count: usize) {
    let value = "x".repeat(64 << 10);
    (0..count).for_each(|_| drop(cluster.nodes[0].kv(&["put", "large", &value]).ok()));
}

#[track_caller]
fn until_status_has(cluster: &Cluster, phrases: &[&str]) {
    until(phrases[0], || {
        let text = cluster.kv(&["status"]).out;
        phrases.iter().all(|phrase| text.contains(phrase)).ok_or(text)
    });
}

#[test]
#[ignore = "needs about ten seconds"]
fn lag_beyond_the_log_of_a_witness_is_reported_before_and_after_it_loses_writes() {
    let mut cluster = cluster();
    cluster.nodes[1].kill();
    write(&cluster, 6);
    let awaits = "zone a (nodes 1): if it is lost, no write is lost, but writes fail until a member that is down returns";
    until_status_has(&cluster, &["% of the log that a witness retains", awaits]);

    write(&cluster, 50);
    let loses = "zone a (nodes 1): if it is lost, acknowledged writes may be lost";
    until_status_has(
        &cluster,
        &["node 2 lacks entries that no witness", "if node 1 is lost, acknowledged writes may be", loses],
    );
    assert!(cluster.nodes[2].kv(&["zones", "show"]).ok().contains(loses));
    let json = cluster.kv(&["status", "--json"]).json();
    assert_eq!([&json["members"][0]["loss"], &json["zones"]["zones"][0]["loss"]], ["may_lose_writes"; 2]);

    cluster.nodes[0].kill();
    start(&mut cluster, 1);
    until_status_has(&cluster, &["the witness 3 is stuck"]);
    assert_eq!(cluster.kv(&["status"]).code, Some(1));
    cluster.nodes[2].kill();
    assert!(
        cluster.nodes[1].kv(&["zones", "show"]).ok().contains("survives (if all other members are healthy")
    );

    cluster.nodes[1].kill();
    let (new, address) = (cluster.folder.path().join("new"), &cluster.nodes[1].address);
    let [replica, witness, new] =
        [&cluster.nodes[1].dir, &cluster.nodes[2].dir, &new].map(|dir| dir.to_str().unwrap());
    let printed = kv(&["recover", replica, witness, "--data-dir", new, "--address", address, "--yes"]).ok();
    assert!(printed.contains("ACKNOWLEDGED WRITES WILL BE LOST"), "{printed}");
}
