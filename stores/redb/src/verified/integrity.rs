//! `Integrity`: reports that a read found a corrupt page.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::{fmt, io};

use crate::error::invalid_data;

type Callback = Box<dyn FnOnce(io::Error) + Send>;

/// Reports whether a read of a [`VerifiedDatabase`](crate::VerifiedDatabase) has found a corrupt page. Cheap to clone.
///
/// That read fails with [`InvalidData`](io::ErrorKind::InvalidData). redb then fails all further disk access with `PreviousIo`; this
/// handle keeps the cause.
#[derive(Clone)]
pub struct Integrity(Arc<Shared>);

struct Shared {
    path: PathBuf,
    /// The offset of the first corrupt page.
    corrupt_at: OnceLock<u64>,
    callbacks: Mutex<Vec<Callback>>,
}

impl Integrity {
    pub(super) fn new(path: &Path) -> Self {
        Self(Arc::new(Shared { path: path.into(), corrupt_at: OnceLock::new(), callbacks: Mutex::default() }))
    }

    /// Checks the outcome of all reads so far. Does no I/O.
    ///
    /// # Errors
    ///
    /// [`InvalidData`](io::ErrorKind::InvalidData) once a read has found a corrupt page.
    pub fn check(&self) -> io::Result<()> {
        self.0.corrupt_at.get().map_or(Ok(()), |offset| Err(corrupt(*offset)))
    }

    /// Calls `callback` when a read finds a corrupt page, or immediately if one already has. The callback runs inside that read, so it
    /// must neither block nor use the database.
    pub fn on_corruption(&self, callback: impl FnOnce(io::Error) + Send + 'static) {
        self.0.callbacks.lock().unwrap_or_else(PoisonError::into_inner).push(Box::new(callback));
        self.notify();
    }

    /// Records a corrupt page, and returns the error for the read.
    pub(super) fn report(&self, offset: u64) -> io::Error {
        let error = corrupt(offset);
        if self.0.corrupt_at.set(offset).is_ok() {
            tracing::error!(file = %self.0.path.display(), %error, "a page failed verification");
            self.notify();
        }
        error
    }

    fn notify(&self) {
        let Some(offset) = self.0.corrupt_at.get() else { return };
        let callbacks = std::mem::take(&mut *self.0.callbacks.lock().unwrap_or_else(PoisonError::into_inner));
        for callback in callbacks {
            callback(corrupt(*offset));
        }
    }
}

impl fmt::Debug for Integrity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Integrity").field("corrupt_at", &self.0.corrupt_at.get()).finish_non_exhaustive()
    }
}

fn corrupt(offset: u64) -> io::Error {
    invalid_data(format!(
        "the database page at byte {offset} is corrupt; check the disk and replace the node, under a new id and \
         with an empty data directory, or restore a backup if there is no other replica"
    ))
}
