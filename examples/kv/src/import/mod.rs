//! `kv import`: reads pairs from a file or standard input and puts them, in batches.
//!
//! A batch is one entry of the log. Several are in flight at a time, but never two with the same key: of two lines with
//! one key the later one wins. A batch whose outcome is unknown is sent again: its puts say what the values are to be,
//! so carrying them out twice ends in the same state, as long as nobody else writes these keys meanwhile. How often
//! that happened is counted.

pub(crate) mod batches;
pub mod lines;

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::PathBuf;
use std::time::Instant;

use clap::Args;
use serde::Serialize;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

pub use batches::OnError;
use batches::{Batch, Event, Reading, read_batches};

use crate::cli::ClientArgs;
use crate::client::{Client, ClientError, Command};
use crate::format::{Backslashes, Format};
use crate::outcome::{Exit, Failure, Result, say};
use crate::progress::Progress;
use crate::proto::OPERATIONS_MAX;

/// `kv import`.
#[derive(Clone, Debug, Args)]
pub struct ImportArgs {
    #[command(flatten)]
    client: ClientArgs,
    /// The file; `-` for standard input
    #[arg(default_value = "-")]
    file: PathBuf,
    /// The line format. Default: JSON lines for .jsonl, .ndjson and .json, otherwise tab-separated
    #[arg(long)]
    format: Option<Format>,
    /// In tab-separated lines, take backslashes as they are, and everything after the first tab as the value
    #[arg(long)]
    raw: bool,
    /// Maximum lines per batch; values above 10000, the limit of a request, act as 10000
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    batch: u32,
    /// Maximum batches in flight
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=1000))]
    in_flight: u32,
    /// What to do at a malformed line
    #[arg(long, default_value = "stop")]
    on_error: OnError,
    /// Print the summary as JSON
    #[arg(long)]
    json: bool,
}

/// What an import did.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Summary {
    /// Lines whose put was acknowledged.
    pub imported: u64,
    /// Lines that were malformed.
    pub malformed: u64,
    /// Lines that the cluster refused.
    pub refused: u64,
    /// Batches that were acknowledged.
    pub batches: u64,
    /// How long it took.
    pub seconds: f64,
}

/// Imports what `args` name.
///
/// # Errors
///
/// When the file cannot be read or the cluster cannot be written to. What was imported until then is told on standard
/// output.
pub async fn run(args: ImportArgs) -> Result<Exit> {
    let client = args.client.client()?;
    let (reader, total) = open(&args)?;
    let reading = Reading {
        format: args.format.unwrap_or_else(|| Format::of_path(&args.file)),
        backslashes: if args.raw { Backslashes::Literal } else { Backslashes::Escape },
        batch_lines: OPERATIONS_MAX.min(args.batch as usize),
        on_error: args.on_error,
    };
    let (sender, events) = mpsc::channel(args.in_flight as usize);
    // A thread, not a task: one that is blocked in a read of standard input must not hold up the end of the program.
    std::thread::Builder::new()
        .name("import".into())
        .spawn(move || read_batches(reader, reading, &sender))
        .map_err(|error| Failure::negative(format!("cannot start a thread: {error}")))?;
    let mut import = Import {
        client,
        in_flight_max: args.in_flight as usize,
        on_error: args.on_error,
        progress: Progress::new("bytes", total),
        summary: Summary::default(),
        in_flight: JoinSet::new(),
        keys: BTreeSet::new(),
    };
    let started = Instant::now();
    let ended = import.run(events).await;
    import.progress = Progress::hidden();
    import.summary.seconds = started.elapsed().as_secs_f64();
    let summary = &import.summary;
    if args.json {
        let mut json = serde_json::json!(summary);
        json["unknown_retried"] = import.client.unknown_attempts().into();
        say!("{json}")?;
    } else {
        say!(
            "imported {} lines in {} batches, {:.1} s; malformed {}, refused {}",
            summary.imported,
            summary.batches,
            summary.seconds,
            summary.malformed,
            summary.refused
        )?;
    }
    ended?;
    Ok(match (summary.malformed, summary.refused) {
        (0, 0) => Exit::Done,
        (_, 0) => Exit::Negative,
        _ => Exit::Refused,
    })
}

