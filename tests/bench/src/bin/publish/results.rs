//! Reads stored results, and rejects those that must not be published.

use std::path::Path;

use openconsensus_bench::{Failure, Report, Run};

/// With fewer rounds, one outlier moves the median.
const ROUNDS_MIN: usize = 5;
/// A round of this benchmark takes minutes, so its table shows single samples, and its text says so.
const SINGLE_ROUND: &str = "etcd_at_size";

/// Reads all reports in `directory`, which need not exist.
pub(crate) fn read(directory: &Path) -> Result<Vec<Report>, Failure> {
    let mut reports = Vec::new();
    if directory.exists() {
        for entry in std::fs::read_dir(directory)? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == "json") {
                reports.push(Report::read(&path)?);
            }
        }
    }
    reports.sort_by(|one, other| one.benchmark.cmp(&other.benchmark));
    for report in &reports {
        if let Some(flaw) = flaw(report, &reports[0].run) {
            return Err(format!("{}.json {flaw}; run `tests/bench/run --publish`", report.benchmark).into());
        }
    }
    Ok(reports)
}

fn flaw(Report { benchmark, run, .. }: &Report, first: &Run) -> Option<&'static str> {
    if run.smoke || run.debug_build {
        Some("comes from a smoke run or a debug build")
    } else if !run.commit.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        Some("was not measured on a clean checkout")
    } else if run.rounds < ROUNDS_MIN && benchmark != SINGLE_ROUND {
        Some("has too few rounds")
    } else if (run.machine.cores, &run.rustc) != (first.machine.cores, &first.rustc) {
        Some("differs from the other results in the machine's cores or in the compiler")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use openconsensus_bench::Options;

    #[test]
    fn results_that_cannot_be_reproduced_are_rejected() {
        let directory = tempfile::tempdir().unwrap();
        let options = Options { rounds: 5, seconds: 1.0, out: Some(directory.path().into()), smoke: false };
        let store = |name, change: fn(&mut Run)| {
            let mut report = Report::new(name, &options);
            report.run = Run { debug_build: false, commit: "0123abc".into(), ..report.run };
            change(&mut report.run);
            report.finish().unwrap();
            read(directory.path()).map(|reports| reports.len()).map_err(|error| error.to_string())
        };
        assert_eq!(store("engine", |_| ()), Ok(1));
        assert_eq!(store("etcd", |_| ()), Ok(2));
        assert_eq!(store(SINGLE_ROUND, |run| run.rounds = 1), Ok(3));
        let error = |change| store("etcd", change).unwrap_err();
        assert!(error(|run| run.smoke = true).contains("smoke"));
        assert!(error(|run| run.debug_build = true).contains("debug"));
        assert!(error(|run| run.commit += " changed").contains("clean"));
        assert!(error(|run| run.rounds = 4).contains("rounds"));
        assert!(error(|run| run.machine.cores += 1).contains("machine"));
    }
}
