//! Counts client requests by call and outcome.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use crate::Profile;
use crate::metrics::Scrape;

use crate::proto::failure::Kind;
use crate::proto::{Failure, Fallible};

/// The request counters since the node started. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Outcomes {
    profile: Profile,
    counts: Arc<Mutex<BTreeMap<&'static str, BTreeMap<&'static str, u64>>>>,
}

impl Outcomes {
    pub(super) fn new(profile: Profile) -> Self {
        Self { profile, counts: Arc::default() }
    }

    /// Counts a response to `call`.
    pub fn count<A: Fallible>(&self, call: &'static str, response: &A) {
        let outcome = response.failure().map_or("done", outcome);
        let mut calls = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        let outcomes = calls.entry(call).or_insert_with(zeros);
        *outcomes.entry(outcome).or_default() += 1;
    }

    /// Adds the counts to `scrape`.
    pub fn add_to(&self, scrape: &mut Scrape, node: u64) {
        let (node, name) = (node.to_string(), format!("{}_requests_total", self.profile.prefix()));
        for (call, outcomes) in &*self.counts.lock().unwrap_or_else(PoisonError::into_inner) {
            for (outcome, count) in outcomes {
                let labels = [("node", node.as_str()), ("call", call), ("outcome", outcome)];
                scrape.counter(&name, "Client requests, by outcome", &labels, *count as f64);
            }
        }
    }
}

const OUTCOMES: [&str; 11] = [
    "done",
    "not_leader",
    "dropped",
    "unknown",
    "too_large",
    "stopped",
    "refused",
    "not_ready",
    "failed",
    "busy",
    "session_over",
];

/// The counters of all outcomes start at 0, because Prometheus misses the increase of a counter that first
/// appears above 0.
fn zeros() -> BTreeMap<&'static str, u64> {
    OUTCOMES.map(|outcome| (outcome, 0)).into()
}

fn outcome(failure: &Failure) -> &'static str {
    match failure.kind() {
        Kind::NotLeader => "not_leader",
        Kind::Dropped => "dropped",
        Kind::Unknown | Kind::Unspecified => "unknown",
        Kind::TooLarge => "too_large",
        Kind::Stopped => "stopped",
        Kind::Refused => "refused",
        Kind::NotReady => "not_ready",
        Kind::Failed => "failed",
        Kind::Busy => "busy",
        Kind::SessionOver => "session_over",
    }
}
