//! Compares the sans-I/O engine with raft-rs: three nodes on one thread, without tasks, network or disk.
//!
//! ```sh
//! cd tests/bench/versus
//! cargo run --profile fast --bin engine
//! cargo run --profile fast --bin engine -- --batch 1,256 --payload 16
//! ```
//!
//! Both sides do the same work. The leader receives a batch of commands, and every node appends them to an
//! in-memory log and acknowledges them. Once they commit, every node applies them to a state machine that
//! counts commands and bytes, and the next batch starts. Each command has its own allocation, as if a client
//! had sent it. The metric is CPU time per entry for all three nodes together; the thread never blocks.
//!
//! raft-rs runs in two modes, and the faster one counts: one `propose` call per command with `batch_append`,
//! or one message per batch. Its log store takes ownership of entries, unlike the bundled `MemStorage`, which
//! clones them. Neither side encodes messages.
//!
//! One bias favours openconsensus: its nodes share one allocation for the entries of a batch. On separate
//! machines each node would have its own.

#![forbid(unsafe_code)]

mod ours;
mod theirs;

use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::{Parser, ValueEnum};
use openconsensus_bench::{
    Allocations, Contender, CountingAllocator, Failure, Options, Report, Sample, Spread, Stopwatch,
    parameters,
};
use openconsensus_versus::version_of;

use ours::Ours;
use theirs::{Mode, Theirs};

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

/// Compare the engine with raft-rs, without tasks, network or disk
#[derive(Debug, Parser)]
struct Args {
    #[command(flatten)]
    options: Options,
    /// Only these batch sizes
    #[arg(long, value_delimiter = ',')]
    batch: Vec<u64>,
    /// Only these command sizes, in bytes
    #[arg(long, value_delimiter = ',')]
    payload: Vec<u64>,
    /// Only this contender
    #[arg(long, value_enum)]
    only: Option<Which>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Which {
    Openconsensus,
    /// One call per command
    RaftRsEach,
    /// All commands in one message
    RaftRsTogether,
}

impl Which {
    fn name(self) -> &'static str {
        match self {
            Self::Openconsensus => "openconsensus",
            Self::RaftRsEach => "raft-rs, calls",
            Self::RaftRsTogether => "raft-rs, one message",
        }
    }

    fn group(self, now: Instant, payload_bytes: u64) -> Box<dyn Group> {
        match self {
            Self::Openconsensus => Box::new(Ours::new(now, payload_bytes)),
            Self::RaftRsEach => Box::new(Theirs::new(now, Mode::Each)),
            Self::RaftRsTogether => Box::new(Theirs::new(now, Mode::Together)),
        }
    }
}

const NODES: u64 = 3;

/// The number of entries that each node retains in memory.
const KEPT_ENTRIES: usize = 65_536;

/// How many batches are committed while allocations are counted.
const COUNTED_BATCHES: u64 = 100;

/// The most that time advances between two batches, so that a pause of the process causes no election.
const PAUSE_MAX: Duration = Duration::from_millis(20);

/// The totals that a state machine has applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Applied {
    commands: u64,
    bytes: u64,
}

impl Applied {
    fn count(&mut self, command: &Bytes) {
        self.commands += 1;
        self.bytes += command.len() as u64;
    }
}

/// Three nodes, of which the first one leads.
trait Group {
    /// Commits a batch of commands: when it returns, every node has stored them and the leader has applied
    /// them.
    fn commit(&mut self, now: Instant, template: &[u8], batch: u64);

    /// What each node has applied.
    fn applied(&self) -> Vec<Applied>;
}

/// The group of one contender. Its clock stops while another contender runs.
struct Measured {
    group: Box<dyn Group>,
    now: Instant,
    template: Vec<u8>,
    batch: u64,
    /// The number of batches so far.
    batches: u64,
}

