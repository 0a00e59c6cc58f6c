//! Imports pairs from a file or standard input into a store, in bounded memory.

pub mod batches;
pub mod dialect;
mod pairs;
mod records;
mod source;
#[cfg(test)]
mod tests;
mod writer;

use std::io::{self, Read};
use std::path::PathBuf;
use std::time::Instant;

use serde::Serialize;
use tokio::sync::mpsc;

use crate::format::{Format, Keys, Pair};
use crate::outcome::{Exit, Failure, Result};
use crate::progress::Progress;
use batches::{Event, OnError, Reading, first_ambiguous_line, read_batches};
use dialect::Dialect;
pub use records::LINE_BYTES_MAX;
use source::Source;
use writer::Writer;

/// Maximum pairs in one call of [`Sink::write`].
pub const BATCH_LINES_MAX: usize = 10_000;

/// Sorting a smaller file gains little. A pipe is never sorted, because its producer may pause.
const SORTED_BYTES_MIN: u64 = 8 << 20;

/// The store that an import writes to.
pub trait Sink: Clone + Send + Sync + 'static {
    /// The keys that the store can hold. Lines with other keys are malformed.
    const KEYS: Keys;

    /// Whether the store is faster if the keys of a large file arrive in order, as a B-tree is.
    const PREFERS_KEY_ORDER: bool = false;

    /// Durably writes the pairs; of two with the same key, the later wins. Concurrent calls have disjoint
    /// keys.
    ///
    /// After [`Exit::Refused`] the import retries smaller parts, to find the rejected line. Any other error
    /// stops it.
    fn write(&self, pairs: Vec<Pair>) -> impl Future<Output = Result<()>> + Send;
}

/// The options of an import.
#[derive(Clone, Debug, clap::Args)]
pub struct InputArgs {
    /// The file; `-` for standard input
    #[arg(default_value = "-")]
    file: PathBuf,
    /// The line format. Default: JSON lines for .jsonl, .ndjson and .json, otherwise tab-separated
    #[arg(long)]
    format: Option<Format>,
    #[command(flatten)]
    dialect: Dialect,
    /// Maximum lines per batch of 1 MiB; values above 10000 act as 10000
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    batch: u32,
    /// Maximum batches in flight
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=1000))]
    in_flight: u32,
    /// Maximum length of a line
    #[arg(long, default_value_t = LINE_BYTES_MAX, value_name = "BYTES")]
    line_bytes: usize,
    /// What to do at a malformed, ambiguous or rejected line
    #[arg(long, default_value = "stop")]
    on_error: OnError,
}

/// The result of an import.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Summary {
    /// Lines whose write was acknowledged.
    pub imported: u64,
    /// Lines that were malformed.
    pub malformed: u64,
    /// Lines that the store rejected.
    pub refused: u64,
    /// Batches that were acknowledged.
    pub batches: u64,
    /// The duration of the import.
    pub seconds: f64,
}

/// Imports the input, and passes the summary to `report`, also after a failure. Returns [`Exit::Done`] only
/// if every line was imported.
///
/// # Errors
///
/// The input cannot be read, or the store cannot be written.
pub async fn run<S: Sink>(
    args: &InputArgs,
    sink: S,
    report: impl FnOnce(&Summary) -> Result<()>,
) -> Result<Exit> {
    let source = Source::open(&args.file)
        .map_err(|error| Failure::negative(format!("cannot read {}: {error}", args.file.display())))?;
    let is_typed = args.file.as_os_str() == "-" && io::IsTerminal::is_terminal(&io::stdin());
    let progress = if is_typed { Progress::hidden() } else { Progress::new("bytes", source.size_bytes()) };
    let reading = Reading {
        format: args.format.unwrap_or_else(|| Format::of_path(&args.file)),
        dialect: args.dialect,
        keys: S::KEYS,
        line_bytes: args.line_bytes,
        batch_lines: BATCH_LINES_MAX.min(args.batch as usize),
        on_error: args.on_error,
        sorts: S::PREFERS_KEY_ORDER && source.size_bytes().is_some_and(|bytes| SORTED_BYTES_MIN <= bytes),
    };
    let started = Instant::now();
    let (sender, events) = mpsc::channel(1);
    let read_progress = progress.clone();
    // Not a blocking task: the runtime would wait for a read of standard input when it shuts down.
    let reader = std::thread::Builder::new()
        .name("import".into())
        .spawn(move || check_and_read(source, reading, read_progress, &sender))
        .map_err(|error| Failure::negative(format!("cannot start a thread: {error}")))?;
    let writer = Writer::new(sink, args.in_flight as usize, args.on_error, progress.clone());
    let (mut summary, written) = writer.run(events).await;
    progress.finish();
    summary.seconds = started.elapsed().as_secs_f64();
    written.and(report(&summary))?;
    // A panic closes the channel just as the end of the input does.
    reader.join().map_err(|_| Failure::negative("the input was not read to its end"))?;
    Ok(match (summary.malformed, summary.refused) {
        (0, 0) => Exit::Done,
        (_, 0) => Exit::Negative,
        _ => Exit::Refused,
    })
}

/// Sends the batches of `source`, unless it has an ambiguous line. Blocks.
fn check_and_read(source: Source, reading: Reading, progress: Progress, events: &mpsc::Sender<Event>) {
    let checked = if reading.format == Format::Tsv && reading.on_error == OnError::Stop {
        source.look_ahead(|ahead| first_ambiguous_line(ahead, reading))
    } else {
        Ok((None, source))
    };
    let (line, reason) = match checked {
        Ok((None, source)) => {
            let input = Input { source: source.into_reader(), progress };
            return read_batches(input, reading, events);
        }
        Ok((Some((line, reason)), _)) => (line, format!("{reason}. Nothing was imported")),
        Err(error) => (1, error.to_string()),
    };
    // The receiver is gone if the import was interrupted.
    let _ = events.blocking_send(Event::Failed { line, reason });
}

struct Input {
    source: Box<dyn Read + Send>,
    progress: Progress,
}

impl Read for Input {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.source.read(out).inspect(|bytes| self.progress.advance(*bytes as u64))
    }
}
