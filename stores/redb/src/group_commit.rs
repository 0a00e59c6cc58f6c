//! Group commit: the jobs of many callers share the transactions and fsyncs of one database.
//!
//! [`RedbGroups`](crate::RedbGroups) is built on it. Use it directly if your Raft groups need a table layout
//! of their own, such as shared tables for splits that copy no data.

mod fault;

use std::io;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use redb::{Database, Durability, WriteTransaction};

use crate::error::io_error;
pub use fault::Fault;

/// Runs the jobs of a [`GroupCommit`]. Each round of jobs gets one call of each method, in the order below;
/// only `write` may repeat.
pub trait Committer: Send + 'static {
    /// A write, and the means to respond to its caller.
    type Job: Send + 'static;

    /// Whether to fsync this round, which also makes all earlier rounds durable. It may reject jobs by
    /// removing them.
    ///
    /// If a round was not fsynced, a round without jobs follows when the writer is idle or is dropped.
    /// Returning `false` skips it.
    fn needs_fsync(&mut self, jobs: &mut Vec<Self::Job>) -> bool;

    /// Runs the jobs in `transaction`.
    ///
    /// # Errors
    ///
    /// An error rolls the round back.
    fn write(
        &mut self,
        transaction: &WriteTransaction,
        jobs: &mut Vec<Self::Job>,
        is_durable: bool,
    ) -> io::Result<Attempt>;

    /// Responds to the callers. If `committed` is `Ok`, new read transactions see the round.
    fn finish(&mut self, jobs: Vec<Self::Job>, committed: io::Result<()>);
}

/// What to do with a transaction after [`Committer::write`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Attempt {
    /// Commit it.
    Commit,
    /// Roll it back, and call `write` with a new one. This removes the partial writes of a failed job.
    Retry,
}

/// The single writer of a database. It runs all queued jobs in one transaction, in order.
///
/// Each fsync also saves redb's allocator state, about 64 KiB per GiB of file, so that recovery from a crash
/// does not scan the file.
///
/// It commits nothing once its [`Fault`] is set, and sets it if its thread panics. Dropping it completes the
/// queued jobs.
pub struct GroupCommit<W: Committer> {
    runner: Runner<W>,
}

enum Runner<W: Committer> {
    /// `None` only during the drop.
    Thread(Option<(Sender<W::Job>, JoinHandle<()>)>),
    Inline(Mutex<Rounds<W>>),
}

impl<W: Committer> GroupCommit<W> {
    /// Starts the writer on a thread called `name`. It offers an fsync after `idle` without jobs.
    ///
    /// # Errors
    ///
    /// The thread cannot be spawned.
    pub fn spawn(
        name: &str,
        database: Arc<Database>,
        fault: Fault,
        committer: W,
        idle: Duration,
    ) -> io::Result<Self> {
        let (jobs, queue) = mpsc::channel();
        let rounds = Rounds { committer, database, fault, is_synced: true };
        let thread = thread::Builder::new().name(name.into()).spawn(move || rounds.serve(&queue, idle))?;
        Ok(Self { runner: Runner::Thread(Some((jobs, thread))) })
    }

    /// A writer without a thread, for deterministic simulations: [`submit`](Self::submit) runs each job as
    /// its own round.
    pub fn inline(database: Arc<Database>, fault: Fault, committer: W) -> Self {
        Self { runner: Runner::Inline(Mutex::new(Rounds { committer, database, fault, is_synced: true })) }
    }

    /// Queues a job. If the thread has panicked, the job is dropped.
    pub fn submit(&self, job: W::Job) {
        match &self.runner {
            Runner::Thread(thread) => drop(thread.as_ref().map(|(jobs, _)| jobs.send(job))),
            Runner::Inline(rounds) => rounds.lock().unwrap_or_else(PoisonError::into_inner).run(vec![job]),
        }
    }
}

impl<W: Committer> Drop for GroupCommit<W> {
    fn drop(&mut self) {
        if let Runner::Thread(running) = &mut self.runner
            && let Some((jobs, writer)) = running.take()
        {
            drop(jobs);
            // A job may have held the last reference.
            if writer.thread().id() != thread::current().id() {
                // The fault reports a panic.
                let _ = writer.join();
            }
        }
    }
}

impl<W: Committer> std::fmt::Debug for GroupCommit<W> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("GroupCommit").finish_non_exhaustive()
    }
}

struct Rounds<W: Committer> {
    committer: W,
    database: Arc<Database>,
    fault: Fault,
    /// Whether no round has run since the last attempt to fsync.
    is_synced: bool,
}

impl<W: Committer> Rounds<W> {
    fn serve(mut self, queue: &Receiver<W::Job>, idle: Duration) {
        loop {
            let first = match self.is_synced {
                true => queue.recv().map_err(RecvTimeoutError::from),
                false => queue.recv_timeout(idle),
            };
            match first {
                Ok(job) => self.run([job].into_iter().chain(queue.try_iter()).collect()),
                Err(RecvTimeoutError::Timeout) => self.run(Vec::new()),
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    fn run(&mut self, mut jobs: Vec<W::Job>) {
        let is_durable = self.committer.needs_fsync(&mut jobs);
        if is_durable || !jobs.is_empty() {
            let committed = self.commit(&mut jobs, is_durable);
            self.is_synced = is_durable;
            self.committer.finish(jobs, committed);
        }
    }

    fn commit(&mut self, jobs: &mut Vec<W::Job>, is_durable: bool) -> io::Result<()> {
        loop {
            self.fault.check()?;
            let mut transaction = self.database.begin_write().map_err(io_error)?;
            if is_durable {
                // Also commits in two phases. Otherwise recovery would take a flipped bit in this commit for
                // a torn write, and roll it back.
                transaction.set_quick_repair(true);
            } else {
                transaction.set_durability(Durability::None).map_err(io_error)?;
            }
            let attempt = self.committer.write(&transaction, jobs, is_durable);
            // A job may have ignored a failed read.
            self.fault.check()?;
            match attempt? {
                Attempt::Commit => return transaction.commit().map_err(io_error),
                Attempt::Retry => transaction.abort().map_err(io_error)?,
            }
        }
    }
}

impl<W: Committer> Drop for Rounds<W> {
    fn drop(&mut self) {
        if thread::panicking() {
            self.fault.set(&io::Error::other("the database's writer panicked"));
        } else if !self.is_synced {
            self.run(Vec::new());
        }
    }
}
