//! A watch: the latest metrics, or anything else, and a way to wait for later ones.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::{Shared, poll_fn};
use futures::task::AtomicWaker;

use crate::driver::lock;
use crate::error::Fatal;
use crate::metrics::{RaftMetrics, RoleName};
use crate::type_config::TypeConfig;

/// The place where the core loop puts the latest value of something, and where any number of [`Watch`]es look.
pub(crate) struct Latest<T> {
    state: Mutex<State<T>>,
    /// Somebody has looked, or waits, since the last value came.
    is_wanted: AtomicBool,
    /// Woken when somebody wants to see the latest value, if it only comes then.
    source: Option<Arc<AtomicWaker>>,
}

struct State<T> {
    value: Arc<T>,
    /// Resolves when another value has taken the place of this one.
    replaced: Shared<oneshot::Receiver<()>>,
    /// Says nothing. It is dropped together with the value, and that wakes all who wait.
    _lasts: oneshot::Sender<()>,
}

impl<T> State<T> {
    fn new(value: T) -> Self {
        let (lasts, replaced) = oneshot::channel();
        Self { value: Arc::new(value), replaced: replaced.shared(), _lasts: lasts }
    }
}

impl<T> Latest<T> {
    pub(crate) fn new(first: T) -> Arc<Self> {
        Arc::new(Self { state: Mutex::new(State::new(first)), is_wanted: false.into(), source: None })
    }

    /// `source` puts in some values only when they are [wanted](Self::is_wanted), and is woken then.
    pub(crate) fn on_demand(first: T, source: Arc<AtomicWaker>) -> Arc<Self> {
        Arc::new(Self { state: Mutex::new(State::new(first)), is_wanted: false.into(), source: Some(source) })
    }

    pub(crate) fn latest(&self) -> Arc<T> {
        self.want();
        self.published()
    }

    /// What was published last, whether there is something later or not.
    pub(crate) fn published(&self) -> Arc<T> {
        lock(&self.state).value.clone()
    }

    pub(crate) fn is_wanted(&self) -> bool {
        self.is_wanted.load(Ordering::Acquire)
    }

    fn want(&self) {
        if let Some(source) = &self.source
            && !self.is_wanted.swap(true, Ordering::AcqRel)
        {
            source.wake();
        }
    }

    /// Makes `value` the latest, and wakes all who wait.
    pub(crate) fn publish(&self, value: T) {
        self.is_wanted.store(false, Ordering::Release);
        let state = State::new(value);
        let previous = std::mem::replace(&mut *lock(&self.state), state);
        // Not under the lock: whoever is woken may look at once.
        drop(previous);
    }
}

impl<C: TypeConfig> Latest<RaftMetrics<C>> {
    /// The node has stopped: the last metrics, with the reason. It leads no more, whatever it did, and knows of no leader.
    pub(crate) fn stop(&self, reason: Fatal) {
        self.publish(RaftMetrics {
            role: RoleName::Follower,
            leader: None,
            lease_ms: None,
            peers: BTreeMap::new(),
            fatal: Some(reason),
            ..(*self.latest()).clone()
        });
    }
}

/// Waits for later values than it has seen.
pub(super) struct Watch<T> {
    pub(super) source: Arc<Latest<T>>,
    /// Resolves when there is a later value than the one that was seen last; `None` when none was.
    later: Option<Shared<oneshot::Receiver<()>>>,
}

impl<T> Watch<T> {
    pub(super) fn new(source: Arc<Latest<T>>) -> Self {
        Self { source, later: None }
    }

    /// Ready with the latest value if it was not seen yet.
    pub(super) fn poll_changed(&mut self, cx: &mut Context<'_>) -> Poll<Arc<T>> {
        if let Some(later) = &mut self.later {
            // The sender was dropped: that is what it is for.
            let is_replaced = later.poll_unpin(cx).map(drop);
            if is_replaced.is_pending() {
                self.source.want();
            }
            ready!(is_replaced);
        }
        let state = lock(&self.source.state);
        self.later = Some(state.replaced.clone());
        Poll::Ready(state.value.clone())
    }
}

/// Watches a node's metrics. Cheap to clone; a clone inherits which metrics were seen. Does not keep the node alive.
pub struct MetricsWatch<C: TypeConfig> {
    watch: Watch<RaftMetrics<C>>,
}

impl<C: TypeConfig> MetricsWatch<C> {
    /// A watch that has seen nothing yet.
    pub(crate) fn new(source: Arc<Latest<RaftMetrics<C>>>) -> Self {
        Self { watch: Watch::new(source) }
    }

    /// Returns the latest metrics, without marking them as seen for [`changed`](Self::changed).
    pub fn latest(&self) -> Arc<RaftMetrics<C>> {
        self.watch.source.latest()
    }

    /// Waits for metrics that this method has not yet returned, and returns the latest. The first call returns at once.
    ///
    /// Changes of role, term and leader are published at once, others at most every
    /// [`metrics_interval_ms`](crate::Tuning::metrics_interval_ms). A stopped node publishes final metrics with
    /// [`fatal`](crate::RaftMetrics::fatal) set; after those, this never resolves.
    pub async fn changed(&mut self) -> Arc<RaftMetrics<C>> {
        poll_fn(|cx| self.watch.poll_changed(cx)).await
    }
}

impl<C: TypeConfig> Clone for MetricsWatch<C> {
    fn clone(&self) -> Self {
        let Watch { source, later } = &self.watch;
        Self { watch: Watch { source: source.clone(), later: later.clone() } }
    }
}

impl<C: TypeConfig> fmt::Debug for MetricsWatch<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MetricsWatch").field("latest", &self.latest()).finish_non_exhaustive()
    }
}
