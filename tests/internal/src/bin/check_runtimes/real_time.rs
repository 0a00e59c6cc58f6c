//! Runs the runtime conformance suite in real time, without blaming the runtime for a stall of the whole
//! process. The `cluster` test target includes this file too.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use openconsensus::AsyncRuntime;
use openconsensus_tests::conformance::{Report, check_runtime};

const PROBE_INTERVAL: Duration = Duration::from_millis(10);

/// A delay of the probe thread that counts as a stall.
const STALL: Duration = Duration::from_secs(1);

const ATTEMPTS_MAX: u32 = 5;

/// Checks a runtime with the default limits. A failed run is repeated only if a plain thread was stalled
/// during it too.
pub(crate) async fn check_in_real_time<R: AsyncRuntime>(factory: impl Fn() -> R) -> Report {
    for _ in 1..ATTEMPTS_MAX {
        let (running, stopped) = mpsc::channel();
        let probe = thread::spawn(move || detect_stall(&stopped));
        let report = check_runtime(&factory).await;
        drop(running);
        let was_stalled = probe.join().expect("the probe thread panicked");
        if report.failed().is_empty() || !was_stalled {
            return report;
        }
    }
    check_runtime(&factory).await
}

/// Whether this thread stalls before `stopped` closes.
fn detect_stall(stopped: &mpsc::Receiver<()>) -> bool {
    let mut last = Instant::now();
    loop {
        let is_running = stopped.recv_timeout(PROBE_INTERVAL) == Err(RecvTimeoutError::Timeout);
        let now = Instant::now();
        if STALL < now - last {
            return true;
        }
        if !is_running {
            return false;
        }
        last = now;
    }
}
