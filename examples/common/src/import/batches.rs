//! Parses an input into batches, which are limited in lines and in bytes.

use std::io::BufRead;

use tokio::sync::mpsc::Sender;
use tokio::sync::mpsc::error::SendError;

use super::encoding::decode;
use super::lines::Lines;
use crate::format::{Backslashes, Format, Keys, Pair};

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
    /// A malformed line. With [`OnError::Stop`] it is the last event.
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
    /// What a backslash means.
    pub backslashes: Backslashes,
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
    let mut warned = Vec::new();
    let mut lines = Lines::with_limit(input, reading.line_bytes);
    for line in 1.. {
        let Some(read) = lines.next() else { break };
        let text = match read {
            Ok(read) => read.text,
            Err(error) => return batch.send(events).and_then(|()| failed(line, error)),
        };
        if text.as_ref().is_ok_and(|text| reading.is_blank(text)) {
            continue;
        }
        let parsed = text.and_then(|text| {
            let pair = reading.format.parse_pair(&text, reading.backslashes, reading.keys)?;
            let escapes = reading.escape_warning(&text, lines.is_crlf);
            for warning in reading.warning(&text, &pair).into_iter().chain(escapes) {
                if warned.contains(&warning) {
                    continue;
                }
                warned.push(warning);
                tracing::warn!(line, "{warning}");
            }
            Ok(pair)
        });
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

impl Reading {
    /// Why a well-formed line may not mean what its author intended.
    pub(super) fn warning(&self, line: &[u8], (key, value): &Pair) -> Option<&'static str> {
        let is_quoted = |field: &[u8]| matches!(field, [b'"', .., b'"']);
        let is_unclosed = |field: &[u8]| {
            field.starts_with(b"\"") && field.split(|byte| *byte == b'"').count().is_multiple_of(2)
        };
        if str::from_utf8(line).is_err() {
            Some("the input is not UTF-8; values are stored byte for byte")
        } else if self.format == Format::Tsv && (is_quoted(key) || is_quoted(value)) {
            Some("a field is quoted, as spreadsheets write it; the quotes are stored as data")
        } else if self.format == Format::Tsv && is_unclosed(value) {
            Some("a quoted field does not end on its line; a multi-line cell is cut there, so use JSON lines")
        } else {
            None
        }
    }

    /// An export never has CRLF, so backslashes in such a line are probably those of Windows paths.
    fn escape_warning(&self, line: &[u8], is_crlf: bool) -> Option<&'static str> {
        let has_escapes = self.format == Format::Tsv && self.backslashes == Backslashes::Escape;
        (is_crlf && has_escapes && line.contains(&b'\\'))
            .then_some(r"backslashes are read as escapes; to keep a path such as C:\temp, pass --raw")
    }

    /// Whether the line is only whitespace, and not the export of a pair of whitespace.
    fn is_blank(&self, line: &[u8]) -> bool {
        line.trim_ascii().is_empty() && self.format.parse_pair(line, self.backslashes, self.keys).is_err()
    }
}

impl Batch {
    fn send(&mut self, events: &Sender<Event>) -> Result<(), SendError<Event>> {
        if self.pairs.is_empty() { Ok(()) } else { events.blocking_send(Event::Batch(std::mem::take(self))) }
    }
}
