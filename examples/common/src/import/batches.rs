//! Parses an input into batches, which are limited in lines and in bytes.

use std::io::Read;

use tokio::sync::mpsc::Sender;
use tokio::sync::mpsc::error::SendError;

use super::dialect::{Dialect, Problem};
use super::pairs::Pairs;
use crate::format::{Format, Keys, Pair};

/// Maximum bytes of keys and values in a batch. A larger pair is a batch of its own.
pub(super) const BATCH_BYTES_MAX: usize = 1 << 20;

/// Pairs in the order of their lines.
#[derive(Debug, Default)]
pub struct Batch {
    /// Each pair with its line number.
    pub pairs: Vec<(u64, Pair)>,
    /// The size of the keys and values.
    pub(super) bytes: usize,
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
    let mut batch = Batch::default();
    for (line, parsed) in pairs {
        let reason = match parsed {
            Ok(pair) => {
                let bytes = pair.0.len() + pair.1.len();
                if BATCH_BYTES_MAX < batch.bytes + bytes {
                    batch.send(events)?;
                }
                batch.bytes += bytes;
                batch.pairs.push((line, pair));
                if reading.batch_lines <= batch.pairs.len() || BATCH_BYTES_MAX <= batch.bytes {
                    batch.send(events)?;
                }
                continue;
            }
            Err(Problem::Malformed(reason)) => reason,
            Err(Problem::Ambiguous(reason)) => reason.to_owned(),
            Err(Problem::Unreadable(reason)) => {
                return batch.send(events).and_then(|()| failed(line, reason));
            }
        };
        match reading.on_error {
            OnError::Continue => events.blocking_send(Event::Malformed { line, reason })?,
            OnError::Stop => {
                batch.send(events)?;
                return events.blocking_send(Event::Malformed { line, reason });
            }
        }
    }
    batch.send(events)
}

/// The number of the ambiguous line at which an import of `input` would stop, and the reason.
pub(super) fn first_ambiguous_line(input: impl Read, reading: Reading) -> Option<(u64, &'static str)> {
    match Pairs::new(input, reading).ok()?.find_map(|(line, parsed)| Some((line, parsed.err()?)))? {
        (line, Problem::Ambiguous(reason)) => Some((line, reason)),
        (_, Problem::Malformed(_) | Problem::Unreadable(_)) => None,
    }
}

impl Batch {
    fn send(&mut self, events: &Sender<Event>) -> Result<(), SendError<Event>> {
        if self.pairs.is_empty() { Ok(()) } else { events.blocking_send(Event::Batch(std::mem::take(self))) }
    }
}
