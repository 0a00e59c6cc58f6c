//! Measures the capacity of three nodes, offers a multiple of it, and times the recovery.

use std::time::{Duration, Instant};

use futures::future::{join, try_join_all};
use kv::client::{Client, Writer};
use openconsensus_bench::{Failure, Sample};
use tokio::task::JoinSet;

use crate::cluster::{Cluster, Program, key, put, value};

/// Large enough that a put costs the nodes much more than the client, which shares their cores.
const VALUE_BYTES: usize = 4 << 10;
const KEYS: u64 = 1000;

/// The closed-loop callers that measure the capacity.
const CALLERS: usize = 256;
const CAPACITY_TIME: Duration = Duration::from_secs(3);

/// A call that takes longer is useless to its caller.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// A put that takes no longer shows that the cluster has recovered.
const NORMAL_LATENCY: Duration = Duration::from_millis(100);
const RECOVERY_TIME_MAX: Duration = Duration::from_secs(300);

pub(crate) async fn measure(program: &Program, factor: u64, length: Duration) -> Result<Sample, Failure> {
    let cluster = Cluster::start(program, 3).await?;
    let (writer, value) = (cluster.client().with_timeout(CALL_TIMEOUT).writer(), value(VALUE_BYTES));
    // The first run warms up.
    capacity(&writer, &value, CAPACITY_TIME.min(length) / 3).await?;
    let capacity = capacity(&writer, &value, CAPACITY_TIME.min(length)).await?;
    let (probe, end) = (cluster.client().with_timeout(CALL_TIMEOUT), Instant::now() + length);
    let ((useful, pending), reads) =
        join(offer(&writer, &value, capacity * factor as f64, end), successful_reads(&probe, end)).await;
    let recovery = recovery(&probe, end).await?;
    drop(pending);
    Ok(Sample::new()
        .with("capacity_per_s", capacity)
        .with("useful_percent", 100.0 * useful as f64 / length.as_secs_f64() / capacity)
        .with("successful_reads_percent", 100.0 * reads)
        .with("recovery_s", recovery.as_secs_f64()))
}

/// The puts per second of callers that each wait for their response.
async fn capacity(writer: &Writer, value: &[u8], length: Duration) -> Result<f64, Failure> {
    let start = Instant::now();
    let caller = || async {
        let mut count = 0_u64;
        while start.elapsed() < length {
            writer.apply(put(fastrand::u64(..KEYS), value)).await?;
            count += 1;
        }
        Ok::<_, Failure>(count)
    };
    let counts = try_join_all((0..CALLERS).map(|_| caller())).await?;
    Ok(counts.iter().sum::<u64>() as f64 / start.elapsed().as_secs_f64())
}

/// Starts `rate` puts per second until `end`. Returns how many have succeeded by then, and the calls that are still waiting.
async fn offer(writer: &Writer, value: &[u8], rate: f64, end: Instant) -> (u64, JoinSet<bool>) {
    let (start, mut calls, mut started, mut useful) = (Instant::now(), JoinSet::new(), 0, 0);
    while Instant::now() < end {
        let due = (start.elapsed().as_secs_f64() * rate) as u64;
        for _ in started..due {
            let (writer, command) = (writer.clone(), put(fastrand::u64(..KEYS), value));
            calls.spawn(async move { writer.apply(command).await.is_ok() && Instant::now() <= end });
        }
        started = due;
        tokio::time::sleep(Duration::from_millis(1)).await; // paces
        while let Some(call) = calls.try_join_next() {
            useful += u64::from(call.unwrap_or(false));
        }
    }
    (useful, calls)
}

/// The fraction of linearizable reads that succeed until `end`.
async fn successful_reads(client: &Client, end: Instant) -> f64 {
    let (mut succeeded, mut all) = (0, 0);
    while all == 0 || Instant::now() < end {
        succeeded += u32::from(client.get(&key(0)).await.is_ok());
        all += 1;
        tokio::time::sleep(Duration::from_millis(100)).await; // paces
    }
    f64::from(succeeded) / f64::from(all)
}

/// The time from `end` until a put has normal latency.
async fn recovery(client: &Client, end: Instant) -> Result<Duration, Failure> {
    while end.elapsed() < RECOVERY_TIME_MAX {
        let sent = Instant::now();
        if client.apply(put(0, &[])).await.is_ok() && sent.elapsed() <= NORMAL_LATENCY {
            return Ok(end.elapsed());
        }
    }
    Err(format!("the cluster has not recovered within {RECOVERY_TIME_MAX:?}").into())
}
