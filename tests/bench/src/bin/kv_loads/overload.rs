//! Measures the capacity of three nodes, offers a multiple of it, and times the recovery.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{join, try_join_all};
use kv::client::{Client, ClientError, Writer};
use openconsensus_bench::{Failure, Link, Sample, Stopwatch};
use tokio::task::JoinSet;

use crate::cluster::{Cluster, Program, key, put, value};

const VALUE_BYTES: usize = 4 << 10;
const KEYS: u64 = 1000;

/// The closed-loop callers that measure the capacity.
const CALLERS: usize = 32;
const CAPACITY_TIME: Duration = Duration::from_secs(3);

/// A call that takes longer is useless to its caller.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// A put that takes no longer shows that the cluster has recovered.
const NORMAL_LATENCY: Duration = Duration::from_millis(100);
const RECOVERY_TIME_MAX: Duration = Duration::from_secs(300);

/// One case of the benchmark.
#[derive(Clone, Copy)]
pub(crate) struct Case {
    /// The offered load, as a multiple of the capacity.
    pub(crate) factor: u64,
    /// Whether the puts share one stream. The client then rejects the excess, and otherwise the leader does.
    pub(crate) is_merged: bool,
    /// Between the nodes.
    pub(crate) link: Link,
}

/// Puts one value under random keys.
struct Load {
    client: Client,
    merged: Option<Writer>,
    value: Vec<u8>,
}

impl Load {
    async fn put(&self) -> Result<(), ClientError> {
        let command = put(fastrand::u64(..KEYS), &self.value);
        match &self.merged {
            Some(writer) => writer.apply(command).await.map(drop),
            None => self.client.apply(command).await.map(drop),
        }
    }
}

pub(crate) async fn measure(program: &Program, case: Case, length: Duration) -> Result<Sample, Failure> {
    let Case { factor, is_merged, link } = case;
    let cluster = Cluster::start(program, 3, Some(link)).await?;
    let client = cluster.client().with_timeout(CALL_TIMEOUT);
    let load =
        Arc::new(Load { merged: is_merged.then(|| client.writer()), client, value: value(VALUE_BYTES) });
    // The first run warms up.
    capacity(&load, CAPACITY_TIME.min(length) / 3).await?;
    let capacity = capacity(&load, CAPACITY_TIME.min(length)).await?;
    let (probe, end) = (cluster.client().with_timeout(CALL_TIMEOUT), Instant::now() + length);
    let puts = async {
        let stopwatch = Stopwatch::start();
        let (useful, _waiting) = offer(&load, capacity * factor as f64, end).await;
        (useful, stopwatch.stop(), recovery(&probe, end).await)
    };
    let ((useful, used, recovery), reads) = join(puts, successful_reads(&probe, end)).await;
    Ok(Sample::new()
        .with("capacity_per_s", capacity)
        .with("useful_percent", 100.0 * useful as f64 / length.as_secs_f64() / capacity)
        .with("successful_reads_percent", 100.0 * reads)
        .with("own_cpu_percent", 100.0 * used.processor.div_duration_f64(used.wall))
        .with("recovery_s", recovery?.as_secs_f64()))
}

/// The puts per second of callers that each wait for their response.
async fn capacity(load: &Load, length: Duration) -> Result<f64, Failure> {
    let start = Instant::now();
    let caller = || async {
        let mut count = 0_u64;
        while start.elapsed() < length {
            load.put().await?;
            count += 1;
        }
        Ok::<_, Failure>(count)
    };
    let counts = try_join_all((0..CALLERS).map(|_| caller())).await?;
    Ok(counts.iter().sum::<u64>() as f64 / start.elapsed().as_secs_f64())
}

/// Starts `rate` puts per second until `end`. Returns how many have succeeded by then, and the calls that are still waiting.
async fn offer(load: &Arc<Load>, rate: f64, end: Instant) -> (u64, JoinSet<bool>) {
    let (start, mut calls, mut started, mut useful) = (Instant::now(), JoinSet::new(), 0, 0);
    while Instant::now() < end {
        let due = (start.elapsed().as_secs_f64() * rate) as u64;
        for _ in started..due {
            let load = load.clone();
            calls.spawn(async move { load.put().await.is_ok() && Instant::now() <= end });
        }
        started = due;
        tokio::time::sleep(Duration::from_millis(1)).await; // paces
        while let Some(call) = calls.try_join_next() {
            useful += u64::from(call.unwrap_or(false));
        }
    }
    (useful, calls)
}

/// The fraction of linearizable reads that succeed. They start at a fixed rate until `end`, or an outage would count as one read.
async fn successful_reads(client: &Client, end: Instant) -> f64 {
    let mut reads = JoinSet::new();
    while reads.is_empty() || Instant::now() < end {
        let client = client.clone();
        reads.spawn(async move { client.get(&key(0)).await.is_ok() });
        tokio::time::sleep(Duration::from_millis(100)).await; // paces
    }
    let results = reads.join_all().await;
    results.iter().filter(|is_ok| **is_ok).count() as f64 / results.len() as f64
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