fn open(args: &ImportArgs) -> Result<(Box<dyn BufRead + Send>, Option<u64>)> {
    if args.file.as_os_str() == "-" {
        return Ok((Box::new(BufReader::new(io::stdin())), None));
    }
    let wrong = |error: io::Error| Failure::negative(format!("cannot read {}: {error}", args.file.display()));
    let file = File::open(&args.file).map_err(wrong)?;
    let meta = file.metadata().map_err(wrong)?;
    let total = meta.is_file().then_some(meta.len());
    Ok((Box::new(BufReader::with_capacity(1 << 18, file)), total))
}

/// A batch that has ended.
#[derive(Debug)]
struct Sent {
    keys: BTreeSet<String>,
    bytes: u64,
    acknowledged: u64,
    refused: Vec<(u64, String)>,
    error: Option<(u64, ClientError)>,
}

struct Import {
    client: Client,
    in_flight_max: usize,
    on_error: OnError,
    progress: Progress,
    summary: Summary,
    in_flight: JoinSet<Sent>,
    /// Of all batches in flight.
    keys: BTreeSet<String>,
}

impl Import {
    async fn run(&mut self, mut events: mpsc::Receiver<Event>) -> Result<()> {
        let result = self.send_all(&mut events).await;
        // Also after an error: what is on its way is waited for and counted.
        let drained = self.drain().await;
        result.and(drained)
    }

    async fn send_all(&mut self, events: &mut mpsc::Receiver<Event>) -> Result<()> {
        while let Some(event) = events.recv().await {
            match event {
                Event::Batch(batch) => {
                    while self.in_flight.len() >= self.in_flight_max || !self.keys.is_disjoint(&batch.keys) {
                        self.settle_one().await?;
                    }
                    self.keys.extend(batch.keys.iter().cloned());
                    self.in_flight.spawn(send_batch(self.client.clone(), batch));
                }
                Event::Malformed { line, reason } => {
                    self.summary.malformed += 1;
                    self.report(line, &format!("malformed: {reason}"));
                }
                Event::Failed { line, reason } => {
                    return Err(Failure::negative(format!("cannot read past line {line}: {reason}")));
                }
            }
        }
        Ok(())
    }

    async fn drain(&mut self) -> Result<()> {
        let mut result = Ok(());
        while !self.in_flight.is_empty() {
            let settled = self.settle_one().await;
            result = result.and(settled);
        }
        result
    }

    /// Waits for one batch.
    async fn settle_one(&mut self) -> Result<()> {
        let Some(sent) = self.in_flight.join_next().await else { return Ok(()) };
        let sent = sent.map_err(|error| Failure::negative(format!("a batch was not sent: {error}")))?;
        self.keys.retain(|key| !sent.keys.contains(key));
        self.progress.advance(sent.bytes);
        self.summary.imported += sent.acknowledged;
        self.summary.batches += u64::from(0 < sent.acknowledged);
        self.summary.refused += sent.refused.len() as u64;
        for (line, reason) in &sent.refused {
            self.report(*line, reason);
        }
        if let Some((line, error)) = sent.error {
            let mut failure = Failure::from(error);
            failure.text = format!("stopped at line {line}: {}", failure.text);
            return Err(failure);
        }
        match (self.on_error, sent.refused.first()) {
            (OnError::Continue, _) | (OnError::Stop, None) => Ok(()),
            (OnError::Stop, Some((line, _))) => {
                Err(Failure::refused(format!("stopped, because line {line} was rejected")))
            }
        }
    }

    fn report(&self, line: u64, text: &str) {
        self.progress.say(&format!("line {line}: {text}"));
    }
}

/// Sends one batch until all of its lines are acknowledged or refused, or the time is over.
async fn send_batch(client: Client, batch: Batch) -> Sent {
    let Batch { puts, keys, bytes } = batch;
    let mut sent = Sent { keys, bytes, acknowledged: 0, refused: Vec::new(), error: None };
    // Parts that are still to be sent, the first lines on top. Only a part that is refused is split, to find the line.
    let mut parts = vec![puts.as_slice()];
    while let Some(part) = parts.pop() {
        let Some((line, _)) = part.first() else { continue };
        let batch = Command::Batch(part.iter().map(|(_, put)| put.clone()).collect());
        match client.apply(batch).await {
            Ok(_) => sent.acknowledged += part.len() as u64,
            Err(ClientError::Refused(_)) if 1 < part.len() => {
                let (first, second) = part.split_at(part.len() / 2);
                parts.extend([second, first]);
            }
            Err(ClientError::Refused(reason)) => sent.refused.push((*line, format!("refused: {reason}"))),
            Err(error) => {
                sent.error = Some((*line, error));
                break;
            }
        }
    }
    sent
}
