//! Synchronization primitives that need no runtime.

pub(crate) mod clock;
mod inbox;
mod signal;
mod watch;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::Shared;

pub(crate) use inbox::Inbox;
pub(crate) use signal::{Reasons, RunQueue, Signal};
pub(crate) use watch::{Interest, Latest, Watch};

/// Locks `mutex` and ignores poisoning. No critical section in this crate leaves its data inconsistent on a
/// panic.
pub(crate) fn lock<T: ?Sized>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Held by every task of a node, and dropped last. Nothing is ever sent: the receiver completes when the last
/// guard is dropped.
pub(crate) type TaskGuard = Arc<oneshot::Sender<()>>;

/// Tracks the tasks of a node, so that a shutdown can wait until all have dropped their resources.
pub(crate) struct Tasks {
    guard: Weak<oneshot::Sender<()>>,
    ended: Shared<oneshot::Receiver<()>>,
}

impl Tasks {
    /// Also returns the first guard, which the caller must hold until another task has one.
    pub(crate) fn new() -> (Self, TaskGuard) {
        let (guard, ended) = oneshot::channel();
        let guard = Arc::new(guard);
        (Self { guard: Arc::downgrade(&guard), ended: ended.shared() }, guard)
    }

    /// Returns a guard for a new task. Panics unless another guard is still alive.
    pub(crate) fn begin(&self) -> TaskGuard {
        self.guard.upgrade().expect("a task starts only while another guard is alive")
    }

    /// Resolves when all guards are dropped.
    pub(crate) async fn ended(&self) {
        // The result is always `Canceled`.
        let _ = self.ended.clone().await;
    }
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on;

    use super::*;

    #[test]
    fn ended_resolves_after_last_guard_is_dropped() {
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
