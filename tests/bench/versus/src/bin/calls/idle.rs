//! Waits for the end of background work, such as the preallocation of a new log.

use std::time::{Duration, Instant};

use openconsensus_bench::{Failure, processor_time_of, written_bytes_of};

const WINDOW: Duration = Duration::from_millis(100);
/// Idle processes use at most this much in a window. The time is one tick of its clock.
const TIME_MS_MAX: u64 = 10;
const WRITTEN_BYTES_MAX: u64 = 256 << 10;
const TIMEOUT: Duration = Duration::from_mins(1);

/// Returns the CPU time of the processes, once they use neither disk nor CPU.
///
/// A process under valgrind must not call it: there, rustix can crash when it reads the auxiliary vector for
/// the clock's rate.
pub(crate) async fn wait(processes: &[u32]) -> Result<Duration, Failure> {
    wait_for_disk(processes).await?;
    let time_ms = |id| Ok(processor_time_of(id)?.as_millis() as u64);
    steady_sum(processes, time_ms, TIME_MS_MAX).await.map(Duration::from_millis)
}

pub(crate) async fn wait_for_disk(processes: &[u32]) -> Result<(), Failure> {
    steady_sum(processes, written_bytes_of, WRITTEN_BYTES_MAX).await.map(drop)
}

/// Returns the sum of a counter, once it grows by at most `growth_max` in a window.
async fn steady_sum(
    processes: &[u32],
    counter: fn(u32) -> Result<u64, Failure>,
    growth_max: u64,
) -> Result<u64, Failure> {
    let sum = || processes.iter().copied().map(counter).sum::<Result<u64, Failure>>();
    let (deadline, mut before) = (Instant::now() + TIMEOUT, sum()?);
    while Instant::now() < deadline {
        tokio::time::sleep(WINDOW).await;
        let now = sum()?;
        if now - before <= growth_max {
            return Ok(now);
        }
        before = now;
    }
    Err(format!("the nodes are still busy after {} s without a call", TIMEOUT.as_secs()).into())
}
