//! The examples do what they say, in real processes, and are as short as they say.

mod serde_types;
mod upgrade;

use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use openconsensus_harness::{Child, eventually_blocking};

/// How long a node may take to respond or exit on a busy machine.
const TIMEOUT: Duration = Duration::from_mins(2);

/// Lines of code: neither blank nor a comment.
fn lines_of_code(file: &str) -> usize {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("src").join(file);
    let source = std::fs::read_to_string(path).unwrap();
    source.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with("//")).count()
}

#[test]
fn a_durable_counter_needs_less_than_60_lines() {
    let lines = lines_of_code("main.rs");
    assert!(lines < 60, "{lines} lines");
}

#[test]
fn a_durable_key_value_store_needs_less_than_150_lines() {
    let lines = lines_of_code("bin/minimal_kv.rs");
    assert!(lines < 150, "{lines} lines");
}

/// A base port. Nodes 1 to 3 listen on the base plus their id.
fn free_ports() -> u16 {
    openconsensus_harness::free_ports(4).unwrap()
}

/// The length of all files below `path`, in MiB.
fn size_mib(path: &Path) -> f64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.map(|entry| size_mib(&entry.unwrap().path())).sum(),
        Err(_) => path.metadata().unwrap().len() as f64 / f64::from(1 << 20),
    }
}

#[test]
fn the_map_keeps_its_value_between_runs() {
    let (dir, port) = (tempfile::tempdir().unwrap(), free_ports().to_string());
    for previous in [None, Some("world")] {
        let output = Command::new(env!("CARGO_BIN_EXE_map")).current_dir(&dir).arg(&port).output().unwrap();
        let reads = [1, 2, 3].map(|id| format!("node {id} reads Some(\"world\")\n")).concat();
        assert_eq!(
            String::from_utf8_lossy(&output.stdout),
            format!("replaced {previous:?}\n{reads}"),
            "{output:?}"
        );
    }
    assert!(size_mib(dir.path()) < 25.0, "{} MiB", size_mib(dir.path()));
}

/// Runs the counter once and returns what it printed.
fn count(dir: &Path, port: u16) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_counter"))
        .arg(dir.join("counter"))
        .arg(port.to_string())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn the_counter_goes_on_where_it_was() {
    let dir = tempfile::tempdir().unwrap();
    let port = free_ports();
    for run in 1..=3 {
        let printed = count(dir.path(), port);
        assert!(printed.contains(&format!("node 2 has counted to {run}\n")), "{printed}");
        for id in 1..=3 {
            assert!(printed.contains(&format!("node {id} reads {run}\n")), "{printed}");
        }
    }
    assert!(size_mib(dir.path()) < 12.0, "{} MiB", size_mib(dir.path()));
}

#[test]
fn the_ledger_keeps_its_balance_between_runs() {
    let (dir, port) = (tempfile::tempdir().unwrap(), free_ports().to_string());
    for balance in [10, 20] {
        let output = Command::new(env!("CARGO_BIN_EXE_ledger")).arg(dir.path()).arg(&port).output().unwrap();
        let expected = [1, 2, 3].map(|id| format!("node {id} reads {balance}\n")).concat();
        assert_eq!(String::from_utf8_lossy(&output.stdout), expected, "{output:?}");
    }
}

/// A running `minimal_kv` or `upgrade`, which responds to each line of input with one line.
struct Node(Child);

impl Node {
    fn spawn(command: &mut Command, id: u16) -> Self {
        let mut child = Child::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped())).unwrap();
        assert_eq!(child.read_line(TIMEOUT).unwrap(), Some(format!("node {id} is ready")));
        Self(child)
    }

    fn ask(&mut self, line: &str) -> String {
        self.0.write_line(line).unwrap();
        self.0.read_line(TIMEOUT).unwrap().expect("the node responds")
    }

    fn kill(mut self) {
        self.0.kill().unwrap();
    }

    /// Stops the node gracefully, by closing its input.
    fn stop(mut self) {
        self.0.close_stdin();
        assert!(self.0.wait(TIMEOUT).unwrap().success());
    }
}

/// The index of the leader.
fn leader(nodes: &mut [Node]) -> usize {
    eventually_blocking("a leader", || {
        nodes.iter_mut().position(|node| node.ask("status").starts_with("leader")).ok_or(())
    })
}

#[test]
fn the_key_value_store_survives_its_leader() {
    let dir = tempfile::tempdir().unwrap();
    let port = free_ports();
    let nodes: Vec<_> = (1..=3).map(|id| format!("{id}=127.0.0.1:{}", port + id)).collect();
    let members = nodes.join(",");
    let start = |id: u16| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_minimal_kv"));
        Node::spawn(command.arg(id.to_string()).arg(dir.path().join(id.to_string())).arg(&members), id)
    };
    let mut nodes: Vec<_> = (1..=3).map(start).collect();
    assert_eq!(nodes[0].ask("put a 1"), "(none)");
    assert_eq!(nodes[0].ask("put a 2"), "1");
    assert_eq!(nodes[0].ask("put b 3"), "(none)");
    for node in &mut nodes {
        assert_eq!(node.ask("get a"), "2");
        assert_eq!(node.ask("list"), "a=2 b=3");
    }
    assert!(nodes[0].ask("nonsense").starts_with("error: put KEY VALUE"));

    let killed = leader(&mut nodes);
    nodes.remove(killed).kill();
    assert_eq!(nodes[0].ask("delete a"), "2");
    nodes.insert(killed, start(killed as u16 + 1));
    for node in &mut nodes {
        assert_eq!(node.ask("list"), "b=3");
    }
    // All at once, and again from what is on the disks.
    nodes[0].ask("put c 4");
    nodes.into_iter().for_each(Node::kill);
    let mut nodes: Vec<_> = (1..=3).map(start).collect();
    assert_eq!(nodes[0].ask("put d 5"), "(none)");
    for node in &mut nodes {
        assert_eq!(node.ask("list"), "b=3 c=4 d=5");
    }
    nodes.into_iter().for_each(Node::stop);
}

/// Programs ended with `Error: Custom { kind: AddrInUse, … }` where they now end with a sentence.
#[test]
fn wrong_arguments_are_refused_with_a_reason_in_words() {
    let dir = tempfile::tempdir().unwrap();
    let folder = dir.path().to_str().unwrap();
    let taken = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let before = (taken.local_addr().unwrap().port() - 1).to_string();
    let (counter, minimal_kv) = (env!("CARGO_BIN_EXE_counter"), env!("CARGO_BIN_EXE_minimal_kv"));
    for (program, arguments, reason) in [
        (counter, &[folder, "x"][..], "x is no port"),
        (counter, &[folder, &before], "the port is in use"),
        (minimal_kv, &[], "usage: minimal_kv ID FOLDER"),
        (minimal_kv, &["1", folder, "1"], "usage: minimal_kv ID FOLDER"),
        (minimal_kv, &["4", folder, "1=127.0.0.1:1"], "this node is not in the list"),
    ] {
        let output = Command::new(program).args(arguments).env_remove("RUST_BACKTRACE").output().unwrap();
        assert!(!output.status.success());
        let text = String::from_utf8(output.stderr).unwrap();
        assert!(text.contains(reason) && !text.contains(['{', '"']), "{text}");
    }
}
