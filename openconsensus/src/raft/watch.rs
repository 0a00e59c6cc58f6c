//! Watching a node's metrics.

use std::fmt;
use std::future::poll_fn;
use std::sync::{Arc, Mutex};

use crate::driver::{Published, Shared};
use crate::error::Fatal;
use crate::monitoring::health::Health;
use crate::monitoring::metrics::{Histograms, RaftMetrics};
use crate::network::NetworkError;
use crate::runtime::IfThreadSafe;
use crate::sync::clock::Clock;
use crate::sync::{Interest, Latest, Watch, lock};
use crate::types::TypeConfig;

/// Watches a node's metrics. Cheap to clone; a clone inherits which metrics were seen. Does not keep the node
/// alive.
pub struct MetricsWatch<C: TypeConfig> {
    watch: Watch<Published<C>>,
    host_histograms: Option<Arc<Latest<Histograms>>>,
    has_diverged: Arc<Mutex<Option<bool>>>,
    #[cfg(feature = "metrics")]
    exported: Arc<crate::monitoring::Exported>,
    /// A watch may move to another thread even if the runtime may not.
    clock: IfThreadSafe<dyn Clock>,
}

impl<C: TypeConfig> MetricsWatch<C> {
    /// The first call of `changed` on the new watch returns at once.
    pub(crate) fn new(shared: &Shared<C>) -> Self {
        Self {
            watch: Watch::new(shared.watch.clone()),
            host_histograms: shared.host_histograms.clone(),
            has_diverged: shared.has_diverged.clone(),
            #[cfg(feature = "metrics")]
            exported: shared.exported.clone(),
            clock: IfThreadSafe::new(&shared.clock),
        }
    }

    #[cfg(feature = "metrics")]
    pub(crate) fn exported(&self) -> &crate::monitoring::Exported {
        &self.exported
    }

    fn complete(&self, published: &Published<C>) -> Arc<RaftMetrics<C>> {
        published.complete(self.host_histograms.as_ref().map(|histograms| histograms.published()))
    }

    /// Returns the latest metrics, without marking them as seen for [`changed`](Self::changed).
    pub fn latest(&self) -> Arc<RaftMetrics<C>> {
        self.complete(&self.watch.latest())
    }

    /// The health of this node and, on a leader, of its peers. It is published with the metrics, so
    /// [`changed`](Self::changed) waits for both.
    pub fn health(&self) -> Health<C> {
        self.watch.latest().health.clone()
    }

    /// Why [`health`](Self::health) shows `peer` as unreachable or lagging, if the network
    /// [knows](crate::RaftNetwork::failure): for example, a size limit that an entry exceeds.
    pub fn network_failure(&self, peer: C::NodeId) -> Option<NetworkError> {
        let published = self.watch.latest();
        published.network_failures.iter().find(|(id, _)| *id == peer).map(|(_, error)| error.clone())
    }

    /// Whether this node was among the [diverged](crate::Comparison::diverged) ones when it was last
    /// [compared](crate::Raft::compare_replicas). `None` if no comparison has shown that either way since the
    /// node started, or since [`clear_divergence`](crate::Raft::clear_divergence). `Some(true)` survives a
    /// restart.
    pub fn has_diverged(&self) -> Option<bool> {
        *lock(&self.has_diverged)
    }

    /// This node's wall clock minus the current [log time](crate::guide::reads#clock-skew), in milliseconds:
    /// positive if the clock is ahead. It is measured in this call or, with the feature `single-threaded`,
    /// when the metrics were published.
    ///
    /// `None` on a stopped node, and on one that has restarted or caught up, until it leads or its leader has
    /// told it the time.
    pub fn clock_skew_ms(&self) -> Option<i64> {
        self.watch.latest().clock_skew_ms(self.clock.get())
    }

    /// Waits for metrics that this method has not yet returned, and returns the latest. The first call
    /// returns at once.
    ///
    /// Changes of role, term and leader are published at once, others at most every
    /// [`metrics_interval_ms`](crate::Tuning::metrics_interval_ms). On a host where this call or
    /// [`export`](crate::guide::names) follows hundreds of busy groups, the interval grows, by up to 80 ms;
    /// [`Raft::wait`](crate::Raft::wait) is not delayed. A stopped node publishes final metrics with
    /// [`fatal`](crate::RaftMetrics::fatal) set; after those, this never resolves.
    pub async fn changed(&mut self) -> Arc<RaftMetrics<C>> {
        let published = poll_fn(|cx| self.watch.poll_changed(cx)).await;
        self.complete(&published)
    }

    /// As [`changed`](Self::changed), without a host's further delay.
    pub(super) async fn changed_promptly(&mut self) -> Arc<RaftMetrics<C>> {
        let published = poll_fn(|cx| self.watch.poll_with(Interest::Prompt, cx)).await;
        self.complete(&published)
    }

    /// A node always publishes its final metrics, so this causes no others.
    pub(super) async fn stopped(mut self) -> Fatal {
        loop {
            let published = poll_fn(|cx| self.watch.poll_with(Interest::None, cx)).await;
            if let Some(fatal) = &published.metrics.fatal {
                return fatal.clone();
            }
        }
    }
}

impl<C: TypeConfig> Clone for MetricsWatch<C> {
    fn clone(&self) -> Self {
        Self {
            watch: self.watch.clone(),
            host_histograms: self.host_histograms.clone(),
            has_diverged: self.has_diverged.clone(),
            #[cfg(feature = "metrics")]
            exported: self.exported.clone(),
            clock: self.clock.clone(),
        }
    }
}

impl<C: TypeConfig> fmt::Debug for MetricsWatch<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MetricsWatch").field("latest", &self.latest()).finish_non_exhaustive()
    }
}
