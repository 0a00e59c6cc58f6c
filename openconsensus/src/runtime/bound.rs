//! Keeps a node's tasks and timers on the runtime that started it, from whichever thread its handles are
//! called.

use std::future::Future;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::{Instant, SystemTime};

use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::select;

use super::context::{self, Context};
use super::{AsyncRuntime, BoxFuture, MaybeSend};

/// The runtime context in which a node has started. Clones share it. The default has none, and leaves each
/// call in its caller's.
#[derive(Clone, Default)]
pub(crate) struct Binding(Arc<RwLock<Option<Context>>>);

impl Binding {
    pub(crate) fn current() -> Self {
        Self(Arc::new(RwLock::new(context::current())))
    }

    pub(crate) fn bind<R: AsyncRuntime>(&self, runtime: R) -> Bound<R> {
        Bound { runtime, binding: self.clone() }
    }

    /// Takes over the context of `other`, for later tasks and timers.
    pub(crate) fn adopt(&self, other: &Self) {
        let context = other.0.read().unwrap_or_else(PoisonError::into_inner).clone();
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = context;
    }

    /// The context, unless the caller is in it.
    fn remote(&self) -> Option<Context> {
        let bound = self.0.read().unwrap_or_else(PoisonError::into_inner);
        bound.as_ref().filter(|bound| !context::is_current(bound)).cloned()
    }
}

/// A runtime that spawns and sleeps in the context of a [`Binding`].
#[derive(Clone)]
pub(crate) struct Bound<R> {
    runtime: R,
    binding: Binding,
}

impl<R: AsyncRuntime> Bound<R> {
    /// Sleeps in a task, which ends when the receiver is dropped. If the caller polled the timer itself, it
    /// would panic once the runtime has shut down. This way, it only wakes early.
    #[cold]
    fn sleep_in_task(&self, deadline: Instant) -> oneshot::Receiver<()> {
        let (runtime, (mut sleeping, woken)) = (self.runtime.clone(), oneshot::channel());
        let task: BoxFuture<'static, ()> = Box::pin(async move {
            select(std::pin::pin!(runtime.sleep_until(deadline)), sleeping.cancellation()).await;
        });
        self.spawn(task);
        woken
    }
}

#[deny(clippy::missing_trait_methods)]
impl<R: AsyncRuntime> AsyncRuntime for Bound<R> {
    fn spawn(&self, task: impl Future<Output = ()> + MaybeSend + 'static) {
        match self.binding.remote() {
            None => self.runtime.spawn(task),
            Some(bound) => context::enter(&bound, || self.runtime.spawn(task)),
        }
    }

    fn now(&self) -> Instant {
        self.runtime.now()
    }

    fn sleep_until(&self, deadline: Instant) -> impl Future<Output = ()> + MaybeSend + 'static {
        match self.binding.remote() {
            None => self.runtime.sleep_until(deadline).left_future(),
            Some(_) => self.sleep_in_task(deadline).map(drop).right_future(),
        }
    }

    fn wall_clock(&self) -> SystemTime {
        self.runtime.wall_clock()
    }

    fn seed(&self) -> u64 {
        self.runtime.seed()
    }

    fn threads(&self) -> usize {
        self.runtime.threads()
    }
}
