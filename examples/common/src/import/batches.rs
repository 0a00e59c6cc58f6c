//! Parses an input into batches, which are limited in lines and in bytes.

use std::io::BufRead;

use tokio::sync::mpsc::Sender;
use tokio::sync::mpsc::error::SendError;

use super::dialect::Dialect;
use super::encoding::decode;
use super::lines::Lines;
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
    /// What an ambiguous tab-separated line means.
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
pub fn read_batches(input: impl BufRead, reading: Reading, events: &Sender<Event>) {
    // The receiver is gone if the import has failed.
    let _ = read_until_closed(input, reading, events);
}

fn read_until_closed(
    input: impl BufRead,
    reading: Reading,
    events: &Sender<Event>,
) -> Result<(), SendError<Event>> {
    let failed =
        |line, error: std::io::Error| events.blocking_send(Event::Failed { line, reason: error.to_string() });
    let input = match decode(input) {
        Ok(input) => input,
        Err(error) => return failed(1, error),
    };
    let mut batch = Batch::default();
    let mut lines = Lines::with_limit(input, reading.line_bytes);
    for line in 1.. {
        let Some(read) = lines.next() else { break };
        let text = match read {
            Ok(read) => read.text,
            Err(error) => return batch.send(events).and_then(|()| failed(line, error)),
        };
        let parsed = match reading.parse(text, lines.has_crlf) {
            Parsed::Blank => continue,
            Parsed::Pair(pair) => Ok(pair),
            Parsed::Malformed(reason) => Err(reason),
            Parsed::Ambiguous(reason) => Err(reason.to_owned()),
        };
        match (parsed, reading.on_error) {
            (Ok(pair), _) => {
                let bytes = pair.0.len() + pair.1.len();
                if BATCH_BYTES_MAX < batch.bytes + bytes {
                    batch.send(events)?;
                }
                batch.bytes += bytes;
                batch.pairs.push((line, pair));
                if reading.batch_lines <= batch.pairs.len() || BATCH_BYTES_MAX <= batch.bytes {
                    batch.send(events)?;
                }
            }
            (Err(reason), OnError::Continue) => events.blocking_send(Event::Malformed { line, reason })?,
            (Err(reason), OnError::Stop) => {
                batch.send(events)?;
                return events.blocking_send(Event::Malformed { line, reason });
            }
        }
    }
    batch.send(events)
}

/// The number of the ambiguous line at which an import of `input` would stop, and the reason.
pub(super) fn first_ambiguous_line(input: impl BufRead, reading: Reading) -> Option<(u64, &'static str)> {
    let mut lines = Lines::with_limit(decode(input).ok()?, reading.line_bytes);
    loop {
        let line = lines.next()?.ok()?;
        match reading.parse(line.text, lines.has_crlf) {
            Parsed::Blank | Parsed::Pair(_) => {}
            Parsed::Malformed(_) => return None,
            Parsed::Ambiguous(reason) => return Some((line.number, reason)),
        }
    }
}

enum Parsed {
    /// Only whitespace, and not the export of a pair of whitespace.
    Blank,
    Pair(Pair),
    Malformed(String),
    Ambiguous(&'static str),
}

impl Reading {
    fn parse(&self, line: Result<Vec<u8>, String>, has_crlf: bool) -> Parsed {
        let line = match line {
            Ok(line) => line,
            Err(reason) => return Parsed::Malformed(reason),
        };
        let resolved = match self.format {
            Format::Tsv => self.dialect.resolve(&line, has_crlf),
            Format::Jsonl => Ok(line[..].into()),
        };
        match resolved.map(|line| self.format.parse_pair(&line, self.dialect.backslashes(), self.keys)) {
            Ok(Ok(pair)) => Parsed::Pair(pair),
            Ok(Err(_)) if line.trim_ascii().is_empty() => Parsed::Blank,
            Ok(Err(reason)) => Parsed::Malformed(reason),
            Err(reason) => Parsed::Ambiguous(reason),
        }
    }
}

impl Batch {
    fn send(&mut self, events: &Sender<Event>) -> Result<(), SendError<Event>> {
        if self.pairs.is_empty() { Ok(()) } else { events.blocking_send(Event::Batch(std::mem::take(self))) }
    }
}
