//! `Selection`: the checks that a test excludes, and those that the environment selects.

use std::cell::RefCell;
use std::env;

use super::Report;
use super::verdict::CheckError;
use crate::scoped::during_polls;

thread_local! {
    static EXCLUDED: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// Runs `suite` without the checks that have these names. They count as skipped, so the report lists them as
/// [untested](Report::untested). If the suite lacks one of them, it fails.
///
/// ```no_run
/// use openconsensus::TokioRuntime;
/// use openconsensus_tests::conformance::{check_runtime, excluding};
///
/// # tokio::runtime::Runtime::new().unwrap().block_on(async {
/// let report = excluding(&["seeds_differ"], check_runtime(|| TokioRuntime)).await;
/// report.assert_passed_except(&["seeds_differ"]);
/// # });
/// ```
pub async fn excluding(checks: &[&str], suite: impl Future<Output = Report>) -> Report {
    let mut excluded = EXCLUDED.with_borrow(Clone::clone);
    excluded.extend(checks.iter().map(ToString::to_string));
    during_polls(&EXCLUDED, excluded, suite).await
}

#[derive(Clone, Debug)]
pub(super) struct Selection {
    excluded: Vec<String>,
    /// Parts of names. Without any, all checks are selected.
    patterns: Vec<String>,
    /// The checks that the suite has come to so far.
    known: Vec<&'static str>,
}

pub(super) enum Choice {
    Selected,
    NotSelected,
    Excluded,
}

impl Selection {
    pub(super) fn current() -> Self {
        let text = env::var_os("CONFORMANCE_CHECKS").unwrap_or_default().to_string_lossy().into_owned();
        let patterns = text.split(',').map(str::trim).filter(|pattern| !pattern.is_empty());
        Self {
            excluded: EXCLUDED.with_borrow(Clone::clone),
            patterns: patterns.map(Into::into).collect(),
            known: Vec::new(),
        }
    }

    /// Also selects each of these checks that comes before a selected one.
    pub(super) fn add_predecessors(&mut self, checks: &[&str]) {
        let last = checks.iter().rposition(|check| self.matches(check)).unwrap_or(0);
        self.patterns.extend(checks[..last].iter().map(ToString::to_string));
    }

    pub(super) fn choose(&mut self, check: &'static str) -> Choice {
        self.known.push(check);
        if self.omits(check) {
            Choice::NotSelected
        } else if self.excluded.iter().any(|name| name == check) {
            Choice::Excluded
        } else {
            Choice::Selected
        }
    }

    /// Whether it is a check of this suite that the environment has not selected.
    pub(super) fn omits(&self, check: &str) -> bool {
        !self.patterns.is_empty() && !self.matches(check) && self.known.contains(&check)
    }

    /// Fails if a name or a pattern has had no effect on the whole suite.
    pub(super) fn verify(&self) -> Result<(), CheckError> {
        let expected = || format!("a check of this suite: {}", self.known.join(", "));
        if let Some(name) = self.excluded.iter().find(|name| !self.known.contains(&name.as_str())) {
            return Err(CheckError::Failed {
                observed: format!("the test excludes {name:?}"),
                expected: expected(),
            });
        }
        match self.patterns.iter().find(|pattern| !self.known.iter().any(|check| check.contains(*pattern))) {
            Some(pattern) => Err(CheckError::Failed {
                observed: format!("`CONFORMANCE_CHECKS` has {pattern:?}, which is part of no name"),
                expected: expected(),
            }),
            None => Ok(()),
        }
    }

    fn matches(&self, check: &str) -> bool {
        self.patterns.iter().any(|pattern| check.contains(pattern))
    }
}
