//! What the driver needs from an executor, and the only file that knows about `Send` modes.
//!
//! With the feature `single-threaded` nothing in this crate asks for [`Send`] or [`Sync`]: [`MaybeSend`] and
//! [`MaybeSync`] hold for every type, and a whole node may live on one thread with stores that are neither.

use std::future::Future;
use std::hash::{BuildHasher, Hasher};
use std::pin::Pin;
use std::time::{Instant, SystemTime};

use bytes::Bytes;
use futures::Stream;

#[cfg(not(feature = "single-threaded"))]
mod mode {
    /// Expands to the given items, or to one error with the feature `single-threaded`.
    #[doc(hidden)]
    #[macro_export]
    macro_rules! require_send {
        ($($items:tt)*) => { $($items)* };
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
}

#[cfg(feature = "single-threaded")]
mod mode {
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
}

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
/// It is a value so that a simulation can give each node its own clock. Clones must be cheap and share one clock.
pub trait AsyncRuntime: Clone + MaybeSend + MaybeSync + 'static {
    /// Runs `task` to completion, concurrently with the caller. Called a few times at start, and for background work
    /// such as snapshots. Dropping a node's tasks stops the node.
    fn spawn(&self, task: impl Future<Output = ()> + MaybeSend + 'static);

    /// The time on a monotonic clock.
    fn now(&self) -> Instant;

    /// Resolves at or soon after `deadline`, or at once if it has passed. Waking early is harmless.
    fn sleep_until(&self, deadline: Instant) -> impl Future<Output = ()> + MaybeSend + 'static;

    /// The wall clock, which must advance while the machine is suspended. It may be wrong or jump without affecting
    /// replication.
    ///
    /// A new leader starts [log time](crate::guide::time) from it. With
    /// [leases](crate::Config::lease_clock_drift_ppm_max), a leader also drops its lease when this clock and
    /// [`now`](Self::now) disagree on the elapsed time.
    fn wall_clock(&self) -> SystemTime {
        SystemTime::now()
    }

    /// A random seed that differs between nodes and between starts. It seeds the election timeouts. A simulation
    /// overrides it to make runs reproducible.
    fn seed(&self) -> u64 {
        // The standard library keys each `RandomState` from the operating system's source of randomness.
        std::collections::hash_map::RandomState::new().build_hasher().finish()
    }

    /// How many threads run spawned tasks. A [`Host`](crate::Host) derives its number of workers from it. The default is 1.
    fn threads(&self) -> usize {
        1
    }
}

/// Runs nodes on tokio: on the current runtime, or on the current `LocalSet` with the feature `single-threaded`.
///
/// [`AsyncRuntime::spawn`] panics outside a tokio runtime, so [`Raft::start`](crate::Raft::start) must be called
/// inside one. The runtime needs its timer enabled.
#[cfg(feature = "tokio")]
#[derive(Clone, Copy, Debug, Default)]
pub struct TokioRuntime;

#[cfg(feature = "tokio")]
impl AsyncRuntime for TokioRuntime {
    #[cfg(not(feature = "single-threaded"))]
    fn spawn(&self, task: impl Future<Output = ()> + MaybeSend + 'static) {
        drop(tokio::spawn(task));
    }

    #[cfg(feature = "single-threaded")]
    fn spawn(&self, task: impl Future<Output = ()> + MaybeSend + 'static) {
        drop(tokio::task::spawn_local(task));
    }

    #[cfg(not(feature = "single-threaded"))]
    fn threads(&self) -> usize {
        tokio::runtime::Handle::current().metrics().num_workers()
    }

    fn now(&self) -> Instant {
        tokio::time::Instant::now().into_std()
    }

    fn sleep_until(&self, deadline: Instant) -> impl Future<Output = ()> + MaybeSend + 'static {
        tokio::time::sleep_until(deadline.into())
    }
}

/// A pinned, boxed timer of some runtime, so that loops can keep one in a field.
pub(crate) type BoxTimer = Pin<Box<dyn TimerFuture>>;

/// `Future<Output = ()> + MaybeSend`, as one trait so that it can be boxed in both modes.
pub(crate) trait TimerFuture: Future<Output = ()> + MaybeSend {}
impl<T: Future<Output = ()> + MaybeSend> TimerFuture for T {}
