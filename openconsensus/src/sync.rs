//! Synchronization that needs no runtime.

mod inbox;
mod signal;
mod watch;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::Shared;

pub(crate) use inbox::Inbox;
pub(crate) use signal::{Reasons, RunQueue, Signal};
pub(crate) use watch::{Latest, Watch};

/// Locks, also after a panic of another holder: nothing that is guarded here is ever left half changed.
pub(crate) fn lock<T: ?Sized>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Held by every task of a node, and dropped last. Nothing is ever sent: the receiver learns when nobody has it any more.
pub(crate) type TaskGuard = Arc<oneshot::Sender<()>>;

/// The tasks of a node. A shutdown waits until the last of them has dropped what it owns.
pub(crate) struct Tasks {
    guard: Weak<oneshot::Sender<()>>,
    ended: Shared<oneshot::Receiver<()>>,
}

impl Tasks {
    /// Comes with a guard for as long as no task runs.
    pub(crate) fn new() -> (Self, TaskGuard) {
        let (guard, ended) = oneshot::channel();
        let guard = Arc::new(guard);
        (Self { guard: Arc::downgrade(&guard), ended: ended.shared() }, guard)
    }

    /// The guard of another task, which must begin while one runs.
    pub(crate) fn begin(&self) -> TaskGuard {
        self.guard.upgrade().expect("a task is begun while another one runs")
    }

    /// Resolves when no task runs.
    pub(crate) async fn ended(&self) {
        // An error: the sender was dropped.
        let _ = self.ended.clone().await;
    }
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on;

    use super::*;

    #[test]
    fn the_end_is_told_when_the_last_task_ends() {
        let (tasks, first) = Tasks::new();
        let second = tasks.begin();
        let mut ended = Box::pin(tasks.ended());
        assert!(ended.as_mut().now_or_never().is_none());
        drop(first);
        assert!(ended.as_mut().now_or_never().is_none());
        drop(second);
        block_on(ended);
        block_on(tasks.ended());
    }
}
