//! Runs the jobs of all replicas in shared transactions.
//!
//! A crash undoes every commit since the last durable one, so only durable commits need each replica's applied state. In between it stays in
//! memory, which saves rewriting a row with the membership for every batch.

use std::collections::BTreeMap;
use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use openconsensus::{AppliedState, GroupId};
use redb::{Database, Durability, WriteTransaction};

use super::{Fault, Tables, View};
use crate::Shard;

/// The database is synced when it has been idle for so long, or after so many jobs. A sync writes every dirty page, and blocks all writes.
const SYNC_IDLE: Duration = Duration::from_millis(200);
const SYNC_CHANGES: usize = 100_000;

/// What the handles share with the writer thread.
pub(super) struct Shared {
    /// The number of commits, and the view that readers share until the next one.
    pub(super) latest: Mutex<(u64, Option<View>)>,
    pub(super) database: Arc<Database>,
    pub(super) fault: Fault,
    deferred: Mutex<BTreeMap<GroupId, AppliedState<Shard>>>,
}

/// What a job needs of its commit. Each mode includes the ones before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Mode {
    /// Applied states may stay in memory.
    Deferred,
    /// All applied states are in their table.
    Complete,
    /// The commit is synced.
    Durable,
}

/// A part of a transaction. It returns what to do with the outcome of the commit.
pub(super) struct Job {
    pub(super) work: Box<dyn FnOnce(&mut Tables<'_>) -> Answer + Send>,
    pub(super) mode: Mode,
}

pub(super) type Answer = Box<dyn FnOnce(io::Result<()>) + Send>;

impl Shared {
    pub(super) fn new(database: Database) -> Self {
        Self {
            database: Arc::new(database),
            latest: Mutex::default(),
            fault: Fault::default(),
            deferred: Mutex::default(),
        }
    }

    /// The applied states that are newer than their rows.
    pub(super) fn deferred(&self) -> MutexGuard<'_, BTreeMap<GroupId, AppliedState<Shard>>> {
        self.deferred.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs jobs in one transaction.
    pub(super) fn commit(&self, jobs: Vec<Job>, mode: Mode) {
        let mut answers = Vec::new();
        let committed = (|| {
            let transaction = begin(&self.database, mode == Mode::Durable)?;
            let mut tables = Tables::open(&transaction)?;
            if mode == Mode::Deferred {
                tables.deferred = Some(Vec::new());
            } else {
                let flushed =
                    self.deferred().iter().try_for_each(|(group, state)| tables.put_applied(*group, state));
                flushed.inspect_err(|error| self.fault.report(error))?;
            }
            answers.extend(jobs.into_iter().map(|job| (job.work)(&mut tables)));
            let deferred = tables.deferred.take();
            drop(tables);
            // A job that failed halfway must not be committed.
            self.fault.check()?;
            transaction.commit().map(|()| deferred).map_err(io::Error::other)
        })();
        {
            let mut latest = self.latest.lock().unwrap_or_else(PoisonError::into_inner);
            *latest = (latest.0 + 1, None);
        }
        let committed = committed.map(|deferred| match deferred {
            Some(states) => self.deferred().extend(states),
            None => self.deferred().clear(),
        });
        for answer in answers {
            answer(
                committed.as_ref().copied().map_err(|error| io::Error::new(error.kind(), error.to_string())),
            );
        }
    }
}

impl Drop for Shared {
    /// Closing the database makes all commits durable. If the applied states cannot be written first, it must stay open, as in a crash.
    fn drop(&mut self) {
        if !self.deferred().is_empty() && !std::thread::panicking() {
            self.commit(Vec::new(), Mode::Durable);
        }
        if !self.deferred().is_empty() {
            std::mem::forget(self.database.clone());
        }
    }
}

/// Runs jobs until all senders are gone.
pub(super) fn write_all(shared: &Shared, queue: &Receiver<Job>) {
    let mut changes = 0;
    loop {
        let first = match queue.recv_timeout(SYNC_IDLE) {
            Ok(job) => Some(job),
            Err(RecvTimeoutError::Timeout) if changes == 0 => continue,
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => return,
        };
        let jobs: Vec<Job> = first.into_iter().chain(queue.try_iter()).collect();
        changes += jobs.len();
        let mode =
            jobs.iter().map(|job| job.mode).max().filter(|_| changes < SYNC_CHANGES).unwrap_or(Mode::Durable);
        if mode == Mode::Durable {
            changes = 0;
        }
        shared.commit(jobs, mode);
    }
}

pub(super) fn begin(database: &Database, is_durable: bool) -> io::Result<WriteTransaction> {
    let mut transaction = database.begin_write().map_err(io::Error::other)?;
    if is_durable {
        // Otherwise crash recovery takes a flipped bit in this commit for a torn write, and silently rolls it back.
        transaction.set_two_phase_commit(true);
    } else {
        transaction.set_durability(Durability::None).map_err(io::Error::other)?;
    }
    Ok(transaction)
}
