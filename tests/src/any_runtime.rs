//! `AnyRuntime`: a type-erased runtime.

use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use openconsensus::{AsyncRuntime, BoxFuture, MaybeSend, MaybeSync, TokioRuntime};

/// A type-erased [`AsyncRuntime`], so that the same network and fault injectors work on tokio, in a
/// simulation and on any other executor. Clones share the runtime.
///
/// It can have an event observer ([`with_notes`](Self::with_notes)). A simulation uses one to record its
/// trace.
#[derive(Clone)]
pub struct AnyRuntime {
    runtime: Arc<dyn Erased>,
    notes: Option<Arc<dyn Notes>>,
}

/// An observer of human-readable events.
#[doc(alias = "Observer")]
pub trait Notes: MaybeSend + MaybeSync + 'static {
    /// Records that `what` happened now. Formatting is deferred until the observer needs the text.
    fn note(&self, what: fmt::Arguments<'_>);
}

/// An object-safe [`AsyncRuntime`].
trait Erased: MaybeSend + MaybeSync {
    fn spawn(&self, task: BoxFuture<'static, ()>);
    fn now(&self) -> Instant;
    fn wall_clock(&self) -> SystemTime;
    fn sleep_until(&self, deadline: Instant) -> BoxFuture<'static, ()>;
    fn seed(&self) -> u64;
    fn threads(&self) -> usize;
}

impl<R: AsyncRuntime> Erased for R {
    fn spawn(&self, task: BoxFuture<'static, ()>) {
        AsyncRuntime::spawn(self, task);
    }

    fn now(&self) -> Instant {
        AsyncRuntime::now(self)
    }

    fn wall_clock(&self) -> SystemTime {
        AsyncRuntime::wall_clock(self)
    }

    fn sleep_until(&self, deadline: Instant) -> BoxFuture<'static, ()> {
        Box::pin(AsyncRuntime::sleep_until(self, deadline))
    }

    fn seed(&self) -> u64 {
        AsyncRuntime::seed(self)
    }

    fn threads(&self) -> usize {
        AsyncRuntime::threads(self)
    }
}

impl AnyRuntime {
    /// Wraps `runtime` without an observer.
    pub fn new(runtime: impl AsyncRuntime) -> Self {
        Self { runtime: Arc::new(runtime), notes: None }
    }

    /// Wraps `runtime` with an observer.
    pub fn with_notes(runtime: impl AsyncRuntime, notes: impl Notes) -> Self {
        Self { runtime: Arc::new(runtime), notes: Some(Arc::new(notes)) }
    }

    /// The caller's tokio runtime or `LocalSet`.
    pub fn tokio() -> Self {
        Self::new(TokioRuntime)
    }

    /// Reports an event to the observer, if there is one.
    pub fn note(&self, what: fmt::Arguments<'_>) {
        if let Some(notes) = &self.notes {
            notes.note(what);
        }
    }

    /// Sleeps for at least `duration`.
    #[doc(alias = "sleep")]
    pub async fn let_pass(&self, duration: Duration) {
        let deadline = AsyncRuntime::now(self) + duration;
        // A timer may fire early.
        while AsyncRuntime::now(self) < deadline {
            AsyncRuntime::sleep_until(self, deadline).await;
        }
    }
}

#[deny(clippy::missing_trait_methods)]
impl AsyncRuntime for AnyRuntime {
    fn spawn(&self, task: impl Future<Output = ()> + MaybeSend + 'static) {
        self.runtime.spawn(Box::pin(task));
    }

    fn now(&self) -> Instant {
        self.runtime.now()
    }

    fn wall_clock(&self) -> SystemTime {
        self.runtime.wall_clock()
    }

    fn sleep_until(&self, deadline: Instant) -> impl Future<Output = ()> + MaybeSend + 'static {
        self.runtime.sleep_until(deadline)
    }

    fn seed(&self) -> u64 {
        self.runtime.seed()
    }

    fn threads(&self) -> usize {
        self.runtime.threads()
    }
}

impl fmt::Debug for AnyRuntime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AnyRuntime").finish_non_exhaustive()
    }
}
