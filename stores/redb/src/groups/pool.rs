//! `Pool`: a fixed number of threads for blocking work.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};

use futures::channel::oneshot;

use super::lock;
use crate::error::panic_text;

/// `None` stops one thread.
type Task = Option<Box<dyn FnOnce() + Send>>;

/// Dropping it completes the queued tasks and joins the threads.
pub(super) struct Pool {
    queue: Sender<Task>,
    threads: Vec<JoinHandle<()>>,
}

impl Pool {
    pub(super) fn spawn(name: &str, threads: usize) -> io::Result<Self> {
        let (queue, tasks) = mpsc::channel();
        let tasks = Arc::new(Mutex::new(tasks));
        let mut pool = Self { queue, threads: Vec::new() };
        for _ in 0..threads {
            let tasks = tasks.clone();
            pool.threads.push(thread::Builder::new().name(name.into()).spawn(move || serve(&tasks))?);
        }
        Ok(pool)
    }

    /// Queues `task` immediately. Its argument tells whether the returned future still exists.
    pub(super) fn run<R, F>(&self, task: F) -> impl Future<Output = io::Result<R>> + Send + use<R, F>
    where
        R: Send + 'static,
        F: FnOnce(&dyn Fn() -> bool) -> io::Result<R> + Send + 'static,
    {
        let (respond, response) = oneshot::channel();
        let _ = self.queue.send(Some(Box::new(move || {
            let result = catch_panic(|| task(&|| !respond.is_canceled()));
            let _ = respond.send(result);
        })));
        async move { response.await.unwrap_or_else(|_| Err(io::Error::other("the store is closed"))) }
    }
}

fn serve(tasks: &Mutex<Receiver<Task>>) {
    loop {
        let Ok(Some(task)) = lock(tasks).recv() else { return };
        task();
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        self.threads.iter().for_each(|_| drop(self.queue.send(None)));
        // Waking a future on a thread of the pool may drop that future, and the pool with it.
        for other in self.threads.drain(..).filter(|other| other.thread().id() != thread::current().id()) {
            let _ = other.join();
        }
    }
}

/// Confines a panic to the group whose task it is.
pub(super) fn catch_panic<R>(task: impl FnOnce() -> io::Result<R>) -> io::Result<R> {
    catch_unwind(AssertUnwindSafe(task))
        .unwrap_or_else(|panic| Err(io::Error::other(format!("panicked: {}", panic_text(&*panic)))))
}
