//! Fails the system calls of a store's method one at a time, and makes the disks on which it then restarts.

use std::collections::VecDeque;
use std::fmt;

use super::verdict::CheckError;
use crate::disk::{Call, Disk, Failure, Faults};

/// Of more consecutive writes to one file, only a sample fails.
const RUN_MAX: usize = 4;

/// The attempts at one method. The first has no fault, and finds the calls for the others.
pub(super) struct Attempts {
    /// `None` until the first attempt has ended.
    left: Option<VecDeque<Fault>>,
    is_wanted: fn(Call) -> bool,
}

#[derive(Clone, Copy)]
pub(super) struct Fault {
    call: Call,
    /// The number of calls before it.
    at: usize,
    failure: Failure,
}

impl Attempts {
    pub(super) fn at_every_call() -> Self {
        Self { left: None, is_wanted: |_| true }
    }

    pub(super) fn at_fsyncs_of_files() -> Self {
        Self { left: None, is_wanted: |call| call == Call::SyncFile }
    }

    pub(super) fn is_done(&self) -> bool {
        self.left.as_ref().is_some_and(VecDeque::is_empty)
    }

    /// Runs `method` with the next fault. Returns both, unless the method has met no fault.
    pub(super) async fn run<T>(
        &mut self,
        disk: &Disk,
        method: impl Future<Output = T>,
    ) -> (Option<Fault>, T) {
        let fault = self.left.as_mut().and_then(VecDeque::pop_front);
        let (failure, after) =
            fault.map_or((Failure::Call, u64::MAX), |fault| (fault.failure, fault.at as u64));
        disk.faults(|faults| faults.fail(failure, after));
        let result = method.await;
        let ended: Faults = disk.faults(std::mem::take).unwrap_or_default();
        self.left
            .get_or_insert_with(|| plan(&ended.calls).filter(|fault| (self.is_wanted)(fault.call)).collect());
        (fault.filter(|_| ended.has_failed()), result)
    }
}

fn plan(calls: &[Call]) -> impl Iterator<Item = Fault> {
    let calls: Vec<_> = calls.iter().copied().enumerate().collect();
    let mut faults = Vec::new();
    for run in calls.chunk_by(|(_, previous), (_, call)| call.continues(*previous)) {
        let with = |failure| move |(at, call)| Fault { call, at, failure };
        let mut long = run.to_vec();
        long.retain(|(_, call)| matches!(call, Call::Write { can_be_short: true, .. }));
        faults.extend(sample(run).into_iter().map(with(Failure::Call)));
        faults.extend(sample(&long).into_iter().map(with(Failure::Short)));
        faults.extend(long.pop().map(with(Failure::ShortThenFull)));
    }
    faults.into_iter()
}

/// A header, a body and a trailer may each have their own code.
fn sample<T: Copy>(run: &[T]) -> Vec<T> {
    let len = run.len();
    if len <= RUN_MAX { run.into() } else { vec![run[0], run[1], run[len - 2], run[len - 1]] }
}

impl Fault {
    /// The disks for a restart on the same page cache, each with the words for it. `close` drops the store,
    /// which may mark it as cleanly closed.
    pub(super) fn restarts(self, disk: &Disk, close: impl FnOnce()) -> Vec<(Disk, &'static str)> {
        let mut restarts = vec![(disk.killed(), "a kill and a restart")];
        close();
        if self.call == Call::SyncFile || self.failure == Failure::ShortThenFull {
            restarts.push((disk.killed(), "a stop and a restart"));
        }
        restarts
    }

    /// A failed fsync needs a restart even if the store has gone on, because it leaves lost pages in the
    /// cache.
    pub(super) fn is_fsync(self) -> bool {
        matches!(self.call, Call::SyncFile | Call::SyncDirectory)
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "in which system call {} {}", self.at + 1, self.failure)
    }
}

/// Ends a check of restarts. A store may insist on a reboot, but its operators should know.
pub(super) fn report_refusals(has_refused: bool) -> Result<(), CheckError> {
    let untested = "some restarts after an I/O error: the store fails to open until the machine has rebooted";
    if has_refused { Err(CheckError::Incomplete { untested }) } else { Ok(()) }
}
