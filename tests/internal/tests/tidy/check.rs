//! Runs a rule on its samples and on the repository.

use std::collections::BTreeSet;

use crate::source::{Source, sources};

pub(crate) type Rule = fn(&Source, &mut Findings);

/// The violations in one file, each with its line.
#[derive(Default)]
pub(crate) struct Findings(BTreeSet<(usize, String)>);

impl Findings {
    pub(crate) fn add(&mut self, line: usize, what: impl Into<String>) {
        self.0.insert((line, what.into()));
    }
}

pub(crate) fn violations(rule: Rule, source: &Source) -> Vec<String> {
    let mut found = Findings::default();
    rule(source, &mut found);
    found.0.iter().map(|(line, what)| format!("{}:{line}: {what}", source.path)).collect()
}

/// Runs `rule` on every file, and on samples of a path and a text: it must reject `bad`, and accept `good`.
pub(crate) fn check(rule: Rule, bad: &[(&str, &str)], good: &[(&str, &str)]) {
    for (path, text) in bad {
        let found = violations(rule, &Source::sample(path, text));
        assert!(!found.is_empty(), "the rule does not catch this sample of {path}:\n{text}");
    }
    for (path, text) in good {
        let found = violations(rule, &Source::sample(path, text));
        assert!(found.is_empty(), "the rule must let this sample pass:\n{text}\n{found:?}");
    }
    let found: Vec<String> = sources().values().flat_map(|source| violations(rule, source)).collect();
    assert!(found.is_empty(), "{} places break the rule:\n{}", found.len(), found.join("\n"));
}
