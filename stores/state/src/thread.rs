//! `StateThread`: runs the snapshot protocol for a backend that one thread owns.

use std::io::{self, Write};
use std::sync::Arc;

use openconsensus::{AppliedState, BoxFuture, MaybeSend, Snapshot, SnapshotMeta};
use openconsensus_store_common::worker::{Call, Handle, Work, Worker, run_aside};

use crate::config::SendConfig;
use crate::protocol::{self, Backend, Failure};
use crate::snapshot::Sender;

/// Writes a captured state as the content of a snapshot. Its second argument returns false once the build is
/// cancelled.
pub type WriteContent = Box<dyn FnOnce(&mut dyn Write, &dyn Fn() -> bool) -> io::Result<()> + Send>;

/// A [`Backend`] that a [`StateThread`] owns.
pub trait ThreadBackend<C: SendConfig>: Backend<C> + Work {
    /// The applied state.
    fn applied(&self) -> &AppliedState<C>;

    /// Captures the state at [`applied`](Self::applied), so that another thread can write it out while
    /// `apply` continues.
    fn capture(&mut self) -> Result<WriteContent, Failure>;
}

/// The thread that owns a backend, and another that reads snapshots for peers.
///
/// Each method queues its first call at once, so calls run in the order in which they were made. Dropping it
/// completes the queued calls.
pub struct StateThread<B> {
    worker: Worker<B>,
    sender: Worker<Sender>,
    /// The prefix of thread names.
    kind: &'static str,
    name: Arc<str>,
}

impl<B> StateThread<B> {
    /// The name of the store in errors.
    pub fn name(&self) -> &str {
        &self.name
    }
}

impl<B: Work> StateThread<B> {
    /// Spawns the threads, whose names begin with `kind`. `name` identifies the store in errors.
    pub fn spawn(kind: &'static str, name: &str, backend: B) -> io::Result<Self> {
        let worker = Worker::spawn(&format!("{kind} state"), name, backend)?;
        Ok(Self { worker, sender: Sender::spawn(&format!("{kind} sending"), name)?, kind, name: name.into() })
    }

    /// The handle that queues calls on the backend.
    pub fn handle(&self) -> &Handle<B> {
        self.worker.handle()
    }

    /// Calls `capture` on the backend, and runs the job that it returns on a new thread. The job's argument
    /// returns false once the future is dropped.
    ///
    /// The backend's thread starts the job, even if the future is never polled, so that a large capture is
    /// never freed on the executor.
    pub fn run_job<R, J>(
        &self,
        task: &str,
        capture: impl FnOnce(&mut B) -> Result<J, Failure> + Send + 'static,
    ) -> BoxFuture<'static, io::Result<R>>
    where
        R: Send + 'static,
        J: FnOnce(&dyn Fn() -> bool) -> io::Result<R> + Send + 'static,
    {
        let (thread, name) = (format!("{} {task}", self.kind), self.name.clone());
        let started = self.attempt(move |backend| Ok(run_aside(&thread, name, capture(backend)?)?));
        Box::pin(async move { started.await??.await })
    }

    /// See [`RaftStateMachine::build_snapshot`](openconsensus::RaftStateMachine::build_snapshot).
    pub fn build_snapshot<C: SendConfig>(&self) -> BoxFuture<'static, io::Result<SnapshotMeta<C>>>
    where
        B: ThreadBackend<C>,
    {
        let built = self.run_job("snapshot", |backend| {
            let (dir, file, applied) =
                (backend.dir().clone(), backend.create_file()?, backend.applied().clone());
            let content = backend.capture()?;
            Ok(move |is_wanted: &dyn Fn() -> bool| {
                dir.write(file, applied, |output| content(output, is_wanted))
            })
        });
        let (handle, name) = (self.handle().clone(), self.name.clone());
        Box::pin(async move {
            let built = built.await?;
            // A cancelled build only drops its temporary file.
            handle
                .call_if_wanted(move |backend| split(&name, protocol::publish(backend, built, None)))
                .await?
        })
    }

    /// See [`RaftStateMachine::current_snapshot`](openconsensus::RaftStateMachine::current_snapshot).
    pub fn current_snapshot<C: SendConfig>(
        &self,
    ) -> impl Future<Output = io::Result<Option<Snapshot<C>>>> + MaybeSend
    where
        B: ThreadBackend<C>,
    {
        let opened = self.handle().read(|backend| protocol::open_current(backend));
        let sender = self.sender.handle().clone();
        async move { Ok(opened.await?.map(|(meta, frames)| Snapshot { meta, data: frames.stream(sender) })) }
    }

    /// See [`RaftStateMachine::install_snapshot`](openconsensus::RaftStateMachine::install_snapshot).
    pub fn install_snapshot<C: SendConfig>(
        &mut self,
        Snapshot { meta, data }: Snapshot<C>,
    ) -> impl Future<Output = io::Result<()>> + MaybeSend
    where
        B: ThreadBackend<C>,
    {
        let begun = self.attempt(move |backend| {
            Ok((protocol::begin_receiving(backend, backend.applied().last_applied, &meta)?, meta))
        });
        let (handle, name) = (self.handle().clone(), self.name.clone());
        async move {
            let (received, meta) = begun.await??;
            let received = received.receive(data, &handle).await?;
            handle.call(move |backend| split(&name, protocol::install(backend, received, &meta))).await?
        }
    }

    /// Queues `step` on the backend. Only a fatal failure stops the thread.
    pub fn run<R: Send + 'static>(
        &self,
        step: impl FnOnce(&mut B) -> Result<R, Failure> + Send + 'static,
    ) -> BoxFuture<'static, io::Result<R>> {
        let attempt = self.attempt(step);
        Box::pin(async move { attempt.await? })
    }

    fn attempt<R: Send + 'static>(
        &self,
        step: impl FnOnce(&mut B) -> Result<R, Failure> + Send + 'static,
    ) -> Call<io::Result<R>> {
        let name = self.name.clone();
        self.handle().call(move |backend| split(&name, step(backend)))
    }
}

/// Converts the result of a step to that of a call. The outer error fails the worker; the inner one only
/// reaches the caller.
fn split<R>(name: &str, result: Result<R, Failure>) -> io::Result<io::Result<R>> {
    match result {
        Ok(value) => Ok(Ok(value)),
        Err(Failure::Rejected(error)) => Ok(Err(io::Error::new(error.kind(), format!("{name}: {error}")))),
        Err(Failure::Fatal(error)) => Err(error),
    }
}
