//! An application goes from v1 to v2 and back, in real processes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use openconsensus::MessagePackCodec;
use openconsensus_harness::eventually_blocking;
use openconsensus_redb::Backup;

use super::serde_types::Journal;
use super::{Node, free_ports};

struct Cluster {
    nodes: BTreeMap<u16, Node>,
    dir: tempfile::TempDir,
    port: u16,
    total: u64,
}

impl Cluster {
    fn empty() -> Self {
        Self { nodes: BTreeMap::new(), dir: tempfile::tempdir().unwrap(), port: free_ports(), total: 0 }
    }

    fn of(release: &str, size: u16) -> Self {
        let mut cluster = Self::empty();
        (1..=size).for_each(|id| cluster.restart(id, release));
        assert_eq!(cluster.ask(1, "bootstrap"), "ok");
        (2..=size).for_each(|id| cluster.join(id, "ok"));
        cluster
    }

    fn command(&self, id: u16, release: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_upgrade"));
        command.args([release, &id.to_string()]).arg(self.dir.path().join(id.to_string()));
        command.arg(format!("127.0.0.1:{}", self.port + id)).env_remove("RUST_BACKTRACE");
        command
    }

    fn stop(&mut self, id: u16) {
        self.nodes.remove(&id).into_iter().for_each(Node::stop);
    }

    fn restart(&mut self, id: u16, release: &str) {
        self.stop(id);
        self.nodes.insert(id, Node::spawn(&mut self.command(id, release), id));
    }

    fn ask(&mut self, id: u16, line: &str) -> String {
        self.nodes.get_mut(&id).unwrap().ask(line)
    }

    /// Repeats the lines until the response to the last one contains `expected`.
    #[track_caller]
    fn until(&mut self, id: u16, lines: &[&str], expected: &str) -> String {
        eventually_blocking(&format!("node {id} to respond to {lines:?} with {expected:?}"), || {
            let response = lines.iter().fold(String::new(), |_, line| self.ask(id, line));
            if response.contains(expected) { Ok(response) } else { Err(response) }
        })
    }

    fn join(&mut self, id: u16, expected: &str) {
        self.until(1, &["lead", &format!("join {id} 127.0.0.1:{}", self.port + id)], expected);
    }

    /// One write through every running node. Each must succeed at once, and see all earlier ones.
    fn add_everywhere(&mut self) {
        for node in self.nodes.values_mut() {
            self.total += 1;
            assert_eq!(node.ask("add 1"), self.total.to_string());
        }
    }

    fn double(&mut self, id: u16) {
        self.until(id, &["version"], "supported 2");
        self.total *= 2;
        assert_eq!(self.ask(id, "multiply 2"), self.total.to_string());
    }

    /// Restarts a node at another release. It catches up from a snapshot of its peers' release.
    fn roll(&mut self, id: u16, release: &str) {
        self.stop(id);
        self.add_everywhere();
        for peer in (1..=3).filter(|peer| *peer != id) {
            self.until(peer, &["compact"], "ok");
        }
        self.restart(id, release);
        self.until(id, &["get"], &self.total.to_string());
        self.add_everywhere();
    }
}

fn contents(path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    if path.is_dir() {
        return path.read_dir().unwrap().flat_map(|entry| contents(&entry.unwrap().path())).collect();
    }
    [(path.to_owned(), std::fs::read(path).unwrap())].into()
}

#[test]
fn an_application_goes_to_v2_and_back_without_a_failed_write() {
    let mut cluster = Cluster::of("v1", 3);
    for id in [1, 2] {
        cluster.roll(id, "v2");
        assert_eq!(cluster.ask(id, "version"), "supported 1, in use 1");
        cluster.until(id, &["multiply 2"], "node 3 has schema total/1-1");
    }
    cluster.roll(3, "v2");
    for id in 1..=3 {
        cluster.until(id, &["version"], "supported 2, in use 1");
    }
    cluster.roll(3, "v1");
    cluster.until(1, &["multiply 2"], "node 3 has schema total/1-1");
    cluster.roll(2, "v1");
    cluster.roll(1, "v1");
}

