//! What the driver needs from an executor, and the only file that knows about `Send` modes.
//!
//! With the feature `single-threaded`, nothing in this crate requires [`Send`] or [`Sync`]: every type
//! implements [`MaybeSend`] and [`MaybeSync`], so a node can run on one thread with stores that are neither.

// The items that depend on this feature exist with and without it.
#![cfg_attr(docsrs, doc(auto_cfg(hide(feature, values("single-threaded")))))]

mod bound;

use std::future::Future;
use std::hash::{BuildHasher, Hasher};
use std::pin::Pin;
use std::time::{Instant, SystemTime};

use bytes::Bytes;
use futures::Stream;

#[cfg(not(feature = "single-threaded"))]
mod mode {
    use std::panic::AssertUnwindSafe;
    use std::sync::Arc;

    /// Expands to the given items, or to one error with the feature `single-threaded`.
    #[doc(hidden)]
    #[macro_export]
    macro_rules! require_send {
        ($($items:tt)*) => { $($items)* };
    }

    /// Expands to the first expression, or to the second with the feature `single-threaded`.
    #[doc(hidden)]
    #[macro_export]
    macro_rules! send_or_local {
        ($send:expr, $local:expr) => {
            $send
        };
    }

    /// [`Send`], or nothing with the feature `single-threaded`.
    pub trait MaybeSend: Send {}
    impl<T: Send + ?Sized> MaybeSend for T {}

    /// [`Sync`], or nothing with the feature `single-threaded`.
    pub trait MaybeSync: Sync {}
    impl<T: Sync + ?Sized> MaybeSync for T {}

    /// A boxed future that is `Send` unless the feature `single-threaded` is on.
    pub type BoxFuture<'a, T> = futures::future::BoxFuture<'a, T>;

    /// A boxed stream that is `Send` unless the feature `single-threaded` is on.
    pub type BoxStream<'a, T> = futures::stream::BoxStream<'a, T>;

    /// A shared value in a type that must be `Send` in both modes. With the feature `single-threaded`, it
    /// holds nothing.
    pub(crate) struct IfThreadSafe<T: ?Sized>(AssertUnwindSafe<Arc<T>>);

    impl<T: ?Sized> IfThreadSafe<T> {
        pub(crate) fn new(value: &Arc<T>) -> Self {
            Self(AssertUnwindSafe(value.clone()))
        }

        pub(crate) fn get(&self) -> Option<&T> {
            Some(&**self.0)
        }
    }

    impl<T: ?Sized> Clone for IfThreadSafe<T> {
        fn clone(&self) -> Self {
            Self::new(&self.0)
        }
    }
}

#[cfg(feature = "single-threaded")]
mod mode {
    use std::marker::PhantomData;
    use std::sync::Arc;

    /// Expands to the given items, or to one error with the feature `single-threaded`.
    #[doc(hidden)]
    #[macro_export]
    macro_rules! require_send {
        ($($items:tt)*) => {
            compile_error!(concat!(
                env!("CARGO_PKG_NAME"),
                " needs Send and does not support the feature `single-threaded` of openconsensus; ",
                "`cargo tree -e features -i openconsensus` shows what enables it"
            ));
        };
    }

    /// Expands to the first expression, or to the second with the feature `single-threaded`.
    #[doc(hidden)]
    #[macro_export]
    macro_rules! send_or_local {
        ($send:expr, $local:expr) => {
            $local
        };
    }

    /// [`Send`], or nothing with the feature `single-threaded`.
    pub trait MaybeSend {}
    impl<T: ?Sized> MaybeSend for T {}

    /// [`Sync`], or nothing with the feature `single-threaded`.
    pub trait MaybeSync {}
    impl<T: ?Sized> MaybeSync for T {}

    /// A boxed future that is `Send` unless the feature `single-threaded` is on.
    pub type BoxFuture<'a, T> = futures::future::LocalBoxFuture<'a, T>;

