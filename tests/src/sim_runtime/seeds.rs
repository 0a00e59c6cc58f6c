//! Runs a simulation for many seeds, and reruns a failing seed to capture its trace.

use std::cell::Cell;
use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

use crate::panics::{Caught, catch};
use crate::verdict::{Delay, Tally, Verdict};

use super::runtime::Sim;
use super::trace::TraceText;

/// The number of trailing trace lines to print. The whole trace goes to a file.
const LINES_MAX: usize = 200;

/// The summary of one run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SeedRun {
    /// The seed.
    pub seed: u64,
    /// The virtual time that passed.
    pub elapsed: Duration,
    /// The number of polls.
    pub decisions: u64,
    /// See [`Sim::trace_hash`].
    pub trace_hash: u64,
}

/// A failed run.
#[derive(Clone, Debug)]
pub struct SeedFailure {
    /// The run up to the failure.
    pub run: SeedRun,
    /// The panic message.
    pub panic: String,
    /// The trace up to the failure.
    pub trace: String,
}

/// Runs `simulation` with the seeds `1..=seeds`. The first seed runs twice, to check determinism.
///
/// The environment variable `SEEDS` overrides the number of seeds, `SEEDS_AFTER` is added to each, and `SEED`
/// selects a single one. `SIM_TRACE=all` adds scheduler decisions to the trace of a failure. `repeat` is the
/// command that runs this test, for the failure message.
///
/// # Panics
///
/// After the last seed, if a simulation has panicked. The message lists each such seed with the command that
/// reproduces it, and has the end of the first one's trace. Also if the two runs of the first seed differ.
pub fn for_seeds(repeat: &str, seeds: u64, simulation: impl Fn(&Sim)) {
    for_seeds_with_budget(repeat, seeds, &|sim| {
        simulation(sim);
        None
    });
}

/// The private functions take this, so that they are not compiled again for each test.
type Simulation<'a> = &'a dyn Fn(&Sim);

/// Like [`for_seeds`], but a run may be late. Also panics if too many are.
pub fn for_seeds_with_budget(repeat: &str, seeds: u64, simulation: &dyn Fn(&Sim) -> Option<Delay>) {
    let (seeds, delay) = (selected_seeds(seeds), Cell::new(None));
    let simulation = &|sim: &Sim| delay.set(simulation(sim));
    let (mut tally, mut trace) = (Tally::default(), String::new());
    for seed in seeds.clone() {
        let result = run_or_trace(seed, simulation);
        match &result {
            Ok(run) if seed == *seeds.start() => assert_deterministic(*run, simulation),
            Err(failure) if trace.is_empty() => trace = failure.describe(repeat),
            Ok(_) | Err(_) => {}
        }
        tally.add(seed, result.map(|_| delay.take()).map_err(|failure| failure.panic));
    }
    let summary = tally.describe(|seed| format!("SEED={seed} {repeat}"));
    assert!(tally.verdict() == Verdict::Passed, "{trace}{summary}");
    if 0 < tally.late_runs() {
        println!("{summary}");
    }
}

/// The seeds that [`for_seeds`] runs: `1..=seeds`, unless the environment selects others.
pub fn selected_seeds(seeds: u64) -> RangeInclusive<u64> {
    let after = number("SEEDS_AFTER").unwrap_or(0);
    match number("SEED") {
        Some(seed) => seed..=seed,
        None => after + 1..=after + number("SEEDS").unwrap_or(seeds),
    }
}

/// Runs `simulation` with one seed. If it panics, runs it again to capture the trace.
///
/// # Errors
///
/// The panic message and the trace up to it.
pub fn run_seed(seed: u64, simulation: impl Fn(&Sim)) -> Result<SeedRun, SeedFailure> {
    run_or_trace(seed, &simulation)
}

fn run_or_trace(seed: u64, simulation: Simulation<'_>) -> Result<SeedRun, SeedFailure> {
    let (run, panic, _) = attempt(seed, TraceText::None, simulation);
    let Some(panic) = panic else { return Ok(run) };
    let text = match std::env::var("SIM_TRACE").as_deref() {
        Ok("all") => TraceText::All,
        Ok(_) | Err(_) => TraceText::Events,
    };
    let (again, _, trace) = attempt(seed, text, simulation);
    let trace = if again == run {
        trace
    } else {
        format!("{trace}the rerun differed from the failed run: {again:?}, {run:?}\n")
    };
    Err(SeedFailure { run, panic, trace })
}

/// Asserts that a second run of the seed is identical.
fn assert_deterministic(run: SeedRun, simulation: Simulation<'_>) {
    let (again, ..) = attempt(run.seed, TraceText::None, simulation);
    assert_eq!(again, run, "two runs of the same seed differ: the simulation is not deterministic");
}

fn attempt(seed: u64, text: TraceText, simulation: Simulation<'_>) -> (SeedRun, Option<String>, String) {
    let sim = Sim::with_trace(seed, text);
    let result = catch(|| simulation(&sim));
    let (elapsed, decisions, trace_hash) = (sim.elapsed(), sim.decisions(), sim.trace_hash());
    let run = SeedRun { seed, elapsed, decisions, trace_hash };
    let describe = |Caught { message, place }| format!("{message}, at {place}");
    (run, result.err().map(describe), sim.trace())
}

fn number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} is a number, not {text:?}")))
}

impl SeedFailure {
    /// Formats the failure with the end of its trace and the command that reproduces it. Writes the whole
    /// trace to a temporary file.
    pub fn describe(&self, repeat: &str) -> String {
        let Self { run, panic, trace } = self;
        let lines: Vec<&str> = trace.lines().collect();
        let shown = lines[lines.len().saturating_sub(LINES_MAX)..].join("\n");
        let seed = run.seed;
        let path = std::env::temp_dir().join(format!("openconsensus-trace-{seed}-{:x}.txt", run.trace_hash));
        let whole = match std::fs::write(&path, trace) {
            Ok(()) => format!("all {} lines of it are in {}", lines.len(), path.display()),
            Err(error) => format!("all of it could not be written to {}: {error}", path.display()),
        };
        format!(
            "the end of the trace ({whole}):\n{shown}\n\nseed {seed} failed after {:?} of virtual time: {panic}\n\
             repeat with: SEED={seed} {repeat}\n",
            run.elapsed
        )
    }
}

impl fmt::Display for SeedRun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, elapsed, decisions, trace_hash } = self;
        write!(f, "seed {seed}: {elapsed:?} of virtual time, {decisions} decisions, trace {trace_hash:016x}")
    }
}
