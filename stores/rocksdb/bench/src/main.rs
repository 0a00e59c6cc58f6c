//! Replaces a dead voter under writes, and then kills each side of another transfer. Needs Linux.
//!
//! ```sh
//! cd stores/rocksdb
//! cargo run --release -p rocksdb-replace -- 2000 replace-data
//! ```
//!
//! Each node is a process. It fails if the replacement causes an election or takes too much memory, if a
//! write is lost or repeated, or if the replicas differ. After a success, it deletes the directory.

mod node;
mod rows;
mod tcp;

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use openconsensus::{TokioRuntime, import_cluster};
use openconsensus_harness::{Child, free_addresses};
use openconsensus_rocksdb::{BoxError, Identity, import_database, open};
use tokio::runtime::Runtime;

use rows::{CONFIGURED_MIB, ROW_BYTES, Rows};

const CLUSTER: &str = "bench";
const PATIENCE: Duration = Duration::from_mins(10);
const EXTRA_MIB_MAX: u64 = 256;
/// The follower in which the clients run. It is never killed.
const WRITER: u64 = 2;

fn main() -> Result<(), BoxError> {
    match &std::env::args().skip(1).collect::<Vec<_>>()[..] {
        [word, id, address, dir] if word == "node" => {
            Runtime::new()?.block_on(node::run(id.parse()?, address, dir))
        }
        [megabytes, dir] => run(megabytes.parse::<u64>()? * 1_000_000, dir.as_ref()),
        _ => Err("usage: rocksdb-replace MEGABYTES NEW_DIRECTORY".into()),
    }
}

fn run(bytes: u64, dir: &Path) -> Result<(), BoxError> {
    fs::create_dir(dir)?;
    let mut cluster =
        Cluster { dir: dir.into(), bytes, addresses: free_addresses(6)?, nodes: BTreeMap::new() };
    cluster.create()?;
    cluster.ask(WRITER, &format!("load {}", bytes / ROW_BYTES))?;
    let is_within_limits = cluster.replace()?;
    cluster.interrupt()?;
    let applied = cluster.ask(WRITER, "stop")?;
    let acknowledged = cluster.ask(WRITER, "writes")?;
    let is_equal = cluster.ask_leader("compare")? == 1;
    println!("{acknowledged} writes acknowledged, {applied} applied; replicas equal: {is_equal}");
    drop(cluster);
    if is_within_limits && is_equal && applied == acknowledged {
        Ok(fs::remove_dir_all(dir)?)
    } else {
        Err("a check failed".into())
    }
}

struct Cluster {
    dir: PathBuf,
    /// The size of the state.
    bytes: u64,
    /// Indexed by node id.
    addresses: Vec<SocketAddr>,
    nodes: BTreeMap<u64, Child>,
}

impl Cluster {
    fn create(&mut self) -> Result<(), BoxError> {
        let [plain, first] = ["plain", "1"].map(|name| self.dir.join(name));
        rows::create(&plain, self.bytes / ROW_BYTES)?;
        let before = statistic(std::process::id(), "io", "wchar:")?;
        import_database(&plain, &first, &Rows)?;
        let (log, state) = open(first, &Identity::new(CLUSTER, 1), Rows)?;
        Runtime::new()?.block_on(import_cluster(
            1,
            self.addresses[1].to_string(),
            TokioRuntime,
            log,
            state,
        ))?;
        println!(
            "the import wrote {} MB, including the empty segments of the log",
            (statistic(std::process::id(), "io", "wchar:")? - before) / 1_000_000
        );
        fs::remove_dir_all(plain)?;
        self.start(1)?;
        self.ask(1, "read")?;
        [2, 3].into_iter().try_for_each(|id| self.join("promote", id))
    }

