//! How the store suites time their faults: which disk operation fails, and where a call pauses.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use futures::FutureExt;

use super::timer::timer;
use super::verdict::CheckError;
use crate::disk::{Disk, Failure};

/// Enough polls for a call to finish, unless it waits for another.
pub(super) const TO_THE_END: u32 = 200;
/// A call that takes longer may be waiting for a lock of the paused one.
const PATIENCE: Duration = Duration::from_millis(20);
/// The last disk operation of a call that is made to fail.
pub(super) const OPERATIONS_MAX: u64 = 64;
/// A call may ignore the failure of this many consecutive operations, such as those of a cleanup.
const IGNORED_MAX: u64 = 2;
/// The entries of a long batch: more than an `i16` counts, or one SQLite statement binds.
pub(super) const LONG_BATCH: u64 = 34_000;
/// The faults while a store opens, and the words for them.
pub(super) const OPEN_FAILURES: [(Failure, &str); 2] =
    [(Failure::Read, "an I/O error at read"), (Failure::Full, "a full disk from write or fsync")];

/// Paces the attempts at a call that may fail for a while, for 16 seconds in all.
#[derive(Default)]
pub(super) struct Backoff {
    attempts: u32,
}

impl Backoff {
    /// Waits, and returns whether to try again.
    pub(super) async fn wait(&mut self) -> bool {
        if self.attempts == 14 {
            return false;
        }
        let (elapsed, _running) = timer(Duration::from_millis(1 << self.attempts));
        self.attempts += 1;
        elapsed.await.is_ok()
    }
}

/// Runs `call` alone, until it ends or has been polled `polls` times. Returns even if it waits for a call
/// that is paused.
pub(super) async fn advance(mut call: Pin<&mut impl Future<Output = ()>>, mut polls: u32) {
    let mut patience = None;
    let mut is_late = false;
    poll_fn(|cx| {
        if polls == 0 || call.as_mut().poll(cx).is_ready() || polls == 1 {
            return Poll::Ready(());
        }
        polls -= 1;
        is_late = is_late || patience.get_or_insert_with(|| timer(PATIENCE)).0.poll_unpin(cx).is_ready();
        if is_late {
            // A call that only yields gets all its polls, however slow the machine is.
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    })
    .await;
}

/// Calls a factory on a crash image that no store has opened. Returns `None` if it panics, as it may for a
/// file that opening creates.
pub(super) fn before_open<T>(call: impl FnOnce() -> T) -> Option<T> {
    catch_unwind(AssertUnwindSafe(call)).ok()
}

/// Runs `opening` on a failing disk. Returns `None` if it fails, or panics, as a factory that unwraps does.
pub(super) async fn try_open<T>(opening: impl Future<Output = std::io::Result<T>>) -> Option<T> {
    AssertUnwindSafe(opening).catch_unwind().await.ok()?.ok()
}

/// Ends a check that should have recorded the crash images of some recovery.
pub(super) fn ensure_recovery_recorded(has_recorded: bool) -> Result<(), CheckError> {
    let untested =
        "a crash during a recovery: the factory's `crashed` or `crashes` does not work on a crash image";
    has_recorded.ok_or(CheckError::Incomplete { untested })
}

/// How long a disk fails.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Outage {
    /// The factory's `fail_after`.
    Lasting,
    /// The factory's `fail_once`.
    Once,
}

impl Outage {
    pub(super) fn describe(self, operations: u64) -> String {
        match self {
            Self::Lasting => format!("`fail_after({operations})`"),
            Self::Once => format!("`fail_once({operations})`"),
        }
    }

    /// Ends a check whose factory cannot inject this outage.
    pub(super) fn untested(self) -> CheckError {
        CheckError::Incomplete {
            untested: match self {
                Self::Lasting => {
                    "a failure of each disk operation: the factory's `fail_after` returns `false`"
                }
                Self::Once => {
                    "a single failed write or fsync, so a store that retries or ignores one passes: the factory offers no `fail_once`"
                }
            },
        }
    }
}

/// Counts through the disk operations of a call, whose number is unknown, until their failure no longer fails
/// the call.
#[derive(Default)]
pub(super) struct Sweep {
    next: u64,
    successes: u64,
}

impl Sweep {
    /// The number of operations that succeed in the next attempt, if one is needed.
    pub(super) fn operations(&self) -> Option<u64> {
        (self.successes <= IGNORED_MAX && self.next < OPERATIONS_MAX).then_some(self.next)
    }

    /// A supplied `disk` knows whether the call has reached the failure, however many it ignores.
    pub(super) fn record(&mut self, has_succeeded: bool, disk: Option<Disk>) {
        let is_reached = disk.and_then(|disk| disk.faults(|faults| faults.has_failed())) == Some(true);
        self.successes = if has_succeeded && !is_reached { self.successes + 1 } else { 0 };
        self.next += 1;
    }
}
