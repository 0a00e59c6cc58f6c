//! The statistics of a successful run.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use openconsensus_tests::linearizability::{Counts, Report};

use crate::fault::Fault;

/// The statistics of a successful run.
#[derive(Clone, Debug)]
pub struct Summary {
    /// The seed of the run.
    pub seed: u64,
    /// The time from the start of the workload to the end of the last operation.
    pub took: Duration,
    /// How often each fault was injected.
    pub faults: BTreeMap<Fault, u64>,
    /// The number of operations with each outcome.
    pub counts: Counts,
    /// The failover times: from each fault that removed the leader, and was not combined with another, until
    /// a write that started after it was acknowledged.
    pub without_service: Vec<Duration>,
    /// The times from healing a fault until writes resumed.
    pub after_healing: Vec<Duration>,
    /// The final number of keys, or for `lease` the number of names in the history.
    pub keys: u64,
    /// The target's own statistics, as text.
    pub seen: String,
    /// The report of the linearizability checker.
    pub report: Report,
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seed {}, {:.1} s", self.seed, self.took.as_secs_f32())?;
        writeln!(f, "faults:")?;
        for (fault, count) in &self.faults {
            writeln!(f, "  {count:5}  {fault}")?;
        }
        let Counts { returned, absent, unknown } = self.counts;
        writeln!(f, "operations: {returned} succeeded, {absent} failed without effect, {unknown} unknown")?;
        write_distribution(f, "unavailable after losing the leader", &self.without_service)?;
        write_distribution(f, "unavailable after healing", &self.after_healing)?;
        writeln!(f, "{}", self.seen)?;
        writeln!(f, "final state verified: {} keys", self.keys)?;
        write!(f, "{}", self.report)
    }
}

fn write_distribution(f: &mut fmt::Formatter<'_>, what: &str, times: &[Duration]) -> fmt::Result {
    let mut times = times.to_vec();
    times.sort();
    match times.last() {
        Some(max) => {
            let (median, max) = (times[times.len() / 2].as_millis(), max.as_millis());
            writeln!(f, "{what}: median {median} ms, max {max} ms, {} samples", times.len())
        }
        None => writeln!(f, "{what}: never"),
    }
}