impl Measured {
    fn new(which: Which, payload: u64, batch: u64) -> Self {
        let now = Instant::now();
        let mut measured = Self {
            group: which.group(now, payload),
            now,
            template: vec![7; payload as usize],
            batch,
            batches: 0,
        };
        // Warm up, so that queues have grown before the measurement.
        measured.run(|batches, _| batches * batch < KEPT_ENTRIES as u64 / 4);
        measured
    }

    /// Commits batches while `should_continue(batches, elapsed)` holds. Returns the number of commands.
    fn run(&mut self, should_continue: impl Fn(u64, Duration) -> bool) -> u64 {
        let (start, mut elapsed, before) = (Instant::now(), Duration::ZERO, self.batches);
        while should_continue(self.batches - before, elapsed) {
            self.group.commit(self.now, &self.template, self.batch);
            self.batches += 1;
            let previous = std::mem::replace(&mut elapsed, start.elapsed());
            self.now += (elapsed - previous).min(PAUSE_MAX);
        }
        (self.batches - before) * self.batch
    }

    fn assert_applied(&self) {
        let commands = self.batches * self.batch;
        for applied in self.group.applied() {
            assert_eq!(applied, Applied { commands, bytes: commands * self.template.len() as u64 });
        }
    }

    fn measure(&mut self, time: Duration) -> Sample {
        let watch = Stopwatch::start();
        let commands = self.run(|_, elapsed| elapsed < time);
        let elapsed = watch.stop();
        let counting = Allocations::count();
        let counted = self.run(|batches, _| batches < COUNTED_BATCHES);
        let allocations = counting.stop();
        self.assert_applied();
        let entries_per_s = commands as f64 / elapsed.wall.as_secs_f64();
        Sample::new()
            .with("cpu_ns", elapsed.processor.as_secs_f64() * 1e9 / commands as f64)
            .with("entries_per_s", entries_per_s)
            .allocations(counted, allocations)
    }
}

/// Allocates a command, as receiving it from a client would.
fn command(template: &[u8]) -> Bytes {
    Bytes::copy_from_slice(template)
}

fn main() -> Result<(), Failure> {
    let args = Args::parse();
    let mut report = Report::new("engine", &args.options).version("raft", &version_of("raft"));
    let time = args.options.duration();
    for payload in args.options.cases(or(&args.payload, &[16, 256])) {
        for batch in args.options.cases(or(&args.batch, &[1, 16, 256, 1024])) {
            let wanted =
                Which::value_variants().iter().filter(|it| args.only.is_none_or(|only| only == **it));
            let contenders = wanted.map(|which| {
                let mut group = Measured::new(*which, payload, batch);
                (which.name(), Box::new(move |_| Ok(group.measure(time))) as _)
            });
            let mut contenders: Vec<Contender<'_>> = contenders.collect();
            report.compare(parameters! { payload_bytes: payload, batch: batch }, &mut contenders)?;
        }
    }
    report.finish()?;
    print_ratios(&report);
    Ok(())
}

/// Prints the ratio to the fastest raft-rs mode, and the name of that mode.
fn print_ratios(report: &Report) {
    for case in &report.cases {
        let ratio = |theirs: Which| case.ratio(Which::Openconsensus.name(), theirs.name(), "cpu_ns");
        let ratios = [Which::RaftRsEach, Which::RaftRsTogether];
        let ratios = ratios.into_iter().filter_map(|theirs| Some((theirs, ratio(theirs)?)));
        // The ratio is our time over theirs, so their fastest mode has the highest ratio.
        let closest = ratios.max_by(|(_, one), (_, other)| one.median.total_cmp(&other.median));
        if let Some((theirs, Spread { median, min, max })) = closest {
            let parameters: Vec<_> =
                case.parameters.iter().map(|(name, value)| format!("{name} {value}")).collect();
            println!(
                "{}: {median:.2} ({min:.2} to {max:.2}) of the time of {}",
                parameters.join(", "),
                theirs.name()
            );
        }
    }
}

/// Returns the requested values, or `all` if there are none.
fn or<'a>(requested: &'a [u64], all: &'a [u64]) -> &'a [u64] {
    if requested.is_empty() { all } else { requested }
}
