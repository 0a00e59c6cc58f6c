//! Compares three in-memory nodes with openraft: the cost of a write without disk or network.
//!
//! ```sh
//! cd tests/bench/versus
//! cargo run --profile fast --bin memory_cluster
//! cargo run --profile fast --bin memory_cluster -- --topology threads --clients 64,4096 --batch 1 --payload 16
//! ```
//!
//! Both sides use a mutex-protected queue as the log, a counting state machine, and direct calls as the
//! network. Both snapshot every 100,000 entries and retain 10,000, which bounds the log. Rounds are
//! interleaved, and each starts new nodes.

mod round;

use clap::{Parser, ValueEnum};
use openconsensus_bench::{CountingAllocator, Failure, Options, Report, parameters};

use openconsensus_versus::load::Work;
use openconsensus_versus::{openraft_nodes, ours, version_of};

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

/// Compare writes to three in-memory nodes with openraft
#[derive(Debug, Parser)]
struct Args {
    #[command(flatten)]
    options: Options,
    /// Only these thread topologies
    #[arg(long, value_enum, value_delimiter = ',')]
    topology: Vec<Topology>,
    /// Only these numbers of clients
    #[arg(long, value_delimiter = ',')]
    clients: Vec<u64>,
    /// Only these numbers of commands per call
    #[arg(long, value_delimiter = ',')]
    batch: Vec<u64>,
    /// Only these command sizes, in bytes
    #[arg(long, value_delimiter = ',')]
    payload: Vec<u64>,
    /// Only this contender
    #[arg(long, value_enum)]
    only: Option<Contender>,
    /// Also run openconsensus with its state machines wrapped in `Observed`
    #[arg(long)]
    observed: bool,
}

/// How tasks are assigned to threads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Topology {
    /// One thread for the clients and one for the nodes
    Threads,
    /// One current-thread runtime for everything
    Worker,
    /// One worker of the multi-thread runtime, whose LIFO slot runs a newly woken task first
    Stealing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Contender {
    Openconsensus,
    /// openconsensus without `apply_may_block`
    InlineApply,
    /// openconsensus with a session for each client, in the cases with one command per call
    Sessions,
    Openraft,
}

impl Topology {
    fn name(self) -> &'static str {
        match self {
            Self::Threads => "two threads",
            Self::Worker => "one worker",
            Self::Stealing => "one worker of many",
        }
    }
}

const CLIENTS: &[u64] = &[1, 64, 256, 1024, 4096];
const BATCHES: &[u64] = &[1, 4, 16];
/// The client counts that also run with batches.
const CLIENTS_OF_BATCHES: &[u64] = &[64, 1024];
const PAYLOADS: &[u64] = &[16, 256];

fn main() -> Result<(), Failure> {
    let args = Args::parse();
    let mut report =
        Report::new("memory_cluster", &args.options).version("openraft", &version_of("openraft"));
    for (topology, work) in cases(&args) {
        let options = &args.options;
        let ours = |_| round::round::<ours::Nodes<true>>(topology, work, options);
        let inline = |_| round::round::<ours::Nodes<false>>(topology, work, options);
        let theirs = |_| round::round::<openraft_nodes::Nodes>(topology, work, options);
        let case = parameters! {
            topology: topology.name(),
            payload_bytes: work.payload_bytes,
            batch: work.batch,
            clients: work.clients,
        };
        let mut contenders: Vec<openconsensus_bench::Contender<'_>> = Vec::new();
        let is_wanted = |contender| args.only.is_none_or(|only| only == contender);
        if is_wanted(Contender::Openconsensus) {
            contenders.push(("openconsensus", Box::new(ours)));
            if args.observed {
                let observed = |_| round::round::<ours::Nodes<true, true>>(topology, work, options);
                contenders.push(("openconsensus, observed", Box::new(observed)));
            }
        }
        if is_wanted(Contender::InlineApply) {
            contenders.push(("openconsensus, inline apply", Box::new(inline)));
            if args.observed {
                let observed = |_| round::round::<ours::Nodes<false, true>>(topology, work, options);
                contenders.push(("openconsensus, inline apply, observed", Box::new(observed)));
            }
        }
        if is_wanted(Contender::Sessions) && work.batch == 1 {
            let sessions = |_| round::round::<ours::SessionNodes<false>>(topology, work, options);
            contenders.push(("openconsensus, `Session::write`", Box::new(sessions)));
            let rows = |_| round::round::<ours::SessionNodes<true>>(topology, work, options);
            contenders.push(("openconsensus, `Session::write` with stored rows", Box::new(rows)));
        }
        if is_wanted(Contender::Openraft) {
            contenders.push(("openraft", Box::new(theirs)));
        }
        report.compare(case, &mut contenders)?;
    }
    report.finish()
}

/// All cases that were not excluded.
fn cases(args: &Args) -> Vec<(Topology, Work)> {
    let mut cases = Vec::new();
    for topology in [Topology::Threads, Topology::Worker, Topology::Stealing] {
        for &payload_bytes in PAYLOADS {
            for &batch in BATCHES {
                for &clients in CLIENTS {
                    cases.push((topology, Work { clients, batch, payload_bytes }));
                }
            }
        }
    }
    fn is_wanted<T: PartialEq>(wanted: &[T], value: T) -> bool {
        wanted.is_empty() || wanted.contains(&value)
    }
    cases.retain(|(topology, work)| {
        is_wanted(&args.topology, *topology)
            && is_wanted(&args.clients, work.clients)
            && is_wanted(&args.batch, work.batch)
            && is_wanted(&args.payload, work.payload_bytes)
            && (*topology != Topology::Stealing || (work.batch == 1 && work.payload_bytes == 16))
            && (work.batch == 1 || !args.clients.is_empty() || CLIENTS_OF_BATCHES.contains(&work.clients))
            && (!args.options.smoke || (work.clients == 64 && work.payload_bytes == 16))
    });
    cases
}
