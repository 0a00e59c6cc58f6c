//! Durable state machines: fjall against redb, both with their default options.
//!
//! ```sh
//! cd tests/bench/versus
//! cargo run --profile fast --bin state_stores -- --megabytes 200,2000 --seconds 10
//! ```
//!
//! One caller applies batches of 256 puts straight to the state machine, without a log. A row is an 8-byte
//! key and 992 random bytes. Each round is a new process, so that its peak memory is its own. It goes through
//! these steps:
//!
//! 1. It loads the rows in key order, and closes the store.
//! 2. It overwrites random rows for `--seconds`, and closes the store. Both rates include the closing, which
//!    makes the writes durable.
//! 3. It opens the store, and reads one row.
//! 4. It reads random rows on one thread for a fifth of `--seconds`, each through a new view.
//! 5. It builds a snapshot.

#![forbid(unsafe_code)]

mod stores;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};
use futures::executor::block_on;
use openconsensus::{AppliedState, ApplyBatch, Entry, LogId, Payload, RaftStateMachine};
use openconsensus_bench::{
    Contender, Failure, Latencies, Options, Report, Sample, parameters, peak_resident_bytes,
};
use openconsensus_versus::version_of;

use stores::{OnFjall, OnRedb, Puts, Row, Store};

const BATCH: u64 = 256;
const ROW_BYTES: u64 = 1000;

/// Measure the durable state machines
#[derive(Debug, Parser)]
struct Args {
    #[command(flatten)]
    options: Options,
    /// The sizes of the state
    #[arg(long, value_delimiter = ',', value_parser = clap::value_parser!(u64).range(1..))]
    #[arg(default_value = "200,2000")]
    megabytes: Vec<u64>,
    /// The directory for the stores; the temporary directory by default
    #[arg(long = "folder", value_name = "DIRECTORY")]
    directory: Option<PathBuf>,
    /// Run one round of this store, and print its values
    #[arg(long, value_enum, hide = true)]
    round_of: Option<Kind>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Kind {
    Fjall,
    Redb,
}

fn main() -> Result<(), Failure> {
    let args = Args::parse();
    let parent = args.directory.clone().unwrap_or_else(std::env::temp_dir);
    std::fs::create_dir_all(&parent)?;
    let duration = args.options.duration();
    if let Some(kind) = args.round_of {
        let (directory, rows) = (tempfile::tempdir_in(parent)?, args.megabytes[0] * 1_000_000 / ROW_BYTES);
        let sample = match kind {
            Kind::Fjall => round::<OnFjall>(directory.path(), rows, duration)?,
            Kind::Redb => round::<OnRedb>(directory.path(), rows, duration)?,
        };
        println!("{}", serde_json::to_string(&sample.values().collect::<Vec<_>>())?);
        return Ok(());
    }
    let stores = ["fjall", "redb"];
    let report = Report::new("state_stores", &args.options).on_disk_of(&parent)?;
    let mut report = stores.iter().fold(report, |report, store| report.version(store, &version_of(store)));
    for megabytes in if args.options.smoke { vec![1] } else { args.megabytes.clone() } {
        let (parent, args) = (&parent, &args);
        let mut contenders = stores.map(|name| -> Contender<'_> {
            (name, Box::new(move |_| round_in_child(name, parent, megabytes, args)))
        });
        report.compare(parameters! { megabytes: megabytes }, &mut contenders)?;
    }
    report.finish()
}

fn round_in_child(store: &str, parent: &Path, megabytes: u64, args: &Args) -> Result<Sample, Failure> {
    let mut child = Command::new(std::env::current_exe()?);
    child.args([
        "--round-of",
        store,
        "--megabytes",
        &megabytes.to_string(),
        "--seconds",
        &args.options.duration().as_secs_f64().to_string(),
    ]);
    let output = child.arg("--folder").arg(parent).stderr(Stdio::inherit()).output()?;
    if !output.status.success() {
        return Err(format!("the round ended with {}", output.status).into());
    }
    let values: Vec<(String, f64)> = serde_json::from_slice(&output.stdout)?;
    Ok(values.iter().fold(Sample::new(), |sample, (name, value)| sample.with(name, *value)))
}

fn round<S: Store>(directory: &Path, rows: u64, duration: Duration) -> Result<Sample, Failure> {
    let row = |key| Row { key, bytes: ROW_BYTES };
    let mut random = fastrand::Rng::with_seed(1);
    let (load_rate, _) = write::<S>(directory, (0..rows).map(row), Duration::MAX)?;
    let (write_rate, batches) =
        write::<S>(directory, std::iter::repeat_with(|| row(random.u64(..rows))), duration)?;

    let begun = Instant::now();
    let (mut machine, store) = S::open(directory)?;
    store.check_row(row(0))?;
    let restart = begun.elapsed();

    let (begun, mut reads) = (Instant::now(), 0);
    while begun.elapsed() < duration / 5 {
        store.check_row(row(random.u64(..rows)))?;
        reads += 1;
    }
    let read_rate = f64::from(reads) / begun.elapsed().as_secs_f64();

    let begun = Instant::now();
    let snapshot_bytes = block_on(machine.build_snapshot())?.size_bytes.unwrap_or(0);
    let snapshot = begun.elapsed();
    if snapshot_bytes < rows * ROW_BYTES {
        return Err(format!("a snapshot of {snapshot_bytes} bytes cannot hold {rows} rows").into());
    }
    Ok(Sample::new()
        .with("loads_per_s", load_rate)
        .with("writes_per_s", write_rate)
        .with("slowest_batch_ms", batches.max_us() / 1e3)
        .with("reads_per_s", read_rate)
        .with("snapshot_ms", snapshot.as_secs_f64() * 1e3)
        .with("restart_ms", restart.as_secs_f64() * 1e3)
        .with("peak_mib", peak_resident_bytes()? as f64 / f64::from(1 << 20)))
}

/// Puts `rows` until they or `duration` end, and closes the store. Returns the puts per second and the
/// latencies of the batches.
fn write<S: Store>(
    directory: &Path,
    mut rows: impl Iterator<Item = Row>,
    duration: Duration,
) -> Result<(f64, Latencies), Failure> {
    let (mut machine, store) = S::open(directory)?;
    let mut applied: AppliedState<Puts> = block_on(machine.applied_state())?;
    let (first, begun, mut latencies) = (applied.last_applied.index, Instant::now(), Latencies::new());
    while begun.elapsed() < duration {
        let next = applied.last_applied.index + 1;
        let entries = (next..next + BATCH).zip(&mut rows);
        let entries: Vec<_> =
            entries.map(|(index, row)| Entry::new(LogId::new(1, index), Payload::Command(row))).collect();
        if entries.is_empty() {
            break;
        }
        let batch = ApplyBatch::new(&applied, entries.into());
        applied = batch.applied_state().clone();
        let sent = Instant::now();
        block_on(machine.apply(batch))?;
        latencies.record(sent.elapsed());
    }
    drop((machine, store));
    Ok(((applied.last_applied.index - first) as f64 / begun.elapsed().as_secs_f64(), latencies))
}
