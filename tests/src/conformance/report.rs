//! The results of a suite.

use std::fmt;
use std::future::{Future, poll_fn};
use std::io::{self, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::FutureExt;
use futures::channel::oneshot;

use crate::disk::{Disk, Notes};
use crate::panics::text_of;

use super::progress::take_step;
use super::verdict::CheckError;

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The requirement is met.
    Passed,
    /// The factory lacks a capability that the check needs, or the supplied disk cannot see what the store does.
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
    /// The first check that has failed, or that has ended early because of what the disk cannot see.
    pub(super) first_unfinished: Option<&'static str>,
    /// Only the checks whose names contain this are run.
    pub(super) filter: &'static str,
}

/// A check that makes no progress for this long is considered hung.
const CHECK_LIMIT: Duration = Duration::from_secs(120);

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

    /// What the suite has not tested and why, one line each: faults that the factory cannot inject, and skipped checks.
    /// The wording may change.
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
    /// Writes what is [untested](Self::untested) to standard error, where `cargo test` shows it even for a test that passes.
    ///
    /// # Panics
    ///
    /// With the report, if a check failed.
    #[track_caller]
    pub fn assert_passed(&self) {
        let failed = self.failed();
        assert!(failed.is_empty(), "{} of {} checks failed\n{self}", failed.len(), self.outcomes.len());
        let mut stderr = io::stderr().lock();
        for line in self.untested() {
            // The test harness would capture `eprintln!`.
            let _ = writeln!(stderr, "the {} suite has NOT TESTED {line}", self.suite);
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
        assert!(self.skipped() == skipped, "skipped {:?}, expected {skipped:?}\n{self}", self.skipped());
    }

    /// Runs one check, and records its outcome. A panic or a hang is a failure.
    pub(super) async fn check(
        &mut self,
        check: &'static str,
        contract: &'static [&'static str],
        checking: impl Future<Output = Result<(), CheckError>>,
    ) {
        if !check.contains(self.filter) {
            return;
        }
        let mut checking = pin!(checking);
        let mut watch = Watch::new(CHECK_LIMIT);
        #[cfg(target_os = "linux")]
        let _running = super::fatal::Running::new(self, check, contract, &self.notes);
        let verdict =
            poll_fn(|cx| self.notes.during(|| poll_check(checking.as_mut(), &mut watch, &mut self.gaps, cx)))
                .await;
        self.record(check, contract, verdict);
    }

    fn record(&mut self, check: &'static str, contract: &'static [&'static str], mut verdict: Verdict) {
        let noted = std::mem::take(&mut *self.notes.lock());
        self.gaps.extend(noted.unseen.filter(|unseen| !self.gaps.contains(unseen)));
        if let Verdict::Failed { seen, .. } = &mut verdict {
            self.first_unfinished.get_or_insert(check);
            match noted.unseen.filter(|_| noted.has_faults) {
                Some(unseen) => verdict = Verdict::Skipped { why: format!("it needs {unseen}") },
                None => *seen += &noted.to_string(),
            }
        }
        self.has_failed.fetch_or(matches!(verdict, Verdict::Failed { .. }), Ordering::Relaxed);
        self.outcomes.push(Outcome { check, contract, verdict });
    }
}

/// Not generic, so that it is not compiled again for each check of each factory.
fn poll_check(
    checking: Pin<&mut (dyn Future<Output = Result<(), CheckError>> + '_)>,
    watch: &mut Watch,
    gaps: &mut Vec<&'static str>,
    cx: &mut Context<'_>,
) -> Poll<Verdict> {
    let polled = catch_unwind(AssertUnwindSafe(|| checking.poll(cx)));
    watch.has_advanced |= take_step();
    let verdict = match polled {
        Ok(Poll::Ready(Ok(()))) => Verdict::Passed,
        Ok(Poll::Ready(Err(CheckError::Incomplete { untested }))) => {
            gaps.push(untested);
            Verdict::Passed
        }
        Ok(Poll::Ready(Err(CheckError::Skip { why }))) => Verdict::Skipped { why },
        Ok(Poll::Ready(Err(CheckError::Failed { observed, expected }))) => {
            Verdict::Failed { seen: observed, right: expected }
        }
        Err(panic) => {
            Verdict::Failed { seen: format!("a panic: {}", text_of(&*panic)), right: "no panic".into() }
        }
        Ok(Poll::Pending) => {
            ready!(watch.poll_hung(cx));
            Verdict::Failed {
                seen: format!("a call that has not returned within {CHECK_LIMIT:?}"),
                right: "every call returns".into(),
            }
        }
    };
    Poll::Ready(verdict)
}

/// Tells a check that hangs from one that is slow, as on a busy machine.
struct Watch {
    limit: Duration,
    /// A check that never waits needs no timer thread.
    timer: Option<(oneshot::Receiver<()>, mpsc::Sender<()>)>,
    has_advanced: bool,
}

impl Watch {
    fn new(limit: Duration) -> Self {
        Self { limit, timer: None, has_advanced: false }
    }

    fn poll_hung(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let _ = ready!(self.timer.get_or_insert_with(|| watchdog(self.limit)).0.poll_unpin(cx));
        if !std::mem::take(&mut self.has_advanced) {
            return Poll::Ready(());
        }
        // The next poll starts another timer.
        self.timer = None;
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

/// A real-time timer that works on any executor. Dropping the second value cancels it.
pub(super) fn watchdog(limit: Duration) -> (oneshot::Receiver<()>, mpsc::Sender<()>) {
    let (fire, fired) = oneshot::channel();
    let (running, stopped) = mpsc::channel();
    std::thread::spawn(move || {
        if stopped.recv_timeout(limit) == Err(mpsc::RecvTimeoutError::Timeout) {
            // The check may have finished at this very moment.
            let _ = fire.send(());
        } else {
            // The timer was cancelled.
            drop(fire);
        }
    });
    (fired, running)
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
/// The name of a check's function appears in reports and is passed to `assert_passed_except`, so it is public API.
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
    fn a_slow_check_hangs_only_if_it_makes_no_progress() {
        let run = |step: fn()| {
            let mut watch = Watch::new(Duration::from_millis(10));
            // Only the timer wakes it, so it outlasts the limit.
            let mut polls = 0;
            let mut checking = pin!(poll_fn(|_| {
                step();
                polls += 1;
                if polls < 4 { Poll::Pending } else { Poll::Ready(Ok(())) }
            }));
            block_on(poll_fn(|cx| poll_check(checking.as_mut(), &mut watch, &mut Vec::new(), cx)))
        };
        assert_eq!(run(super::super::progress::note_step), Verdict::Passed);
        assert_ne!(run(|| ()), Verdict::Passed);
    }

    #[test]
    fn without_interception_a_crash_is_a_kill_and_the_report_says_so() {
        let disk = Disk::new();
        std::fs::write(disk.path().join("unsynced"), "").unwrap();
        assert!(disk.crashed().path().join("unsynced").exists() && !disk.fail_once(0));
        assert!(Report::on_disk("part").untested()[0].contains("only kills"));
    }

    #[test]
    fn watchdog_fires_unless_cancelled() {
        let (fired, running) = watchdog(Duration::from_millis(1));
        assert_eq!(block_on(fired), Ok(()));
        drop(running);
        let (fired, running) = watchdog(Duration::from_secs(1000));
        drop(running);
        assert!(block_on(fired).is_err());
    }
}
