//! Measures a WAL shared by many groups: append throughput across groups, and the time to reopen it.
//!
//! ```sh
//! cargo run --profile fast -p openconsensus-bench --bin host_log -- --out results
//! ```
//!
//! The number of writes in flight is `--clients`. With fewer groups than clients, each group batches the entries of
//! several clients, as a leader does. Each group periodically purges all but its latest entries.

use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser;
use futures::executor::block_on;
use futures::future::try_join_all;
use openconsensus::{Entry, HardState, LogId, Payload, PostcardCodec, RaftLogStorage, StoreId};
use openconsensus_bench::{Failure, Options, Report, Sample, Stopwatch, parameters};
use openconsensus_memstore::kv::{Command, Kv};
use openconsensus_wal::{HostLog, Identity, WalLog, WalOptions};

/// A group purges after this many entries, and keeps half as many.
const ENTRIES_MAX: u64 = 64;
const VALUE_BYTES: usize = 256;

/// Measure a WAL shared by many groups
#[derive(Debug, Parser)]
struct Args {
    #[command(flatten)]
    options: Options,
    /// Numbers of groups
    #[arg(long, value_delimiter = ',', default_values_t = [1, 1_000, 10_000])]
    groups: Vec<u64>,
    /// Number of concurrent writers
    #[arg(long, default_value_t = 256)]
    clients: u64,
}

type Host = HostLog<Kv, PostcardCodec>;

fn main() -> ExitCode {
    match run(&Args::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn run(args: &Args) -> Result<(), Failure> {
    let Args { options, groups, clients } = args;
    let mut report = Report::new("host_log", options).on_disk_of(&std::env::temp_dir())?;
    for groups in options.cases(groups) {
        let directory = std::env::temp_dir().join(format!("host_log-{}", std::process::id()));
        let measure = |_| {
            let sample = measure(&directory, groups, (*clients).max(1), options.duration());
            std::fs::remove_dir_all(&directory)?;
            sample
        };
        report.compare(
            parameters! { groups: groups, clients: *clients },
            &mut [("openconsensus-wal", Box::new(measure))],
        )?;
    }
    report.finish()
}

fn open(directory: &Path) -> Result<Host, Failure> {
    Ok(Host::open(directory, &Identity::new("bench", 1), &WalOptions::default())?)
}

fn measure(directory: &Path, groups: u64, clients: u64, duration: Duration) -> Result<Sample, Failure> {
    let host = open(directory)?;
    let writers = groups.min(clients);
    let mut logs: Vec<Vec<WalLog<Kv, PostcardCodec>>> = (0..writers).map(|_| Vec::new()).collect();
    for group in 0..groups {
        let mut log = block_on(host.group(group))?;
        let state = HardState { term: 1, voted_for: Some(1), commit: 0, store: StoreId::new(1) };
        block_on(log.save_hard_state(state))?;
        logs[(group % writers) as usize].push(log);
    }
    let watch = Stopwatch::start();
    let until = Instant::now() + duration;
    let calls = block_on(try_join_all(logs.iter_mut().map(|logs| write(logs, clients / writers, until))))?;
    let elapsed = watch.stop();
    let writes = calls.iter().sum::<u64>();
    drop((logs, host));
    let mut log_bytes = 0;
    for file in std::fs::read_dir(directory)? {
        log_bytes += file?.metadata()?.len();
    }
    let began = Instant::now();
    let host = open(directory)?;
    let open_ms = began.elapsed().as_secs_f64() * 1e3;
    if host.groups().len() as u64 != groups {
        return Err(format!("recovered {} of {groups} groups", host.groups().len()).into());
    }
    Ok(Sample::new()
        .throughput(writes, &elapsed)
        .with("log_mib", log_bytes as f64 / f64::from(1 << 20))
        .with("open_ms", open_ms))
}

/// Appends to the groups round-robin, and returns the number of entries written.
async fn write(logs: &mut [WalLog<Kv, PostcardCodec>], batch: u64, until: Instant) -> Result<u64, Failure> {
    let mut writes = 0;
    for round in 0.. {
        for log in &mut *logs {
            let first = round * batch + 1;
            let entry = |index| {
                let command = Command::Put { key: "key".into(), value: vec![7; VALUE_BYTES] };
                Entry::new(LogId::new(1, index), Payload::Command(command))
            };
            let entries: Vec<_> = (first..first + batch).map(entry).collect();
            log.append(entries.into(), first - 1).await?;
            writes += batch;
            let calls_max = (ENTRIES_MAX / batch).max(1);
            if (round + 1).is_multiple_of(calls_max) {
                log.purge(LogId::new(1, (first + batch - 1).saturating_sub(ENTRIES_MAX / 2).max(1))).await?;
            }
            if until <= Instant::now() {
                return Ok(writes);
            }
        }
    }
    unreachable!("the loop returns at the deadline")
}
