//! Lets a closing state machine end its snapshot builds and digests, whose views would keep the directory
//! locked.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};

/// The jobs that have begun. Dropping it cancels them, and waits for those that are running.
pub(super) struct Builds<J>(Vec<Weak<Build<J>>>);

pub(super) struct Build<J> {
    /// Locked while it runs.
    job: Mutex<Option<J>>,
    is_cancelled: AtomicBool,
}

impl<J> Builds<J> {
    pub(super) fn new() -> Self {
        Self(Vec::new())
    }

    pub(super) fn add(&mut self, job: J) -> Arc<Build<J>> {
        let build = Arc::new(Build { job: Mutex::new(Some(job)), is_cancelled: AtomicBool::new(false) });
        self.0.retain(|build| 0 < build.strong_count());
        self.0.push(Arc::downgrade(&build));
        build
    }
}

impl<J> Drop for Builds<J> {
    fn drop(&mut self) {
        for build in self.0.iter().filter_map(Weak::upgrade) {
            build.is_cancelled.store(true, Ordering::Relaxed);
            *build.job.lock().unwrap_or_else(PoisonError::into_inner) = None;
        }
    }
}

impl<J> Build<J> {
    pub(super) fn run<R>(
        &self,
        is_wanted: &dyn Fn() -> bool,
        work: impl FnOnce(J, &dyn Fn() -> bool) -> io::Result<R>,
    ) -> io::Result<R> {
        let mut slot = self.job.lock().unwrap_or_else(PoisonError::into_inner);
        let closed = || io::Error::other("the state machine is closed");
        let is_cancelled = || self.is_cancelled.load(Ordering::Relaxed);
        work(slot.take().ok_or_else(closed)?, &|| is_wanted() && !is_cancelled())
            .map_err(|error| if is_cancelled() { closed() } else { error })
    }
}
