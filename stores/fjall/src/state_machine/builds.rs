//! Lets a closing state machine end its snapshot builds, whose views would keep the directory locked.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use openconsensus_store_state::SendConfig;
use openconsensus_store_state::snapshot::Built;

use super::content::SnapshotJob;

/// The builds that have begun. Dropping it cancels them, and waits for those that are running.
pub(super) struct Builds<C: SendConfig>(Vec<Weak<Build<C>>>);

pub(super) struct Build<C: SendConfig> {
    /// Locked while it runs.
    job: Mutex<Option<SnapshotJob<C>>>,
    is_cancelled: AtomicBool,
}

impl<C: SendConfig> Builds<C> {
    pub(super) fn new() -> Self {
        Self(Vec::new())
    }

    pub(super) fn add(&mut self, job: SnapshotJob<C>) -> Arc<Build<C>> {
        let build = Arc::new(Build { job: Mutex::new(Some(job)), is_cancelled: AtomicBool::new(false) });
        self.0.retain(|build| 0 < build.strong_count());
        self.0.push(Arc::downgrade(&build));
        build
    }
}

impl<C: SendConfig> Drop for Builds<C> {
    fn drop(&mut self) {
        for build in self.0.iter().filter_map(Weak::upgrade) {
            build.is_cancelled.store(true, Ordering::Relaxed);
            *build.job.lock().unwrap_or_else(PoisonError::into_inner) = None;
        }
    }
}

impl<C: SendConfig> Build<C> {
    pub(super) fn run(&self, is_wanted: &dyn Fn() -> bool) -> io::Result<Built<C>> {
        let mut slot = self.job.lock().unwrap_or_else(PoisonError::into_inner);
        let job = slot.take().ok_or_else(|| io::Error::other("the state machine is closed"))?;
        job.write(&|| is_wanted() && !self.is_cancelled.load(Ordering::Relaxed))
    }
}
