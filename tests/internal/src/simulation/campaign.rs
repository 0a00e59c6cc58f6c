//! Runs many seeds in parallel.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use openconsensus_tests::verdict::Tally;

use super::coverage::Coverage;
use super::run::{Run, run};
use super::sabotage::Sabotage;

/// With at least this many seeds, every [`Count`](super::Count) is expected to be nonzero.
pub const CAMPAIGN_SEEDS_MIN: u64 = 200;

/// With at least this many seeds, every pair of features that can meet is expected to be exercised in one
/// run.
pub const PAIR_SEEDS_MIN: u64 = 2_000;

/// The combined result of many runs.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The number of runs.
    pub runs: u64,
    /// The total number of engine steps.
    pub steps: u64,
    /// The total coverage.
    pub coverage: Coverage,
    /// The runs that violated an oracle, sorted by seed.
    pub violations: Vec<Run>,
}

impl Report {
    /// The labels of the counts that are still zero, which means that the simulator no longer exercises
    /// something. Empty below [`CAMPAIGN_SEEDS_MIN`] runs.
    pub fn missing(&self) -> Vec<&'static str> {
        if self.runs < CAMPAIGN_SEEDS_MIN { Vec::new() } else { self.coverage.missing() }
    }

    /// The wrong and the late runs.
    pub fn tally(&self) -> Tally {
        let failure = |run: &Run| Some((run.seed, run.violation.clone()?.message));
        let failures = self.violations.iter().filter_map(failure).collect();
        Tally { runs: self.runs, failures, delays: self.coverage.delays.clone() }
    }

    fn add(&mut self, run: Run) {
        self.runs += 1;
        self.steps += run.steps;
        self.coverage.join(&run.coverage);
        if run.violation.is_some() {
            self.violations.push(run);
        }
    }
}

/// Runs all `seeds` on `threads` threads. Calls `progress` after each run with its number of steps.
pub fn campaign(
    seeds: Range<u64>,
    threads: usize,
    sabotage: Option<Sabotage>,
    progress: &(dyn Fn(u64) + Sync),
) -> Report {
    let next = AtomicU64::new(seeds.start);
    let report = Mutex::new(Report::default());
    let work = || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seeds.end <= seed {
                return;
            }
            let run = run(seed, sabotage);
            progress(run.steps);
            report.lock().unwrap_or_else(PoisonError::into_inner).add(run);
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(work);
        }
    });
    let mut report = report.into_inner().unwrap_or_else(PoisonError::into_inner);
    report.violations.sort_by_key(|run| run.seed);
    report
}
