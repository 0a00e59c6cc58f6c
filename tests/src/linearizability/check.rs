//! `check`: checks each key of a history within resource limits, and reports the result.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

use super::chart;
use super::history::{History, Operation, Outcome};
use super::model::{Marks, Model};
use super::search::{Deepest, Found, Item, search};
use super::shrink::shrink;

/// The resource limits of a check. A key that exceeds them is reported as undecided, never as linearizable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum number of model steps per key. Unlike the time limit, it is the same on every machine.
    pub steps_max: u64,
    /// The maximum number of memoised configurations per key, which bounds memory.
    pub configurations_max: u64,
    /// The maximum time for all keys. Shrinking a violation may take as long again.
    pub time_max: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self { steps_max: 200_000_000, configurations_max: 5_000_000, time_max: Duration::from_mins(2) }
    }
}

/// The result of [`check`].
#[must_use = "a report may hold violations, or keys that could not be decided"]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// The number of operations.
    pub operations: usize,
    /// The number of keys.
    pub keys: usize,
    /// The number of model steps.
    pub steps: u64,
    /// The keys that are not linearizable.
    pub violations: Vec<Violation>,
    /// The keys that exceeded a limit.
    pub undecided: Vec<Undecided>,
}

/// A key whose history is not linearizable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The key, as text.
    pub key: String,
    /// The number of operations on the key.
    pub operations: usize,
    /// A subset of the operations that is not linearizable by itself, as indexes into
    /// [`History::operations`].
    pub shown: Vec<usize>,
    /// The operations of [`shown`](Self::shown) that returned, but whose outcome could be unknown without
    /// removing the violation.
    pub relaxed: Vec<usize>,
    /// Whether no further operation can be removed. `false` if shrinking ran out of time.
    pub is_minimal: bool,
    /// A timeline of these operations, with the longest linearization that was found.
    pub chart: String,
}

/// A key that exceeded a limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Undecided {
    /// The key, as text.
    pub key: String,
    /// The number of operations on the key.
    pub operations: usize,
    /// Which limit was reached.
    pub limit: &'static str,
}

impl Report {
    /// Whether every key was decided and is linearizable.
    pub fn is_linearizable(&self) -> bool {
        self.violations.is_empty() && self.undecided.is_empty()
    }

    /// Asserts that the history is linearizable.
    ///
    /// # Panics
    ///
    /// If it is not, or is undecided. The message has the timeline of each violation.
    #[track_caller]
    pub fn assert_linearizable(&self) {
        assert!(self.is_linearizable(), "{self}");
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for violation in &self.violations {
            writeln!(f, "{violation}")?;
        }
        for Undecided { key, operations, limit } in &self.undecided {
            writeln!(f, "key {key}: undecided, {operations} operations exceed {limit}")?;
        }
        let verdict = match (self.violations.len(), self.undecided.len()) {
            (0, 0) => "linearizable".to_string(),
            (0, undecided) => format!("UNDECIDED on {undecided} keys"),
            (violations, 0) => format!("NOT LINEARIZABLE on {violations} keys"),
            (violations, undecided) => {
                format!("NOT LINEARIZABLE on {violations} keys, undecided on {undecided}")
            }
        };
        write!(f, "{verdict}: {} operations on {} keys, {} steps", self.operations, self.keys, self.steps)
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (shown, all) = (self.shown.len(), self.operations);
        let least = if self.is_minimal { "the fewest that show it" } else { "fewer may show it" };
        writeln!(f, "key {}: no order explains {shown} of its {all} operations ({least}):", self.key)?;
        f.write_str(&self.chart)
    }
}

/// Checks whether `history` is linearizable: whether each operation can take effect at one instant between
/// its call and its return, such that [`model`](Model) gives every observed response.
///
/// There are no false positives or negatives. A key that cannot be decided within `limits` is reported as
/// undecided.
pub fn check<M: Model>(model: &M, history: &History<M::Request, M::Response>, limits: &Limits) -> Report {
    let mut parts: BTreeMap<M::Key, Vec<Item<'_, M>>> = BTreeMap::new();
    for (index, operation) in history.operations().iter().enumerate() {
        let part = parts.entry(model.key(&operation.request)).or_default();
        part.extend(item(index, operation));
    }
    let mut report = Report {
        operations: history.operations().len(),
        keys: parts.len(),
        steps: 0,
        violations: Vec::new(),
        undecided: Vec::new(),
    };
    let deadline = Instant::now() + limits.time_max;
    for (key, items) in &parts {
        let mut work = Work::new(limits, deadline);
        let found = linearize(model, key, items, &mut work);
        report.steps += work.steps;
        match found {
            Found::Order => {}
            Found::Exhausted => report.undecided.push(Undecided {
                key: key.to_string(),
                operations: items.len(),
                limit: work.limit(),
            }),
            Found::Nothing(deepest) => {
                report.violations.push(violation(model, history, key, items, deepest, limits));
            }
        }
    }
    report
}

