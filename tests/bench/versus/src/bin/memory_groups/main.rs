//! Compares Multi-Raft on three in-memory hosts with raft-rs and openraft: the cost of many groups without
//! disk or network.
//!
//! ```sh
//! cd tests/bench/versus
//! cargo run --profile fast --bin memory_groups
//! cargo run --profile fast --bin memory_groups -- --groups 1000,10000 --only openconsensus,raft-rs
//! ```
//!
//! Each group has three replicas, and each host leads a third of the groups. Everything runs in one process
//! on all cores. An idle phase first measures the cost of an idle replica. Then closed-loop clients write to
//! the groups round-robin. A write completes when it is committed and the leader has applied it. At the end
//! every host must have applied every write.
//!
//! Election timeouts are 500 ms, but 2 s for openraft. All contenders use in-memory logs without compaction,
//! and counting state machines. Messages share command bytes and are not encoded.

#![forbid(unsafe_code)]

mod misses;
mod openraft;
mod ours;
mod raft_rs;

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};
use openconsensus_bench::{
    Allocations, CountingAllocator, Failure, Options, Report, Sample, Stopwatch, parameters,
};
use openconsensus_versus::load::{Client, Payload, Work, load};
use openconsensus_versus::version_of;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

/// Compare many in-memory groups with raft-rs and openraft
#[derive(Debug, Parser)]
struct Args {
    #[command(flatten)]
    options: Options,
    /// Numbers of groups
    #[arg(long, value_delimiter = ',', default_values_t = [1_000])]
    groups: Vec<u64>,
    /// Numbers of concurrent clients
    #[arg(long, value_delimiter = ',', default_values_t = [384])]
    clients: Vec<u64>,
    /// Only these contenders
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<Contender>,
    /// Count instructions and simulated cache misses instead, which needs valgrind
    #[arg(long)]
    misses: bool,
    /// Be the process that is counted
    #[arg(long, hide = true)]
    counted: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Contender {
    Openconsensus,
    /// openconsensus without `apply_may_block`
    InlineApply,
    RaftRs,
    Openraft,
}

impl Contender {
    fn name(self) -> &'static str {
        match self {
            Self::Openconsensus => "openconsensus",
            Self::InlineApply => "openconsensus, inline apply",
            Self::RaftRs => "raft-rs",
            Self::Openraft => "openraft",
        }
    }

    fn count_misses(self, groups: u64, clients: u64) -> Result<Sample, Failure> {
        let name = self.to_possible_value().ok_or("a contender has no name")?;
        let arguments = format!("--counted --only {} --groups {groups} --clients {clients}", name.get_name());
        misses::count(&Vec::from_iter(arguments.split(' ').map(String::from)), clients)
    }

    fn run_counted(self, groups: u64, clients: u64) -> Result<(), Failure> {
        match self {
            Self::Openconsensus => misses::run::<ours::Ours<true>>(groups, clients),
            Self::InlineApply => misses::run::<ours::Ours<false>>(groups, clients),
            Self::RaftRs => misses::run::<raft_rs::RaftRs>(groups, clients),
            Self::Openraft => Err("openraft is too slow to be counted: pass --only".into()),
        }
    }

    fn round(self, groups: u64, work: Work, duration: Duration) -> Result<Sample, Failure> {
        match self {
            Self::Openconsensus => round::<ours::Ours<true>>(groups, work, duration),
            Self::InlineApply => round::<ours::Ours<false>>(groups, work, duration),
            Self::RaftRs => round::<raft_rs::RaftRs>(groups, work, duration),
            Self::Openraft => round::<openraft::Groups>(groups, work, duration),
        }
    }
}

const PAYLOAD_BYTES: u64 = 256;
/// The timeout that the guide recommends for hosts.
const ELECTION_TIMEOUT_MS: u64 = 500;
const HEARTBEAT_INTERVAL_MS: u64 = 100;

/// Three hosts with a replica of each group.
trait Hosts: Sized {
    /// The leader of a group.
    type Leader: Client;

