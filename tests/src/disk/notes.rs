//! `Notes`: what the disks of a running check tell its report.

use std::cell::RefCell;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

thread_local! {
    static CURRENT: RefCell<Option<Notes>> = const { RefCell::new(None) };
}

/// Clones share their content.
#[derive(Clone, Debug, Default)]
pub(crate) struct Notes(pub(crate) Arc<Mutex<Noted>>);

#[derive(Debug, Default)]
pub(crate) struct Noted {
    /// The origin of the disk that was opened last, if that is a crash image.
    pub(crate) last_crash: Option<String>,
    pub(crate) last_failure: Option<String>,
    /// Whether the check has cut the power, or has set up an I/O error.
    pub(crate) has_faults: bool,
    /// What the disk cannot test with this store, and why.
    pub(crate) unseen: Option<&'static str>,
}

impl Notes {
    /// Those of the check that this thread is polling. Outside a check, no report reads them.
    pub(crate) fn current() -> Self {
        CURRENT.with_borrow(Clone::clone).unwrap_or_default()
    }

    /// Makes these the current notes during `work`, which must not panic.
    pub(crate) fn during<T>(&self, work: impl FnOnce() -> T) -> T {
        let outer = CURRENT.replace(Some(self.clone()));
        let result = work();
        CURRENT.set(outer);
        result
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Noted> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The lines that follow the observation of a failed check. It does not allocate.
impl fmt::Display for Noted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.last_failure
            .iter()
            .try_for_each(|failure| write!(f, "\n    the last injected error: {failure}"))?;
        self.last_crash.iter().try_for_each(|crash| write!(f, "\n    the last crash image: {crash}"))
    }
}