    /// Replaces node 3 with node 4, and returns whether that kept the limits.
    fn replace(&mut self) -> Result<bool, BoxError> {
        let term = self.ask(WRITER, "term")?;
        self.kill(3)?;
        let begun = Instant::now();
        self.join("promote", 4)?;
        self.ask_leader("remove 3")?;
        self.catch_up(4)?;
        let seconds = begun.elapsed().as_secs_f64();
        let elections = self.ask(WRITER, "term")? - term;
        println!("replaced a node in {seconds:.1} s, with {elections} elections");
        let rate = self.ask(WRITER, "writes")? as f64 / seconds;
        println!("{rate:.0} writes/s; the longest took {} ms", self.ask(WRITER, "longest")?);
        println!("the receiver wrote the state {:.2} times", self.written(4)? as f64 / self.bytes as f64);
        let mut fits = true;
        for (id, node) in &self.nodes {
            let peak = statistic(node.id(), "status", "VmHWM:")? >> 10;
            println!("node {id} peaked at {peak} MiB; RocksDB is configured for {CONFIGURED_MIB}");
            fits &= peak < CONFIGURED_MIB + EXTRA_MIB_MAX;
        }
        Ok(elections == 0 && fits)
    }

    /// Adds node 5. Kills it after a third of the transfer, and the leader after a third of the next.
    fn interrupt(&mut self) -> Result<(), BoxError> {
        let mut sender = self.ask(1, "leader")?;
        if sender == WRITER {
            sender = self.ask(WRITER, "transfer")?;
        }
        self.join("add", 5)?;
        for (side, id) in [("receiver", 5), ("sender", sender)] {
            let begun = Instant::now();
            while self.received(5) < self.bytes / 3 && begun.elapsed() < PATIENCE {
                std::thread::sleep(Duration::from_millis(5)); // paces
            }
            let written = self.received(5);
            if !(self.bytes / 3..self.bytes).contains(&written) || self.ask(WRITER, "leader")? != sender {
                return Err(format!("the kill of the {side} would miss the transfer").into());
            }
            self.kill(id)?;
            println!("killed the {side} after {} MB", written / 1_000_000);
            self.start(id)?;
        }
        self.catch_up(5)
    }

    fn join(&mut self, command: &str, id: u64) -> Result<(), BoxError> {
        self.start(id)?;
        self.ask_leader(&format!("{command} {id} {}", self.addresses[id as usize])).map(drop)
    }

    fn catch_up(&mut self, id: u64) -> Result<(), BoxError> {
        let index = self.ask(WRITER, "read")?;
        self.ask(id, &format!("await {index}")).map(drop)
    }

    fn start(&mut self, id: u64) -> Result<(), BoxError> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["node", &id.to_string(), &self.addresses[id as usize].to_string()]);
        command.arg(self.dir.join(id.to_string())).stdin(Stdio::piped()).stdout(Stdio::piped());
        self.nodes.insert(id, Child::spawn(&mut command)?);
        self.ask(id, "term").map(drop)
    }

    fn kill(&mut self, id: u64) -> Result<(), BoxError> {
        Ok(self.nodes.remove(&id).ok_or("no such node")?.kill()?)
    }

    fn ask_leader(&mut self, line: &str) -> Result<u64, BoxError> {
        let leader = self.ask(1, "leader")?;
        self.ask(leader, line)
    }

    fn ask(&mut self, id: u64, line: &str) -> Result<u64, BoxError> {
        let node = self.nodes.get_mut(&id).ok_or("no such node")?;
        node.write_line(line)?;
        let response = node.read_line(PATIENCE)?.unwrap_or_else(|| "it has exited".into());
        response.trim().parse().map_err(|_| format!("node {id}, {line}: {response}").into())
    }

    /// The size of the largest snapshot that a node has, whole or in part.
    fn received(&self, id: u64) -> u64 {
        let entries = |dir: PathBuf| fs::read_dir(dir).into_iter().flatten().flatten();
        let size = |copy: fs::DirEntry| {
            entries(copy.path().join("data")).flat_map(|file| file.metadata()).map(|file| file.len()).sum()
        };
        entries(self.dir.join(format!("{id}/snapshots"))).map(size).max().unwrap_or(0)
    }

    /// The bytes that a node has written to files, including its log.
    fn written(&self, id: u64) -> Result<u64, BoxError> {
        statistic(self.nodes[&id].id(), "io", "wchar:")
    }
}

fn statistic(process: u32, file: &str, name: &str) -> Result<u64, BoxError> {
    let text = fs::read_to_string(format!("/proc/{process}/{file}"))?;
    Ok(text.split_whitespace().skip_while(|word| *word != name).nth(1).ok_or(name)?.parse()?)
}
