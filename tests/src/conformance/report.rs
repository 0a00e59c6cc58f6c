//! The results of a suite.

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::io::{self, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use std::{fmt, process, thread};

use futures::FutureExt;

use crate::disk::{Disk, Notes};
use crate::panics::text_of;

use super::selection::{Choice, Selection};
use super::verdict::{CheckError, fail};
use super::watchdog::{Watchdog, hang_limit};

thread_local! {
    static SHOWS_NAMES: Cell<bool> = const { Cell::new(true) };
}

/// Keeps the suites on this thread from printing the names of their checks. For the tests that run thousands
/// of suites.
#[doc(hidden)]
pub fn hide_check_names() {
    SHOWS_NAMES.set(false);
}

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The requirement is met.
    Passed,
    /// The factory lacks a capability that the check needs, or the test [excludes](super::excluding) the
    /// check.
    Skipped {
        /// The missing capability.
        why: String,
    },
    /// The requirement is violated.
    Failed {
        /// The operation and its observed result.
        #[doc(alias = "observed")]
        seen: String,
        /// The expected result.
        #[doc(alias = "expected")]
        right: String,
    },
}

/// One check and its result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The name of the check.
    pub check: &'static str,
    /// The requirements that it checks.
    pub contract: &'static [&'static str],
    /// Its result.
    pub verdict: Verdict,
}

/// The [`Outcome`] of each check of a suite, in order.
#[derive(Clone, Debug)]
pub struct Report {
    suite: &'static str,
    outcomes: Vec<Outcome>,
    /// What is untested although no check was skipped for it.
    gaps: Vec<&'static str>,
    has_failed: Arc<AtomicBool>,
    notes: Notes,
    /// The first check that has failed, or was excluded.
    pub(super) first_unfinished: Option<&'static str>,
    /// Only the checks whose names contain this are run.
    pub(super) filter: &'static str,
    pub(super) selection: Selection,
    hang_limit: Duration,
}

const NOT_SELECTED: &str = "the checks that `CONFORMANCE_CHECKS` does not select";

impl Report {
    pub(super) fn new(suite: &'static str) -> Self {
        Self {
            suite,
            outcomes: Vec::new(),
            gaps: Vec::new(),
            has_failed: Arc::default(),
            notes: Notes::default(),
            first_unfinished: None,
            filter: "",
            selection: Selection::current(),
            hang_limit: hang_limit(),
        }
    }

    /// A report on a store, whose factory may or may not simulate a power loss.
    pub(super) fn of_store(suite: &'static str, loses_unsynced_data: bool) -> Self {
        let gap = "the loss of unsynced data, so a missing fsync can pass: the factory's `loses_unsynced_data` is `false`";
        Self { gaps: if loses_unsynced_data { Vec::new() } else { vec![gap] }, ..Self::new(suite) }
    }

    /// A report on stores that run on a [`Disk`].
    pub(super) fn on_disk(suite: &'static str) -> Self {
        let gap = "power loss, torn writes and I/O errors, so a missing fsync can pass: the disk simulates only \
                   kills, unless the test program has `intercept_io!()` and runs on 64-bit Linux with glibc";
        Self { gaps: if Disk::loses_unsynced_data() { Vec::new() } else { vec![gap] }, ..Self::new(suite) }
    }

    /// A flag that is set when a check fails.
    pub(super) fn failure_flag(&self) -> Arc<AtomicBool> {
        self.has_failed.clone()
    }

    /// All outcomes.
    pub fn outcomes(&self) -> &[Outcome] {
        &self.outcomes
    }

