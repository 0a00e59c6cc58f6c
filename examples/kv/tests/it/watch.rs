//! `kv watch` prints every change of a key in order, even across node failures.

use std::process::{Command, Stdio};

use openconsensus_harness::Child;

use crate::nodes::{Cluster, KV, TIMEOUT, kv, responded};

/// A running `kv watch`.
struct Watcher(Child);

impl Watcher {
    fn start(cluster: &Cluster, args: &[&str]) -> Self {
        let mut command = Command::new(KV);
        command.arg("watch").args(args).env("KV_ENDPOINTS", cluster.endpoints()).env("KV_TIMEOUT", "60");
        Self(Child::spawn(command.stdin(Stdio::null()).stdout(Stdio::piped())).unwrap())
    }

    fn exit_code(&mut self) -> Option<i32> {
        self.0.wait(TIMEOUT).unwrap().code()
    }

    /// Returns the next line of output.
    #[track_caller]
    fn next(&mut self) -> String {
        self.0.read_line(TIMEOUT).unwrap().expect("a change is printed")
    }

    /// Returns the next change without its log index. Asserts that the index is greater than `entry`, and
    /// stores it there.
    #[track_caller]
    fn change(&mut self, entry: &mut u64) -> String {
        let line = self.next();
        let (position, change) = line.split_once('\t').unwrap();
        let index: u64 = position.split_once('@').unwrap().0.parse().unwrap();
        assert!(*entry < index, "{line} is not after entry {entry}");
        *entry = index;
        change.to_owned()
    }
}

#[test]
#[ignore = "needs a long run"]
fn changes_are_printed_once_in_order_across_leader_kills() {
    let mut cluster = Cluster::start(3, &[]);
    let mut watcher = Watcher::start(&cluster, &["--prefix", "a", "--after", "0"]);
    let mut entry = 0;
    for number in 0..30 {
        cluster.kv(&["put", "a/key", &number.to_string()]).ok();
        cluster.kv(&["put", "other", "x"]).ok();
        if number % 10 == 5 {
            let leader = cluster.leader();
            cluster.nodes[leader].kill();
            cluster.nodes[leader].start(&[]);
        }
        assert_eq!(watcher.change(&mut entry), format!("a/key\t{number}"));
    }
}

#[test]
fn watch_prints_only_actual_changes_of_its_key() {
    let cluster = Cluster::start(1, &[]);
    cluster.kv(&["put", "k", "before"]).ok();
    let mut watcher = Watcher::start(&cluster, &["k", "--after", "0"]);
    let mut entry = 0;
    assert_eq!(watcher.change(&mut entry), "k\tbefore");
    cluster.kv(&["put", "key", "of another name"]).ok();
    cluster.kv(&["cas", "k", "--expect", "wrong", "--set", "never"]).fails(1, "it is before");
    cluster.kv(&["cas", "k", "--expect", "before", "--set", ""]).ok();
    assert_eq!(watcher.change(&mut entry), "k\t");
    cluster.kv(&["delete", "k"]).ok();
    assert_eq!(watcher.change(&mut entry), "k");
    cluster.kv(&["delete", "k"]).ok();
    // A second watch starts here, with JSON output.
    let after = entry.to_string();
    let mut json = Watcher::start(&cluster, &["k", "--json", "--after", &after]);
    cluster.kv(&["put", "k", "last"]).ok();
    assert_eq!(watcher.change(&mut entry), "k\tlast");
    let line: serde_json::Value = serde_json::from_str(&json.next()).unwrap();
    let position = line["position"].as_str().filter(|position| position.starts_with(&format!("{entry}@")));
    assert_eq!(
        line,
        serde_json::json!({ "entry": entry, "position": position.unwrap(), "key": "k", "value": "last" })
    );
}

/// A node keeps only the changes since its last start. A watch from an earlier position must fail, not skip
/// changes.
#[test]
fn watch_from_before_retained_history_fails_with_advice() {
    let mut cluster = Cluster::start(1, &[]);
    cluster.kv(&["put", "k", "1"]).ok();
    cluster.nodes[0].terminate();
    cluster.nodes[0].start(&[]);
    responded(|| cluster.kv(&["watch", "k", "--after", "0", "--timeout", "2"]))
        .fails(3, "read the keys, and watch from there on");
}

