//! Measures the suites: plants one bug at a time in every field and variant that a part carries, and requires
//! that each is caught.
//!
//! The broken parts call [`carry`] wherever they store or send a value. A first run records the serde forms
//! of those values, from which [`bugs`] derives the bugs. A field that the samples leave at its default, or
//! too small, therefore shows as a surviving bug.

mod bugs;

use std::cell::RefCell;
use std::io::{self, Write};
use std::panic::resume_unwind;

use futures::executor::block_on;
use openconsensus::wire::Body;
use openconsensus_memstore::kv::Kv;
use openconsensus_tests::conformance::{Report, Verdict};
use openconsensus_tests::panics::catch;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::{broken_log, broken_network, broken_state_machine, codecs};
use bugs::{Bug, Survey};

#[test]
fn log_suite_catches_every_planted_bug() {
    let checks =
        ["every_field_of_the_hard_state_is_stored", "every_field_of_an_entry_is_stored_at_any_index"];
    assert_eq!(measure(&checks, 2, &|| block_on(broken_log::run_suite())), 272);
}

#[test]
fn state_machine_suite_catches_every_planted_bug() {
    let checks = ["every_field_survives_restarts_and_snapshots"];
    assert_eq!(measure(&checks, 6, &|| block_on(broken_state_machine::run_suite())), 373);
}

#[test]
fn network_suite_catches_every_planted_bug() {
    let checks = ["every_message_arrives_as_it_was_sent", "every_field_of_a_snapshot_transfer_arrives"];
    let suite = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        runtime.unwrap().block_on(broken_network::run_suite())
    };
    assert_eq!(measure(&checks, 4, &suite), 1052);
}

#[test]
fn codec_suite_catches_every_planted_bug() {
    let checks = ["node_ids_and_nodes_round_trip", "every_field_of_a_membership_round_trips"];
    assert_eq!(measure(&checks, 0, &codecs::run_suite), 59);
}

#[test]
fn small_samples_let_bugs_survive() {
    let suite = || codecs::run_suite_with_ids(|number| number % 1000);
    let text =
        catch(|| measure(&["every_field_of_a_membership_round_trips"], 0, &suite)).unwrap_err().message;
    assert!(text.contains("membership.outgoing.* Narrowed(32): not caught"), "{text}");
}

#[test]
fn variant_without_a_sample_is_noticed() {
    RUN.set(Some(Run::default()));
    carry("body", Body::<Kv>::TimeoutNow).unwrap();
    let text = catch(|| RUN.take().unwrap().survey.bugs().len()).unwrap_err().message;
    assert!(text.contains("no sample of [\"VoteRequest\""), "{text}");
}

/// Asserts that `checks` pass without a bug, and catch every bug with its field and harm. Returns the number
/// of bugs.
///
/// These checks come first in their suite, and create `parts` disks or nodes. The later ones get none, which
/// saves their time.
fn measure(checks: &[&str], parts: usize, suite: &dyn Fn() -> Report) -> usize {
    openconsensus_tests::conformance::hide_check_names();
    let run = |bug| {
        RUN.set(Some(Run { bug, parts, ..Run::default() }));
        (suite(), RUN.take().unwrap())
    };
    let (report, control) = run(None);
    assert!(checks.iter().all(|check| report.passed().contains(check)), "{report}");
    let bugs = control.survey.bugs();
    let mut problems = Vec::new();
    for bug in &bugs {
        let (report, run) = run(Some(bug.clone()));
        let mut outcomes = report.outcomes().iter().filter(|outcome| checks.contains(&outcome.check));
        let failure = outcomes.find_map(|outcome| match &outcome.verdict {
            Verdict::Failed { seen, right } => Some((seen, right)),
            Verdict::Passed | Verdict::Skipped { .. } => None,
        });
        match failure {
            None => problems.push(format!("{bug}: not caught")),
            // The suite cannot know the field if the part returns only an error.
            Some((seen, _))
                if seen.contains(": the error ") || run.was_invalid && seen.contains("not within") => {}
            Some((seen, right)) if bug.is_named(seen, right) && right.contains("; otherwise ") => {}
            Some((seen, right)) => problems.push(format!("{bug}: no field or harm in {seen:?}, {right:?}")),
        }
    }
    assert!(problems.is_empty(), "{} of {} bugs:\n{}", problems.len(), bugs.len(), problems.join("\n"));
    bugs.len()
}

/// One run of a suite.
#[derive(Default)]
struct Run {
    /// Without a bug, the run fills `survey`.
    bug: Option<Bug>,
    survey: Survey,
    /// How many more disks or nodes the suite gets.
    parts: usize,
    /// What a field that is not updated keeps.
    kept: Option<Value>,
    was_invalid: bool,
}

thread_local! {
    /// A codec has no instance, so the bug belongs to the thread.
    static RUN: RefCell<Option<Run>> = const { RefCell::new(None) };
}

/// The error of a part whose bug has lost a value, or made it undecodable.
pub(crate) const INVALID: &str = "the planted bug left no valid value";

pub(crate) fn is_measuring() -> bool {
    RUN.with_borrow(Option::is_some)
}

/// A factory calls this for each new disk or node. It aborts the checks that are not measured.
pub(crate) fn new_part() {
    RUN.with_borrow_mut(|run| {
        let Some(run) = run else { return };
        run.parts = run.parts.checked_sub(1).unwrap_or_else(|| resume_unwind(Box::new("not measured")));
        run.kept = None;
    });
}

/// Whether the bug could affect a message with this body. Converting all messages would take most of the
/// time.
pub(crate) fn may_affect(body: &Body<Kv>) -> bool {
    RUN.with_borrow(|run| {
        run.as_ref().and_then(|run| run.bug.as_ref()?.body_variant()).is_none_or(|variant| {
            let mut start = [0; 20];
            // Formatting stops when the buffer is full.
            let _ = write!(&mut start[..], "{body:?}");
            start.starts_with(variant.as_bytes())
        })
    })
}

/// Returns `value` as the planted bug leaves it at `site`.
pub(crate) fn carry<T: Serialize + DeserializeOwned>(site: &'static str, value: T) -> io::Result<T> {
    RUN.with_borrow_mut(|run| {
        let Some(run) = run.as_mut().filter(|run| run.bug.as_ref().is_none_or(|bug| bug.site == site)) else {
            return Ok(value);
        };
        let mut form = serde_json::to_value(&value)?;
        bugs::normalize(&mut form);
        let decode = |form: &Value| T::deserialize(form).map(drop);
        let Some(bug) = &run.bug else {
            run.survey.record(site, &form, &decode);
            return Ok(T::deserialize(&form)?);
        };
        if !bug.apply(&mut form, &mut run.kept) {
            return Ok(value);
        }
        T::deserialize(&form).map_err(|_| {
            run.was_invalid = true;
            io::Error::other(INVALID)
        })
    })
}