    /// The names of the checks that failed.
    pub fn failed(&self) -> Vec<&'static str> {
        self.named(|verdict| matches!(verdict, Verdict::Failed { .. }))
    }

    /// The names of the checks that were skipped.
    pub fn skipped(&self) -> Vec<&'static str> {
        self.named(|verdict| matches!(verdict, Verdict::Skipped { .. }))
    }

    /// The names of the checks that passed.
    pub fn passed(&self) -> Vec<&'static str> {
        self.named(|verdict| matches!(verdict, Verdict::Passed))
    }

    /// What the suite has not tested and why, one line each: faults that the factory cannot inject, and
    /// skipped checks. The wording may change.
    pub fn untested(&self) -> Vec<String> {
        let skipped = self.outcomes.iter().filter_map(|outcome| match &outcome.verdict {
            Verdict::Skipped { why } => Some(format!("whether {}: {why}", outcome.check.replace('_', " "))),
            Verdict::Passed | Verdict::Failed { .. } => None,
        });
        self.gaps.iter().map(ToString::to_string).chain(skipped).collect()
    }

    fn named(&self, predicate: impl Fn(&Verdict) -> bool) -> Vec<&'static str> {
        let matching = self.outcomes.iter().filter(|outcome| predicate(&outcome.verdict));
        matching.map(|outcome| outcome.check).collect()
    }

    /// Asserts that no check failed. Skipped checks are allowed.
    ///
    /// Writes what is [untested](Self::untested) to standard error, where `cargo test` shows it even for a
    /// test that passes.
    ///
    /// # Panics
    ///
    /// With the report, if a check failed.
    #[track_caller]
    pub fn assert_passed(&self) {
        let failed = self.failed();
        assert!(failed.is_empty(), "{} of {} checks failed\n{self}", failed.len(), self.outcomes.len());
        for line in self.untested() {
            print(&format!("the {} suite has NOT TESTED {line}\n", self.suite));
        }
    }

    /// Asserts that no check failed and exactly `skipped` were skipped, which catches newly skipped checks.
    /// Writes what is untested, as [`assert_passed`](Self::assert_passed) does.
    ///
    /// # Panics
    ///
    /// With the report, otherwise.
    #[track_caller]
    pub fn assert_passed_except(&self, skipped: &[&str]) {
        self.assert_passed();
        let skipped: Vec<_> = skipped.iter().copied().filter(|check| !self.selection.omits(check)).collect();
        assert!(self.skipped() == skipped, "skipped {:?}, expected {skipped:?}\n{self}", self.skipped());
    }

    /// Runs one check if it is selected, and records its outcome. A panic or a hang is a failure.
    pub(super) async fn check(
        &mut self,
        check: &'static str,
        contract: &'static [&'static str],
        checking: impl Future<Output = Result<(), CheckError>>,
    ) {
        if self.admits(check, contract) {
            let result = self.watch(check, contract, Box::pin(checking)).await;
            self.record(check, contract, result);
        }
    }

    /// As [`check`](Self::check), but it always runs, and only a failure is recorded.
    pub(super) async fn clean_up(
        &mut self,
        step: &'static str,
        contract: &'static [&'static str],
        work: impl Future<Output = ()>,
    ) {
        if let failure @ Err(_) = self.watch(step, contract, Box::pin(work.map(Ok))).await {
            self.record(step, contract, failure);
        }
    }

    /// Ends the suite.
    pub(super) fn finish(mut self) -> Self {
        // After a failure, a suite may not come to all its checks.
        if self.failed().is_empty()
            && let failure @ Err(_) = self.selection.verify()
        {
            self.record(
                "the_named_checks_exist",
                &["A selection or an exclusion names checks of its suite."],
                failure,
            );
        }
        self
    }

    fn admits(&mut self, check: &'static str, contract: &'static [&'static str]) -> bool {
        match self.selection.choose(check) {
            _ if !check.contains(self.filter) => {}
            Choice::Selected => return true,
            Choice::NotSelected => {
                self.gaps.extend((!self.gaps.contains(&NOT_SELECTED)).then_some(NOT_SELECTED))
            }
            Choice::Excluded => {
                self.first_unfinished.get_or_insert(check);
                self.record(check, contract, Err(CheckError::Skip { why: "the test excludes it".into() }));
            }
        }
        false
    }

    async fn watch(
        &self,
        check: &'static str,
        contract: &'static [&'static str],
        mut checking: Pin<Box<impl Future<Output = Result<(), CheckError>>>>,
    ) -> Result<(), CheckError> {
        let watchdog = self.begin(check, contract);
        let result = poll_fn(|cx| poll_check(checking.as_mut(), &watchdog, cx)).await;
        // A check that hangs still has its stores.
        let _ = watchdog.run(|| catch_unwind(AssertUnwindSafe(|| drop(checking))));
        // A store that hangs in many checks may run into a CI's timeout before the report.
        if let Err(CheckError::Failed { observed, .. }) = &result
            && SHOWS_NAMES.get()
        {
            print(&format!("{check} has failed: {observed}\n"));
        }
        result
    }

    fn begin(&self, check: &'static str, contract: &'static [&'static str]) -> Arc<Watchdog> {
        let test = thread::current().name().unwrap_or("a thread").to_owned();
        if SHOWS_NAMES.get() {
            print(&format!("{test}: the {} suite checks {check}\n", self.suite));
        }
        let so_far = self.clone();
        Watchdog::start(self.hang_limit, self.notes.clone(), move || {
            let mut report = so_far.clone();
            report.record(
                check,
                contract,
                hung(report.hang_limit, "a call or a `drop` that blocks its thread"),
            );
            print(&format!("{test}: {report}The suite cannot return, so it aborts the process.\n"));
            // `exit` would run the store's destructors, which may block too.
            process::abort()
        })
    }

    fn record(
        &mut self,
        check: &'static str,
        contract: &'static [&'static str],
        result: Result<(), CheckError>,
    ) {
        let noted = std::mem::take(&mut *self.notes.lock());
        let verdict = match result {
            Ok(()) => Verdict::Passed,
            Err(CheckError::Incomplete { untested }) => {
                self.gaps.push(untested);
                Verdict::Passed
            }
            Err(CheckError::Skip { why }) => Verdict::Skipped { why },
            Err(CheckError::Failed { observed, expected }) => {
                self.first_unfinished.get_or_insert(check);
                self.has_failed.store(true, Ordering::Relaxed);
                Verdict::Failed { seen: format!("{observed}{noted}"), right: expected }
            }
        };
        self.outcomes.push(Outcome { check, contract, verdict });
    }
}

