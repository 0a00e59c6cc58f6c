//! Assertions for checks. They return the observed and the expected behaviour as an error, instead of
//! panicking.

use std::fmt::{Debug, Display};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use openconsensus::{Entries, TypeConfig};

use super::equality::same_entries;
use super::fields::ensure_same;
use super::watchdog::note_step;

/// Why a check did not pass in full.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum CheckError {
    Skip {
        why: String,
    },
    Failed {
        observed: String,
        expected: String,
    },
    /// It has passed, but without its last part. A skip would fail the callers of `assert_passed_except`.
    Incomplete {
        untested: &'static str,
    },
}

impl CheckError {
    /// Adds what led to a failure.
    pub(super) fn after(mut self, what: &str) -> Self {
        if let Self::Failed { observed, .. } = &mut self {
            *observed = format!("{what}, {observed}");
        }
        self
    }
}

/// A printed value is truncated to this many characters.
const SHOWN_CHARS: usize = 1200;

/// Fails the check.
pub(super) fn fail<T>(observed: impl Display, expected: impl Display) -> Result<T, CheckError> {
    Err(CheckError::Failed {
        observed: shorten(observed.to_string()),
        expected: shorten(expected.to_string()),
    })
}

/// Skips the check. `needs` names the capability that the factory lacks.
pub(super) fn skip<T>(needs: impl Display) -> Result<T, CheckError> {
    Err(CheckError::Skip { why: format!("the factory offers no {needs}") })
}

/// Skips a check that needs sessions.
pub(super) fn skip_without_sessions<T>() -> Result<T, CheckError> {
    Err(CheckError::Skip {
        why: "the state machine stores no sessions: its `sessions` returns `None`".into(),
    })
}

/// Fails unless the values are equal.
pub(super) fn ensure_eq<T: PartialEq + Debug>(
    what: impl Display,
    observed: T,
    expected: T,
) -> Result<(), CheckError> {
    if observed == expected {
        return Ok(());
    }
    fail(format!("{what}: {}", shorten(format!("{observed:?}"))), format!("{expected:?}"))
}

/// Fails unless `condition` is true.
pub(super) fn ensure(
    condition: bool,
    observed: impl Display,
    expected: impl Display,
) -> Result<(), CheckError> {
    if condition { Ok(()) } else { fail(observed, expected) }
}

/// Fails if `result` is an error. The call that has returned it counts as progress.
pub(super) fn ensure_ok<T>(what: impl Display, result: io::Result<T>) -> Result<T, CheckError> {
    note_step();
    ensure_ok_without_progress(what, result)
}

/// For a call that is repeated until another one returns.
pub(super) fn ensure_ok_without_progress<T>(
    what: impl Display,
    result: io::Result<T>,
) -> Result<T, CheckError> {
    result.or_else(|error| fail(format!("{what}: the error {:?}: {error}", error.kind()), "success"))
}

/// Prints whether a call has failed. The `Debug` form of an error may have a backtrace, which would fill the
/// message.
pub(super) fn outcome<T>(result: &io::Result<T>) -> String {
    result.as_ref().map_or_else(|error| format!("Err({:?}: {error})", error.kind()), |_| "Ok".into())
}

/// Fails unless the entries are equal, and names the first difference.
pub(super) fn ensure_entries_eq<C>(
    what: impl Display,
    observed: &Entries<C>,
    expected: &Entries<C>,
) -> Result<(), CheckError>
where
    C: TypeConfig,
{
    if same_entries(observed, expected) {
        return Ok(());
    }
    if observed.len() == expected.len() {
        return ensure_same(what, observed, expected);
    }
    let harm = "acknowledged entries are lost, or a reader gets entries that it must not see";
    fail(format!("{what}: {}", describe(observed)), format!("{}; otherwise {harm}", describe(expected)))
}

/// Prints the start of a value, and leaves space for the text after it.
pub(super) fn abbreviate(value: &dyn Debug) -> String {
    truncate(format!("{value:?}"), SHOWN_CHARS / 3)
}

/// Summarises entries as one index range per term.
pub(super) fn describe<C: TypeConfig>(entries: &Entries<C>) -> String {
    let mut runs: Vec<(u64, u64, u64)> = Vec::new();
    for entry in entries.iter() {
        let (term, index) = (entry.log_id.term, entry.log_id.index);
        match runs.last_mut() {
            Some((run_term, _, last)) if *run_term == term => *last = index,
            Some(_) | None => runs.push((term, index, index)),
        }
    }
    if runs.is_empty() {
        return "no entries".into();
    }
    let runs: Vec<_> =
        runs.iter().map(|(term, first, last)| format!("entries {first} to {last} of term {term}")).collect();
    runs.join(", ")
}

fn shorten(text: String) -> String {
    truncate(text, SHOWN_CHARS)
}

fn truncate(mut text: String, chars: usize) -> String {
    if let Some((at, _)) = text.char_indices().nth(chars) {
        text.truncate(at);
        text.push('…');
    }
    text
}

/// Yields once, so that the other futures of this task are polled.
pub(super) async fn yield_now() {
    struct Yield(bool);
    impl Future for Yield {
        type Output = ();
        fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
            if std::mem::replace(&mut self.0, true) {
                return Poll::Ready(());
            }
            context.waker().wake_by_ref();
            Poll::Pending
        }
    }
    Yield(false).await;
}

/// Appends the seed to a description, so that a failure can be reproduced.
pub(super) fn seeded(what: &str, seed: u64) -> String {
    format!("{what} (seed {seed}: CONFORMANCE_SEED={seed} reproduces it)")
}

/// The seeds of a random check: `CONFORMANCE_SEED` if it is set, and otherwise `fixed`.
pub(super) fn seeds(fixed: std::ops::Range<u64>) -> Vec<u64> {
    let requested = std::env::var("CONFORMANCE_SEED").ok();
    match requested.map(|text| text.parse().expect("CONFORMANCE_SEED must be a number")) {
        Some(seed) => vec![seed],
        None => fixed.collect(),
    }
}
