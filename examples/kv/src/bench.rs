//! `kv bench`: closed-loop clients that measure throughput, latency percentiles and errors.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use clap::Args;
use hdrhistogram::Histogram;
use serde::Serialize;
use tokio::task::JoinSet;

use crate::cli::{ClientArgs, parse_seconds};
use crate::client::{Client, ClientError, Command, Writer};
use crate::outcome::{Exit, Failure, Result, say};
use crate::progress::Progress;

/// `kv bench`.
#[derive(Clone, Debug, Args)]
pub struct BenchArgs {
    #[command(flatten)]
    client: ClientArgs,
    /// Concurrent clients, each with one request in flight
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    clients: u32,
    /// Size of each value, in bytes
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(0..=1 << 26))]
    value_size: u32,
    /// Fraction of requests that are reads, from 0 to 1
    #[arg(long, default_value_t = 0.0, value_parser = parse_share)]
    read_share: f64,
    /// Batch the writes of all clients on one stream
    #[arg(long)]
    stream: bool,
    /// How long to run, in seconds
    #[arg(long, default_value = "10", value_parser = parse_seconds, conflicts_with = "count")]
    duration: Duration,
    /// Total number of requests, instead of a duration
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Number of distinct keys, named bench-0, bench-1 and so on
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..))]
    keys: u64,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

fn parse_share(text: &str) -> std::result::Result<f64, String> {
    match text.parse() {
        Ok(share) if (0.0..=1.0).contains(&share) => Ok(share),
        Ok(_) | Err(_) => Err(format!("{text:?} is not a share: a number from 0 to 1")),
    }
}

/// Throughput and latency of one kind of request.
#[derive(Clone, Debug, Serialize)]
pub struct Latencies {
    /// Successful requests.
    pub count: u64,
    /// Successful requests per second.
    pub per_second: f64,
    /// The mean, in microseconds.
    pub mean_us: f64,
    /// The median, in microseconds.
    pub p50_us: u64,
    /// The 90th percentile, in microseconds.
    pub p90_us: u64,
    /// The 99th percentile, in microseconds.
    pub p99_us: u64,
    /// The 99.9th percentile, in microseconds.
    pub p999_us: u64,
    /// The maximum, in microseconds.
    pub max_us: u64,
}

/// The result of a benchmark.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    /// The duration of the run.
    pub seconds: f64,
    /// The number of clients.
    pub clients: u32,
    /// The size of each value, in bytes.
    pub value_size: u32,
    /// Writes.
    pub writes: Option<Latencies>,
    /// Reads.
    pub reads: Option<Latencies>,
    /// Failed requests, by kind of error.
    pub errors: BTreeMap<&'static str, u64>,
}

/// Runs the benchmark and prints its report.
///
/// # Errors
///
/// The cluster is unreachable.
pub async fn run(args: BenchArgs) -> Result<Exit> {
    let client = args.client.client()?;
    // Fail early on a wrong endpoint, instead of printing a table of errors.
    client.get("bench-0").await?;
    let remaining = Arc::new(AtomicU64::new(args.count.unwrap_or(u64::MAX)));
    let started = Instant::now();
    let until = if args.count.is_some() { None } else { Some(started + args.duration) };
    let progress = match args.count {
        Some(count) => Progress::new("requests", Some(count)),
        None => Progress::hidden(),
    };
    let writer = args.stream.then(|| client.writer());
    let mut tasks = JoinSet::new();
    for _ in 0..args.clients {
        let load = Load {
            client: client.clone(),
            writer: writer.clone(),
            args: args.clone(),
            until,
            remaining: remaining.clone(),
            progress: progress.clone(),
        };
        tasks.spawn(load.run());
    }
    let mut total = Measurements::new()?;
    while let Some(measured) = tasks.join_next().await {
        let measured = measured.map_err(|error| Failure::negative(format!("a client failed: {error}")))??;
        total.add(&measured)?;
    }
    drop(progress);
    let seconds = started.elapsed().as_secs_f64();
    let report = Report {
        seconds,
        clients: args.clients,
        value_size: args.value_size,
        writes: latencies(&total.writes, seconds),
        reads: latencies(&total.reads, seconds),
        errors: total.errors,
    };
    if args.json {
        say!("{}", serde_json::json!(report))?;
    } else {
        print(&report)?;
    }
    let is_clean = report.errors.is_empty();
    Ok(if is_clean { Exit::Done } else { Exit::Negative })
}

/// The measurements of one or more clients. Latencies are in microseconds.
struct Measurements {
    writes: Histogram<u64>,
    reads: Histogram<u64>,
    errors: BTreeMap<&'static str, u64>,
}

