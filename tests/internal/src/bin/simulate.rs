//! Runs the engine simulator: many seeds with a coverage table, or one seed in detail.

use std::io::{IsTerminal, stderr};
use std::num::NonZero;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use openconsensus_internal_tests::simulation::{
    Effort, PAIR_SEEDS_MIN, Report, Run, Sabotage, Story, campaign, replay, run, seed_command,
};
use openconsensus_tests::verdict::{Tally, Verdict};

const USAGE: &str = "\
Simulates clusters of engines under faults and checks Raft's safety and liveness.

usage: simulate [--seeds N] [--from SEED] [--threads N] [--sabotage NAME] [--out DIR] [--minimise-seconds N]
       simulate [--seeds N] [--from SEED] [--sabotage NAME] --list
       simulate --seed SEED [--trace] [--sabotage NAME] [--out DIR] [--minimise-seconds N]

  --seeds N             number of seeds (default 200)
  --from SEED           first seed (default 0)
  --threads N           number of threads (default: one per core)
  --seed SEED           run one seed and print its coverage and hash
  --trace               print every event and message of that seed
  --list                print each violation in full, instead of the coverage and a shrunk violation
  --sabotage NAME       inject a bug that the oracles must detect: ack-before-flush, lose-completed-write,
                        forget-vote, steal-votes, skip-command, read-at-once, answer-by-index, stay-cut,
                        skew-clocks, miss-suspensions
  --out DIR             directory for the report of a violation (default target/simulation)
  --minimise-seconds N  time limit for shrinking a violation (default 30)

All seeds run. The exit code is 1 if a run is wrong or coverage is missing, and 3 if too many runs recover late.";

struct Options {
    seeds: u64,
    from: u64,
    seed: Option<u64>,
    threads: usize,
    trace: bool,
    list: bool,
    sabotage: Option<Sabotage>,
    out: PathBuf,
    effort: Effort,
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
    match options.seed {
        Some(seed) => run_one(seed, &options),
        None => run_many(&options),
    }
}

/// Returns `None` for `--help`.
fn parse(mut args: impl Iterator<Item = String>) -> Result<Option<Options>, String> {
    let mut options = Options {
        seeds: 200,
        from: 0,
        seed: None,
        threads: std::thread::available_parallelism().map_or(1, NonZero::get),
        trace: false,
        list: false,
        sabotage: None,
        out: PathBuf::from("target/simulation"),
        effort: Effort::default(),
    };
    while let Some(name) = args.next() {
        let mut value = || args.next().ok_or_else(|| format!("{name} needs a value"));
        let number = |value: String| value.parse::<u64>().map_err(|_| format!("{value} is not a number"));
        match name.as_str() {
            "--help" | "-h" => return Ok(None),
            "--seeds" => options.seeds = number(value()?)?,
            "--from" => options.from = number(value()?)?,
            "--seed" => options.seed = Some(number(value()?)?),
            "--threads" => options.threads = number(value()?)?.max(1) as usize,
            "--trace" => options.trace = true,
            "--list" => options.list = true,
            "--sabotage" => options.sabotage = Some(value()?.parse()?),
            "--out" => options.out = PathBuf::from(value()?),
            "--minimise-seconds" => options.effort.time_max = Duration::from_secs(number(value()?)?),
            _ => return Err(format!("unknown option {name}")),
        }
    }
    Ok(Some(options))
}

fn run_one(seed: u64, options: &Options) -> ExitCode {
    let run = run(seed, options.sabotage);
    if options.trace {
        let until_calm = run.violation.as_ref().is_none_or(|violation| violation.in_calm);
        let traced = replay(seed, options.sabotage, &run.events, until_calm, true);
        print!("{}", traced.trace.unwrap_or_default().text());
    }
    println!("{}", run.coverage);
    println!("seed {seed}: {} events, {} steps, hash {:016x}", run.events.len(), run.steps, run.hash);
    if let Some(delay) = run.delay() {
        println!("{}", delay.what);
    }
    if run.violation.is_some() {
        report_violation(&run, options);
    }
    let (mut tally, delay) = (Tally::default(), run.delay().cloned());
    tally.add(seed, run.violation.map_or(Ok(delay), |violation| Err(violation.message)));
    conclude(&tally, options)
}

fn run_many(options: &Options) -> ExitCode {
    let (begin, done, is_terminal) = (Instant::now(), AtomicU64::new(0), stderr().is_terminal());
    let progress = |_steps: u64| {
        let done = done.fetch_add(1, Ordering::Relaxed) + 1;
        if is_terminal && done.is_multiple_of(10) {
            eprint!("\r{done} of {} seeds", options.seeds);
        }
    };
    let seeds = options.from..options.from.saturating_add(options.seeds);
    let report = campaign(seeds, options.threads, options.sabotage, &progress);
    if is_terminal {
        eprintln!();
    }
    if options.list {
        for run in &report.violations {
            run.violation.iter().for_each(|violation| println!("seed {}: {}", run.seed, violation.message));
        }
        return conclude(&report.tally(), options);
    }
    print_report(&report, begin.elapsed());
    if let Some(run) = report.violations.first() {
        report_violation(run, options);
    }
    let is_covered = check_coverage(&report);
    let code = conclude(&report.tally(), options);
    if is_covered { code } else { Verdict::Wrong.into() }
}

fn conclude(tally: &Tally, options: &Options) -> ExitCode {
    println!("{}", tally.describe(|seed| seed_command(seed, options.sabotage)));
    tally.verdict().into()
}

/// Prints what the runs have not exercised, and returns whether they have exercised enough.
fn check_coverage(report: &Report) -> bool {
    let never_met: Vec<String> =
        report.coverage.never_met().iter().map(|(a, b)| format!("{a} + {b}")).collect();
    if never_met.is_empty() {
        println!("every pair of features that can meet has met");
    } else {
        println!("features that never met: {}", never_met.join(", "));
    }
    let missing = report.missing();
    if !missing.is_empty() {
        eprintln!("missing coverage: these runs had no {}", missing.join(", no "));
    }
    missing.is_empty() && (never_met.is_empty() || report.runs < PAIR_SEEDS_MIN)
}

fn print_report(report: &Report, elapsed: Duration) {
    let per_second = |seconds: f64| report.steps as f64 / seconds.max(0.001);
    println!("{}", report.coverage);
    print!(
        "{} seeds, {} steps in {:.1} s: {:.0} steps/s",
        report.runs,
        report.steps,
        elapsed.as_secs_f64(),
        per_second(elapsed.as_secs_f64())
    );
    match cpu_seconds() {
        Some(seconds) => println!(", {:.0} per CPU second", per_second(seconds)),
        None => println!(),
    }
}

/// The CPU time of this process, on systems with `/proc`, which reports it in hundredths of a second.
fn cpu_seconds() -> Option<f64> {
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    // The name of the program, in parentheses, may contain spaces.
    let (_, fields) = stat.rsplit_once(')')?;
    let mut fields = fields.split_whitespace().skip(11);
    let user: f64 = fields.next()?.parse().ok()?;
    let system: f64 = fields.next()?.parse().ok()?;
    Some((user + system) / 100.0)
}

/// Shrinks a violation, prints its summary and saves its report.
fn report_violation(run: &Run, options: &Options) {
    eprintln!("seed {} violates an oracle; shrinking its events", run.seed);
    let story = Story::of(run, options.effort);
    eprintln!("{}", story.summary);
    match story.save(&options.out) {
        Ok((text, html)) => eprintln!("trace: {}\ndiagram: {}", text.display(), html.display()),
        Err(error) => eprintln!("cannot write the report to {}: {error}", options.out.display()),
    }
}
