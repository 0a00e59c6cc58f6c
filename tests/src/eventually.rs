//! Polls a condition until it holds or a timeout expires.
//!
//! The async functions use tokio's clock. Under a paused clock their timeouts are virtual, and can expire
//! before another thread or process has had time to act. The blocking functions always use real time.

// `tests/tools/harness` compiles this file too, so it may use only `std` and `tokio::time`.

use std::fmt::Debug;
use std::time::Duration;

use tokio::time::Instant;

/// Long enough for any working operation on a busy machine.
const DEFAULT_TIMEOUT: Duration = Duration::from_mins(1);

/// The first interval between two checks, and the only one that the `eventually` functions use.
const INTERVAL_MIN: Duration = Duration::from_millis(2);

/// Calls `check` until it returns `Ok`, for at most a minute, and returns the value.
///
/// # Panics
///
/// On timeout, with `what` and the last `Err`.
pub async fn eventually<T, E: Debug>(what: &str, check: impl FnMut() -> Result<T, E>) -> T {
    eventually_within(DEFAULT_TIMEOUT, what, check).await
}

/// Like [`eventually`], but waits for at most `limit`.
///
/// # Panics
///
/// On timeout, with `what` and the last `Err`.
pub async fn eventually_within<T, E: Debug>(
    limit: Duration,
    what: &str,
    mut check: impl FnMut() -> Result<T, E>,
) -> T {
    // Does not call `poll`: the compiler cannot always prove that a future which awaits an `AsyncFnMut` is
    // `Send`.
    let start = Instant::now();
    loop {
        let interval = match check() {
            Ok(value) => return value,
            Err(last) => next_interval(start.elapsed(), limit, INTERVAL_MIN)
                .unwrap_or_else(|| timed_out(what, limit, &last)),
        };
        tokio::time::sleep(interval).await; // paces the checks
    }
}

/// Like [`eventually`], but blocks the thread.
///
/// # Panics
///
/// On timeout, with `what` and the last `Err`.
#[track_caller]
pub fn eventually_blocking<T, E: Debug>(what: &str, check: impl FnMut() -> Result<T, E>) -> T {
    match poll_blocking(DEFAULT_TIMEOUT, INTERVAL_MIN, check) {
        Ok(value) => value,
        Err(last) => timed_out(what, DEFAULT_TIMEOUT, &last),
    }
}

/// Calls `check` until it returns `Ok`, or `timeout` has passed. A check in progress is never cancelled.
///
/// The interval between checks grows from 2 ms to `interval_max`, so that short waits end promptly and long
/// ones stay cheap.
///
/// # Errors
///
/// The last `Err`, on timeout.
pub async fn poll<T, E>(
    timeout: Duration,
    interval_max: Duration,
    mut check: impl AsyncFnMut() -> Result<T, E>,
) -> Result<T, E> {
    let start = Instant::now();
    loop {
        let interval = match check().await {
            Ok(value) => return Ok(value),
            Err(last) => next_interval(start.elapsed(), timeout, interval_max).ok_or(last)?,
        };
        tokio::time::sleep(interval).await; // paces the checks
    }
}

/// Like [`poll`], but blocks the thread.
///
/// # Errors
///
/// The last `Err`, on timeout.
pub fn poll_blocking<T, E>(
    timeout: Duration,
    interval_max: Duration,
    mut check: impl FnMut() -> Result<T, E>,
) -> Result<T, E> {
    let start = std::time::Instant::now();
    loop {
        let interval = match check() {
            Ok(value) => return Ok(value),
            Err(last) => next_interval(start.elapsed(), timeout, interval_max).ok_or(last)?,
        };
        std::thread::sleep(interval); // paces the checks
    }
}

/// `None` once the timeout has expired.
fn next_interval(elapsed: Duration, timeout: Duration, interval_max: Duration) -> Option<Duration> {
    (elapsed < timeout).then(|| (elapsed / 4).max(INTERVAL_MIN).min(interval_max))
}

#[track_caller]
fn timed_out(what: &str, timeout: Duration, last: &dyn Debug) -> ! {
    panic!("still waiting for {what} after {timeout:?}; last seen: {last:#?}")
}
