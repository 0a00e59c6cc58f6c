//! Runs the jobs of all groups in shared transactions, and keeps a failed job out of them.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;

use futures::channel::oneshot;
use openconsensus::{ApplyBatch, GroupId};
use openconsensus_store_state::snapshot::Folder;
use openconsensus_store_state::{Codec, SendConfig};
use redb::WriteTransaction;

use crate::application::{Application, StateTable, Transaction, apply_batch};
use crate::error::panic_text;
use crate::group_commit::{Attempt, Committer, Fault};
use crate::options::Options;
use crate::scope::Scope;
use crate::state_machine::records::put_applied;
use crate::state_machine::tables::store_sessions;
use crate::state_machine::unsynced::Unsynced;

/// A write that is committed entirely or not at all. It runs again if another job of its transaction fails.
pub(super) struct Job<C: SendConfig> {
    work: Work<C>,
    /// The result of the latest run.
    outcome: io::Result<Vec<C::Response>>,
    respond: oneshot::Sender<io::Result<Vec<C::Response>>>,
}

pub(super) enum Work<C: SendConfig> {
    Apply(GroupId, ApplyBatch<C>),
    Write { write: Box<Write>, bytes: u64, fsync: Fsync },
}

/// Whether a write needs an fsync.
#[derive(Clone, Copy)]
pub(super) enum Fsync {
    No,
    Yes,
    /// The write frees space, so its fsync may use all that is left. It adds `bytes` to that fsync.
    Urgent {
        bytes: u64,
    },
}

type Write = dyn Fn(&WriteTransaction) -> io::Result<()> + Send;

impl<C: SendConfig> Job<C> {
    pub(super) fn new(work: Work<C>, respond: oneshot::Sender<io::Result<Vec<C::Response>>>) -> Self {
        Self { work, outcome: Ok(Vec::new()), respond }
    }

    fn is_durable(&self) -> bool {
        matches!(self.work, Work::Write { fsync: Fsync::Yes | Fsync::Urgent { .. }, .. })
    }

    fn urgent_bytes(&self) -> Option<u64> {
        if let Work::Write { fsync: Fsync::Urgent { bytes }, .. } = self.work { Some(bytes) } else { None }
    }
}

pub(super) struct Writer<C: SendConfig> {
    pub(super) application: Box<dyn Application<C>>,
    pub(super) tables: Arc<[StateTable]>,
    pub(super) codec: &'static Codec<C>,
    pub(super) fault: Fault,
    pub(super) path: PathBuf,
    /// Only used to measure free space.
    pub(super) folder: Folder,
    pub(super) options: Options,
    pub(super) unsynced: Unsynced,
}

impl<C: SendConfig> Committer for Writer<C> {
    type Job = Job<C>;

    fn needs_fsync(&mut self, jobs: &mut Vec<Job<C>>) -> bool {
        for job in jobs.iter() {
            match &job.work {
                Work::Apply(_, batch) => self.unsynced.add(batch),
                Work::Write { bytes, .. } => self.unsynced.count(1, *bytes),
            }
        }
        let is_wanted = jobs.is_empty()
            || jobs.iter().any(Job::is_durable)
            || self.unsynced.is_due(&self.options, || self.folder.free_bytes());
        if is_wanted && (self.unsynced.has_space(&self.folder) || self.has_space_for_urgent(jobs)) {
            self.unsynced.clear();
            return true;
        }
        // A write that runs out of space would stop all groups. Batches need no fsync, because the log has
        // them.
        for job in jobs.extract_if(.., |job| job.is_durable()) {
            let what = format!("{}: too little free disk space for an fsync", self.path.display());
            let _ = job.respond.send(Err(io::Error::new(io::ErrorKind::StorageFull, what)));
        }
        false
    }

    fn write(
        &mut self,
        transaction: &WriteTransaction,
        jobs: &mut Vec<Job<C>>,
        _: bool,
    ) -> io::Result<Attempt> {
        let mut attempt = Attempt::Commit;
        for job in jobs.iter_mut().filter(|job| job.outcome.is_ok()) {
            match catch_unwind(AssertUnwindSafe(|| self.run(transaction, &job.work))) {
                Ok(outcome) => job.outcome = outcome,
                Err(panic) => {
                    job.outcome = Err(io::Error::other(format!("panicked: {}", panic_text(&*panic))));
                    // The panic may have interrupted redb.
                    return Ok(Attempt::Retry);
                }
            }
            // Groups share no table, so the pass continues, and one retry covers all errors.
            if job.outcome.is_err() {
                attempt = Attempt::Retry;
            }
        }
        Ok(attempt)
    }

    fn finish(&mut self, jobs: Vec<Job<C>>, committed: io::Result<()>) {
        if let Err(error) = committed {
            // The job that hit the disk error has the cause. Afterwards redb only reports that an earlier
            // operation failed.
            let cause = jobs.iter().find_map(|job| job.outcome.as_ref().err()?.raw_os_error());
            let error = cause.map_or(error, io::Error::from_raw_os_error);
            self.fault.set(&io::Error::new(error.kind(), format!("{}: {error}", self.path.display())));
            for job in jobs {
                let _ = job.respond.send(self.fault.check().and(job.outcome));
            }
        } else {
            jobs.into_iter().for_each(|job| drop(job.respond.send(job.outcome)));
        }
    }
}

impl<C: SendConfig> Writer<C> {
    fn has_space_for_urgent(&self, jobs: &[Job<C>]) -> bool {
        let bytes = jobs.iter().filter_map(Job::urgent_bytes).reduce(u64::saturating_add);
        bytes.is_some_and(|bytes| {
            bytes.saturating_add(self.unsynced.space_bytes()) <= self.folder.free_bytes()
        })
    }

    fn run(&self, transaction: &WriteTransaction, work: &Work<C>) -> io::Result<Vec<C::Response>> {
        let (group, batch) = match work {
            Work::Apply(group, batch) => (*group, batch),
            Work::Write { write, .. } => return write(transaction).map(|()| Vec::new()),
        };
        let scope = Scope::Group(group);
        let tables = Transaction::new(transaction, &self.tables).of_group(group, scope);
        let responses = apply_batch(&*self.application, &tables, batch)?;
        let rows = (self.codec.session_rows)(batch, &responses)?;
        store_sessions(transaction, scope, rows.into_iter().map(|row| (row.key, row.value)))?;
        put_applied(transaction, scope, self.codec, batch.applied_state())?;
        Ok(responses)
    }
}