#[test]
fn a_watch_and_its_positions_fail_after_a_restore() {
    let mut cluster = Cluster::start(1, &[]);
    let [backup, dir] = ["backup", "new"].map(|name| cluster.folder.path().join(name).display().to_string());
    cluster.kv(&["backup", &backup]).ok();
    cluster.kv(&["put", "k", "1"]).ok();
    cluster.kv(&["put", "k", "2"]).ok();
    let line = Watcher::start(&cluster, &["k", "--after", "0"]).next();
    let position = line.strip_suffix("\tk\t1").unwrap();
    assert_eq!(Watcher::start(&cluster, &["k", "--after", position]).change(&mut 0), "k\t2");
    let mut watcher = Watcher::start(&cluster, &["k", "--after", "0"]);
    watcher.next();

    let node = &mut cluster.nodes[0];
    kv(&["restore", &backup, "--id", "1", "--address", &node.address, "--data-dir", &dir]).ok();
    node.kill();
    node.dir = dir.into();
    node.start(&[]);
    assert_eq!(watcher.exit_code(), Some(5));
    node.kv(&["watch", "k", "--after", position]).fails(5, "wrong cluster");
    node.kv(&["get", "k", "--entry", position]).fails(5, "wrong cluster");
    node.kv(&["watch", "k", "--after", "3@abc"]).fails(2, "32 hexadecimal digits");

    // The new cluster reuses the index.
    for value in ["3", "4", "5"] {
        node.kv(&["put", "k", value]).ok();
    }
    let (index, _) = position.split_once('@').unwrap();
    let status = node.kv(&["status"]).ok();
    let id = status.lines().find_map(|line| line.strip_prefix("cluster id: ")).unwrap();
    for command in [["watch", "k", "--after", index], ["get", "k", "--entry", index]] {
        node.kv(&command).fails(5, "may be from its predecessor");
        node.kv(&[&command[..], &["--cluster-id", id]].concat()).fails(5, "may be from its predecessor");
    }
    node.kv(&["watch", "k", "--after", &format!("1000@{id}")]).fails(5, "beyond the last committed entry");
    assert_eq!(node.kv(&["get", "k", "--entry", &format!("{index}@{id}")]).ok(), "5\n");
    assert_eq!(Watcher::start(&cluster, &["k", "--after", &format!("{index}@{id}")]).change(&mut 0), "k\t3");
}

#[test]
fn a_cluster_that_was_restored_without_fencing_refuses_a_bare_index() {
    let mut cluster = Cluster::start(1, &[]);
    let [backup, dir] = ["backup", "new"].map(|name| cluster.folder.path().join(name).display().to_string());
    cluster.kv(&["backup", &backup]).ok();
    let node = &mut cluster.nodes[0];
    node.kill();
    kv(&["restore", &backup, "--no-fence", "--id", "1", "--address", &node.address, "--data-dir", &dir]).ok();
    node.dir = dir.into();
    node.start_alone();
    node.kv(&["get", "started", "--entry", "1"]).fails(5, "may be from its predecessor");
}

#[test]
#[ignore = "needs a long run"]
fn a_watch_on_an_isolated_node_fails_over_or_fails() {
    let mut cluster = Cluster::start(3, &["--read-timeout-ms", "1000"]);
    let mut watcher = Watcher::start(&cluster, &["started", "--after", "0", "--timeout", "8"]);
    let mut entry = 0;
    assert_eq!(watcher.change(&mut entry), "started\tyes");
    // The watched node keeps running, but receives no more entries.
    cluster.transfer(&["2"]).ok();
    cluster.kv(&["member", "remove", "1"]).ok();
    cluster.kv(&["put", "started", "later"]).ok();
    assert_eq!(watcher.change(&mut entry), "started\tlater");
    cluster.nodes[2].kill();
    assert_eq!(watcher.exit_code(), Some(3));
}
