//! Runs a node's background work, and turns panics into errors.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::FutureExt;
use tracing::Instrument;

use crate::error::{Fatal, panic_text};
use crate::runtime::{AsyncRuntime, BoxFuture, MaybeSend};
use crate::sync::TaskGuard;
use crate::types::TypeConfig;

use super::Shared;

/// Spawns a [`supervised`] task.
pub(crate) fn spawn<C: TypeConfig>(
    runtime: &impl AsyncRuntime,
    shared: &Arc<Shared<C>>,
    task: impl Future<Output = Result<(), Fatal>> + MaybeSend + 'static,
) {
    spawn_boxed(runtime, Box::pin(supervised(shared.clone(), task)));
}

/// A runtime compiles its scheduling code for each type of future.
pub(crate) fn spawn_boxed(runtime: &impl AsyncRuntime, task: BoxFuture<'static, ()>) {
    runtime.spawn(task);
}

/// Makes a shutdown wait for `task`. The node stops if the task fails, panics or is dropped by the executor.
pub(crate) fn supervised<C: TypeConfig>(
    shared: Arc<Shared<C>>,
    task: impl Future<Output = Result<(), Fatal>>,
) -> impl Future<Output = ()> {
    let span = shared.span.clone();
    let running = Running { _guard: shared.tasks.begin(), end: Err(Fatal::Stopped), shared };
    // `map` drops the task, and with it any store, before it calls the closure.
    without_panic(task).map(|end| running.finish(end.flatten())).instrument(span)
}

struct Running<C: TypeConfig> {
    shared: Arc<Shared<C>>,
    end: Result<(), Fatal>,
    _guard: TaskGuard,
}

impl<C: TypeConfig> Running<C> {
    fn finish(mut self, end: Result<(), Fatal>) {
        self.end = end;
    }
}

impl<C: TypeConfig> Drop for Running<C> {
    fn drop(&mut self) {
        if let Err(reason) = &self.end {
            self.shared.stop(reason.clone());
        }
    }
}

/// Not an `async fn`, whose state would hold the task twice.
fn without_panic<T>(task: impl Future<Output = T>) -> impl Future<Output = Result<T, Fatal>> {
    AssertUnwindSafe(task).catch_unwind().map(|end| end.map_err(|panic| Fatal::Panicked(panic_text(&*panic))))
}

#[inline]
pub(crate) fn guarded<T>(call: impl FnOnce() -> T) -> Result<T, Box<Fatal>> {
    catch_unwind(AssertUnwindSafe(call)).map_err(|panic| Box::new(Fatal::Panicked(panic_text(&*panic))))
}

#[inline]
pub(crate) fn poll_guarded<T>(
    future: &mut BoxFuture<'_, T>,
    cx: &mut Context<'_>,
) -> Poll<Result<T, Box<Fatal>>> {
    guarded(|| future.poll_unpin(cx).map(Ok)).unwrap_or_else(|panic| Poll::Ready(Err(panic)))
}
