//! Replaces a node of a large database under writes, and then compares the replicas. Needs Linux.
//!
//! ```sh
//! cargo bench -p sqlite-cluster --bench replace_node -- --megabytes 2000
//! ```
//!
//! This process is the leader and its clients. The other nodes are processes of the example. All keep their data
//! in `TMPDIR`, which needs seven times the size. Memory is the peak resident set since a node's start: unlike a
//! counting allocator, that includes SQLite's own heap.
//!
//! It fails if there is an election, a node needs 256 MiB, or the replicas differ.

use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{fs, path::Path};

use anyhow::{Context, Result, bail, ensure};
use openconsensus::{ByteNetwork, Config, Raft, RaftStateMachine, TokioRuntime, import_cluster};
use openconsensus_harness::{Child, free_addresses};
use sqlite_cluster::http::{Http, serve};
use sqlite_cluster::{App, Codec, Put, log::Log, state::State};

const USAGE: &str = "usage: replace_node [--megabytes 2000] [--clients 8]";
const VALUE_BYTES: u64 = 1000;
const MEMORY_MIB_MAX: u64 = 256;
const TIMEOUT: Duration = Duration::from_secs(1800);

#[tokio::main]
async fn main() -> Result<()> {
    let (load, root) = (Load::from_args()?, tempfile::tempdir()?);
    let addresses = free_addresses(4)?;
    let address = |id: u64| addresses[id as usize - 1].to_string();
    let dir = |id: u64| root.path().join(id.to_string());
    (1..=4).try_for_each(|id| fs::create_dir(dir(id)))?;
    let log = Arc::new(fs::File::create(dir(1).join("output"))?);
    tracing_subscriber::fmt().with_writer(log).init();

    fill(&dir(1).join("state.db"), load.rows)?;
    println!("{} MB, {} clients", dir(1).join("state.db").metadata()?.len() / 1_000_000, load.clients);
    let raft = start_leader(address(1), &dir(1)).await?;
    let spawn = |id| spawn(id, &address(id), &dir(id));
    let (second, mut third, fourth) = (spawn(2)?, spawn(3)?, spawn(4)?);
    for id in [2, 3] {
        raft.add_learner(id, address(id), Some(TIMEOUT)).await?;
        raft.promote([id]).await?;
    }

    println!(
        "{:<12}{:>10}{:>10}{:>20}{:>12}",
        "phase", "seconds", "writes/s", "longest write, ms", "elections"
    );
    let mut elections = load.during("steady", &raft, until_snapshot_is_removed(&dir(1))).await?;
    let third_mib = peak_mib(third.id())?;
    third.kill()?;
    let replace = async {
        raft.replace(3, 4, address(4), TIMEOUT).await?;
        until_snapshot_is_removed(&dir(1)).await
    };
    elections += load.during("replacement", &raft, replace).await?;
    let compare = async {
        let comparison = raft.compare_replicas(TIMEOUT).await?;
        ensure!(comparison.is_consistent(), "the replicas differ: {comparison:?}");
        Ok(())
    };
    elections += load.during("comparison", &raft, compare).await?;

    let peaks = [peak_mib(std::process::id())?, peak_mib(second.id())?, third_mib, peak_mib(fourth.id())?];
    println!("peak MiB of the leader, the follower, the old node and the new one: {peaks:?}");
    raft.shutdown().await;
    ensure!(elections == 0, "there were elections; the nodes' logs are in {}", root.keep().display());
    ensure!(peaks.iter().all(|peak| *peak < MEMORY_MIB_MAX), "a node needed {MEMORY_MIB_MAX} MiB or more");
    Ok(())
}

/// Clients that overwrite scattered rows, each with one write in flight.
#[derive(Clone, Copy)]
struct Load {
    rows: u64,
    clients: u64,
}

impl Load {
    fn from_args() -> Result<Self> {
        let (mut megabytes, mut clients) = (2000, 8);
        let mut args = std::env::args().skip(1).filter(|arg| arg != "--bench");
        while let Some(name) = args.next() {
            match (&*name, args.next().and_then(|value| value.parse().ok())) {
                ("--megabytes", Some(value @ 1..=1_000_000)) => megabytes = value,
                ("--clients", Some(value @ 1..=10_000)) => clients = value,
                _ => bail!(USAGE),
            }
        }
        Ok(Self { rows: megabytes * 1_000_000 / VALUE_BYTES, clients })
    }

