//! `check`: finds invalid lists, and then cycles in the dependency graph.

use std::fmt;

use openconsensus_tests::linearizability::History;

use super::describe;
use super::graph::Graph;
use super::lists::Lists;
use super::record::Transaction;

/// The result of [`check`].
#[must_use = "a report may hold violations"]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// The number of transactions known to be committed: acknowledged, or observed by another. The others are
    /// ignored.
    pub transactions: usize,
    /// The anomalies as text: the first invalid list of each key, and a shortest forbidden cycle.
    pub violations: Vec<String>,
}

impl Report {
    /// Asserts that the history satisfies snapshot isolation.
    ///
    /// # Panics
    ///
    /// If it does not, with all violations.
    #[track_caller]
    pub fn assert_snapshot_isolation(&self) {
        assert!(self.violations.is_empty(), "{self}");
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for violation in &self.violations {
            writeln!(f, "{violation}")?;
        }
        let verdict =
            if self.violations.is_empty() { "snapshot isolation" } else { "NOT SNAPSHOT ISOLATION" };
        write!(f, "{verdict}: {} transactions", self.transactions)
    }
}

/// Checks whether `history` satisfies strong snapshot isolation.
///
/// # Panics
///
/// If two transactions appended the same element to a key, because a read could then not identify its writer.
pub fn check(history: &History<Transaction, ()>) -> Report {
    let lists = Lists::new(history.operations());
    let cycle = Graph::new(&lists).shortest_cycle();
    let mut violations: Vec<String> = lists.violations.values().cloned().collect();
    violations.extend(cycle.map(|cycle| describe::cycle(&lists, &cycle)));
    Report { transactions: lists.committed.len(), violations }
}
