//! `StateReader`: shared access to the state.

use std::sync::{Arc, RwLock, RwLockWriteGuard};
use std::{fmt, io};

use openconsensus::LogId;

use crate::deep::Deep;

/// Reads the state of a [`SnapshotStateMachine`](crate::SnapshotStateMachine). Cheap to clone, and usable on any thread.
///
/// A read takes a shared lock and copies nothing. It sees the state between two batches of commands. For a linearizable read, call
/// [`Raft::read`](openconsensus::Raft::read) first. After the node stops, the reader keeps its last state.
pub struct StateReader<S>(Arc<RwLock<Applied<S>>>);

/// A state and the last entry that it contains.
pub(crate) struct Applied<S> {
    pub(crate) state: Deep<S>,
    pub(crate) last: LogId,
}

impl<S> StateReader<S> {
    /// Calls `read` with the state. Writes wait until it returns, and other reads may wait for those writes. So keep it short, and do
    /// not read again inside it.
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
        let applied = self.0.read().map_err(|_| poisoned())?;
        Ok(read(&applied.state, applied.last))
    }

    pub(crate) fn new(state: Deep<S>, last: LogId) -> Self {
        Self(Arc::new(RwLock::new(Applied { state, last })))
    }

    /// A panic while the guard is held fails all later reads.
    pub(crate) fn lock(&self) -> io::Result<RwLockWriteGuard<'_, Applied<S>>> {
        self.0.write().map_err(|_| poisoned())
    }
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
