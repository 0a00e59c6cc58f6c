//! Compares `ByteNetwork` with openraft over an application's own RPC: three processes and unary HTTP calls.
//!
//! ```sh
//! tests/bench/run own_rpc
//! tests/bench/run own_rpc -- --writers 64 --log memory --round-trip-ms 0 --only openconsensus --rounds 1
//! ```
//!
//! The second command runs one row, for a profiler that follows child processes. Each round starts new nodes.
//! The program uses only API of release 0.1.5, so that it can measure that release too.

#![forbid(unsafe_code)]

mod http;
mod journal;
mod load;
mod node;
mod ours;
mod round;
mod theirs;

use std::num::{NonZeroU64, NonZeroUsize};
use std::time::Duration;

use clap::{Parser, ValueEnum};
use openconsensus_bench::{Contender, Failure, Options, Report, parameters};
use openconsensus_versus::version_of;

use crate::load::Work;
use crate::node::Library;
use crate::round::Row;

/// Compare writes to three processes over HTTP with openraft
#[derive(Debug, Parser)]
struct Args {
    #[command(flatten)]
    options: Options,
    /// Numbers of writers, each with one write in flight
    #[arg(long, value_delimiter = ',', default_value = "1,8,64")]
    writers: Vec<NonZeroU64>,
    /// Kinds of log
    #[arg(long, value_enum, value_delimiter = ',', default_value = "memory,fsynced")]
    log: Vec<LogKind>,
    /// Round trips between the nodes; 0 is loopback without a proxy
    #[arg(long, value_delimiter = ',', default_value = "0,10")]
    round_trip_ms: Vec<u64>,
    /// Command size, in bytes
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(8..=4096))]
    payload: u64,
    /// Only this library
    #[arg(long, value_enum)]
    only: Option<Side>,
    /// Limits of openraft's appends in flight to a follower; each is a contender
    #[arg(long, value_delimiter = ',', default_value = "1,8,32")]
    in_flight: Vec<NonZeroUsize>,
    /// Set openraft's `broadcast_submitted_on_append`
    #[arg(long)]
    broadcast_on_append: bool,
    /// Replaces the default election timeout of openconsensus, as a slow profiler requires
    #[arg(long)]
    election_timeout_ms: Option<u64>,
    /// Run as a node with this setup, in JSON
    #[arg(long, hide = true)]
    node: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum LogKind {
    Memory,
    Fsynced,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Side {
    Openconsensus,
    Openraft,
}

impl LogKind {
    fn name(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Fsynced => "fsynced",
        }
    }
}

/// Enough to batch and to pipeline.
const SMOKE_WRITERS: u64 = 8;
/// Long enough that a debug build on a busy machine causes no election.
const SMOKE_ELECTION_TIMEOUT_MS: u64 = 2000;

fn main() -> Result<(), Failure> {
    let args = Args::parse();
    if let Some(setup) = &args.node {
        return node::run(&serde_json::from_str(setup)?);
    }
    let mut report = Report::new("own_rpc", &args.options)
        .version("openraft", &version_of("openraft"))
        .on_disk_of(&std::env::temp_dir())?;
    let libraries = libraries(&args);
    for &round_trip_ms in &args.round_trip_ms {
        for &log in &args.log {
            for writers in args.options.cases(&args.writers) {
                let work = Work {
                    writers: if args.options.smoke { SMOKE_WRITERS } else { writers.get() },
                    payload_bytes: args.payload,
                    round_trip: Duration::from_millis(round_trip_ms),
                    duration: args.options.duration(),
                };
                let row = Row::new(log, work)?;
                let mut contenders: Vec<Contender<'_>> = Vec::new();
                for (name, library) in &libraries {
                    let row = &row;
                    contenders.push((name.as_str(), Box::new(move |_: usize| row.round(*library))));
                }
                let case = parameters! {
                    round_trip_ms: round_trip_ms,
                    log: log.name(),
                    payload_bytes: work.payload_bytes,
                    writers: work.writers,
                };
                report.compare(case, &mut contenders)?;
            }
        }
    }
    report.finish()
}

/// The contenders that were not excluded, with their names.
fn libraries(args: &Args) -> Vec<(String, Library)> {
    let is_wanted = |side: Side| args.only.is_none_or(|only| only == side);
    let mut libraries = Vec::new();
    if is_wanted(Side::Openconsensus) {
        let election_timeout_ms =
            args.election_timeout_ms.or(args.options.smoke.then_some(SMOKE_ELECTION_TIMEOUT_MS));
        libraries.push(("openconsensus".to_owned(), Library::Ours { election_timeout_ms }));
    }
    if is_wanted(Side::Openraft) {
        for limit in &args.in_flight {
            let mode =
                theirs::Mode { in_flight_max: limit.get(), broadcast_on_append: args.broadcast_on_append };
            libraries.push((format!("openraft, {limit} in flight"), Library::Theirs(mode)));
        }
    }
    libraries
}
