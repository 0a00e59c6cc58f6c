//! `StateReader`: shared access to the state.

use std::sync::{
    Arc, Condvar, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard, Weak,
};
use std::time::{Duration, Instant};
use std::{fmt, io};

use openconsensus::LogId;

use crate::deep::Deep;

/// How long writes wait for slow reads at least, before they clone the state.
const PATIENCE_MIN: Duration = Duration::from_millis(250);

/// Reads the state of a [`SnapshotStateMachine`](crate::SnapshotStateMachine). Cheap to clone, and usable on
/// any thread.
///
/// A read takes a shared lock and copies nothing. It sees the state between two batches of commands. For a
/// linearizable read, call [`Raft::read`](openconsensus::Raft::read) first. After the node stops, the reader
/// keeps its last state.
pub struct StateReader<S>(Arc<Shared<S>>);

struct Shared<S> {
    applied: RwLock<Applied<S>>,
    /// The last state that was left to slow reads. The writer holds the lock while it waits for them, so that
    /// no more begin.
    outdated: Mutex<Weak<Deep<S>>>,
    /// Signals the end of a slow read.
    released: (Mutex<()>, Condvar),
}

/// A state and the last entry that it contains.
pub(crate) struct Applied<S> {
    /// Slow reads share it, without the lock.
    state: Arc<Deep<S>>,
    pub(crate) last: LogId,
}

impl<S> Applied<S> {
    pub(crate) fn state_mut(&mut self) -> &mut S {
        let state: &mut Deep<S> =
            Arc::get_mut(&mut self.state).expect("`lock` has waited for the slow reads");
        state
    }
}

impl<S> StateReader<S> {
    /// Calls `read` with the state. Writes wait until it returns, and other reads may wait for those writes.
    /// So keep it short, and do not read again inside it. For a long read, use
    /// [`read_slowly`](Self::read_slowly).
    ///
    /// # Errors
    ///
    /// [`State::apply`](crate::State::apply) has panicked, and may have left the state partly changed.
    pub fn read<T>(&self, read: impl FnOnce(&S) -> T) -> io::Result<T> {
        self.read_with_log_id(|state, _| read(state))
    }

    /// As [`read`](Self::read), and also passes the last entry that the state contains.
    ///
    /// # Errors
    ///
    /// As for `read`.
    pub fn read_with_log_id<T>(&self, read: impl FnOnce(&S, LogId) -> T) -> io::Result<T> {
        let applied = self.applied()?;
        Ok(read(&applied.state, applied.last))
    }

    /// As [`read_with_log_id`](Self::read_with_log_id), for a `read` that may take long. Call it on a thread
    /// that may block.
    ///
    /// Writes wait for it for 250 ms, or for as long as the last clone of the state took, and then continue
    /// on a clone. While an earlier slow read still holds such an outdated state, they wait for one of the
    /// two reads. The other methods never wait for it.
    ///
    /// # Errors
    ///
    /// As for `read`.
    pub fn read_slowly<T>(&self, read: impl FnOnce(&S, LogId) -> T) -> io::Result<T> {
        let (state, last) = {
            let (_turn, applied) = (lock(&self.0.outdated), self.applied()?);
            (applied.state.clone(), applied.last)
        };
        let result = read(&state, last);
        drop(state);
        // After a panic, the writer's timeout takes the place of this signal.
        let _released = lock(&self.0.released.0);
        self.0.released.1.notify_one();
        Ok(result)
    }

    pub(crate) fn new(state: Deep<S>, last: LogId) -> Self {
        let applied = RwLock::new(Applied { state: state.into(), last });
        Self(Arc::new(Shared { applied, outdated: Mutex::default(), released: Default::default() }))
    }

    /// Locks the state for a change. If slow reads outlast the patience, it leaves the state to them and
    /// continues with the result of `clone`, which takes about `clone_time`. A panic while the guard is held
    /// fails all later reads.
    pub(crate) fn lock(
        &self,
        clone_time: Duration,
        clone: impl FnOnce() -> Option<Deep<S>>,
    ) -> io::Result<RwLockWriteGuard<'_, Applied<S>>> {
        let (mut outdated, mut clone, began) = (lock(&self.0.outdated), Some(clone), Instant::now());
        let patience = PATIENCE_MIN.max(clone_time);
        loop {
            let released = lock(&self.0.released.0);
            if Arc::strong_count(&self.applied()?.state) == 1 {
                return self.0.applied.write().map_err(|_| poisoned());
            }
            let may_clone = patience <= began.elapsed() && outdated.strong_count() == 0;
            let Some(clone) = clone.take_if(|_| may_clone) else {
                let timeout = patience.checked_sub(began.elapsed()).unwrap_or(patience);
                drop(self.0.released.1.wait_timeout(released, timeout));
                continue;
            };
            drop(released);
            if let Some(state) = clone() {
                let last = self.applied()?.last;
                *outdated = Arc::downgrade(&self.replace(state, last)?);
            }
        }
    }

    /// Returns the former state. Freeing a large one takes long, so that happens outside the lock.
    pub(crate) fn replace(&self, state: Deep<S>, last: LogId) -> io::Result<Arc<Deep<S>>> {
        let mut applied = self.0.applied.write().map_err(|_| poisoned())?;
        Ok(std::mem::replace(&mut *applied, Applied { state: state.into(), last }).state)
    }

    fn applied(&self) -> io::Result<RwLockReadGuard<'_, Applied<S>>> {
        self.0.applied.read().map_err(|_| poisoned())
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn poisoned() -> io::Error {
    io::Error::other("the state cannot be read, because `apply` panicked while it was changing it")
}

impl<S> Clone for StateReader<S> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<S> fmt::Debug for StateReader<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StateReader").finish_non_exhaustive()
    }
}
