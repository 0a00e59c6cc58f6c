//! Hosts as processes: a kill, a drain, a wipe, and the import of many groups.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use openconsensus_harness::{Child, eventually_blocking, free_addresses};
use tempfile::TempDir;

const GROUPS: [u64; 4] = [1, 2, 3, 4];

struct Hosts {
    running: BTreeMap<u64, Child>,
    addresses: Vec<String>,
    root: TempDir,
}

impl Hosts {
    fn new() -> Self {
        let addresses = free_addresses(5).unwrap().iter().map(ToString::to_string).collect();
        Self { running: BTreeMap::new(), addresses, root: TempDir::new().unwrap() }
    }

    fn address(&self, id: u64) -> &str {
        &self.addresses[id as usize - 1]
    }

    fn dir(&self, id: u64) -> PathBuf {
        self.root.path().join(id.to_string())
    }

    fn command(&self, id: u64) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_sqlite-groups"));
        command.arg(id.to_string()).arg(self.address(id)).arg(self.dir(id));
        command
    }

    fn import(&self, id: u64, old: &Path) -> Output {
        self.command(id).arg("import").arg(old).output().unwrap()
    }

    fn start(&mut self, id: u64) {
        let mut command = self.command(id);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        self.running.insert(id, Child::spawn(&mut command).unwrap());
        assert!(self.call(id, "help").contains("the commands are"));
    }

    fn kill(&mut self, id: u64) {
        self.running.remove(&id).unwrap().kill().unwrap();
    }

    fn call(&mut self, id: u64, line: &str) -> String {
        let host = self.running.get_mut(&id).unwrap();
        host.write_line(line).unwrap();
        host.read_line(Duration::from_mins(1)).unwrap().expect("the host runs")
    }

    /// Repeats a command until it has the `expected` response.
    fn expect(&mut self, id: u64, line: &str, expected: &str) {
        eventually_blocking(&format!("`{line}` on host {id} to print `{expected}`"), || {
            let response = self.call(id, line);
            if response == expected { Ok(()) } else { Err(response) }
        });
    }

    fn put_all(&mut self, id: u64, version: u64) {
        for group in GROUPS {
            assert_eq!(self.call(id, &format!("put {group} key of{group}")), format!("version {version}"));
        }
    }

    fn expect_all(&mut self, id: u64, version: u64) {
        for group in GROUPS {
            self.expect(id, &format!("get {group} key"), &format!("of{group}, version {version}"));
        }
    }

    /// The groups that have a directory below that of their tenant.
    fn on_disk(&self, id: u64) -> Vec<u64> {
        let dir = |group| self.dir(id).join(format!("tenants/{}/{group}-{id}", tenant(group)));
        GROUPS.into_iter().filter(|group| dir(*group).exists()).collect()
    }
}

fn tenant(group: u64) -> &'static str {
    ["acme", "globex"][group as usize % 2]
}

#[test]
fn groups_outlive_a_killed_a_drained_and_a_wiped_host() {
    let mut hosts = Hosts::new();
    (1..=4).for_each(|id| hosts.start(id));
    let members = [1, 2, 3].map(|id| format!("{id}={}", hosts.address(id))).join(" ");
    assert!(hosts.call(1, &format!("create 9 ../up {members}")).contains("letters or digits"));
    for group in GROUPS {
        hosts.expect(1, &format!("create {group} {} {members}", tenant(group)), "created");
    }
    hosts.put_all(1, 1);
    (2..=3).for_each(|id| hosts.expect_all(id, 1));

    hosts.kill(1);
    hosts.put_all(2, 2);
    hosts.start(1);
    hosts.expect_all(1, 2);

    // Whichever host invites host 4 has only its disk to tell it the tenants.
    for id in [2, 3] {
        hosts.kill(id);
        hosts.start(id);
    }
    hosts.expect(1, &format!("drain 4 {}", hosts.address(4)), "done");
    assert_eq!((hosts.on_disk(1), hosts.on_disk(4)), (vec![], GROUPS.to_vec()));
    hosts.kill(1);
    hosts.put_all(4, 3);

    hosts.kill(2);
    fs::remove_dir_all(hosts.dir(2)).unwrap();
    hosts.start(2);
    hosts.expect(3, "wiped", "[2]");
    assert_eq!(hosts.call(2, "groups"), "[]");
    hosts.kill(2);
    hosts.start(5);
    hosts.expect(3, &format!("replace 2 5 {}", hosts.address(5)), "done");

    // Neither of the remaining hosts was there at the start.
    hosts.kill(3);
    hosts.put_all(5, 4);
    hosts.expect_all(4, 4);
    assert_eq!(hosts.on_disk(5), GROUPS);
}

