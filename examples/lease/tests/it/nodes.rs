//! `Nodes`: processes that find each other with `--peers`.

use std::collections::BTreeMap;
use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;

use openconsensus_harness::{Process, Signal, eventually_blocking, free_addresses};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{LEASE, TIMEOUT, acquire, parse, run, try_run};

/// The nodes share one busy machine. Frequent snapshots make a new node catch up from one.
const SETTINGS: [&str; 6] = [
    "--bootstrap-at-once",
    "--election-timeout-ms=400",
    "--disk-reserve-bytes=0",
    "--log-segment-bytes=65536",
    "--snapshot-after=10",
    "--log-keep-entries=2",
];

/// Runs `lease` with the addresses of all nodes as endpoints, and with a certificate if the nodes use TLS.
#[derive(Clone)]
pub(crate) struct Cli {
    certs: Option<PathBuf>,
    endpoints: String,
}

impl Cli {
    pub(crate) fn command(&self, certificate: &str, args: &[&str]) -> Command {
        let mut command = Command::new(LEASE);
        command.args(args).env("LEASE_ENDPOINTS", &self.endpoints).env("LEASE_TIMEOUT", "60");
        if let Some(certs) = &self.certs {
            command.env("LEASE_TLS_CA", certs.join("ca.pem"));
            command.env("LEASE_TLS_CERT", certs.join(format!("{certificate}.pem")));
            command.env("LEASE_TLS_KEY", certs.join(format!("{certificate}-key.pem")));
        }
        command
    }

    pub(crate) fn admin(&self, args: &[&str]) -> String {
        run(&mut self.command("admin", args))
    }

    pub(crate) fn write(&self, command: &str) -> Value {
        parse(&run(&mut self.command("client", &["write", command])))
    }

    /// Acquires a free lease for longer than any test runs.
    pub(crate) fn grant(&self, name: &str) -> Value {
        let lease = self.write(&acquire(name, "holder", 3600));
        assert_eq!(lease["holder"], "holder");
        lease
    }

    pub(crate) fn query(&self, name: &str) -> Value {
        parse(&run(&mut self.command("client", &["query", &json!(name).to_string()])))
    }
}

struct Node {
    process: Process,
    listen: SocketAddr,
    metrics: SocketAddr,
}

pub(crate) struct Nodes {
    nodes: Vec<Node>,
    /// How many addresses `--peers` lists.
    pub(crate) listed: usize,
    /// Further flags of `serve`.
    pub(crate) flags: Vec<&'static str>,
    pub(crate) cli: Cli,
    dir: TempDir,
}