#[test]
fn once_v2_is_in_use_a_rollback_is_rejected_and_changes_no_file() {
    let mut cluster = Cluster::of("v2", 3);
    cluster.add_everywhere();
    cluster.double(2);
    cluster.add_everywhere();
    // Node 2 has the new command only in its state, and the killed node 3 perhaps only in its log.
    cluster.until(2, &["compact"], "ok");
    cluster.stop(2);
    cluster.nodes.remove(&3).unwrap().kill();
    for id in [2, 3] {
        let dir = cluster.dir.path().join(id.to_string());
        let before = contents(&dir);
        let output = cluster.command(id, "v1").stdin(Stdio::null()).output().unwrap();
        let error = String::from_utf8(output.stderr).unwrap();
        assert!(!output.status.success() && error.contains("wrote it"), "node {id}: {error}");
        for word in ["corrupt", "damaged", "delete", "replace"] {
            assert!(!error.contains(word), "{error}");
        }
        assert!(before == contents(&dir), "node {id}: a file has changed");
    }
    // The version in use survives a restart, so the member that is down does not hold it back.
    cluster.restart(2, "v2");
    assert_eq!(cluster.ask(2, "version"), "supported 2, in use 2");
    cluster.double(2);
}

#[test]
fn a_node_that_lacks_the_version_in_use_cannot_join() {
    let mut cluster = Cluster::of("v2", 1);
    cluster.add_everywhere();
    cluster.double(1);
    cluster.until(1, &["compact"], "ok");
    cluster.restart(2, "v1");
    cluster.join(2, "it has schema total/1-1, and the cluster uses version 2");
    cluster.restart(2, "v2");
    cluster.join(2, "ok");
    cluster.until(2, &["version"], "in use 2");
}

#[test]
#[cfg(unix)]
fn a_member_that_cannot_decode_the_log_is_inactive_and_named_until_it_is_upgraded() {
    let mut cluster = Cluster::of("v2", 3);
    cluster.add_everywhere();
    // Node 3 is rolled back just after the leader has checked it, and before it stores the command.
    cluster.until(1, &["lead", "version"], "supported 2");
    cluster.until(3, &["get"], "3");
    let paused = cluster.nodes.remove(&3).unwrap();
    paused.0.signal(openconsensus_harness::Signal::Stop).unwrap();
    cluster.double(1);
    paused.kill();
    cluster.restart(3, "v1");
    let peers =
        cluster.until(1, &["lead", "peers"], "3 inactive (node 3 cannot decode the entries of node 1");
    assert!(peers.contains("schema version 2 is required"), "{peers}");
    cluster.restart(3, "v2");
    cluster.add_everywhere();
}

/// The archive has msgpack/1 entries, state and snapshot format 4, and session rows of formats 1 and 2. A
/// `v2` node wrote it with `bootstrap`, `add 5`, `multiply 3`, `compact`, `add 6` and `multiply 2`.
#[test]
fn the_golden_messagepack_data_opens() {
    let mut cluster = Cluster::empty();
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/msgpack.tar.gz");
    assert!(
        Command::new("tar").args(["-xzf", archive]).current_dir(&cluster.dir).status().unwrap().success()
    );
    // A snapshot's header depends only on the node types.
    let snapshot = cluster.dir.path().join("1/snapshots/00000001-at-4.snapshot");
    assert_eq!(Backup::<Journal>::open_with_codec(snapshot, MessagePackCodec).unwrap().meta().last.index, 4);
    cluster.restart(1, "v2");
    assert_eq!(cluster.ask(1, "version"), "supported 2, in use 2");
    assert_eq!(cluster.ask(1, "add 1"), "43");
}