    /// A boxed stream that is `Send` unless the feature `single-threaded` is on.
    pub type BoxStream<'a, T> = futures::stream::LocalBoxStream<'a, T>;

    /// A shared value in a type that must be `Send` in both modes. With the feature `single-threaded`, it
    /// holds nothing.
    pub(crate) struct IfThreadSafe<T: ?Sized>(PhantomData<fn(&T)>);

    impl<T: ?Sized> IfThreadSafe<T> {
        pub(crate) fn new(_: &Arc<T>) -> Self {
            Self(PhantomData)
        }

        pub(crate) fn get(&self) -> Option<&T> {
            None
        }
    }

    impl<T: ?Sized> Clone for IfThreadSafe<T> {
        fn clone(&self) -> Self {
            Self(PhantomData)
        }
    }
}

/// The context in which calls such as `tokio::spawn` find their runtime.
#[cfg(all(feature = "tokio", not(feature = "single-threaded")))]
mod context {
    pub(super) use tokio::runtime::Handle as Context;

    pub(super) fn current() -> Option<Context> {
        Context::try_current().ok()
    }

    pub(super) fn is_current(context: &Context) -> bool {
        current().is_some_and(|current| current.id() == context.id())
    }

    pub(super) fn enter(context: &Context, call: impl FnOnce()) {
        let _entered = context.enter();
        call();
    }
}

/// smol needs no context, and a handle without `Send` cannot leave the thread of its runtime.
#[cfg(any(not(feature = "tokio"), feature = "single-threaded"))]
mod context {
    #[derive(Clone)]
    pub(super) enum Context {}

    pub(super) fn current() -> Option<Context> {
        None
    }

    pub(super) fn is_current(context: &Context) -> bool {
        match *context {}
    }

    pub(super) fn enter(context: &Context, _: impl FnOnce()) {
        match *context {}
    }
}

pub(crate) use bound::Binding;
pub(crate) use mode::IfThreadSafe;
pub use mode::{BoxFuture, BoxStream, MaybeSend, MaybeSync};

/// The bytes of a snapshot, in order, in chunks of any size. An error ends it.
pub type SnapshotStream = BoxStream<'static, std::io::Result<Bytes>>;

/// Boxes a stream of chunks as a [`SnapshotStream`].
pub fn snapshot_stream<S>(stream: S) -> SnapshotStream
where
    S: Stream<Item = std::io::Result<Bytes>> + MaybeSend + 'static,
{
    Box::pin(stream)
}

/// The async runtime of a node: tasks, clocks, timers and a random seed.
///
/// It is a value so that a simulation can give each node its own clock. Clones must be cheap and share one
/// clock.
pub trait AsyncRuntime: Clone + MaybeSend + MaybeSync + 'static {
    /// Runs `task` to completion, concurrently with the caller. Called a few times at start, and for
    /// background work such as snapshots. Dropping a node's tasks stops the node.
    ///
    /// A task that wakes itself must let other ready tasks run, as a busy node yields that way. The supplied
    /// stores also wake tasks from other threads.
    fn spawn(&self, task: impl Future<Output = ()> + MaybeSend + 'static);

    /// The time on a monotonic clock.
    fn now(&self) -> Instant;

    /// Resolves at or soon after `deadline`, or at once if it has passed. Waking early is harmless.
    fn sleep_until(&self, deadline: Instant) -> impl Future<Output = ()> + MaybeSend + 'static;

    /// The wall clock, which must advance while the machine is suspended. It may be wrong or jump without
    /// affecting safety. A runtime that simulates [`now`](Self::now) should simulate this too.
    ///
    /// [Log time](crate::guide::reads#log-time) follows the wall clocks of a majority. With
    /// [leases](crate::Config::lease_clock_drift_ppm_max), a leader also drops its lease when this clock and
    /// [`now`](Self::now) disagree on the elapsed time.
    #[expect(clippy::disallowed_methods, reason = "a runtime reads the system's clocks")]
    fn wall_clock(&self) -> SystemTime {
        SystemTime::now()
    }

    /// A random seed that differs between nodes and between starts. It seeds the election timeouts. A
    /// simulation overrides it to make runs reproducible.
    fn seed(&self) -> u64 {
        // The standard library keys each `RandomState` from the operating system's source of randomness.
        std::collections::hash_map::RandomState::new().build_hasher().finish()
    }

    /// How many threads run spawned tasks. A [`Host`](crate::Host) derives its number of workers from it. The
    /// default is 1.
    fn threads(&self) -> usize {
        1
    }
}

