//! `kv watch`: every change of a key, in order, whatever happens to the nodes.

use std::process::{Command, Stdio};

use openconsensus_harness::Child;

use crate::nodes::{Cluster, KV, PATIENCE, kv, responded};

/// A running `kv watch`.
struct Watching(Child);

impl Watching {
    fn start(cluster: &Cluster, args: &[&str]) -> Self {
        let mut command = Command::new(KV);
        command.arg("watch").args(args).env("KV_ENDPOINTS", cluster.endpoints()).env("KV_TIMEOUT", "60");
        Self(Child::spawn(command.stdin(Stdio::null()).stdout(Stdio::piped())).unwrap())
    }

    fn exit_code(&mut self) -> Option<i32> {
        self.0.wait(PATIENCE).unwrap().code()
    }

    /// The next line.
    #[track_caller]
    fn next(&mut self) -> String {
        self.0.read_line(PATIENCE).unwrap().expect("a change is printed")
    }

    /// The next change without its entry, which is later than `entry`.
    #[track_caller]
    fn change(&mut self, entry: &mut u64) -> String {
        let line = self.next();
        let (index, change) = line.split_once('\t').unwrap();
        let index: u64 = index.parse().unwrap();
        assert!(*entry < index, "{line} comes behind entry {entry}");
        *entry = index;
        change.to_owned()
    }
}

#[test]
#[ignore = "needs a long run"]
fn every_change_is_printed_once_and_in_order_while_leaders_die() {
    let mut cluster = Cluster::start(3, &[]);
    let mut watching = Watching::start(&cluster, &["--prefix", "a", "--after", "0"]);
    let mut entry = 0;
    for number in 0..30 {
        cluster.kv(&["put", "a/key", &number.to_string()]).ok();
        cluster.kv(&["put", "other", "x"]).ok();
        if number % 10 == 5 {
            let leader = cluster.leader();
            cluster.nodes[leader].kill();
            cluster.nodes[leader].start(&[]);
        }
        assert_eq!(watching.change(&mut entry), format!("a/key\t{number}"));
    }
}

#[test]
fn a_watch_shows_what_changes_and_nothing_else() {
    let cluster = Cluster::start(1, &[]);
    cluster.kv(&["put", "k", "before"]).ok();
    let mut watching = Watching::start(&cluster, &["k", "--after", "0"]);
    let mut entry = 0;
    assert_eq!(watching.change(&mut entry), "k\tbefore");
    cluster.kv(&["put", "key", "of another name"]).ok();
    cluster.kv(&["cas", "k", "--expect", "wrong", "--set", "never"]).fails(1, "it is before");
    cluster.kv(&["cas", "k", "--expect", "before", "--set", ""]).ok();
    assert_eq!(watching.change(&mut entry), "k\t");
    cluster.kv(&["delete", "k"]).ok();
    assert_eq!(watching.change(&mut entry), "k");
    cluster.kv(&["delete", "k"]).ok();
    // From here on, in JSON.
    let after = entry.to_string();
    let mut json = Watching::start(&cluster, &["k", "--json", "--after", &after]);
    cluster.kv(&["put", "k", "last"]).ok();
    assert_eq!(watching.change(&mut entry), "k\tlast");
    let line: serde_json::Value = serde_json::from_str(&json.next()).unwrap();
    assert_eq!(line, serde_json::json!({ "entry": entry, "key": "k", "value": "last" }));
}

/// A node remembers changes since its start. What it does not know it does not leave out.
#[test]
fn changes_that_nobody_remembers_are_refused_with_what_to_do() {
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
    let line = Watching::start(&cluster, &["k", "--after", "0", "--positions"]).next();
    let position = line.strip_suffix("\tk\t1").unwrap();
    assert_eq!(Watching::start(&cluster, &["k", "--after", position]).change(&mut 0), "k\t2");
    let mut watching = Watching::start(&cluster, &["k", "--after", "0"]);
    watching.next();

    let node = &mut cluster.nodes[0];
    kv(&["restore", &backup, "--id", "1", "--address", &node.address, "--data-dir", &dir]).ok();
    node.kill();
    node.dir = dir.into();
    node.start(&[]);
    assert_eq!(watching.exit_code(), Some(5));
    node.kv(&["watch", "k", "--after", position]).fails(5, "wrong cluster");
    node.kv(&["watch", "k", "--after", "1000"]).fails(5, "beyond the last committed entry");
    node.kv(&["watch", "k", "--after", "3@abc"]).fails(2, "32 hexadecimal digits");
}

#[test]
#[ignore = "needs a long run"]
fn a_watch_on_an_isolated_node_fails_over_or_fails() {
    let mut cluster = Cluster::start(3, &["--read-timeout-ms", "1000"]);
    let mut watching = Watching::start(&cluster, &["started", "--after", "0", "--timeout", "8"]);
    let mut entry = 0;
    assert_eq!(watching.change(&mut entry), "started\tyes");
    // The watched node keeps running, but receives no more entries.
    cluster.transfer(&["2"]).ok();
    cluster.kv(&["member", "remove", "1"]).ok();
    cluster.kv(&["put", "started", "later"]).ok();
    assert_eq!(watching.change(&mut entry), "started\tlater");
    cluster.nodes[2].kill();
    assert_eq!(watching.exit_code(), Some(3));
}
