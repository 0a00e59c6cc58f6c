//! Command-line options shared by all benchmarks.

use std::path::PathBuf;
use std::time::Duration;

/// Options shared by all benchmarks. A benchmark with more options flattens these into its own.
#[derive(Clone, Debug, clap::Parser)]
pub struct Options {
    /// Number of rounds per case
    #[arg(long, default_value_t = 5)]
    pub rounds: usize,
    /// Duration of one round for one contender, in seconds
    #[arg(long, default_value_t = 1.0)]
    pub seconds: f64,
    /// Writes the result to a file in this directory, creating it if needed
    #[arg(long, value_name = "DIRECTORY")]
    pub out: Option<PathBuf>,
    /// Runs one short round to check that the benchmark works; the figures are meaningless
    #[arg(long)]
    pub smoke: bool,
}

impl Options {
    /// The number of rounds, which is 1 in a smoke run.
    pub fn rounds(&self) -> usize {
        if self.smoke { 1 } else { self.rounds.max(1) }
    }

    /// The duration of one round for one contender.
    pub fn duration(&self) -> Duration {
        if self.smoke { Duration::from_millis(100) } else { Duration::from_secs_f64(self.seconds.max(0.001)) }
    }

    /// Returns `all`, or only the first case in a smoke run.
    pub fn cases<T: Clone>(&self, all: &[T]) -> Vec<T> {
        all.iter().take(if self.smoke { 1 } else { all.len() }).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn smoke_runs_one_short_round_of_first_case() {
        let options = Options { rounds: 9, seconds: 2.0, out: None, smoke: false };
        assert_eq!((options.rounds(), options.duration()), (9, Duration::from_secs(2)));
        assert_eq!(options.cases(&[1, 64]), [1, 64]);
        let smoke = Options { smoke: true, ..options };
        assert_eq!(smoke.rounds(), 1);
        assert!(smoke.duration() < Duration::from_secs(1));
        assert_eq!(smoke.cases(&[1, 64]), [1]);
    }
}