impl Nodes {
    /// Defines `count` nodes, all of them listed, and starts none. They use no TLS, whose handshakes are slow
    /// in a debug build.
    pub(crate) fn new(count: usize) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let node = |node| {
            let ports = free_addresses(2).unwrap();
            let process = Process::new(Path::new(LEASE), dir.path().join(format!("node-{node}.log")));
            Node { process, listen: ports[0], metrics: ports[1] }
        };
        let (nodes, cli) = ((0..count).map(node).collect(), Cli { certs: None, endpoints: String::new() });
        let mut nodes = Self { nodes, listed: count, flags: Vec::new(), cli, dir };
        nodes.cli.endpoints = nodes.addresses(0..count);
        nodes
    }

    pub(crate) fn with_tls(mut self) -> Self {
        run(Command::new(LEASE).args(["certs", &self.path("certs")]));
        self.cli.certs = Some(self.path("certs").into());
        self
    }

    /// A host name, which differs from the listen address.
    pub(crate) fn address(&self, node: usize) -> String {
        format!("localhost:{}", self.nodes[node].listen.port())
    }

    pub(crate) fn addresses(&self, nodes: impl Iterator<Item = usize>) -> String {
        nodes.map(|node| self.address(node)).collect::<Vec<_>>().join(",")
    }

    pub(crate) fn path(&self, name: &str) -> String {
        self.dir.path().join(name).to_str().unwrap().to_owned()
    }

    pub(crate) fn data_dir(&self, node: usize) -> String {
        self.path(&format!("data-{node}"))
    }

    pub(crate) fn wipe(&self, node: usize) {
        std::fs::remove_dir_all(self.data_dir(node)).unwrap();
    }

    pub(crate) fn start(&mut self, node: usize) {
        let Node { listen, metrics, .. } = &self.nodes[node];
        let mut command = self.cli.command("node", &["serve", "--data-dir", &self.data_dir(node)]);
        command.args(["--listen", &listen.to_string(), "--advertise", &self.address(node)]);
        command.args(["--metrics", &metrics.to_string()]).env("LEASE_PEERS", self.addresses(0..self.listed));
        self.start_with(node, &mut command);
    }

    pub(crate) fn start_with(&mut self, node: usize, command: &mut Command) {
        command.args(SETTINGS).args(&self.flags);
        let line = self.nodes[node].process.start_until_ready(command, TIMEOUT).unwrap();
        assert!(line.is_some_and(|line| line.starts_with("ready")), "node {node} did not start");
    }

    /// Sends SIGTERM, and expects a clean exit.
    pub(crate) fn stop(&mut self, node: usize) {
        let mut child = self.nodes[node].process.take_child().unwrap();
        child.signal(Signal::Terminate).unwrap();
        assert!(child.wait(TIMEOUT).unwrap().success(), "node {node} did not stop cleanly");
    }

    pub(crate) fn kill(&mut self, node: usize) {
        let mut child = self.nodes[node].process.take_child().unwrap();
        assert_eq!(child.try_wait().unwrap(), None, "node {node} has exited by itself");
        child.kill().unwrap();
    }

    /// The response to a probe, as an error unless its status is 200.
    fn probe(&self, node: usize, path: &str) -> Result<String, String> {
        let get = || -> io::Result<String> {
            let mut stream = TcpStream::connect(self.nodes[node].metrics)?;
            stream.set_read_timeout(Some(TIMEOUT))?;
            stream.write_all(
                format!("GET {path} HTTP/1.1\r\nhost: node\r\nconnection: close\r\n\r\n").as_bytes(),
            )?;
            io::read_to_string(stream.take(1 << 20))
        };
        let response = get().map_err(|error| format!("node {node}: {error}"))?;
        if response.starts_with("HTTP/1.1 200") {
            Ok(response)
        } else {
            Err(format!("node {node}: {response}"))
        }
    }

    /// Starts those of the first `count` nodes that do not run, and waits until all of them are ready.
    pub(crate) fn scale_up(&mut self, count: usize) {
        for node in 0..count {
            if !self.nodes[node].process.is_started() {
                self.start(node);
            }
        }
        eventually_blocking("the nodes are ready", || {
            (0..count)
                .try_for_each(|node| self.probe(node, "/live").and(self.probe(node, "/readyz")).map(drop))
        });
    }

    /// Waits until exactly these nodes are members, and all vote. Returns their ids.
    pub(crate) fn wait_voters(&self, nodes: impl IntoIterator<Item = usize>) -> Vec<u64> {
        let expected: Vec<String> = nodes.into_iter().map(|node| self.address(node)).collect();
        eventually_blocking("the nodes are the voters", || {
            let list = try_run(&mut self.cli.command("client", &["member", "list", "--json"]));
            let list = parse(&list.map_err(|output| format!("{output:?}"))?);
            let members = list["members"].as_array().unwrap();
            let voters: BTreeMap<_, _> = members
                .iter()
                .filter(|member| member["kind"] == "voter")
                .map(|member| (member["address"].as_str().unwrap(), member["id"].as_u64().unwrap()))
                .collect();
            let ids: Option<Vec<u64>> =
                expected.iter().map(|address| voters.get(&**address).copied()).collect();
            ids.filter(|ids| ids.len() == members.len() && list["joint"] == false).ok_or(list.to_string())
        })
    }

    /// Checks that `count` replicas have the same state.
    pub(crate) fn compare(&self, count: usize) {
        let compared = parse(&self.cli.admin(&["compare", "--json"]));
        assert!(
            compared["equal"] == true && compared["replicas"].as_array().unwrap().len() == count,
            "{compared}"
        );
    }
}