/// Runs nodes on tokio: on the current runtime, or on the current `LocalSet` with the feature
/// `single-threaded`.
///
/// [`AsyncRuntime::spawn`] panics outside a tokio runtime, so [`Raft::start`](crate::Raft::start) must be
/// called inside one. The runtime needs its timer enabled. The node's tasks and timers then stay on that
/// runtime, and its handles [work from any thread](crate::guide::custom_parts#calling-from-other-threads).
#[cfg(feature = "tokio")]
#[derive(Clone, Copy, Debug, Default)]
pub struct TokioRuntime;

#[cfg(feature = "tokio")]
impl AsyncRuntime for TokioRuntime {
    fn spawn(&self, task: impl Future<Output = ()> + MaybeSend + 'static) {
        cfg_select! {
            feature = "single-threaded" => drop(tokio::task::spawn_local(task)),
            _ => drop(tokio::spawn(task)),
        }
    }

    #[cfg(not(feature = "single-threaded"))]
    fn threads(&self) -> usize {
        tokio::runtime::Handle::current().metrics().num_workers()
    }

    fn now(&self) -> Instant {
        tokio::time::Instant::now().into_std()
    }

    /// The system's clock. If a test pauses or advances tokio's time, this follows.
    #[expect(clippy::disallowed_methods, reason = "a runtime reads the system's clocks")]
    fn wall_clock(&self) -> SystemTime {
        let (wall, real, now) = (SystemTime::now(), Instant::now(), self.now());
        wall + now.saturating_duration_since(real) - real.saturating_duration_since(now)
    }

    fn sleep_until(&self, deadline: Instant) -> impl Future<Output = ()> + MaybeSend + 'static {
        tokio::time::sleep_until(deadline.into())
    }
}

/// Runs nodes on smol: on its global executor, or on the thread of [`block_on`](Self::block_on) with the
/// feature `single-threaded`.
///
/// The global executor has one thread, unless the environment variable `SMOL_THREADS` asks for more. On that
/// one thread, an `apply` that blocks stalls every node of the process. [The
/// guide](crate::guide::custom_parts#runtimes) lists the networks that work on smol.
#[cfg(feature = "smol")]
#[derive(Clone, Copy, Debug, Default)]
pub struct SmolRuntime;

#[cfg(feature = "smol")]
impl SmolRuntime {
    /// Runs `future` to completion on this thread. Without the feature `single-threaded` this is
    /// `smol::block_on`.
    ///
    /// With that feature, tasks cannot move to the global executor. This call then runs them too, and drops
    /// them when it returns. [`AsyncRuntime::spawn`] panics outside it, so
    /// [`Raft::start`](crate::Raft::start) must be called inside.
    pub fn block_on<T>(future: impl Future<Output = T>) -> T {
        smol_executor::block_on(future)
    }
}

#[cfg(feature = "smol")]
impl AsyncRuntime for SmolRuntime {
    fn spawn(&self, task: impl Future<Output = ()> + MaybeSend + 'static) {
        smol_executor::spawn(task);
    }

    #[cfg(not(feature = "single-threaded"))]
    fn threads(&self) -> usize {
        // smol does not report the size of its executor.
        std::env::var("SMOL_THREADS").ok().and_then(|count| count.parse().ok()).unwrap_or(1).max(1)
    }

