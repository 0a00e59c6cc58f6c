//! Counts the instructions and cache misses of a write, in a simulated cache. Unlike times, they repeat on
//! any machine.

use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use openconsensus_bench::{Failure, Sample};
use openconsensus_versus::callgrind;
use openconsensus_versus::load::{Client, payload};

use crate::{Hosts, PAYLOAD_BYTES, RoundRobin};

/// The last level has 1 MiB, about what one core has to itself. The simulation ignores prefetches.
const CACHES: [&str; 4] = ["--cache-sim=yes", "--I1=32768,8,64", "--D1=32768,8,64", "--LL=1048576,16,64"];
/// The virtual time per write, which is about the real time on a fast machine.
const PACE: Duration = Duration::from_micros(7);
/// The clock advances once for this many writes.
const WRITES_PER_STEP: u32 = 32;
/// The writes of each client, in the warm-up and again in the count.
const WRITES: u32 = 32;

/// Counts in a new process, which gets `arguments` and must call [`run`].
pub(crate) fn count(arguments: &[String], clients: u64) -> Result<Sample, Failure> {
    let counts = callgrind::count(&std::env::current_exe()?, &CACHES, |mut command| {
        let status = command.args(arguments).stdout(Stdio::null()).status()?;
        status.success().ok_or_else(|| format!("the counted process ended with {status}").into())
    })?;
    let per_write = |events: &[&str]| counts.sum(events) as f64 / (clients * u64::from(WRITES)) as f64;
    Ok(Sample::new()
        .with("instructions", per_write(&["Ir"]))
        .with("cache_misses", per_write(&["ILmr", "DLmr", "DLmw"])))
}

/// Runs all hosts and clients on one thread, in virtual time.
pub(crate) fn run<H: Hosts>(groups: u64, clients: u64) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build()?;
    runtime.block_on(async {
        let hosts = H::start(groups).await?;
        // By then, new groups no longer publish metrics for the waits of their start.
        tokio::time::sleep(Duration::from_secs(20)).await;
        let leaders = RoundRobin { leaders: hosts.leaders().into(), writes: Arc::default() };
        write(&leaders, clients).await?;
        callgrind::begin()?;
        write(&leaders, clients).await?;
        callgrind::end();
        Ok(())
    })
}

async fn write(leaders: &impl Client, clients: u64) -> Result<(), Failure> {
    let spawn = |client: u64| {
        let (leaders, command) = (leaders.clone(), payload(client, PAYLOAD_BYTES));
        tokio::spawn(async move {
            for number in 0..WRITES {
                leaders.write(command.clone()).await?;
                if (client + u64::from(number)).is_multiple_of(WRITES_PER_STEP.into()) {
                    tokio::time::advance(WRITES_PER_STEP * PACE).await;
                }
            }
            Ok(())
        })
    };
    try_join_all((0..clients).map(spawn)).await?.into_iter().collect()
}
