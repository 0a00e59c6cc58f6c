//! A thread that owns a value and executes calls on it in order, so that disk I/O never blocks an executor.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::task::{Context, Poll, ready};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use futures::channel::oneshot;

use crate::watch::Watcher;

/// The value that a [`Worker`] owns, and its background work.
pub trait Work: Send + 'static {
    /// The delay between the last call and [`idle`](Self::idle), or `None` if there is no background work.
    fn idle_after(&self) -> Option<Duration> {
        None
    }

    /// Does a short step of background work. An error fails the worker.
    fn idle(&mut self) -> io::Result<()> {
        Ok(())
    }

    /// Runs after each call has responded. An error fails the worker.
    fn after_call(&mut self) -> io::Result<()> {
        Ok(())
    }

    /// Runs when the worker fails. No other method follows, so release the callers that wait for one.
    fn on_failure(&mut self, _error: &io::Error) {}

    /// Runs before the value is dropped, unless the worker has failed.
    fn stop(&mut self) {}
}

/// The thread. Dropping it executes the queued calls, drops the value and joins the thread.
pub struct Worker<W> {
    handle: Handle<W>,
    thread: Option<JoinHandle<()>>,
}

/// Calls a [`Worker`]. Does not keep it alive.
pub struct Handle<W> {
    sender: mpsc::Sender<Message<W>>,
    name: Arc<str>,
}

type Job<W> = Box<dyn FnOnce(&mut Slot<W>) + Send>;

enum Message<W> {
    Call(Job<W>),
    /// Unlike a call, it does not postpone [`Work::idle`].
    Check(fn(&mut W) -> io::Result<()>),
    Stop,
}

struct Slot<W> {
    work: W,
    failure: Option<Failure>,
    /// The waiters of [`Handle::failed`].
    watchers: Vec<oneshot::Sender<io::Error>>,
}

/// The first error, which every later call returns. After a failed write, the contents of the disk are
/// unknown.
#[derive(Clone)]
struct Failure {
    kind: io::ErrorKind,
    message: Arc<str>,
}

impl<W: Work> Worker<W> {
    /// Starts a thread named `thread` that owns `work`. `name`, such as a path, prefixes its errors.
    ///
    /// # Errors
    ///
    /// The thread cannot be spawned.
    pub fn spawn(thread: &str, name: impl Into<Arc<str>>, work: W) -> io::Result<Self> {
        let name = name.into();
        let (sender, receiver) = mpsc::channel();
        let slot = Slot { work, failure: None, watchers: Vec::new() };
        let thread = spawn_thread(thread, Box::new(move || run(slot, &receiver)))?;
        Ok(Self { handle: Handle { sender, name }, thread: Some(thread) })
    }

    /// The handle that queues calls.
    pub fn handle(&self) -> &Handle<W> {
        &self.handle
    }
}

impl<W> Drop for Worker<W> {
    fn drop(&mut self) {
        // Sending fails only if the thread has already exited.
        let _ = self.handle.sender.send(Message::Stop);
        if let Some(thread) = self.thread.take() {
            // If the thread panicked, the waiting callers have already received an error.
            let _ = thread.join();
        }
    }
}

impl<W> Clone for Handle<W> {
    fn clone(&self) -> Self {
        Self { sender: self.sender.clone(), name: self.name.clone() }
    }
}

impl<W: Work> Handle<W> {
    /// Queues a call immediately; the future is its result. An error fails the worker: all later calls return
    /// it.
    pub fn call<R, F>(&self, f: F) -> Call<R>
    where
        R: Send + 'static,
        F: FnOnce(&mut W) -> io::Result<R> + Send + 'static,
    {
        self.queue(move |slot, _| {
            let result = f(&mut slot.work);
            if let Err(error) = &result {
                slot.fail(error);
            }
            Some(result)
        })
    }

    /// As [`call`](Self::call), but skipped if the future is dropped before the call starts.
    pub fn call_if_wanted<R, F>(&self, f: F) -> Call<R>
    where
        R: Send + 'static,
        F: FnOnce(&mut W) -> io::Result<R> + Send + 'static,
    {
        self.queue(move |slot, is_wanted| {
            if !is_wanted {
                return None;
            }
            let result = f(&mut slot.work);
            if let Err(error) = &result {
                slot.fail(error);
            }
            Some(result)
        })
    }

    /// As [`call`](Self::call), but an error does not fail the worker.
    pub fn read<R, F>(&self, f: F) -> Call<R>
    where
        R: Send + 'static,
        F: FnOnce(&mut W) -> io::Result<R> + Send + 'static,
    {
        self.queue(move |slot, _| Some(f(&mut slot.work)))
    }

    /// Fails the worker with an error that another thread has found. Calls that are queued afterwards return
    /// it.
    pub fn fail(&self, error: io::Error) {
        drop(self.call(move |_| Err::<(), _>(error)));
    }

    /// As [`fail`](Self::fail), for an error that leaves the value intact: [`Work::stop`] runs first.
    pub fn stop_and_fail(&self, error: io::Error) {
        drop(self.call(move |work| {
            work.stop();
            Err::<(), _>(error)
        }));
    }

    /// Queues `check` every [`CHECK_INTERVAL`](crate::watch::CHECK_INTERVAL), until the result is dropped. An
    /// error fails the worker.
    ///
    /// # Errors
    ///
    /// The thread cannot be spawned.
    pub fn watch(&self, check: fn(&mut W) -> io::Result<()>) -> io::Result<Watcher> {
        let sender = self.sender.clone();
        Watcher::spawn(Box::new(move || drop(sender.send(Message::Check(check)))))
    }

