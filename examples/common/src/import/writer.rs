//! Writes batches concurrently. Two batches with a common key are never in flight together, so the last line
//! for a key wins.

use std::collections::HashSet;

use tokio::sync::mpsc::Receiver;
use tokio::task::{JoinError, JoinSet};

use super::batches::{BATCH_BYTES_MAX, Batch, Event, OnError};
use super::{Sink, Summary};
use crate::format::printable;
use crate::outcome::{Exit, Failure, Result};
use crate::progress::Progress;

pub(super) struct Writer<S> {
    sink: S,
    on_error: OnError,
    progress: Progress,
    summary: Summary,
    in_flight: JoinSet<Written>,
    /// The keys in flight.
    keys: HashSet<Vec<u8>>,
    /// The [`weight`] in flight.
    weight: usize,
    weight_max: usize,
    /// The failure with the lowest line number.
    failure: Option<(u64, Stop)>,
    /// The first line that has been read and not sent.
    first_unsent: Option<u64>,
}

/// Why the import stops at a line.
enum Stop {
    Rejected,
    Unwritten(Failure),
    Other(Failure),
}

/// The outcome of a batch.
struct Written {
    batch: Batch,
    acknowledged: u64,
    rejected: Vec<(u64, String)>,
    failure: Option<(u64, Stop)>,
}

impl<S: Sink> Writer<S> {
    pub(super) fn new(sink: S, weight_max: usize, on_error: OnError, progress: Progress) -> Self {
        let (summary, in_flight, keys, failure, first_unsent) = Default::default();
        Self {
            sink,
            on_error,
            progress,
            summary,
            in_flight,
            keys,
            weight: 0,
            weight_max,
            failure,
            first_unsent,
        }
    }

    pub(super) async fn run(mut self, mut events: Receiver<Event>) -> (Summary, Result<()>) {
        while self.continues() {
            tokio::select! {
                biased;
                // A failure must end the import even if its input is idle.
                Some(written) = self.in_flight.join_next() => self.record(written),
                event = events.recv() => match event {
                    Some(event) => self.handle(event).await,
                    None => break,
                },
            }
        }
        while let Some(written) = self.in_flight.join_next().await {
            self.record(written);
        }
        let failure = self.failure.map(|(line, stop)| match stop {
            Stop::Rejected => Failure::refused(format!("stopped, because line {line} was rejected")),
            Stop::Unwritten(Failure { exit, text }) => {
                // No earlier line is left to import.
                let line = self.first_unsent.map_or(line, |unsent| unsent.min(line));
                Failure { exit, text: format!("stopped at line {line}: {text}") }
            }
            Stop::Other(failure) => failure,
        });
        (self.summary, failure.map_or(Ok(()), Err))
    }

    /// The lines before a rejected one are imported, even if sorting has moved them behind it.
    fn continues(&self) -> bool {
        self.failure.as_ref().is_none_or(|(line, stop)| {
            matches!(stop, Stop::Rejected) && self.first_unsent.is_some_and(|unsent| unsent < *line)
        })
    }

    async fn handle(&mut self, event: Event) {
        match event {
            Event::Batch(batch) => self.start(batch).await,
            Event::Malformed { line, reason } => {
                self.summary.malformed += 1;
                self.progress.say(&format!("line {line}: malformed: {reason}"));
            }
            Event::Failed { line, reason } => {
                self.fail(line, Stop::Other(Failure::negative(format!("cannot read line {line}: {reason}"))));
            }
        }
    }

    async fn start(&mut self, mut batch: Batch) {
        self.first_unsent = batch.first_line();
        while (self.weight_max < self.weight + weight(&batch)
            || keys(&batch).any(|key| self.keys.contains(key)))
            && let Some(written) = self.in_flight.join_next().await
        {
            self.record(written);
        }
        if self.continues() {
            self.first_unsent = batch.first_deferred;
            if let Some((rejected, _)) = &self.failure {
                batch.pairs.retain(|(line, _)| line < rejected);
            }
            self.weight += weight(&batch);
            self.keys.extend(keys(&batch).cloned());
            self.in_flight.spawn(write(self.sink.clone(), batch, self.on_error));
        }
    }

    fn record(&mut self, written: Result<Written, JoinError>) {
        let Written { batch, acknowledged, rejected, failure } = match written {
            Ok(written) => written,
            Err(error) => {
                let failure = Failure::negative(format!("a batch was not sent: {error}"));
                return self.fail(0, Stop::Other(failure));
            }
        };
        self.weight -= weight(&batch);
        for key in keys(&batch) {
            self.keys.remove(key);
        }
        self.summary.imported += acknowledged;
        self.summary.batches += u64::from(0 < acknowledged);
        self.summary.refused += rejected.len() as u64;
        for (line, reason) in rejected {
            let reason = reason.strip_prefix("refused: ").unwrap_or(&reason);
            self.progress.say(&format!("line {line}: refused: {}", printable(reason)));
        }
        if let Some((line, failure)) = failure {
            self.fail(line, failure);
        }
    }

    fn fail(&mut self, line: u64, failure: Stop) {
        if self.failure.as_ref().is_none_or(|(first, _)| line < *first) {
            self.failure = Some((line, failure));
        }
    }
}

/// A large pair counts as several batches, which bounds the bytes in flight.
fn weight(batch: &Batch) -> usize {
    batch.bytes.div_ceil(BATCH_BYTES_MAX).max(1)
}

fn keys(batch: &Batch) -> impl Iterator<Item = &Vec<u8>> {
    batch.pairs.iter().map(|(_, (key, _))| key)
}

/// Writes a batch. Halves a rejected part until it is accepted, or is a single line.
async fn write(sink: impl Sink, mut batch: Batch, on_error: OnError) -> Written {
    let (mut acknowledged, mut rejected, mut failure) = (0, Vec::new(), None);
    let mut parts = vec![batch.pairs.as_mut_slice()];
    while failure.is_none()
        && let Some(part) = parts.pop()
        && let Some(&(line, _)) = part.first()
    {
        let pairs = match part {
            // A single line is not sent again, so its value, which may be huge, needs no copy.
            [(_, (key, value))] => vec![(key.clone(), std::mem::take(value))],
            _ => part.iter().map(|(_, pair)| pair.clone()).collect(),
        };
        match sink.write(pairs).await {
            Ok(()) => acknowledged += part.len() as u64,
            Err(Failure { exit: Exit::Refused, .. }) if 1 < part.len() => {
                let (first, second) = part.split_at_mut(part.len() / 2);
                parts.extend([second, first]);
            }
            Err(Failure { exit: Exit::Refused, text }) => {
                rejected.push((line, text));
                if on_error == OnError::Stop {
                    failure = Some((line, Stop::Rejected));
                }
            }
            Err(error) => failure = Some((line, Stop::Unwritten(error))),
        }
    }
    Written { batch, acknowledged, rejected, failure }
}
