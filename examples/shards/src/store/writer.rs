//! Runs the jobs of all replicas in the transactions of a
//! [`GroupCommit`](openconsensus_redb::group_commit::GroupCommit).
//!
//! A crash undoes every commit since the last durable one, so only durable commits need each replica's
//! applied state. In between it stays in memory, which saves rewriting a row with the membership for every
//! batch.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use openconsensus::{AppliedState, GroupId};
use openconsensus_redb::group_commit::{Attempt, Committer, Fault};
use redb::{Database, WriteTransaction};

use super::{Tables, View};
use crate::Shard;

/// The database is fsynced after this idle time, or after `SYNC_CHANGES` jobs. That writes every dirty page,
/// and blocks all writes.
pub(super) const SYNC_IDLE: Duration = Duration::from_millis(200);
const SYNC_CHANGES: usize = 100_000;

/// What the handles share with the writer.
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

/// One caller's work in a transaction. It returns a callback for the result of the commit.
pub(super) struct Job {
    pub(super) work: Box<dyn FnOnce(&mut Tables<'_>) -> Completion + Send>,
    pub(super) mode: Mode,
}

pub(super) type Completion = Box<dyn FnOnce(io::Result<()>) + Send>;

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
}

/// Stops the store if `error` reports corrupt or undecodable data. A job that failed halfway is then not
/// committed.
pub(super) fn report(fault: &Fault, error: &io::Error) {
    if matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::Unsupported) {
        fault.set(error);
    }
}

pub(super) struct Writer {
    shared: Arc<Shared>,
    /// The jobs since the last sync.
    changes: usize,
    /// The callbacks of the transaction in flight.
    completions: Vec<Completion>,
    deferred: Option<Vec<(GroupId, AppliedState<Shard>)>>,
}

impl Writer {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self { shared, changes: 0, completions: Vec::new(), deferred: None }
    }
}

impl Committer for Writer {
    type Job = Job;

    fn needs_fsync(&mut self, jobs: &mut Vec<Job>) -> bool {
        self.changes += jobs.len();
        jobs.is_empty() || SYNC_CHANGES <= self.changes || jobs.iter().any(|job| job.mode == Mode::Durable)
    }

    fn write(
        &mut self,
        transaction: &WriteTransaction,
        jobs: &mut Vec<Job>,
        is_durable: bool,
    ) -> io::Result<Attempt> {
        if is_durable {
            self.changes = 0;
        }
        let mut tables = Tables::open(transaction)?;
        if !is_durable && jobs.iter().all(|job| job.mode == Mode::Deferred) {
            tables.deferred = Some(Vec::new());
        } else {
            let flushed = self
                .shared
                .deferred()
                .iter()
                .try_for_each(|(group, state)| tables.put_applied(*group, state));
            flushed.inspect_err(|error| report(&self.shared.fault, error))?;
        }
        self.completions.extend(jobs.drain(..).map(|job| (job.work)(&mut tables)));
        self.deferred = tables.deferred.take();
        Ok(Attempt::Commit)
    }

    fn finish(&mut self, _unstarted: Vec<Job>, committed: io::Result<()>) {
        {
            let mut latest = self.shared.latest.lock().unwrap_or_else(PoisonError::into_inner);
            *latest = (latest.0 + 1, None);
        }
        match (&committed, self.deferred.take()) {
            (Ok(()), Some(states)) => self.shared.deferred().extend(states),
            (Ok(()), None) => self.shared.deferred().clear(),
            (Err(_), _) => {}
        }
        // Drop the kind of a disk error: after `StorageFull`, a replica would assume that its state is
        // unchanged and keep running.
        let fail =
            |error: &io::Error| self.shared.fault.check().and(Err(io::Error::other(error.to_string())));
        for complete in self.completions.drain(..) {
            complete(committed.as_ref().copied().or_else(fail));
        }
    }
}

impl Drop for Writer {
    /// Closing the database makes all commits durable. If the applied states could not be written first, it
    /// must stay open, as in a crash.
    fn drop(&mut self) {
        if !self.shared.deferred().is_empty() {
            std::mem::forget(self.shared.database.clone());
        }
    }
}