/// Not generic, so that it is not compiled again for each check of each factory.
fn poll_check(
    checking: Pin<&mut (dyn Future<Output = Result<(), CheckError>> + '_)>,
    watchdog: &Watchdog,
    cx: &mut Context<'_>,
) -> Poll<Result<(), CheckError>> {
    Poll::Ready(match watchdog.run(|| catch_unwind(AssertUnwindSafe(|| checking.poll(cx)))) {
        Ok(Poll::Ready(result)) => result,
        Ok(Poll::Pending) => {
            ready!(watchdog.poll_hung(cx));
            hung(watchdog.limit, "a call that has not returned")
        }
        Err(panic) => Err(CheckError::Failed {
            observed: format!("a panic: {}", text_of(&*panic)),
            expected: "no panic".into(),
        }),
    })
}

fn hung(limit: Duration, place: &str) -> Result<(), CheckError> {
    fail(
        format!("no progress for {limit:?}, in {place}"),
        "every call returns; `CONFORMANCE_HANG_SECONDS` sets the limit",
    )
}

/// The test harness would capture `eprintln!`, and lose it in a crash.
fn print(text: &str) {
    let _ = io::stderr().write_all(text.as_bytes());
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (passed, skipped, failed) = (self.passed().len(), self.skipped().len(), self.failed().len());
        writeln!(
            f,
            "conformance of the {}: {passed} passed, {skipped} skipped, {failed} failed",
            self.suite
        )?;
        for Outcome { check, contract, verdict } in &self.outcomes {
            match verdict {
                Verdict::Passed => writeln!(f, "  passed  {check}")?,
                Verdict::Skipped { why } => writeln!(f, "  skipped {check}: {why}")?,
                Verdict::Failed { seen, right } => {
                    writeln!(f, "  FAILED  {check}")?;
                    contract.iter().try_for_each(|sentence| writeln!(f, "    contract: {sentence}"))?;
                    writeln!(f, "    observed: {seen}")?;
                    writeln!(f, "    expected: {right}")?;
                }
            }
        }
        self.gaps.iter().try_for_each(|gap| writeln!(f, "  NOT TESTED: {gap}"))
    }
}

/// Defines a function that runs the listed checks, each with the sentences of the contract that it verifies.
///
/// The name of a check's function appears in reports and is passed to `assert_passed_except`, so it is public
/// API.
macro_rules! checks {
    ($name:ident where [$($bounds:tt)+]; $($module:ident::$check:ident: [$($sentence:expr),+ $(,)?];)+) => {
        async fn $name<C, F>(report: &mut Report, factory: &F)
        where
            $($bounds)+
        {
            $(
                report.check(stringify!($check), &[$($sentence),+], $module::$check(factory)).await;
            )+
        }
    };
}
pub(super) use checks;

#[cfg(test)]
mod tests {
    use futures::executor::block_on;

    use super::super::verdict::{ensure_eq, skip};
    use super::*;

    #[test]
    fn report_shows_contract_and_both_values() {
        let mut report = Report::new("part");
        block_on(async {
            report.check("one", &["It works."], async { ensure_eq("one and one", 2, 2) }).await;
            report.check("two", &["It adds.", "Always."], async { ensure_eq("one and two", 4, 3) }).await;
            report.check("three", &["It lasts."], async { skip("a hammer") }).await;
            report.check("four", &["It stands."], async { panic!("out of {}", "order") }).await;
        });
        assert_eq!((report.passed(), report.skipped()), (vec!["one"], vec!["three"]));
        assert_eq!(report.failed(), ["two", "four"]);
        let text = report.to_string();
        for part in
            ["1 passed, 1 skipped, 2 failed", "contract: Always.", "one and two: 4", "3", "out of order"]
        {
            assert!(text.contains(part), "{part:?} is missing from {text}");
        }
        let asserted = catch_unwind(|| report.assert_passed());
        assert!(asserted.is_err());
    }

    #[test]
    fn without_interception_a_crash_is_a_kill_and_the_report_says_so() {
        let disk = Disk::new();
        std::fs::write(disk.path().join("unsynced"), "").unwrap();
        assert!(disk.crashed().path().join("unsynced").exists() && !disk.fail_once(0));
        assert!(Report::on_disk("part").untested()[0].contains("only kills"));
    }
}
