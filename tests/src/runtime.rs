//! `CrashRuntime`: a tokio runtime handle that can crash its node.

use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use openconsensus::{AsyncRuntime, MaybeSend, TokioRuntime};
use tokio::task::JoinHandle;

/// Runs one node on tokio. [`crash`](Self::crash) aborts all its tasks, like killing its process. Clones
/// share the tasks.
#[derive(Clone, Debug)]
pub struct CrashRuntime {
    seed: u64,
    tasks: Arc<Mutex<Tasks>>,
}

#[derive(Debug, Default)]
struct Tasks {
    is_crashed: bool,
    running: Vec<JoinHandle<()>>,
}

impl CrashRuntime {
    /// Creates a runtime for one start of one node. `seed` seeds its election timeouts.
    pub fn new(seed: u64) -> Self {
        Self { seed, tasks: Arc::default() }
    }

    /// Aborts every task and waits until all are dropped. No code of the node runs afterwards.
    pub async fn crash(&self) {
        let running = {
            let mut tasks = self.lock();
            tasks.is_crashed = true;
            std::mem::take(&mut tasks.running)
        };
        running.iter().for_each(JoinHandle::abort);
        for task in running {
            // The task was aborted or had already finished.
            let _ = task.await;
        }
    }

    /// Whether [`crash`](Self::crash) was called.
    pub fn is_crashed(&self) -> bool {
        self.lock().is_crashed
    }

    fn lock(&self) -> MutexGuard<'_, Tasks> {
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl AsyncRuntime for CrashRuntime {
    fn spawn(&self, task: impl Future<Output = ()> + MaybeSend + 'static) {
        let mut tasks = self.lock();
        if tasks.is_crashed {
            return;
        }
        tasks.running.retain(|task| !task.is_finished());
        tasks.running.push(openconsensus::send_or_local!(tokio::spawn(task), tokio::task::spawn_local(task)));
    }

    fn wall_clock(&self) -> std::time::SystemTime {
        TokioRuntime.wall_clock()
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }

    fn sleep_until(&self, deadline: Instant) -> impl Future<Output = ()> + MaybeSend + 'static {
        TokioRuntime.sleep_until(deadline)
    }

    fn seed(&self) -> u64 {
        self.seed
    }
}
