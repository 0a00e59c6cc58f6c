//! Compares durable log stores by the cost of an append and its fsync.
//!
//! ```sh
//! cd tests/bench/versus
//! cargo run --profile fast --bin log_stores -- --folder DIR
//! cargo run --profile fast --bin log_stores -- --batch 1,256 --only wal,raw
//! ```
//!
//! One caller appends a batch of 256-byte entries and waits for the fsync before the next batch, like a Raft
//! node with one append in flight. Entries are random and distinct, so they are incompressible. Every 100,000
//! entries the log is purged down to the last 10,000, as after a snapshot.
//!
//! `raw` shows the limit of the disk. It writes one checksummed frame per batch into a zero-filled file, and
//! fsyncs on the calling thread. Unlike the other stores, it cannot read, truncate or recover. `raft-engine`
//! runs without compression, which is faster for such entries. The databases key each entry by its index, and
//! commit one transaction per batch.

#![forbid(unsafe_code)]

mod ours;
mod peers;
mod raw;

use std::path::{Path, PathBuf};
use std::time::Instant;

use bytes::Bytes;
use clap::{Parser, ValueEnum};
use openconsensus_bench::{Contender, Failure, Latencies, Options, Report, Sample, Stopwatch, parameters};
use openconsensus_versus::version_of;

/// Measure appends to logs on a disk
#[derive(Debug, Parser)]
struct Args {
    #[command(flatten)]
    options: Options,
    /// Only these batch sizes
    #[arg(long, value_delimiter = ',')]
    batch: Vec<u64>,
    /// Only these stores
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<Kind>,
    /// The directory for the logs; the temporary directory by default
    #[arg(long = "folder", value_name = "DIRECTORY")]
    directory: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Kind {
    Wal,
    Raw,
    RaftEngine,
    Fjall,
    Redb,
    OursOnRedb,
}

const ENTRY_BYTES: usize = 256;
/// Entries per append.
const BATCHES: &[u64] = &[1, 16, 256];
/// The log length that triggers a purge.
const PURGE_AT_ENTRIES: u64 = 110_000;
/// The number of entries that a purge retains.
const KEPT_ENTRIES: u64 = 10_000;

/// A log on a disk. The first entry has the index 1.
trait Log {
    /// Appends entries starting at index `first`, and returns after they are fsynced.
    fn append(&mut self, first: u64, entries: &[Bytes]) -> Result<(), Failure>;

    /// Discards the entries up to and including `upto`.
    fn purge(&mut self, upto: u64) -> Result<(), Failure>;
}

impl Kind {
    const ALL: [Self; 6] =
        [Self::Wal, Self::Raw, Self::RaftEngine, Self::Fjall, Self::Redb, Self::OursOnRedb];

    fn name(self) -> &'static str {
        match self {
            Self::Wal => "openconsensus wal",
            Self::Raw => "raw file",
            Self::RaftEngine => "raft-engine",
            Self::Fjall => "fjall",
            Self::Redb => "redb",
            Self::OursOnRedb => "openconsensus on redb",
        }
    }

    fn open(self, directory: &Path) -> Result<Box<dyn Log>, Failure> {
        Ok(match self {
            Self::Wal => Box::new(ours::wal(directory)?),
            Self::Raw => Box::new(raw::Raw::create(directory)?),
            Self::RaftEngine => Box::new(peers::OnRaftEngine::open(directory)?),
            Self::Fjall => Box::new(peers::OnFjall::open(directory)?),
            Self::Redb => Box::new(peers::OnRedb::open(directory)?),
            Self::OursOnRedb => Box::new(ours::on_redb(directory)?),
        })
    }
}

