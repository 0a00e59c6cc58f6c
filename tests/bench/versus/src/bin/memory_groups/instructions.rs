//! Counts the instructions of a write with callgrind. The count does not depend on the load of the machine.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::try_join_all;
use openconsensus::AsyncRuntime;
use openconsensus_bench::{Failure, Sample};
use openconsensus_versus::load::{Client, payload};
use tokio::runtime::{Builder, Runtime};

use crate::clock::Clock;
use crate::{Hosts, PAYLOAD_BYTES, RoundRobin};

/// Writes per group.
const WARM_UP_WRITES: u64 = 4;
const COUNTED_WRITES: u64 = 10;
/// Timers fire as they would at 100,000 writes per second.
const TIME_PER_WRITE: Duration = Duration::from_micros(10);

/// Runs this program under callgrind, which leaves its profile in `directory`.
pub(crate) fn count(contender: &str, groups: u64, clients: u64, directory: &Path) -> Result<Sample, Failure> {
    let profile = directory.join(format!("callgrind.{contender}"));
    let status = Command::new("valgrind")
        .args(["--tool=callgrind", "--quiet", "--toggle-collect=*::counted_writes"])
        .arg(format!("--callgrind-out-file={}", profile.display()))
        .arg(std::env::current_exe()?)
        .args(["--counted", "--only", contender])
        .args([format!("--groups={groups}"), format!("--clients={clients}")])
        .status()
        .map_err(|error| format!("cannot run valgrind: {error}"))?;
    if !status.success() {
        return Err(format!("{contender} failed under valgrind: {status}").into());
    }
    let text = std::fs::read_to_string(&profile)?;
    let total = text.lines().find_map(|line| line.strip_prefix("totals: ")?.parse::<u64>().ok());
    let total = total.filter(|total| 0 < *total).ok_or("callgrind has counted nothing")?;
    println!("for details: callgrind_annotate --inclusive=yes {}", profile.display());
    Ok(Sample::new().with("instructions", total as f64 / (groups * COUNTED_WRITES) as f64))
}

/// The load that callgrind runs: hosts and clients on one thread.
pub(crate) fn load<H: Hosts>(groups: u64, clients: u64) -> Result<(), Failure> {
    let clock = Clock::new();
    let idle = clock.clone();
    let runtime =
        Builder::new_current_thread().on_thread_park(move || idle.advance_to_next_timer()).build()?;
    let hosts = runtime.block_on(H::start(groups, clock.clone()))?;
    let total = groups * (WARM_UP_WRITES + COUNTED_WRITES);
    let wanted = hosts.applied().map(|before| before + total);
    let leaders = RoundRobin { leaders: hosts.leaders().into(), writes: Arc::default() };
    runtime.block_on(write_until(groups * WARM_UP_WRITES, &leaders, clients, &clock))?;
    counted_writes(&runtime, write_until(total, &leaders, clients, &clock))?;
    runtime.block_on(clock.sleep_until(clock.now() + Duration::from_secs(1)));
    if hosts.applied() != wanted {
        return Err(format!("the hosts have applied {:?} writes, not {wanted:?}", hosts.applied()).into());
    }
    Ok(())
}

/// Callgrind counts within this function.
#[inline(never)]
fn counted_writes<T>(runtime: &Runtime, writes: impl Future<Output = T>) -> T {
    std::hint::black_box(runtime.block_on(writes))
}

async fn write_until<L: Client>(
    total: u64,
    leaders: &RoundRobin<L>,
    clients: u64,
    clock: &Clock,
) -> Result<(), Failure> {
    let client = |number| {
        let (leaders, clock) = (leaders.clone(), clock.clone());
        tokio::spawn(async move {
            while leaders.writes.load(Ordering::Relaxed) < total {
                leaders.write(payload(number, PAYLOAD_BYTES)).await?;
                clock.advance(TIME_PER_WRITE);
            }
            Ok(())
        })
    };
    try_join_all((0..clients).map(client)).await?.into_iter().collect()
}
