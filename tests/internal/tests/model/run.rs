//! Runs the checker, and reports its findings.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use stateright::{Checker, HasDiscoveries, Model};

use crate::system::System;
use crate::systems::Bound;

/// The names of the events, in the order of `Event`.
const EVENTS: [&str; 19] = [
    "elections",
    "commits",
    "truncations",
    "reads",
    "installs",
    "joint memberships entered",
    "joint memberships left",
    "memberships committed",
    "restarts",
    "quiesced states",
    "transfers by priority",
    "repeated additions",
    "rejected additions",
    "reads at an inherited index",
    "steps of a returned id as a member",
    "steps of a returned id as the leader",
    "pre-votes won",
    "step-downs by check-quorum",
    "step-downs during work",
];

/// The result of an exploration.
pub(crate) struct Explored {
    pub states: usize,
    pub depth: usize,
    /// The violated rules, each with its counterexample.
    pub violations: BTreeMap<&'static str, String>,
    /// The events that should have occurred, but never did.
    pub missing: Vec<&'static str>,
    pub is_complete: bool,
}

/// A number from the environment.
fn number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} is {text}, which is not a number")))
}

/// Explores a system until all states are visited, a rule is violated, or the step limit is reached.
///
/// With one thread the counterexample is the shortest. `MODEL_THREADS` selects more threads.
pub(crate) fn explore(system: System, steps_max: u64) -> Explored {
    let name = system.name;
    let started = Instant::now();
    let threads = number("MODEL_THREADS").unwrap_or(1) as usize;
    let until = number("MODEL_SECONDS").map(|seconds| started + Duration::from_secs(seconds));
    let steps_max = number("MODEL_STEPS").unwrap_or(steps_max);
    let checker = System { until, steps_max, ..system }
        .checker()
        .threads(threads)
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_bfs()
        .join();
    checker.model().is_explored.store(true, Ordering::Relaxed);
    let elapsed = started.elapsed();
    let is_complete = !checker.model().is_truncated.load(Ordering::Relaxed);
    let counts = checker.model().counts.iter().map(|count| count.load(Ordering::Relaxed));
    let counts: Vec<String> = EVENTS
        .iter()
        .zip(counts)
        .filter(|(_, count)| 0 < *count)
        .map(|(name, count)| format!("{count} {name}"))
        .collect();
    let explored = Explored {
        states: checker.unique_state_count(),
        depth: checker.max_depth(),
        violations: BTreeMap::new(),
        missing: Vec::new(),
        is_complete,
    };
    println!(
        "{name}: {} states, {} transitions, {} runs for progress, depth {}, {:.1} s{}: {}",
        explored.states,
        checker.state_count(),
        checker.model().runs.count(),
        explored.depth,
        elapsed.as_secs_f64(),
        if is_complete { "" } else { " (not finished)" },
        counts.join(", "),
    );
    finish(explored, &checker)
}

fn finish(mut explored: Explored, checker: &impl Checker<System>) -> Explored {
    let discoveries = checker.discoveries();
    for property in checker.model().properties() {
        let found = discoveries.get(property.name);
        match (property.expectation.discovery_is_failure(), found) {
            (true, Some(path)) => {
                explored.violations.insert(property.name, describe(checker.model(), path.clone()));
            }
            (false, None) => explored.missing.push(property.name),
            (true, None) | (false, Some(_)) => {}
        }
    }
    explored
}

/// Formats a counterexample: each action, and the nodes after it.
fn describe(model: &System, path: stateright::Path<crate::state::State, crate::system::Action>) -> String {
    let mut text = String::new();
    let steps = path.into_vec();
    let mut last = None;
    for (number, (state, action)) in steps.into_iter().enumerate() {
        let _ = write!(text, "{state}");
        if let Some(action) = action {
            let _ = writeln!(text, "{:>3}. {}", number + 1, model.format_action(&action));
        }
        last = Some(state);
    }
    let last = last.expect("a path has a state");
    let violation = last.violation.as_ref().map(|it| format!("{:?}: {}", it.rule, it.description));
    let _ =
        writeln!(text, "     {}", violation.or_else(|| model.find_stuck_quorum(&last)).unwrap_or_default());
    text
}

/// Asserts that a system violates no rule, and that every possible event occurs.
pub(crate) fn check_all(system: System) {
    let name = system.name;
    let steps_max = Bound::from_environment().steps_max(system.runs.one_in);

    let explored = explore(system, steps_max);
    if let Some((rule, path)) = explored.violations.first_key_value() {
        panic!("{name}: {rule} is violated:\n{path}\nTo repeat: {}", command());
    }
    let is_run_limited = steps_max < u64::MAX || number("MODEL_SECONDS").or(number("MODEL_STEPS")).is_some();
    if explored.is_complete {
        assert!(explored.missing.is_empty(), "{name}: never seen: {:?}", explored.missing);
    }
    assert!(
        explored.is_complete || is_run_limited,
        "{name}: the exploration stopped early, after {} states",
        explored.states
    );
}

/// Asserts that the checker finds a violation of `rule` in a system with an injected fault.
pub(crate) fn find(rule: &str, system: System) {
    let (name, fault) = (system.name, system.fault);
    let explored = explore(system, u64::MAX);
    let Some(path) = explored.violations.get(rule) else {
        panic!("{name} with {fault:?}: expected a violation of {rule}, found {:#?}", explored.violations);
    };
    println!("{rule} is violated by {fault:?}:\n{path}");
}

fn command() -> String {
    let bound = std::env::var("MODEL_BOUND").unwrap_or_else(|_| "small".to_owned());
    format!(
        "MODEL_BOUND={bound} cargo test --release -p openconsensus-internal-tests --test model -- --include-ignored --nocapture"
    )
}
