//! Runs the driver simulator: many seeds with a coverage table, or one seed with its trace.

use std::collections::BTreeMap;
use std::io::{IsTerminal, stderr};
use std::num::NonZero;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use openconsensus_tests::FeaturePairs;
use openconsensus_tests::linearizability::Counts;
use openconsensus_tests::panics::catch;
use openconsensus_tests::sim_runtime::{
    Coverage, FeatureCampaign, FeatureReport, SeedFailure, Sim, TraceText, run_seed,
};
use openconsensus_tests::verdict::{Tally, Verdict};

const USAGE: &str = "\
Simulates whole clusters, the real driver on simulated disks and links, and checks what their clients see.

usage: simulate_driver [--seeds N] [--from SEED] [--threads N] [--keep-going]
       SEED=N simulate_driver [--trace events|all]

  --seeds N      number of seeds (default 200)
  --from SEED    first seed (default 1)
  --threads N    number of threads (default: one per core)
  --keep-going   only list the seeds that fail, without the trace of the first
  --trace WHAT   print the seed's trace: events, or all, which adds every scheduler decision

The environment variable SEED selects one seed. SIM_TRACE=all adds scheduler decisions to the trace of a failure.
All seeds run. The exit code is 1 if a run is wrong or coverage is missing, and 3 if too many runs recover late.";

const REPEAT: &str = "cargo run --release -p openconsensus-internal-tests --bin simulate_driver";

/// This many seeds must reach every kind of event, and combine every pair of features.
const COVERAGE_SEEDS_MIN: u64 = 1000;

struct Options {
    omits_trace: bool,
    seeds: u64,
    from: u64,
    threads: usize,
    trace: Option<TraceText>,
}

/// The combined result of many seeds.
#[derive(Default)]
struct Total {
    seeds: u64,
    coverage: Coverage,
    operations: Counts,
    events: BTreeMap<&'static str, u64>,
    pairs: FeaturePairs,
    elapsed: Duration,
    decisions: u64,
    /// The failure with the lowest seed.
    failure: Option<SeedFailure>,
    tally: Tally,
}

fn main() -> ExitCode {
    let options = match parse(std::env::args().skip(1)) {
        Ok(Some(options)) => options,
        Ok(None) => {
            println!("{USAGE}");
            return ExitCode::SUCCESS;
        }
        Err(error) => {
            eprintln!("{error}\n\n{USAGE}");
            return ExitCode::from(2);
        }
    };
    match std::env::var("SEED") {
        Ok(seed) => match seed.parse() {
            Ok(seed) => run_one(seed, options.trace),
            Err(_) => {
                eprintln!("SEED must be a number, not {seed:?}");
                ExitCode::from(2)
            }
        },
        Err(_) => run_many(&options),
    }
}

/// Returns `None` for `--help`.
fn parse(mut args: impl Iterator<Item = String>) -> Result<Option<Options>, String> {
    let threads = std::thread::available_parallelism().map_or(1, NonZero::get);
    let mut options = Options { omits_trace: false, seeds: 200, from: 1, threads, trace: None };
    while let Some(name) = args.next() {
        let mut value = || args.next().ok_or_else(|| format!("{name} needs a value"));
        let number = |value: String| value.parse::<u64>().map_err(|_| format!("{value} is not a number"));
        match name.as_str() {
            "--help" | "-h" => return Ok(None),
            "--seeds" => options.seeds = number(value()?)?,
            "--keep-going" => options.omits_trace = true,
            "--from" => options.from = number(value()?)?,
            "--threads" => options.threads = number(value()?)?.max(1) as usize,
            "--trace" => {
                options.trace = match value()?.as_str() {
                    "events" => Some(TraceText::Events),
                    "all" => Some(TraceText::All),
                    other => return Err(format!("unknown trace level {other}")),
                }
            }
            _ => return Err(format!("unknown option {name}")),
        }
    }
    Ok(Some(options))
}

