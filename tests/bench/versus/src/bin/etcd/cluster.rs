//! Starts, inspects and stops a three-process cluster with default settings.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use kv::client::{Client, ClientOptions};
use openconsensus_harness::{Process, free_addresses, tail};

use openconsensus_bench::{Failure, processor_time_of, written_bytes_of};

use crate::calls::{self, Connection, Side};

const NODES: usize = 3;

/// How long to wait for a leader.
const START_TIMEOUT: Duration = Duration::from_secs(20);

/// How long to wait for a new cluster's disk writes to stop.
const IDLE_TIMEOUT: Duration = Duration::from_mins(1);

/// A cluster is idle when it writes less than this in `IDLE_WINDOW`.
const IDLE_BYTES_MAX: u64 = 256 << 10;

const IDLE_WINDOW: Duration = Duration::from_millis(500);

/// Lines of each log that an error shows.
const TAIL_LINES: usize = 8;

/// A program that is measured.
#[derive(Clone, Debug)]
pub(crate) struct Program {
    pub(crate) name: String,
    pub(crate) side: Side,
    pub(crate) path: PathBuf,
    /// Arguments that precede those of a node.
    pub(crate) prefix: Vec<OsString>,
    /// Arguments that follow them.
    pub(crate) suffix: Vec<OsString>,
}

impl Program {
    pub(crate) fn new(name: &str, side: Side, path: &Path) -> Self {
        Self { name: name.to_owned(), side, path: path.to_owned(), prefix: Vec::new(), suffix: Vec::new() }
    }
}

/// A running cluster. Dropping it kills its processes.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) side: Side,
    processes: Vec<Process>,
    addresses: Vec<String>,
    pub(crate) leader: String,
}

/// The resources used by all processes since they started.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Used {
    /// User and system CPU time.
    pub(crate) cpu: Duration,
    /// Log fsyncs.
    pub(crate) syncs: u64,
}

impl Cluster {
    pub(crate) async fn start(program: &Program, directory: &Path) -> Result<Self, Failure> {
        fs::create_dir_all(directory)?;
        let addresses: Vec<_> = free_addresses(2 * NODES)?.iter().map(ToString::to_string).collect();
        let (addresses, peers) = addresses.split_at(NODES);
        let mut processes = Vec::new();
        for number in 0..NODES {
            let name = format!("node-{}", number + 1);
            let data = directory.join(&name);
            let args = match program.side {
                Side::Kv => kv_args(number, addresses, &data),
                Side::Etcd => etcd_args(number, addresses, peers, &data),
            };
            let mut process = Process::new(&program.path, directory.join(format!("{name}.log")));
            process.start(&[program.prefix.clone(), args, program.suffix.clone()].concat())?;
            processes.push(process);
        }
        let addresses = addresses.to_vec();
        let mut cluster = Self { side: program.side, processes, addresses, leader: String::new() };
        match cluster.find_leader().await {
            Ok(()) => Ok(cluster),
            Err(error) => Err(with_logs(&error, &cluster.processes)),
        }
    }

    /// Finds the current leader.
    pub(crate) async fn find_leader(&mut self) -> Result<(), Failure> {
        let deadline = Instant::now() + START_TIMEOUT;
        while Instant::now() < deadline {
            for address in &self.addresses {
                if calls::leads(self.side, address).await.unwrap_or(false) {
                    self.leader.clone_from(address);
                    return Ok(());
                }
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Err(format!("no leader within {} s", START_TIMEOUT.as_secs()).into())
    }

    /// Connections to the leader.
    pub(crate) async fn connect(&self, count: usize) -> Result<Vec<Connection>, Failure> {
        let mut connections = Vec::new();
        for _ in 0..count {
            connections.push(Connection::open(self.side, &self.leader).await?);
        }
        Ok(connections)
    }

    /// A `kv` client for the leader, which manages its own connections.
    pub(crate) fn kv_client(&self) -> Client {
        Client::new(vec![self.leader.clone()], ClientOptions::default())
    }

    pub(crate) async fn used(&self) -> Result<Used, Failure> {
        let mut used = Used { cpu: Duration::ZERO, syncs: 0 };
        for (process, address) in self.processes.iter().zip(&self.addresses) {
            let id = process.id().ok_or("a process has exited")?;
            used.cpu += processor_time_of(id)?;
            used.syncs += calls::log_syncs(self.side, address).await?;
        }
        Ok(used)
    }

    /// Waits until the processes have almost stopped writing. A new log preallocates zero-filled segments, a
    /// startup cost that the benchmark excludes.
    pub(crate) async fn wait_until_idle(&self) -> Result<(), Failure> {
        let written = || {
            let ids = self.processes.iter().filter_map(Process::id);
            ids.map(written_bytes_of).sum::<Result<u64, Failure>>()
        };
        let deadline = Instant::now() + IDLE_TIMEOUT;
        let mut before = written()?;
        while Instant::now() < deadline {
            tokio::time::sleep(IDLE_WINDOW).await;
            let now = written()?;
            if now - before < IDLE_BYTES_MAX {
                return Ok(());
            }
            before = now;
        }
        Err(format!("the cluster is still writing {} s after startup", IDLE_TIMEOUT.as_secs()).into())
    }

    /// The ids of its processes.
    pub(crate) fn ids(&self) -> Vec<u32> {
        self.processes.iter().filter_map(Process::id).collect()
    }

    pub(crate) async fn stop(&mut self) {
        for process in &mut self.processes {
            // Shutdown is not measured and the data is deleted, so a kill is enough.
            let _ = process.kill().await;
        }
    }
}

/// Adds the end of each process's log to `error`.
pub(crate) fn with_logs(error: &Failure, processes: &[Process]) -> Failure {
    let tails = processes.iter().map(|process| tail(process.log(), TAIL_LINES).unwrap_or_default());
    format!("{error}\n{}", tails.collect::<Vec<_>>().join("\n")).into()
}

fn kv_args(number: usize, addresses: &[String], data: &Path) -> Vec<OsString> {
    let member = |(id, address): (usize, &String)| format!("{id}={address}");
    let members: Vec<_> = (1..).zip(addresses).map(member).collect();
    let mut args: Vec<OsString> = vec!["serve".into(), "--data-dir".into(), data.into()];
    let id = (number + 1).to_string();
    args.extend(
        ["--id", &id, "--listen", &addresses[number], "--init", &members.join(",")].map(OsString::from),
    );
    args
}

pub(crate) fn etcd_args(number: usize, addresses: &[String], peers: &[String], data: &Path) -> Vec<OsString> {
    let url = |address: &str| format!("http://{address}");
    let members: Vec<_> = (1..).zip(peers).map(|(id, peer)| format!("n{id}={}", url(peer))).collect();
    let mut args: Vec<OsString> = vec!["--data-dir".into(), data.into()];
    for (option, value) in [
        ("--name", format!("n{}", number + 1)),
        ("--listen-client-urls", url(&addresses[number])),
        ("--advertise-client-urls", url(&addresses[number])),
        ("--listen-peer-urls", url(&peers[number])),
        ("--initial-advertise-peer-urls", url(&peers[number])),
        ("--initial-cluster", members.join(",")),
        // etcd keeps every version, so large values would exceed the default of 2 GiB.
        ("--quota-backend-bytes", (8_u64 << 30).to_string()),
    ] {
        args.extend([option.into(), value.into()]);
    }
    args
}
