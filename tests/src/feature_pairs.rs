//! Counts which features the runs of a simulator have combined.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// How many runs had each pair of features. A pair that never met is untested, however many seeds pass.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FeaturePairs {
    /// Every feature that some run could have had.
    known: BTreeSet<&'static str>,
    /// Keyed in alphabetical order.
    runs: BTreeMap<(&'static str, &'static str), u64>,
}

impl FeaturePairs {
    /// Counts one run. `features` lists every feature of the simulator, and whether the run had it.
    pub fn record(&mut self, features: impl IntoIterator<Item = (&'static str, bool)>) {
        let mut present = BTreeSet::new();
        for (name, is_present) in features {
            self.known.insert(name);
            if is_present {
                present.insert(name);
            }
        }
        for pair in pairs(&present) {
            *self.runs.entry(pair).or_default() += 1;
        }
    }

    /// Adds the runs that `other` has counted.
    pub fn add(&mut self, other: &Self) {
        self.known.extend(&other.known);
        for (pair, runs) in &other.runs {
            *self.runs.entry(*pair).or_default() += runs;
        }
    }

    /// The pairs that no run had, in alphabetical order.
    pub fn never_met(&self) -> Vec<(&'static str, &'static str)> {
        pairs(&self.known).filter(|pair| !self.runs.contains_key(pair)).collect()
    }
}

/// One line: the pairs that never met, or else the rarest pair.
impl fmt::Display for FeaturePairs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let missing: Vec<String> = self.never_met().iter().map(|(a, b)| format!("{a} + {b}")).collect();
        if !missing.is_empty() {
            return write!(f, "features that never met: {}", missing.join(", "));
        }
        match self.runs.iter().min_by_key(|(_, runs)| **runs) {
            Some(((a, b), runs)) => {
                write!(f, "every pair of features met; the rarest, {a} + {b}, in {runs} runs")
            }
            None => write!(f, "no features were recorded"),
        }
    }
}

fn pairs<'a>(names: &'a BTreeSet<&'static str>) -> impl Iterator<Item = (&'static str, &'static str)> + 'a {
    names.iter().enumerate().flat_map(|(position, a)| names.iter().skip(position + 1).map(move |b| (*a, *b)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pair_is_reported_until_one_run_has_both_features() {
        let mut seen = FeaturePairs::default();
        seen.record([("zones", true), ("leases", true), ("witnesses", false)]);
        seen.record([("zones", false), ("leases", true), ("witnesses", true)]);
        assert_eq!(seen.to_string(), "features that never met: witnesses + zones");

        let mut other = FeaturePairs::default();
        other.record([("zones", true), ("leases", false), ("witnesses", true)]);
        seen.add(&other);
        assert_eq!(seen.never_met(), []);
    }
}