#[test]
fn host_that_missed_the_deletion_of_a_group_reports_it() {
    let mut hosts = Hosts::new();
    (1..=2).for_each(|id| hosts.start(id));
    hosts.expect(1, &format!("create 1 globex 1={} 2={}", hosts.address(1), hosts.address(2)), "created");
    assert_eq!(hosts.call(1, "put 1 key value"), "version 1");
    hosts.kill(2);
    assert_eq!(hosts.call(1, "delete 1"), "deleted");
    // After this restart, no group tells host 1 the address of its peer.
    hosts.kill(1);
    (1..=2).for_each(|id| hosts.start(id));
    hosts.expect(2, "faults", r#"[(1, "peers_deleted")]"#);
    assert_eq!((hosts.on_disk(1), hosts.on_disk(2)), (vec![], vec![1]));
}

/// Stands for a replica of another library.
fn write_old(old: &Path, group: u64) -> PathBuf {
    let file = old.join(format!("{}/{group}.db", tenant(group)));
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    let rows = format!(
        "CREATE TABLE pairs (key TEXT PRIMARY KEY, value TEXT, version INTEGER);
         INSERT INTO pairs VALUES ('key', 'of{group}', 7)"
    );
    rusqlite::Connection::open(&file).unwrap().execute_batch(&rows).unwrap();
    file
}

#[test]
fn groups_of_another_library_are_imported_once_and_reach_all_hosts() {
    let mut hosts = Hosts::new();
    let old = [1, 2].map(|id| hosts.root.path().join(format!("old-{id}")));
    let files = GROUPS.map(|group| write_old(&old[usize::from(group == 4)], group));

    let intact = fs::read(&files[1]).unwrap();
    fs::write(&files[1], [7; 4096]).unwrap();
    assert!(String::from_utf8_lossy(&hosts.import(1, &old[0]).stderr).contains("2.db"));
    let refused = hosts.command(1).output().unwrap();
    assert!(String::from_utf8_lossy(&refused.stderr).contains("has not finished"), "{refused:?}");
    fs::write(&files[1], intact).unwrap();
    assert_eq!(hosts.import(1, &old[0]).stdout, b"imported 2\n");
    assert_eq!(hosts.import(2, &old[1]).stdout, b"imported 1\n");

    (1..=3).for_each(|id| hosts.start(id));
    for (leader, new) in [(1, 2), (1, 3), (2, 1), (2, 3)] {
        hosts.expect(leader, &format!("add {new} {}", hosts.address(new)), "done");
    }
    hosts.kill(1);
    hosts.expect_all(3, 7);
    hosts.put_all(3, 8);

    // A late repetition neither overwrites a group, nor revives one that has moved away.
    assert_eq!(hosts.import(1, &old[0]).stdout, b"imported 0\n");
    [1, 4].into_iter().for_each(|id| hosts.start(id));
    hosts.expect_all(1, 8);
    hosts.expect(1, &format!("drain 4 {}", hosts.address(4)), "done");
    hosts.kill(1);
    assert_eq!(hosts.import(1, &old[0]).stdout, b"imported 0\n");
    assert_eq!((hosts.on_disk(1), hosts.on_disk(4)), (vec![], GROUPS.to_vec()));
}
