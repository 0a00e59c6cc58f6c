//! The verdict on many simulated runs. One wrong run fails them all, while late runs have a budget.

mod recovery;

use std::collections::BTreeMap;
use std::process::ExitCode;

pub use recovery::{Delay, FaultCount, Recovery};

/// Up to this many seeds are a sample, in which no run may be late.
const SAMPLE_SEEDS_MAX: u64 = 50;
/// More seeds may have this many late runs, and one more for each [`SEEDS_PER_LATE_RUN`].
const LATE_RUNS_BY_CHANCE: u64 = 3;
const SEEDS_PER_LATE_RUN: u64 = 500;

/// The value is the exit code of a simulator. Code 2 means wrong arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Passed = 0,
    /// A run has violated an oracle, panicked or never recovered.
    Wrong = 1,
    /// All runs have recovered, but too many were late.
    OverBudget = 3,
}

impl From<Verdict> for ExitCode {
    fn from(verdict: Verdict) -> Self {
        Self::from(verdict as u8)
    }
}

/// The results of many runs, by seed.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    pub runs: u64,
    pub failures: BTreeMap<u64, String>,
    pub delays: BTreeMap<u64, Delay>,
}

impl Tally {
    /// Adds a run that has recovered, perhaps after a delay, or that has failed with a message.
    pub fn add(&mut self, seed: u64, result: Result<Option<Delay>, String>) {
        self.runs += 1;
        match result {
            Ok(delay) => self.delays.extend(delay.map(|delay| (seed, delay))),
            Err(message) => _ = self.failures.insert(seed, message),
        }
    }

    pub fn late_runs(&self) -> u64 {
        self.delays.values().filter(|delay| delay.is_late).count() as u64
    }

    fn late_runs_max(&self) -> u64 {
        if self.runs <= SAMPLE_SEEDS_MAX { 0 } else { LATE_RUNS_BY_CHANCE + self.runs / SEEDS_PER_LATE_RUN }
    }

    pub fn verdict(&self) -> Verdict {
        if !self.failures.is_empty() {
            Verdict::Wrong
        } else if self.late_runs_max() < self.late_runs() {
            Verdict::OverBudget
        } else {
            Verdict::Passed
        }
    }

    /// Lists each late and each wrong seed with the `command` that repeats it, and then the totals.
    pub fn describe(&self, command: impl Fn(u64) -> String) -> String {
        let line = |kind: &str, seed: u64, text: &str| {
            let text = text.lines().next().unwrap_or_default();
            format!("{kind}: seed {seed}: {text}\n  repeat with: {}\n", command(seed))
        };
        let late = self.delays.iter().filter(|(_, delay)| delay.is_late);
        let late = late.map(|(seed, delay)| line("late", *seed, &delay.what));
        let wrong = self.failures.iter().map(|(seed, message)| line("wrong", *seed, message));
        format!(
            "{}{} seeds: {} wrong, {} late with a budget of {}; {} used the longer time for several faults",
            late.chain(wrong).collect::<String>(),
            self.runs,
            self.failures.len(),
            self.late_runs(),
            self.late_runs_max(),
            self.delays.len() as u64 - self.late_runs()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tally(runs: u64, late: u64) -> Tally {
        let mut tally = Tally::default();
        (0..runs).for_each(|seed| tally.add(seed, Ok((seed < late).then(|| Delay::late("no leader")))));
        tally
    }

    #[test]
    fn late_runs_pass_up_to_the_budget() {
        for (runs, budget) in [(1, 0), (50, 0), (60, 3), (1000, 5), (5000, 13)] {
            assert_eq!(tally(runs, budget).verdict(), Verdict::Passed, "{runs} runs");
            assert_eq!(tally(runs, budget + 1).verdict(), Verdict::OverBudget, "{runs} runs");
        }
    }

    #[test]
    fn one_wrong_run_fails_whatever_the_budget() {
        for late in [0, 100] {
            let mut tally = tally(5000, late);
            tally.add(5000, Err("two leaders".into()));
            assert_eq!(tally.verdict(), Verdict::Wrong);
        }
    }

    #[test]
    fn delay_within_the_promise_needs_no_budget() {
        let mut tally = Tally::default();
        tally.add(1, Ok(Some(Delay { what: "no leader".into(), is_late: false })));
        assert_eq!(tally.verdict(), Verdict::Passed);
    }
}
