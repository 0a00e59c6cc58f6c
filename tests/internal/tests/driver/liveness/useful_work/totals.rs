//! The verdict on a set of plans. Their mean must reach each goal, and a single plan half of it.

use std::collections::BTreeMap;
use std::fmt;

use openconsensus_tests::verdict::Verdict;

use super::measure::{Measures, Yardstick};

/// The mean of fewer plans is not judged.
const PLANS_MIN: usize = 4;
/// One plan in this many may have a flaw.
const PLANS_PER_FLAW: usize = 12;

fn goal(yardstick: Yardstick) -> f64 {
    match yardstick {
        Yardstick::NoLoadControl => 0.95,
        Yardstick::Capacity => 0.8,
        // Gains do not count, and even a good move interrupts some calls.
        Yardstick::Staying => 0.98,
    }
}

#[derive(Default)]
pub(super) struct Totals {
    plans: usize,
    /// Each is at most 1, so that a gain in one plan hides no loss in another.
    shares: BTreeMap<Yardstick, Vec<f64>>,
    /// The plans that miss a goal, but reach half of it.
    shortfalls: Vec<String>,
    flaws: Vec<String>,
    failures: Vec<String>,
}

impl Totals {
    /// Adds the measures of `plan`, or the message of its panic.
    pub(super) fn add(&mut self, plan: &str, result: Result<Measures, String>) {
        self.plans += 1;
        let Measures { shares, flaw } = match result {
            Ok(measures) => measures,
            Err(panic) => return self.failures.push(format!("{panic}; {plan}")),
        };
        self.flaws.extend(flaw.map(|flaw| format!("{flaw}; {plan}")));
        for (yardstick, share) in shares {
            self.shares.entry(yardstick).or_default().push(share.min(1.0));
            let text = format!("{:.0} % of {yardstick:?}; {plan}", 100.0 * share);
            if share < goal(yardstick) / 2.0 {
                self.failures.push(text);
            } else if share < goal(yardstick) {
                self.shortfalls.push(text);
            }
        }
    }

    pub(super) fn verdict(&self) -> Verdict {
        let misses_goal =
            self.means().any(|(yardstick, plans, mean)| PLANS_MIN <= plans && mean < goal(yardstick));
        if !self.failures.is_empty() {
            Verdict::Wrong
        } else if misses_goal || self.plans / PLANS_PER_FLAW < self.flaws.len() {
            Verdict::OverBudget
        } else {
            Verdict::Passed
        }
    }

    /// Each yardstick, its number of plans, and their mean share.
    fn means(&self) -> impl Iterator<Item = (Yardstick, usize, f64)> {
        self.shares
            .iter()
            .map(|(yardstick, all)| (*yardstick, all.len(), all.iter().sum::<f64>() / all.len() as f64))
    }
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (kind, lines) in [("low", &self.shortfalls), ("flawed", &self.flaws), ("wrong", &self.failures)] {
            lines.iter().try_for_each(|line| writeln!(f, "{kind}: {line}"))?;
        }
        for (yardstick, plans, mean) in self.means() {
            let (mean, goal) = (100.0 * mean, 100.0 * goal(yardstick));
            writeln!(f, "{mean:.1} % of {yardstick:?} in {plans} plans, with a goal of {goal:.0} %")?;
        }
        let (plans, wrong, flawed) = (self.plans, self.failures.len(), self.flaws.len());
        write!(f, "{plans} plans: {wrong} wrong, {flawed} flawed with a budget of {}", plans / PLANS_PER_FLAW)
    }
}

mod tests {
    use super::*;

    /// Fifty plans, of which the first ones have these `shares` and `flaws`.
    fn totals(shares: &[f64], flaws: usize) -> Totals {
        let mut totals = Totals::default();
        for plan in 0..50 {
            let shares = vec![(Yardstick::NoLoadControl, shares.get(plan).copied().unwrap_or(1.0))];
            totals.add("plan", Ok(Measures { shares, flaw: (plan < flaws).then(String::new) }));
        }
        totals
    }

    #[test]
    fn single_plan_fails_only_below_half_or_by_a_panic() {
        assert_eq!(totals(&[0.45], 0).verdict(), Verdict::Wrong);
        let mut totals = totals(&[0.5], 0);
        assert_eq!(totals.verdict(), Verdict::Passed);
        totals.add("plan", Err("two leaders".into()));
        assert_eq!(totals.verdict(), Verdict::Wrong);
    }

    #[test]
    fn losses_add_up_and_no_gain_hides_them() {
        assert_eq!(totals(&[[0.7; 10], [9.0; 10]].concat(), 0).verdict(), Verdict::OverBudget);
    }

    #[test]
    fn flaws_have_a_budget() {
        assert_eq!([4, 5].map(|flaws| totals(&[], flaws).verdict()), [Verdict::Passed, Verdict::OverBudget]);
    }
}