impl Measurements {
    fn new() -> Result<Self> {
        let histogram =
            || Histogram::new(3).map_err(|error| Failure::negative(format!("histogram: {error}")));
        Ok(Self { writes: histogram()?, reads: histogram()?, errors: BTreeMap::new() })
    }

    fn add(&mut self, other: &Self) -> Result<()> {
        self.writes.add(&other.writes).map_err(histogram_error)?;
        self.reads.add(&other.reads).map_err(histogram_error)?;
        for (kind, count) in &other.errors {
            *self.errors.entry(kind).or_default() += count;
        }
        Ok(())
    }
}

fn histogram_error(error: impl std::fmt::Display) -> Failure {
    Failure::negative(format!("cannot record a latency: {error}"))
}

/// One client.
struct Load {
    client: Client,
    /// Batches the writes, with `--stream`.
    writer: Option<Writer>,
    args: BenchArgs,
    until: Option<Instant>,
    remaining: Arc<AtomicU64>,
    progress: Progress,
}

impl Load {
    async fn run(self) -> Result<Measurements> {
        let mut measured = Measurements::new()?;
        let mut random = fastrand::Rng::new();
        let value: Vec<u8> =
            std::iter::repeat_with(|| random.u8(..)).take(self.args.value_size as usize).collect();
        while self.claim_request() {
            let key = format!("bench-{}", random.u64(..self.args.keys));
            let is_read = random.f64() < self.args.read_share;
            let started = Instant::now();
            let result = if is_read {
                self.client.get(&key).await.map(drop)
            } else {
                let put = Command::Put { key, value: value.clone() };
                match &self.writer {
                    Some(writer) => writer.apply(put).await.map(drop),
                    None => self.client.apply(put).await.map(drop),
                }
            };
            let micros = u64::try_from(started.elapsed().as_micros()).unwrap_or(u64::MAX);
            match result {
                Ok(()) if is_read => measured.reads.record(micros).map_err(histogram_error)?,
                Ok(()) => measured.writes.record(micros).map_err(histogram_error)?,
                Err(error) => *measured.errors.entry(kind(&error)).or_default() += 1,
            }
            self.progress.advance(1);
        }
        Ok(measured)
    }

    /// Claims the next request. Returns `false` once the duration or the count is reached.
    fn claim_request(&self) -> bool {
        let has_time = self.until.is_none_or(|until| Instant::now() < until);
        let take = |left: u64| left.checked_sub(1);
        has_time && self.remaining.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok()
    }
}

fn kind(error: &ClientError) -> &'static str {
    match error {
        ClientError::Unknown { .. } => "unknown",
        ClientError::Refused(_) => "refused",
        ClientError::Failed(_) => "failed",
        ClientError::Busy(_) => "busy",
        ClientError::Unavailable { .. } => "unavailable",
    }
}

fn latencies(histogram: &Histogram<u64>, seconds: f64) -> Option<Latencies> {
    let count = histogram.len();
    (0 < count).then(|| Latencies {
        count,
        per_second: count as f64 / seconds,
        mean_us: histogram.mean(),
        p50_us: histogram.value_at_quantile(0.5),
        p90_us: histogram.value_at_quantile(0.9),
        p99_us: histogram.value_at_quantile(0.99),
        p999_us: histogram.value_at_quantile(0.999),
        max_us: histogram.max(),
    })
}

fn print(report: &Report) -> Result<()> {
    say!("{} clients, values of {} bytes, {:.1} s", report.clients, report.value_size, report.seconds)?;
    let mut table = comfy_table::Table::new();
    table.load_style(comfy_table::presets::NOTHING);
    table.set_header([
        "",
        "count",
        "per second",
        "mean ms",
        "p50 ms",
        "p90 ms",
        "p99 ms",
        "p99.9 ms",
        "max ms",
    ]);
    for (name, latencies) in [("writes", &report.writes), ("reads", &report.reads)] {
        let Some(l) = latencies else { continue };
        let ms = |micros: u64| format!("{:.2}", micros as f64 / 1000.0);
        table.add_row([
            name.to_owned(),
            l.count.to_string(),
            format!("{:.0}", l.per_second),
            format!("{:.2}", l.mean_us / 1000.0),
            ms(l.p50_us),
            ms(l.p90_us),
            ms(l.p99_us),
            ms(l.p999_us),
            ms(l.max_us),
        ]);
    }
    say!("{}", table.trim_fmt())?;
    for (kind, count) in &report.errors {
        say!("{kind}: {count}")?;
    }
    Ok(())
}