    #[expect(clippy::disallowed_methods, reason = "a runtime reads the system's clocks")]
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn sleep_until(&self, deadline: Instant) -> impl Future<Output = ()> + MaybeSend + 'static {
        futures::FutureExt::map(smol::Timer::at(deadline), drop)
    }
}

#[cfg(all(feature = "smol", not(feature = "single-threaded")))]
mod smol_executor {
    pub(super) use smol::block_on;

    pub(super) fn spawn(task: impl Future<Output = ()> + Send + 'static) {
        smol::spawn(task).detach();
    }
}

#[cfg(all(feature = "smol", feature = "single-threaded"))]
mod smol_executor {
    use std::cell::RefCell;
    use std::rc::{Rc, Weak};

    use smol::LocalExecutor;

    type Current = Option<Weak<LocalExecutor<'static>>>;

    thread_local! {
        /// The executor of the innermost `block_on` of this thread.
        static CURRENT: RefCell<Current> = const { RefCell::new(None) };
    }

    /// Restores the previous executor when dropped, also in a panic.
    struct Restore(Current);

    impl Drop for Restore {
        fn drop(&mut self) {
            CURRENT.set(self.0.take());
        }
    }

    pub(super) fn block_on<T>(future: impl Future<Output = T>) -> T {
        let mut restore = Restore(None);
        // Dropped before `restore`, so that a task may call `spawn` while it is dropped.
        let executor = Rc::new(LocalExecutor::new());
        restore.0 = CURRENT.replace(Some(Rc::downgrade(&executor)));
        smol::block_on(executor.run(future))
    }

    pub(super) fn spawn(task: impl Future<Output = ()> + 'static) {
        let current = CURRENT.with_borrow(Clone::clone).expect(
            "with the feature `single-threaded` of openconsensus, `SmolRuntime` runs tasks only inside \
             `SmolRuntime::block_on`",
        );
        if let Some(executor) = current.upgrade() {
            executor.spawn(task).detach();
        }
    }
}

/// A pinned, boxed timer of some runtime, so that loops can keep one in a field.
pub(crate) type BoxTimer = Pin<Box<dyn TimerFuture>>;

/// `Future<Output = ()> + MaybeSend`, as one trait so that it can be boxed in both modes.
pub(crate) trait TimerFuture: Future<Output = ()> + MaybeSend {}
impl<T: Future<Output = ()> + MaybeSend> TimerFuture for T {}

#[cfg(all(test, feature = "smol", feature = "single-threaded"))]
mod tests {
    use std::rc::Rc;

    use futures::channel::oneshot;

    use super::*;

    #[test]
    fn spawning_outside_block_on_panics_instead_of_hanging() {
        SmolRuntime::block_on(async {});
        let panic = std::panic::catch_unwind(|| SmolRuntime.spawn(async {})).unwrap_err();
        assert!(panic.downcast_ref::<String>().unwrap().contains("only inside `SmolRuntime::block_on`"));
    }

    #[test]
    fn block_on_drops_its_tasks_even_if_they_spawn_when_dropped() {
        struct SpawnsWhenDropped(Rc<()>);
        impl Drop for SpawnsWhenDropped {
            fn drop(&mut self) {
                let held = self.0.clone();
                SmolRuntime.spawn(async move { drop(held) });
            }
        }
        let held = Rc::new(());
        let (guard, (started, start)) = (SpawnsWhenDropped(held.clone()), oneshot::channel());
        SmolRuntime::block_on(async {
            // An inner call must leave the outer executor current.
            SmolRuntime::block_on(async {});
            SmolRuntime.spawn(async move {
                let _guard = guard;
                started.send(()).unwrap();
                std::future::pending().await
            });
            start.await.unwrap();
        });
        assert_eq!(Rc::strong_count(&held), 1);
    }
}