    /// Writes until `work` ends, prints a row of results, and returns the number of elections.
    async fn during(
        self,
        phase: &str,
        raft: &Raft<App>,
        work: impl Future<Output = Result<()>>,
    ) -> Result<u64> {
        let (start, term, is_done) =
            (Instant::now(), raft.metrics().latest().term, Arc::<AtomicBool>::default());
        let client = |number| tokio::spawn(self.write(number, raft.clone(), is_done.clone()));
        let clients: Vec<_> = (0..self.clients).map(client).collect();
        let result = tokio::time::timeout(TIMEOUT, work).await;
        is_done.store(true, Ordering::Relaxed);
        let (mut writes, mut longest) = (0, Duration::ZERO);
        for client in clients {
            let (own_writes, own_longest) = client.await??;
            (writes, longest) = (writes + own_writes, longest.max(own_longest));
        }
        let (seconds, elections) = (start.elapsed().as_secs_f64(), raft.metrics().latest().term - term);
        let (rate, longest) = (writes as f64 / seconds, longest.as_millis());
        println!("{phase:<12}{seconds:>10.1}{rate:>10.0}{longest:>20}{elections:>12}");
        result?.map(|()| elections)
    }

    async fn write(self, client: u64, raft: Raft<App>, is_done: Arc<AtomicBool>) -> Result<(u64, Duration)> {
        let (session, mut writes, mut longest) = (raft.session(), 0, Duration::ZERO);
        while !is_done.load(Ordering::Relaxed) {
            let row = (writes * self.clients + client).wrapping_mul(0x9e37_79b9_7f4a_7c15) % self.rows;
            let put = Put {
                key: format!("{row:010}"),
                value: format!("{writes:010}").repeat(VALUE_BYTES as usize / 10),
            };
            let start = Instant::now();
            tokio::time::timeout(TIMEOUT, session.write(&put)).await??;
            (writes, longest) = (writes + 1, longest.max(start.elapsed()));
        }
        Ok((writes, longest))
    }
}

fn fill(path: &Path, rows: u64) -> Result<()> {
    Ok(rusqlite::Connection::open(path)?.execute_batch(&format!(
        "CREATE TABLE pairs (key TEXT PRIMARY KEY, value TEXT, version INTEGER);
         WITH RECURSIVE numbers(n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM numbers LIMIT {rows})
         INSERT INTO pairs SELECT format('%010d', n), hex(randomblob({VALUE_BYTES} / 2)), 1 FROM numbers"
    ))?)
}

async fn start_leader(address: String, dir: &Path) -> Result<Raft<App>> {
    import_cluster(1, address.clone(), TokioRuntime, Log::open(dir)?, State::open(dir)?).await?;
    let (log, mut state) = (Log::open(dir)?, State::open(dir)?);
    // The node would keep the import's snapshot, and the replacement must have to build one.
    state.make_durable().context("the state is on disk")?.await?;
    state.remove_snapshot().await?;
    let listener = tokio::net::TcpListener::bind(&address).await?;
    let network: ByteNetwork<App, Codec> =
        ByteNetwork::new(TokioRuntime, Http::default(), "example", 1, address);
    let raft = Raft::start(1, Config::default(), TokioRuntime, network.clone(), log, state).await?;
    network.attach(&raft);
    tokio::spawn(serve(listener, network));
    raft.read().await?;
    Ok(raft)
}

fn spawn(id: u64, address: &str, dir: &Path) -> Result<Child> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_sqlite-cluster"));
    command.arg(id.to_string()).arg(address).arg(dir);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(fs::File::create(dir.join("output"))?);
    let mut node = Child::spawn(&mut command)?;
    node.write_line("help")?;
    node.read_line(TIMEOUT)?.context("a node did not start")?;
    Ok(node)
}

async fn until_snapshot_is_removed(dir: &Path) -> Result<()> {
    let mut ticks = tokio::time::interval(Duration::from_millis(100));
    while fs::read_dir(dir.join("snapshots"))?.flatten().any(|entry| entry.path().is_dir()) {
        ticks.tick().await;
    }
    Ok(())
}

fn peak_mib(process: u32) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{process}/status"))?;
    let kib = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB"));
    Ok(kib.context("a node has exited")?.parse::<u64>()?.div_ceil(1024))
}