    /// Resolves when the worker fails, panics or stops.
    pub fn failed(&self) -> impl Future<Output = io::Error> + Send + 'static {
        let (watcher, error) = oneshot::channel();
        let watch = Box::new(move |slot: &mut Slot<W>| {
            slot.watchers.push(watcher);
            slot.notify_watchers();
        });
        // If the thread has exited, `watcher` is dropped, and the future resolves.
        let _ = self.sender.send(Message::Call(watch));
        let name = self.name.clone();
        async move { error.await.map_or_else(|oneshot::Canceled| closed(&name), |error| with_name(&name, &error)) }
    }

    fn queue<R, F>(&self, f: F) -> Call<R>
    where
        R: Send + 'static,
        F: FnOnce(&mut Slot<W>, bool) -> Option<io::Result<R>> + Send + 'static,
    {
        let (reply, response) = oneshot::channel();
        let name = self.name.clone();
        let call = Box::new(move |slot: &mut Slot<W>| {
            let result = match &slot.failure {
                Some(failure) => Some(Err(failure.error())),
                None => f(slot, !reply.is_canceled()),
            };
            if let Some(result) = result {
                // The caller may have dropped its future.
                let _ = reply.send(result.map_err(|error| with_name(&name, &error)));
            }
        });
        // If the thread has exited, the message and `reply` are dropped here, and the future returns an
        // error.
        let _ = self.sender.send(Message::Call(call));
        Call { response, name: self.name.clone() }
    }
}

impl<W: Work> Slot<W> {
    fn fail(&mut self, error: &io::Error) {
        if self.failure.is_none() {
            self.failure = Some(Failure { kind: error.kind(), message: error.to_string().into() });
            self.notify_watchers();
            self.work.on_failure(error);
        }
    }

    fn notify_watchers(&mut self) {
        let Some(Failure { kind, message }) = &self.failure else { return };
        for watcher in self.watchers.drain(..) {
            // The watcher may have been dropped.
            let _ = watcher.send(io::Error::new(*kind, message.to_string()));
        }
    }
}

impl Failure {
    fn error(&self) -> io::Error {
        io::Error::new(self.kind, format!("an earlier operation failed: {}", self.message))
    }
}

/// Prefixes `error` with `name`.
fn with_name(name: &str, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{name}: {error}"))
}

fn closed(name: &str) -> io::Error {
    io::Error::other(format!("{name}: the store is closed, or its thread panicked"))
}

fn run<W: Work>(mut slot: Slot<W>, receiver: &mpsc::Receiver<Message<W>>) {
    let mut idle_since = None;
    loop {
        let idle_after = slot.failure.is_none().then(|| slot.work.idle_after()).flatten();
        let received = match idle_after {
            Some(time) => {
                let now = Instant::now();
                receiver.recv_timeout(time.saturating_sub(now - *idle_since.get_or_insert(now)))
            }
            None => receiver.recv().map_err(|_| RecvTimeoutError::Disconnected),
        };
        if !matches!(received, Ok(Message::Check(_))) {
            idle_since = None;
        }
        let result = match received {
            Ok(Message::Call(call)) => {
                call(&mut slot);
                if slot.failure.is_none() { slot.work.after_call() } else { Ok(()) }
            }
            Ok(Message::Check(check)) if slot.failure.is_none() => check(&mut slot.work),
            Ok(Message::Check(_)) => Ok(()),
            Err(RecvTimeoutError::Timeout) => slot.work.idle(),
            Ok(Message::Stop) | Err(RecvTimeoutError::Disconnected) => break,
        };
        if let Err(error) = result {
            tracing::error!(%error, "work between calls failed");
            slot.fail(&error);
        }
    }
    if slot.failure.is_none() {
        slot.work.stop();
    }
}

/// The result of a call.
#[must_use = "the result may be an error"]
pub struct Call<R> {
    response: oneshot::Receiver<io::Result<R>>,
    name: Arc<str>,
}

impl<R> Future for Call<R> {
    type Output = io::Result<R>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<R>> {
        Poll::Ready(match ready!(Pin::new(&mut self.response).poll(context)) {
            Ok(result) => result,
            Err(oneshot::Canceled) => Err(closed(&self.name)),
        })
    }
}

/// Runs `f` on a new thread named `thread`. The argument of `f` returns `false` once the future has been
/// dropped. `name`, such as a path, prefixes its errors.
///
/// # Errors
///
/// The thread cannot be spawned.
#[doc(alias = "spawn_blocking")]
pub fn run_aside<R, F>(thread: &str, name: impl Into<Arc<str>>, f: F) -> io::Result<Call<R>>
where
    R: Send + 'static,
    F: FnOnce(&dyn Fn() -> bool) -> io::Result<R> + Send + 'static,
{
    let (reply, response) = oneshot::channel();
    let name: Arc<str> = name.into();
    let on_thread = name.clone();
    spawn_thread(
        thread,
        Box::new(move || {
            let result = f(&|| !reply.is_canceled());
            let _ = reply.send(result.map_err(|error| with_name(&on_thread, &error)));
        }),
    )?;
    Ok(Call { response, name })
}

/// Not generic, so that the code of the thread is compiled once.
fn spawn_thread(name: &str, run: Box<dyn FnOnce() + Send>) -> io::Result<JoinHandle<()>> {
    std::thread::Builder::new().name(name.into()).spawn(run)
}