/// Converts an operation for the search. `None` if it certainly had no effect.
fn item<M: Model>(index: usize, operation: &Operation<M::Request, M::Response>) -> Option<Item<'_, M>> {
    let (response, ended) = match &operation.outcome {
        Outcome::Returned(response) => {
            (Some(response), operation.ended.map_or(u64::MAX, |ended| ended.order))
        }
        Outcome::Unknown => (None, u64::MAX),
        Outcome::Absent => return None,
    };
    Some(Item { request: &operation.request, response, called: operation.called.order, ended, index })
}

/// Searches for a linearization of `items`, ignoring unobserved ones.
pub(super) fn linearize<M: Model>(
    model: &M,
    key: &M::Key,
    items: &[Item<'_, M>],
    work: &mut Work,
) -> Found<M::State> {
    search(model, model.initial(key), &without_unobserved(model, items), work)
}

/// Removes the operations with an unknown outcome whose effect no other operation can have observed. By the
/// contract of [`Model::leaves`], any linearization stays valid without them.
pub(super) fn without_unobserved<'a, M: Model>(model: &M, items: &[Item<'a, M>]) -> Vec<Item<'a, M>> {
    let mut kept = items.to_vec();
    loop {
        // The latest return of an operation that observes each mark, and of one that observes any mark.
        let mut until: BTreeMap<M::Mark, u64> = BTreeMap::new();
        let mut until_any = None;
        for item in &kept {
            match model.sees(item.request, item.response) {
                Marks::Any => until_any = until_any.max(Some(item.ended)),
                Marks::These(marks) => {
                    for mark in marks {
                        let until = until.entry(mark).or_default();
                        *until = item.ended.max(*until);
                    }
                }
            }
        }
        let last = until.values().copied().max().max(until_any);
        let is_seen = |item: &Item<'_, M>| {
            let is_before = |until: Option<u64>| until.is_some_and(|until| item.called <= until);
            match model.leaves(item.request, item.response) {
                Marks::Any => is_before(last),
                Marks::These(marks) if marks.is_empty() => false,
                Marks::These(marks) => {
                    is_before(until_any) || marks.iter().any(|mark| is_before(until.get(mark).copied()))
                }
            }
        };
        let before = kept.len();
        kept.retain(|item| item.response.is_some() || is_seen(item));
        if kept.len() == before {
            return kept;
        }
    }
}

fn violation<M: Model>(
    model: &M,
    history: &History<M::Request, M::Response>,
    key: &M::Key,
    items: &[Item<'_, M>],
    deepest: Deepest<M::State>,
    limits: &Limits,
) -> Violation {
    let shrunk = shrink(model, key, items, deepest, limits);
    let relaxed = |index: usize| {
        let is_open = shrunk.items.iter().any(|item| item.index == index && item.response.is_none());
        is_open && matches!(history.operations()[index].outcome, Outcome::Returned(_))
    };
    let shown: Vec<usize> = shrunk.items.iter().map(|item| item.index).collect();
    Violation {
        key: key.to_string(),
        operations: items.len(),
        relaxed: shown.iter().copied().filter(|index| relaxed(*index)).collect(),
        chart: chart::draw(model, history, &shown, &relaxed, &shrunk.deepest),
        shown,
        is_minimal: shrunk.is_minimal,
    }
}

/// The work done for one key, and its limits.
pub(super) struct Work {
    pub(super) steps: u64,
    pub(super) configurations: u64,
    limits: Limits,
    deadline: Instant,
    /// The step count at which to read the clock again.
    next_clock_check: u64,
    is_timed_out: bool,
}

impl Work {
    pub(super) fn new(limits: &Limits, deadline: Instant) -> Self {
        Self {
            steps: 0,
            configurations: 0,
            limits: *limits,
            deadline,
            next_clock_check: 0,
            is_timed_out: false,
        }
    }

    pub(super) fn is_exhausted(&mut self) -> bool {
        if self.next_clock_check <= self.steps {
            self.next_clock_check = self.steps + 1_000;
            self.is_timed_out = self.is_timed_out || self.deadline <= Instant::now();
        }
        self.is_timed_out
            || self.limits.steps_max <= self.steps
            || self.limits.configurations_max <= self.configurations
    }

    fn limit(&self) -> &'static str {
        if self.is_timed_out {
            "time_max"
        } else if self.limits.steps_max <= self.steps {
            "steps_max"
        } else {
            "configurations_max"
        }
    }
}
