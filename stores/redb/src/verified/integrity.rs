//! `Integrity`: reports that a read found a corrupt page, or that the file is lost.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::{fmt, io};

use openconsensus_store_common::watch::{Anchor, Watcher};

use crate::error::invalid_data;

type Callback = Box<dyn FnOnce(io::Error) + Send>;
type Fault = (io::ErrorKind, String);

/// Reports whether a read of a [`VerifiedDatabase`](crate::VerifiedDatabase) has found a corrupt page. Cheap
/// to clone.
///
/// That read fails with [`InvalidData`](io::ErrorKind::InvalidData). redb then fails all further disk access
/// with `PreviousIo`; this handle keeps the cause.
///
/// It also reports, as [`NotFound`](io::ErrorKind::NotFound), that the file of an accepted database was
/// deleted, moved or replaced. That is checked every second and after each fsync, which then fails.
#[derive(Clone)]
pub struct Integrity(Arc<Shared>);

struct Shared {
    path: PathBuf,
    /// The first fault. An `io::Error` would not be unwind-safe.
    fault: OnceLock<Fault>,
    /// Set once a database that has a file is accepted.
    anchor: OnceLock<Anchor>,
    /// Runs until the database is closed.
    watcher: Mutex<Option<Watcher>>,
    callbacks: Mutex<Vec<Callback>>,
}

impl Integrity {
    pub(super) fn new(path: &Path) -> Self {
        Self(Arc::new(Shared {
            path: path.into(),
            fault: OnceLock::new(),
            anchor: OnceLock::new(),
            watcher: Mutex::default(),
            callbacks: Mutex::default(),
        }))
    }

    /// Checks the outcome of all reads so far. Does no I/O.
    ///
    /// # Errors
    ///
    /// [`InvalidData`](io::ErrorKind::InvalidData) once a read has found a corrupt page, or
    /// [`NotFound`](io::ErrorKind::NotFound) once the file is known to be lost.
    pub fn check(&self) -> io::Result<()> {
        self.0.fault.get().map_or(Ok(()), |fault| Err(to_error(fault)))
    }

    /// Calls `callback` as soon as [`check`](Self::check) would fail. The callback may run inside a read or
    /// an fsync, so it must neither block nor use the database.
    pub fn on_corruption(&self, callback: impl FnOnce(io::Error) + Send + 'static) {
        self.0.callbacks.lock().unwrap_or_else(PoisonError::into_inner).push(Box::new(callback));
        self.notify();
    }

    /// Records a corrupt page, and returns the error for the read.
    pub(super) fn report(&self, offset: u64) -> io::Error {
        let error = corrupt(offset);
        if self.0.fault.set((error.kind(), error.to_string())).is_ok() {
            tracing::error!(file = %self.0.path.display(), %error, "a page failed verification");
            self.notify();
        }
        error
    }

    /// Starts to check that the path keeps naming the file that it names now.
    pub(super) fn watch(&self) -> io::Result<()> {
        let _ = self.0.anchor.set(Anchor::new(&self.0.path)?);
        let shared = Arc::downgrade(&self.0);
        let watcher =
            Watcher::spawn(Box::new(move || drop(shared.upgrade().map(|shared| Self(shared).check_file()))))?;
        *self.0.watcher.lock().unwrap_or_else(PoisonError::into_inner) = Some(watcher);
        Ok(())
    }

    pub(super) fn stop_watching(&self) {
        self.0.watcher.lock().unwrap_or_else(PoisonError::into_inner).take();
    }

    /// Fails, and records the fault, if the file is lost.
    pub(crate) fn check_file(&self) -> io::Result<()> {
        self.0.anchor.get().map_or(Ok(()), Anchor::check).inspect_err(|error| self.record(error))
    }

    /// Records a fault, unless there is an earlier one.
    pub(super) fn record(&self, error: &io::Error) {
        if self.0.fault.set((error.kind(), error.to_string())).is_ok() {
            self.notify();
        }
    }

    fn notify(&self) {
        let Some(fault) = self.0.fault.get() else { return };
        let callbacks = std::mem::take(&mut *self.0.callbacks.lock().unwrap_or_else(PoisonError::into_inner));
        for callback in callbacks {
            callback(to_error(fault));
        }
    }
}

impl fmt::Debug for Integrity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Integrity").field("fault", &self.0.fault.get()).finish_non_exhaustive()
    }
}

fn to_error((kind, text): &Fault) -> io::Error {
    io::Error::new(*kind, text.clone())
}

fn corrupt(offset: u64) -> io::Error {
    invalid_data(format!(
        "the database page at byte {offset} is corrupt; check the disk; if the other nodes have a quorum, move the data \
         directory aside and replace the node, under a new id, or remove it and add it again empty; \
         restore a backup if there is no other replica"
    ))
}
