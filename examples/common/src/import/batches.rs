//! Parses an input into batches, which are limited in lines and in bytes.

use std::io::Read;

use tokio::sync::mpsc::Sender;
use tokio::sync::mpsc::error::SendError;

use super::dialect::{Dialect, Problem};
use super::pairs::Pairs;
use crate::format::{Format, Keys, Pair};

/// Maximum bytes of keys and values in a batch. A larger pair is a batch of its own.
pub(super) const BATCH_BYTES_MAX: usize = 1 << 20;

/// How much memory the pairs that are sorted together may take.
const RUN_BYTES_MAX: usize = 64 << 20;
/// What a pair takes in memory besides its key and value.
const PAIR_OVERHEAD_BYTES: usize = 96;

/// Pairs in the order of their lines.
#[derive(Debug, Default)]
pub struct Batch {
    /// Each pair with its line number.
    pub pairs: Vec<(u64, Pair)>,
    /// The size of the keys and values.
    pub(super) bytes: usize,
    /// The first line that sorting has moved to a later batch.
    pub(super) first_deferred: Option<u64>,
}

/// The output of [`read_batches`].
#[derive(Debug)]
pub enum Event {
    /// Well-formed lines.
    Batch(Batch),
    /// A malformed or ambiguous line. With [`OnError::Stop`] it is the last event.
    Malformed {
        /// Its number.
        line: u64,
        /// What is wrong with it.
        reason: String,
    },
    /// The rest of the input cannot be read.
    Failed {
        /// The first line that was not read.
        line: u64,
        /// The cause.
        reason: String,
    },
}

/// What to do at a malformed line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum OnError {
    /// Import the lines before it, and stop.
    Stop,
    /// Report it and continue.
    Continue,
}

/// The options of [`read_batches`].
#[derive(Clone, Copy, Debug)]
pub struct Reading {
    /// The line format.
    pub format: Format,
    /// How the input was written.
    pub dialect: Dialect,
    /// Which keys are well formed.
    pub keys: Keys,
    /// Maximum bytes of a line.
    pub line_bytes: usize,
    /// Maximum lines in a batch.
    pub batch_lines: usize,
    /// What to do at a malformed line.
    pub on_error: OnError,
    /// Whether to sort runs of lines by key before they are divided into batches.
    pub sorts: bool,
}

/// Reads `input` to its end, or until the receiver is dropped. Blocks.
pub fn read_batches(input: impl Read, reading: Reading, events: &Sender<Event>) {
    // The receiver is gone if the import has failed.
    let _ = read_until_closed(input, reading, events);
}

fn read_until_closed(
    input: impl Read,
    reading: Reading,
    events: &Sender<Event>,
) -> Result<(), SendError<Event>> {
    let failed = |line, reason| events.blocking_send(Event::Failed { line, reason });
    let pairs = match Pairs::new(input, reading) {
        Ok(pairs) => pairs,
        Err(error) => return failed(1, error.to_string()),
    };
    let mut run = Run { reading, pairs: Vec::new(), bytes: 0 };
    for (line, parsed) in pairs {
        let reason = match parsed {
            Ok(pair) => {
                run.push(line, pair, events)?;
                continue;
            }
            Err(Problem::Malformed(reason)) => reason,
            Err(Problem::Ambiguous(reason)) => reason.to_owned(),
            Err(Problem::Unreadable(reason)) => {
                return run.send(events).and_then(|()| failed(line, reason));
            }
        };
        match reading.on_error {
            OnError::Continue => events.blocking_send(Event::Malformed { line, reason })?,
            OnError::Stop => {
                run.send(events)?;
                return events.blocking_send(Event::Malformed { line, reason });
            }
        }
    }
    run.send(events)
}

/// The number of the ambiguous line at which an import of `input` would stop, and the reason.
pub(super) fn first_ambiguous_line(input: impl Read, reading: Reading) -> Option<(u64, &'static str)> {
    match Pairs::new(input, reading).ok()?.find_map(|(line, parsed)| Some((line, parsed.err()?)))? {
        (line, Problem::Ambiguous(reason)) => Some((line, reason)),
        (_, Problem::Malformed(_) | Problem::Unreadable(_)) => None,
    }
}

/// The pairs that have been read and not sent: one batch, or as many as are sorted together.
struct Run {
    reading: Reading,
    pairs: Vec<(u64, Pair)>,
    /// The size of the keys and values.
    bytes: usize,
}

impl Run {
    fn push(&mut self, line: u64, pair: Pair, events: &Sender<Event>) -> Result<(), SendError<Event>> {
        if !self.reading.sorts && BATCH_BYTES_MAX < self.bytes + size(&pair) {
            self.send(events)?;
        }
        self.bytes += size(&pair);
        self.pairs.push((line, pair));
        let is_full = if self.reading.sorts {
            RUN_BYTES_MAX <= self.bytes + self.pairs.len() * PAIR_OVERHEAD_BYTES
        } else {
            self.reading.batch_lines <= self.pairs.len() || BATCH_BYTES_MAX <= self.bytes
        };
        if is_full { self.send(events) } else { Ok(()) }
    }

    fn send(&mut self, events: &Sender<Event>) -> Result<(), SendError<Event>> {
        let mut batches: Vec<Batch> = Vec::new();
        if self.reading.sorts {
            // The sort is stable, so the last line for a key still wins.
            self.pairs.sort_by(|(_, (key, _)), (_, (other, _))| key.cmp(other));
        }
        for (line, pair) in self.pairs.drain(..) {
            let has_room = |batch: &&mut Batch| {
                batch.pairs.len() < self.reading.batch_lines && batch.bytes + size(&pair) <= BATCH_BYTES_MAX
            };
            let batch = match batches.last_mut().filter(has_room) {
                Some(batch) => batch,
                None => batches.push_mut(Batch::default()),
            };
            batch.bytes += size(&pair);
            batch.pairs.push((line, pair));
        }
        self.bytes = 0;
        let mut first_deferred = None;
        for batch in batches.iter_mut().rev() {
            batch.pairs.sort_unstable_by_key(|(line, _)| *line);
            batch.first_deferred = first_deferred;
            first_deferred = batch.first_line();
        }
        batches.into_iter().try_for_each(|batch| events.blocking_send(Event::Batch(batch)))
    }
}

fn size((key, value): &Pair) -> usize {
    key.len() + value.len()
}

impl Batch {
    /// The first line of this batch and the later ones.
    pub(super) fn first_line(&self) -> Option<u64> {
        self.pairs.first().map(|(line, _)| *line).into_iter().chain(self.first_deferred).min()
    }
}
