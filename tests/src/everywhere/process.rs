//! `Process`: wraps any runtime so that its node can be killed.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Instant, SystemTime};

use futures::StreamExt;
use futures::channel::mpsc;
use futures::future::{AbortHandle, Abortable};
use openconsensus::{AsyncRuntime, MaybeSend};

/// A runtime that can drop all its tasks at their current await points, like a killed process.
#[derive(Clone)]
pub(crate) struct Process<R> {
    inner: R,
    tasks: Arc<Mutex<Tasks>>,
}

struct Tasks {
    handles: Vec<AbortHandle>,
    /// Every live task holds a clone. `None` after the kill.
    alive: Option<mpsc::Sender<()>>,
    /// Closes when the last task is dropped.
    gone: Option<mpsc::Receiver<()>>,
}

impl<R: AsyncRuntime> Process<R> {
    pub(crate) fn new(inner: R) -> Self {
        let (alive, gone) = mpsc::channel(0);
        let tasks = Tasks { handles: Vec::new(), alive: Some(alive), gone: Some(gone) };
        Self { inner, tasks: Arc::new(Mutex::new(tasks)) }
    }

    /// Aborts every task and waits until all are dropped.
    pub(crate) async fn kill(&self) {
        let gone = {
            let mut tasks = self.lock();
            tasks.alive = None;
            tasks.handles.drain(..).for_each(|handle| handle.abort());
            tasks.gone.take()
        };
        if let Some(mut gone) = gone {
            assert!(gone.next().await.is_none(), "the channel carries no messages");
        }
    }

    fn lock(&self) -> MutexGuard<'_, Tasks> {
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[deny(clippy::missing_trait_methods)]
impl<R: AsyncRuntime> AsyncRuntime for Process<R> {
    fn spawn(&self, task: impl Future<Output = ()> + MaybeSend + 'static) {
        let (handle, registration) = AbortHandle::new_pair();
        let task = Abortable::new(task, registration);
        let alive = {
            let mut tasks = self.lock();
            // A killed process starts no tasks.
            let Some(alive) = tasks.alive.clone() else { return };
            tasks.handles.retain(|handle| !handle.is_aborted());
            tasks.handles.push(handle);
            alive
        };
        self.inner.spawn(async move {
            // The node itself notices an aborted task.
            let _ = task.await;
            drop(alive);
        });
    }

    fn now(&self) -> Instant {
        self.inner.now()
    }

    fn sleep_until(&self, deadline: Instant) -> impl Future<Output = ()> + MaybeSend + 'static {
        self.inner.sleep_until(deadline)
    }

    fn seed(&self) -> u64 {
        self.inner.seed()
    }

    fn wall_clock(&self) -> SystemTime {
        self.inner.wall_clock()
    }

    fn threads(&self) -> usize {
        self.inner.threads()
    }
}
