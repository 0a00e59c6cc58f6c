//! `Pods`: processes with the flags of the documented StatefulSet, and the steps of its controller.

use std::collections::BTreeMap;
use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;

use openconsensus_harness::{Process, Signal, eventually_blocking, free_addresses};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{LEASE, TIMEOUT, acquire, parse, run, try_run};

const MANIFEST: &str = include_str!("../../../../service/deploy/kubernetes.yaml");

/// The nodes share one busy machine. Frequent snapshots make a new node catch up from one.
const SETTINGS: [&str; 5] = [
    "--election-timeout-ms=400",
    "--disk-reserve-bytes=0",
    "--log-segment-bytes=65536",
    "--snapshot-after=10",
    "--log-keep-entries=2",
];

/// Runs `lease` with the addresses of all pods as endpoints, and with a certificate if the pods use TLS.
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

struct Pod {
    process: Process,
    listen: SocketAddr,
    metrics: SocketAddr,
}

pub(crate) struct Pods {
    pods: Vec<Pod>,
    /// How many addresses the ConfigMap lists.
    pub(crate) listed: usize,
    /// Further flags of `serve`.
    pub(crate) flags: Vec<&'static str>,
    pub(crate) cli: Cli,
    dir: TempDir,
}

impl Pods {
    /// Defines `count` pods, all of them listed, and starts none. They use no TLS, whose handshakes are slow in a debug build.
    pub(crate) fn new(count: usize) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let pod = |pod| {
            let ports = free_addresses(2).unwrap();
            let process = Process::new(Path::new(LEASE), dir.path().join(format!("lease-{pod}.log")));
            Pod { process, listen: ports[0], metrics: ports[1] }
        };
        let (pods, cli) = ((0..count).map(pod).collect(), Cli { certs: None, endpoints: String::new() });
        let mut pods = Self { pods, listed: count, flags: Vec::new(), cli, dir };
        pods.cli.endpoints = pods.addresses(0..count);
        pods
    }

    pub(crate) fn with_tls(mut self) -> Self {
        run(Command::new(LEASE).args(["certs", &self.path("certs")]));
        self.cli.certs = Some(self.path("certs").into());
        self
    }

    /// A host name, as in Kubernetes.
    pub(crate) fn address(&self, pod: usize) -> String {
        format!("localhost:{}", self.pods[pod].listen.port())
    }

    pub(crate) fn addresses(&self, pods: impl Iterator<Item = usize>) -> String {
        pods.map(|pod| self.address(pod)).collect::<Vec<_>>().join(",")
    }

    pub(crate) fn path(&self, name: &str) -> String {
        self.dir.path().join(name).to_str().unwrap().to_owned()
    }

    pub(crate) fn data_dir(&self, pod: usize) -> String {
        self.path(&format!("data-{pod}"))
    }

    pub(crate) fn wipe(&self, pod: usize) {
        std::fs::remove_dir_all(self.data_dir(pod)).unwrap();
    }

    /// Starts a pod with the manifest's arguments, on loopback.
    pub(crate) fn start(&mut self, pod: usize) {
        let localize = |flag: &str| {
            flag.replace("0.0.0.0:7000", &self.pods[pod].listen.to_string())
                .replace("0.0.0.0:9000", &self.pods[pod].metrics.to_string())
                .replace("$(POD).lease:7000", &self.address(pod))
                .replace("/var/lib/lease/data", &self.data_dir(pod))
        };
        let items = MANIFEST.lines().filter_map(|line| line.trim().strip_prefix("- "));
        let is_used =
            |item: &&str| item.starts_with("--") && (self.cli.certs.is_some() || !item.starts_with("--tls"));
        let flags: Vec<String> = items.filter(is_used).map(localize).collect();
        assert!(flags.iter().all(|flag| !flag.contains("0.0.0.0")), "{flags:?}");
        let mut command = self.cli.command("node", &["serve"]);
        self.start_with(pod, command.args(flags).env("LEASE_PEERS", self.addresses(0..self.listed)));
    }

    pub(crate) fn start_with(&mut self, pod: usize, command: &mut Command) {
        command.args(SETTINGS).args(&self.flags);
        let line = self.pods[pod].process.start_until_ready(command, TIMEOUT).unwrap();
        assert!(line.is_some_and(|line| line.starts_with("ready")), "pod {pod} did not start");
    }

    /// Sends SIGTERM, and expects a clean exit.
    pub(crate) fn stop(&mut self, pod: usize) {
        let mut child = self.pods[pod].process.take_child().unwrap();
        child.signal(Signal::Terminate).unwrap();
        assert!(child.wait(TIMEOUT).unwrap().success(), "pod {pod} did not stop cleanly");
    }

    pub(crate) fn kill(&mut self, pod: usize) {
        let mut child = self.pods[pod].process.take_child().unwrap();
        assert_eq!(child.try_wait().unwrap(), None, "pod {pod} has exited by itself");
        child.kill().unwrap();
    }

    /// The response to a probe, as an error unless its status is 200.
    pub(crate) fn probe(&self, pod: usize, path: &str) -> Result<String, String> {
        let get = || -> io::Result<String> {
            let mut stream = TcpStream::connect(self.pods[pod].metrics)?;
            stream.set_read_timeout(Some(TIMEOUT))?;
            stream.write_all(
                format!("GET {path} HTTP/1.1\r\nhost: pod\r\nconnection: close\r\n\r\n").as_bytes(),
            )?;
            io::read_to_string(stream.take(1 << 20))
        };
        let response = get().map_err(|error| format!("pod {pod}: {error}"))?;
        if response.starts_with("HTTP/1.1 200") {
            Ok(response)
        } else {
            Err(format!("pod {pod}: {response}"))
        }
    }

    /// Waits until the first `count` pods are live and ready.
    pub(crate) fn wait_ready(&self, count: usize) {
        eventually_blocking("the pods are ready", || {
            (0..count).try_for_each(|pod| self.probe(pod, "/live").and(self.probe(pod, "/ready")).map(drop))
        });
    }

    /// Starts each missing pod once all its predecessors are ready, as `OrderedReady` does.
    pub(crate) fn scale_up(&mut self, replicas: usize) {
        for pod in 0..replicas {
            if !self.pods[pod].process.is_started() {
                self.wait_ready(pod);
                self.start(pod);
            }
        }
        self.wait_ready(replicas);
    }

    /// Restarts the pods from the last to the first, each once all are ready.
    pub(crate) fn rolling_update(&mut self, replicas: usize) {
        for pod in (0..replicas).rev() {
            self.stop(pod);
            self.scale_up(replicas);
        }
    }

    /// Waits until exactly these pods are members, and all vote. Returns their ids.
    pub(crate) fn wait_voters(&self, pods: impl IntoIterator<Item = usize>) -> Vec<u64> {
        let expected: Vec<String> = pods.into_iter().map(|pod| self.address(pod)).collect();
        eventually_blocking("the pods are the voters", || {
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
