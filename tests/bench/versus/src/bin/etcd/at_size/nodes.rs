//! Three processes that can be killed and replaced one at a time.

use std::ffi::OsString;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};

use openconsensus_bench::{Failure, written_bytes_of};
use openconsensus_harness::{Process, free_addresses};

use super::clients::{Endpoints, retry};
use super::services::Service;
use crate::calls::{self, Side};
use crate::cluster::{Program, etcd_args, with_logs};

pub(super) const NODES: usize = 3;

/// Dropping it kills the processes.
pub(super) struct Nodes {
    program: Program,
    directory: PathBuf,
    processes: Vec<Process>,
    endpoints: Endpoints,
    /// The addresses between etcd's members.
    peers: Vec<String>,
    has_started: bool,
}

impl Nodes {
    pub(super) fn start(
        program: &Program,
        service: Option<Service>,
        directory: &Path,
    ) -> Result<Self, Failure> {
        let mut addresses: Vec<_> = free_addresses(2 * NODES)?.iter().map(ToString::to_string).collect();
        let peers = addresses.split_off(NODES);
        let process = |number| Process::new(&program.path, directory.join(format!("{number}.log")));
        let mut nodes = Self {
            program: program.clone(),
            directory: directory.into(),
            processes: (0..NODES).map(process).collect(),
            endpoints: Endpoints { side: program.side, service, addresses },
            peers,
            has_started: false,
        };
        (0..NODES).try_for_each(|number| nodes.spawn(number))?;
        nodes.has_started = true;
        Ok(nodes)
    }

    pub(super) fn endpoints(&self) -> &Endpoints {
        &self.endpoints
    }

    fn data(&self, number: usize) -> PathBuf {
        self.directory.join(number.to_string())
    }

    fn spawn(&mut self, number: usize) -> io::Result<()> {
        let (addresses, data) = (&self.endpoints.addresses, self.data(number));
        let (mut args, more): (Vec<OsString>, _) = match self.program.side {
            Side::Kv => (
                vec!["serve".into(), "--data-dir".into(), data.into()],
                ["--listen", &addresses[number], "--peers", &addresses.join(",")].map(OsString::from),
            ),
            Side::Etcd => {
                let state = if self.has_started { "existing" } else { "new" };
                // Without compaction, etcd would keep every overwritten value.
                let more = ["--initial-cluster-state", state, "--auto-compaction-retention", "20s"];
                (etcd_args(number, addresses, &self.peers, &data), more.map(OsString::from))
            }
        };
        args.extend(more);
        self.processes[number].start(&[&self.program.prefix[..], &args, &self.program.suffix].concat())
    }

    /// Starts a node that is down. Returns the time until it has caught up.
    pub(super) async fn time_start(&mut self, number: usize, leader: usize) -> Result<Duration, Failure> {
        let began = Instant::now();
        self.spawn(number)?;
        self.endpoints.until_caught_up(number, leader).await?;
        Ok(began.elapsed())
    }

    pub(super) async fn kill(&mut self, number: usize) -> io::Result<()> {
        self.processes[number].kill().await
    }

    /// Kills a node and deletes its data. A service replaces such a member by itself, and etcd is told to.
    pub(super) async fn wipe(&mut self, number: usize, leader: usize) -> Result<(), Failure> {
        let addresses = self.endpoints.addresses.clone();
        let member = match self.program.side {
            Side::Etcd => Some(calls::etcd_member_id(&addresses[number]).await?),
            Side::Kv => None,
        };
        self.kill(number).await?;
        fs::remove_dir_all(self.data(number))?;
        let Some(id) = member else { return Ok(()) };
        // etcd changes its members only once the others have been connected for five seconds.
        retry(async || calls::etcd_remove(&addresses[leader], id).await).await?;
        retry(async || calls::etcd_add(&addresses[leader], &self.peers[number]).await).await
    }

    /// The bytes that all processes have written.
    pub(super) fn written_bytes(&self) -> Result<u64, Failure> {
        self.processes.iter().filter_map(Process::id).map(written_bytes_of).sum()
    }

    /// The disk space of the node that takes the most.
    pub(super) async fn disk_bytes_max(&self) -> Result<u64, Failure> {
        let directories: Vec<_> = (0..NODES).map(|number| self.data(number)).collect();
        let measure = move || directories.iter().map(|path| allocated_bytes(path)).max().unwrap_or(0);
        Ok(tokio::task::spawn_blocking(measure).await?)
    }

    pub(super) fn explain(&self, error: &Failure) -> Failure {
        with_logs(error, &self.processes)
    }

    pub(super) async fn stop(&mut self) {
        for process in &mut self.processes {
            // The data is deleted, so a kill is enough.
            let _ = process.kill().await;
        }
    }
}

/// Skips the files that are deleted meanwhile.
fn allocated_bytes(path: &Path) -> u64 {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    let own = path.metadata().map_or(0, |metadata| metadata.blocks() * 512);
    own + entries.map(|entry| allocated_bytes(&entry.path())).sum::<u64>()
}