fn run_one(seed: u64, trace: Option<TraceText>) -> ExitCode {
    let campaign = FeatureCampaign::of_seed(seed);
    println!("{campaign:?}");
    if let Some(text) = trace {
        let sim = Sim::with_trace(seed, text);
        // The identical run below reports a panic.
        let _ = catch(|| campaign.run_allowing_delay(&sim));
        print!("{}", sim.trace());
    }
    let report = Mutex::new(None);
    let mut tally = Tally::default();
    match run_seed(seed, |sim| *lock(&report) = Some(campaign.run_allowing_delay(sim))) {
        Ok(run) => {
            println!("{:?}\n{run}", lock(&report));
            tally.add(seed, Ok(lock(&report).take().and_then(|report| report.delay)));
        }
        Err(failure) => {
            eprintln!("{}", failure.describe(REPEAT));
            tally.add(seed, Err(failure.panic));
        }
    }
    conclude(&tally)
}

fn run_many(options: &Options) -> ExitCode {
    let begin = Instant::now();
    let total = run_on_threads(options);
    let seconds = begin.elapsed().as_secs_f64();
    println!("{:>12} seeds, {:.1} a second", total.seeds, total.seeds as f64 / seconds);
    println!("{:>12.0} seconds of virtual time in {seconds:.1} seconds", total.elapsed.as_secs_f64());
    println!("{:>12} decisions, {:.0} a second", total.decisions, total.decisions as f64 / seconds);
    let counts: Vec<_> = total.coverage.counts().into_iter().chain(total.events).collect();
    for (what, count) in &counts {
        println!("{count:>12} {what}");
    }
    let Counts { returned, absent, unknown } = total.operations;
    println!("{returned:>12} operations returned, {absent} not applied, {unknown} with unknown outcome");
    println!("{}", total.pairs);
    if let Some(failure) = total.failure.filter(|_| !options.omits_trace) {
        eprintln!("{}", failure.describe(REPEAT));
    }
    let code = conclude(&total.tally);
    if options.seeds < COVERAGE_SEEDS_MIN {
        return code;
    }
    let missing: Vec<&str> =
        counts.into_iter().filter(|(_, count)| *count == 0).map(|(what, _)| what).collect();
    if !missing.is_empty() {
        eprintln!("missing coverage: these runs had no {}", missing.join(", no "));
    }
    if missing.is_empty() && total.pairs.never_met().is_empty() { code } else { Verdict::Wrong.into() }
}

fn run_on_threads(options: &Options) -> Total {
    let total = Mutex::new(Total::default());
    let is_terminal = stderr().is_terminal();
    let next = AtomicU64::new(options.from);
    let end = options.from.saturating_add(options.seeds);
    let work = || {
        loop {
            let seed = next.fetch_add(1, Ordering::SeqCst);
            if end <= seed {
                return;
            }
            let report = Mutex::new(None);
            let campaign = FeatureCampaign::of_seed(seed);
            let result = run_seed(seed, |sim| *lock(&report) = Some(campaign.run_allowing_delay(sim)));
            let mut total = lock(&total);
            match result {
                Ok(run) => {
                    total.elapsed += run.elapsed;
                    total.decisions += run.decisions;
                    total.pairs.record(campaign.features());
                    if let Some(report) = &*lock(&report) {
                        total.add(report);
                        total.tally.add(seed, Ok(report.delay.clone()));
                    }
                }
                Err(failure) => {
                    total.tally.add(seed, Err(failure.panic.clone()));
                    if total.failure.as_ref().is_none_or(|first| seed < first.run.seed) {
                        total.failure = Some(failure);
                    }
                }
            }
            total.seeds += 1;
            if is_terminal {
                eprint!("\r{} of {} seeds", total.seeds, options.seeds);
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..options.threads {
            scope.spawn(work);
        }
    });
    if is_terminal {
        eprintln!();
    }
    total.into_inner().unwrap_or_else(std::sync::PoisonError::into_inner)
}

impl Total {
    fn add(&mut self, FeatureReport { totals: report, events, .. }: &FeatureReport) {
        for (event, occurred) in events {
            *self.events.entry(event).or_default() += u64::from(*occurred);
        }
        self.coverage.add(&report.coverage);
        self.operations.returned += report.operations.returned;
        self.operations.absent += report.operations.absent;
        self.operations.unknown += report.operations.unknown;
    }
}

fn conclude(tally: &Tally) -> ExitCode {
    println!("{}", tally.describe(|seed| format!("SEED={seed} {REPEAT}")));
    tally.verdict().into()
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
