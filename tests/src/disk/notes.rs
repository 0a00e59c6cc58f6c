//! `Notes`: what the disks of a running check tell its report.

use std::cell::RefCell;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

const UNSEEN: &str = "the disk sees only this process's calls of the C library. It misses inline system calls, \
    io_uring and other processes, so it cannot judge a store that writes or syncs by those. \
    For such a store, leave this check out with `conformance::excluding`";
const MAPPED: &str = "the store has a writable memory map of pages that a failed fsync has lost. The disk cannot see \
    whether it writes the same bytes there again";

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
    pub(crate) has_mapped_lost_pages: bool,
    /// The time since the check's last progress, as its watchdog counts it.
    pub(crate) idle: Duration,
}

impl Notes {
    /// Those of the check that this thread is polling. Outside a check, no report reads them.
    pub(crate) fn current() -> Self {
        CURRENT.with_borrow(Clone::clone).unwrap_or_default()
    }

    /// Makes these the current notes during `work`.
    pub(crate) fn during<T>(&self, work: impl FnOnce() -> T) -> T {
        crate::scoped::during(&CURRENT, Some(self.clone()), work)
    }

    pub(crate) fn note_progress(&self) {
        self.lock().idle = Duration::ZERO;
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Noted> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The lines that follow the observation of a failed check.
impl fmt::Display for Noted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines = [
            ("the last injected error", self.last_failure.as_deref()),
            ("the last crash image", self.last_crash.as_deref()),
            ("note", self.has_faults.then_some(UNSEEN)),
            ("note", self.has_mapped_lost_pages.then_some(MAPPED)),
        ];
        lines
            .iter()
            .try_for_each(|(label, text)| text.map_or(Ok(()), |text| write!(f, "\n    {label}: {text}")))
    }
}