    /// Starts the hosts on the current runtime. Returns once every group has a leader and, if supported, has
    /// quiesced.
    fn start(groups: u64) -> impl Future<Output = Result<Self, Failure>>;

    fn leaders(&self) -> Vec<Self::Leader>;

    /// How many commands each host has applied.
    fn applied(&self) -> [u64; 3];

    fn stop(self) -> impl Future<Output = ()>;
}

fn main() -> Result<(), Failure> {
    let Args { options, groups, clients, only, misses, counted } = Args::parse();
    if let (true, [contender], [groups], [clients]) = (counted, &only[..], &groups[..], &clients[..]) {
        return contender.run_counted(*groups, *clients);
    }
    let mut report = Report::new(if misses { "group_misses" } else { "memory_groups" }, &options)
        .version("raft", &version_of("raft"))
        .version("openraft", &version_of("openraft"));
    for groups in options.cases(&groups) {
        let groups = if options.smoke { 10 } else { groups };
        for clients in options.cases(&clients) {
            let work = Work { clients, batch: 1, payload_bytes: PAYLOAD_BYTES };
            let duration = options.duration();
            let wanted = Contender::value_variants().iter().filter(|it| only.is_empty() || only.contains(it));
            let round = move |it: Contender| {
                if misses { it.count_misses(groups, clients) } else { it.round(groups, work, duration) }
            };
            let mut contenders: Vec<openconsensus_bench::Contender<'_>> =
                wanted.map(|it| (it.name(), Box::new(move |_| round(*it)) as _)).collect();
            let case =
                parameters! { groups: groups, payload_bytes: work.payload_bytes, clients: work.clients };
            report.compare(case, &mut contenders)?;
        }
    }
    report.finish()
}

/// Starts the hosts, measures them idle, then measures one round of writes.
fn round<H: Hosts>(groups: u64, work: Work, duration: Duration) -> Result<Sample, Failure> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let counting = Allocations::count();
    let hosts = runtime.block_on(H::start(groups))?;
    let kept_bytes = counting.stop().kept_bytes();
    let watch = Stopwatch::start();
    std::thread::sleep(duration);
    let idle = watch.stop();

    let before = hosts.applied();
    let leaders = RoundRobin { leaders: hosts.leaders().into(), writes: Arc::default() };
    let sample = load(runtime.handle(), leaders.clone(), work, duration)?;
    let writes = leaders.writes.load(Ordering::Relaxed);
    wait_until_applied(&hosts, before.map(|before| before + writes))?;
    runtime.block_on(hosts.stop());
    Ok(sample
        .with("idle_replica_kib", kept_bytes as f64 / 1024.0 / (3 * groups) as f64)
        .with("idle_cpu_percent", 100.0 * idle.processor.as_secs_f64() / idle.wall.as_secs_f64()))
}

/// Checks that no contender gains speed by skipping work. Followers may apply the last writes shortly after
/// the response.
fn wait_until_applied(hosts: &impl Hosts, wanted: [u64; 3]) -> Result<(), Failure> {
    let deadline = Instant::now() + Duration::from_secs(10);
    while hosts.applied() != wanted {
        if deadline < Instant::now() {
            return Err(format!("expected {wanted:?} applied writes, got {:?}", hosts.applied()).into());
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}

/// Writes to the groups round-robin.
#[derive(Clone)]
struct RoundRobin<L> {
    leaders: Arc<[L]>,
    writes: Arc<AtomicU64>,
}

impl<L: Client> Client for RoundRobin<L> {
    async fn write(&self, payload: Payload) -> Result<(), Failure> {
        let turn = self.writes.fetch_add(1, Ordering::Relaxed) as usize;
        self.leaders[turn % self.leaders.len()].write(payload).await
    }

    async fn write_many(&self, _payloads: Vec<Payload>) -> Result<(), Failure> {
        Err("this benchmark does not batch writes".into())
    }
}
