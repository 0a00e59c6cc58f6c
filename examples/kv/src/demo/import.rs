//! Imports lines batch by batch, up to a limit that the demo raises. Each line is one log entry.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::imported::{Imported, Line};
use super::report::ImportFigures;
use crate::client::{Client, Command};
use crate::outcome::{Failure, Result};

/// How long one attempt to send a batch may take.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a batch may take, all attempts included.
const BATCH_TIMEOUT: Duration = Duration::from_secs(30);

/// The expected state of the imported keys, shared with the verifier.
#[derive(Clone, Debug, Default)]
pub(super) struct SharedImported(Arc<Mutex<Imported>>);

impl SharedImported {
    pub(super) fn lock(&self) -> MutexGuard<'_, Imported> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A running import. Dropping it stops the import.
#[derive(Debug)]
pub(super) struct Import {
    lines: usize,
    gate: watch::Sender<usize>,
    done: watch::Receiver<usize>,
    task: JoinHandle<Result<(Duration, u64)>>,
    imported: SharedImported,
}

impl Import {
    /// Starts the worker, which sends nothing until [`allow`](Self::allow) raises its limit.
    pub(super) fn start(batches: Vec<Vec<Line>>, client: &Client, imported: &SharedImported) -> Self {
        let (gate, limit) = watch::channel(0);
        let (progress, done) = watch::channel(0);
        let worker = Worker {
            client: client.with_timeout(ATTEMPT_TIMEOUT),
            imported: imported.clone(),
            limit,
            progress,
            active: Duration::ZERO,
        };
        let lines = batches.iter().map(Vec::len).sum();
        let task = tokio::spawn(worker.run(batches));
        Self { lines, gate, done, task, imported: imported.clone() }
    }

    /// The total number of lines.
    pub(super) fn lines(&self) -> usize {
        self.lines
    }

    /// Lets the import proceed to line `upto`, rounded up to a whole batch.
    pub(super) fn allow(&self, upto: usize) {
        self.gate.send_replace(upto.min(self.lines));
    }

    /// The number of acknowledged lines.
    pub(super) fn progress(&self) -> watch::Receiver<usize> {
        self.done.clone()
    }

    /// Waits until `line` lines are acknowledged.
    ///
    /// # Errors
    ///
    /// The import failed, or `timeout` expired.
    pub(super) async fn wait_for_line(&mut self, line: usize, timeout: Duration) -> Result<()> {
        let line = line.min(self.lines);
        let mut done = self.done.clone();
        match tokio::time::timeout(timeout, done.wait_for(|done| line <= *done)).await {
            Ok(Ok(_)) => Ok(()),
            // The worker exited early.
            Ok(Err(_)) => Err(match (&mut self.task).await {
                Ok(Err(failure)) => failure,
                Ok(Ok(_)) => Failure::negative(format!("the import ended before line {line}")),
                Err(error) => Failure::negative(format!("the import failed: {error}")),
            }),
            Err(_) => Err(Failure::negative(format!(
                "{} of {line} lines were imported after {} s",
                *self.done.borrow(),
                timeout.as_secs_f32()
            ))),
        }
    }

    /// Imports the remaining lines and returns the figures. `first` is the number of lines imported before
    /// the first kill, and the time that they took.
    pub(super) async fn finish(mut self, first: (usize, Duration)) -> Result<ImportFigures> {
        self.allow(self.lines);
        self.wait_for_line(self.lines, BATCH_TIMEOUT * 2).await?;
        let (active, batches_resent) =
            self.task.await.map_err(|error| Failure::negative(format!("the import failed: {error}")))??;
        let imported = self.imported.lock();
        let lines = imported.lines_acknowledged();
        Ok(ImportFigures {
            lines,
            malformed: 0,
            batches_resent,
            seconds: active.as_secs_f64(),
            lines_per_second: rate(first.0 as u64, first.1),
            lines_per_second_overall: rate(lines, active),
        })
    }
}

fn rate(count: u64, time: Duration) -> f64 {
    if time.is_zero() { 0.0 } else { count as f64 / time.as_secs_f64() }
}

struct Worker {
    client: Client,
    imported: SharedImported,
    limit: watch::Receiver<usize>,
    progress: watch::Sender<usize>,
    active: Duration,
}

impl Worker {
    /// Returns how long it was active, and how many batches it retried.
    async fn run(mut self, batches: Vec<Vec<Line>>) -> Result<(Duration, u64)> {
        let (mut done, mut resent) = (0, 0);
        for batch in batches {
            // An error means that the `Import` was dropped.
            if self.limit.wait_for(|limit| done < *limit).await.is_err() {
                break;
            }
            let began = Instant::now();
            resent += u64::from(self.send(&batch).await?);
            self.active += began.elapsed();
            done += batch.len();
            self.progress.send_replace(done);
        }
        Ok((self.active, resent))
    }

    /// Sends a batch until it is acknowledged. Returns whether an attempt had an unknown outcome.
    async fn send(&self, batch: &[Line]) -> Result<bool> {
        self.imported.lock().sent(batch);
        let commands = batch.iter().cloned().map(|(key, value)| Command::Put { key, value }).collect();
        let client = self.client.with_timeout(BATCH_TIMEOUT).with_own_count();
        let sent = client.apply_many(commands).await;
        sent.map_err(|error| Failure::negative(format!("the import: {error}")))?;
        self.imported.lock().acknowledged(batch);
        Ok(0 < client.unknown_attempts())
    }
}