fn main() -> Result<(), Failure> {
    let args = Args::parse();
    let directory = match &args.directory {
        Some(directory) => {
            std::fs::create_dir_all(directory)?;
            tempfile::tempdir_in(directory)?
        }
        None => tempfile::tempdir()?,
    };
    let mut report = Report::new("log_stores", &args.options).on_disk_of(directory.path())?;
    for peer in ["raft-engine", "fjall", "redb"] {
        report = report.version(peer, &version_of(peer));
    }
    let kinds = Kind::ALL.into_iter().filter(|kind| args.only.is_empty() || args.only.contains(kind));
    let kinds: Vec<Kind> = kinds.collect();
    let random = random_bytes();
    for &batch in BATCHES.iter().filter(|batch| args.batch.is_empty() || args.batch.contains(batch)) {
        let mut contenders: Vec<Contender<'_>> = Vec::new();
        for &kind in &kinds {
            let (directory, random, options) = (directory.path(), &random, &args.options);
            contenders.push((kind.name(), Box::new(move |_| round(kind, directory, batch, random, options))));
        }
        report.compare(parameters! { batch: batch, entry_bytes: ENTRY_BYTES }, &mut contenders)?;
    }
    report.finish()
}

/// Random bytes that entries are sliced from.
fn random_bytes() -> Bytes {
    let mut bytes = vec![0; 32 << 20];
    fastrand::Rng::with_seed(1).fill(&mut bytes);
    bytes.into()
}

/// Opens a new log and appends to it for as long as the options say.
fn round(
    kind: Kind,
    directory: &Path,
    batch: u64,
    random: &Bytes,
    options: &Options,
) -> Result<Sample, Failure> {
    let directory = tempfile::tempdir_in(directory)?;
    let mut appender =
        Appender { log: kind.open(directory.path())?, random, batch, next: 1, kept_from: 1, offset: 0 };
    let begun = Instant::now();
    while begun.elapsed() < options.duration() / 5 {
        appender.append()?;
    }
    let mut latencies = Latencies::new();
    let watch = Stopwatch::start();
    let begun = Instant::now();
    while begun.elapsed() < options.duration() {
        let begun = Instant::now();
        appender.append()?;
        latencies.record(begun.elapsed());
    }
    let elapsed = watch.stop();
    let appends = latencies.count();
    let seconds = elapsed.wall.as_secs_f64();
    Ok(Sample::new()
        .with("entries_per_s", (appends * batch) as f64 / seconds)
        .with("syncs_per_s", appends as f64 / seconds)
        .with("cpu_us", elapsed.processor.as_secs_f64() * 1e6 / appends as f64)
        .latencies(&latencies))
}

/// The state of the appending caller.
struct Appender<'a> {
    log: Box<dyn Log>,
    random: &'a Bytes,
    batch: u64,
    /// The index of the next entry.
    next: u64,
    /// The first index that has not been purged.
    kept_from: u64,
    /// The offset of the next entry in `random`.
    offset: usize,
}

impl Appender<'_> {
    /// Appends the next batch, and purges if due.
    fn append(&mut self) -> Result<(), Failure> {
        let entries: Vec<Bytes> = (0..self.batch)
            .map(|_| {
                // An odd stride visits every offset before it repeats.
                self.offset = (self.offset + ENTRY_BYTES + 1) % (self.random.len() - ENTRY_BYTES);
                self.random.slice(self.offset..self.offset + ENTRY_BYTES)
            })
            .collect();
        self.log.append(self.next, &entries)?;
        self.next += self.batch;
        if PURGE_AT_ENTRIES <= self.next - self.kept_from {
            self.kept_from = self.next - KEPT_ENTRIES;
            self.log.purge(self.kept_from - 1)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_store_appends_and_purges() {
        for kind in Kind::ALL {
            let directory = tempfile::tempdir().unwrap();
            let mut log = kind.open(directory.path()).unwrap();
            let entries = vec![Bytes::from(vec![7; ENTRY_BYTES]); 16];
            for first in [1, 17, 33] {
                log.append(first, &entries).unwrap_or_else(|error| panic!("{}: {error}", kind.name()));
            }
            log.purge(20).unwrap_or_else(|error| panic!("{}: {error}", kind.name()));
            log.append(49, &entries).unwrap_or_else(|error| panic!("{}: {error}", kind.name()));
        }
    }
}
