//! Three processes import an existing database, and survive kills while writes are in flight.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use openconsensus_harness::{Child, eventually_blocking, free_addresses};
use tempfile::TempDir;

const WRITES_PER_ROUND: u64 = 40;

fn response(node: &mut Child) -> String {
    node.read_line(Duration::from_secs(60)).unwrap().expect("the node runs")
}

fn call(node: &mut Child, line: &str) -> String {
    node.write_line(line).unwrap();
    response(node)
}

/// Retries while the node has no leader.
fn get(node: &mut Child) -> String {
    eventually_blocking("a read", || {
        let response = call(node, "get key");
        if response.starts_with("error") { Err(response) } else { Ok(response) }
    })
}

fn command(id: usize, address: &str, dir: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_sqlite-cluster"));
    command.arg(id.to_string()).arg(address).arg(dir);
    command
}

fn spawn(id: usize, address: &str, dir: &Path) -> Child {
    let mut command = command(id, address, dir);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut node = Child::spawn(&mut command).unwrap();
    assert!(call(&mut node, "help").contains("the commands are"));
    node
}

/// Follows the last chapter of the tutorial.
#[test]
fn an_imported_database_reaches_new_nodes_and_outlives_the_first() {
    let addresses: Vec<_> = free_addresses(3).unwrap().iter().map(ToString::to_string).collect();
    let dirs = [(); 3].map(|()| TempDir::new().unwrap());
    let import = || command(1, &addresses[0], dirs[0].path()).arg("import").output().unwrap();
    assert!(String::from_utf8_lossy(&import().stderr).contains("there is no state.db"));

    let existing = "CREATE TABLE pairs (key TEXT PRIMARY KEY, value TEXT, version INTEGER);
        INSERT INTO pairs VALUES ('key', 'old', 7)";
    rusqlite::Connection::open(dirs[0].path().join("state.db")).unwrap().execute_batch(existing).unwrap();
    assert_eq!(import().stdout, b"imported\n");
    assert!(!import().status.success(), "a second import must fail");

    let mut nodes = [0, 1, 2].map(|at| spawn(at + 1, &addresses[at], dirs[at].path()));
    for id in [2, 3] {
        assert_eq!(
            call(&mut nodes[0], &format!("add {id} {}", addresses[id - 1])),
            format!("node {id} votes")
        );
    }
    assert_eq!(call(&mut nodes[0], "compare"), "equal: true");
    nodes[0].kill().unwrap();
    assert_eq!(get(&mut nodes[1]), "old, version 7");
    assert_eq!(call(&mut nodes[2], "put key new"), "version 8");
    nodes[2].close_stdin();
    assert!(nodes[2].wait(Duration::from_secs(60)).unwrap().success());
}

#[test]
fn each_acknowledged_write_is_applied_once_across_kills() {
    let addresses: Vec<_> = free_addresses(3).unwrap().iter().map(ToString::to_string).collect();
    let dirs = [(); 3].map(|()| TempDir::new().unwrap());
    let start = |at: usize| spawn(at + 1, &addresses[at], dirs[at].path());
    let mut nodes = [0, 1, 2].map(start);
    assert_eq!(call(&mut nodes[0], &format!("init {}", addresses.join(" "))), "initialized");

    // Each node is killed twice, and so is at least one leader. A version counts the writes that were applied.
    let mut written = 0;
    for (victim, client) in [(0, 1), (1, 2), (2, 0), (0, 2), (1, 0), (2, 1)] {
        let versions = written + 1..=written + WRITES_PER_ROUND;
        versions
            .clone()
            .for_each(|version| nodes[client].write_line(&format!("put key v{version}")).unwrap());
        for version in versions {
            assert_eq!(response(&mut nodes[client]), format!("version {version}"));
            if version == written + 3 {
                nodes[victim].kill().unwrap();
            }
        }
        written += WRITES_PER_ROUND;
        assert!(call(&mut nodes[client], "snapshot").starts_with("snapshot at"));
        nodes[victim] = start(victim);
        assert_eq!(get(&mut nodes[victim]), format!("v{written}, version {written}"));
    }

    nodes.iter_mut().for_each(|node| node.kill().unwrap());
    for node in &mut [0, 1, 2].map(start) {
        assert_eq!(get(node), format!("v{written}, version {written}"));
    }
}
