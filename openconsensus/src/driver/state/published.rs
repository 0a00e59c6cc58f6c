//! A node's metrics and health, as its worker last published them.

use std::sync::Arc;

use crate::health::Health;
use crate::metrics::{Histograms, PeerMetrics, RaftMetrics};
use crate::types::TypeConfig;

pub(crate) struct Published<C: TypeConfig> {
    /// On a host, without peers and histograms.
    pub(crate) metrics: Arc<RaftMetrics<C>>,
    /// The peers of a node on a host. Their map would take over 1 KiB for each idle leader.
    peers: Box<[(C::NodeId, PeerMetrics)]>,
    pub(crate) health: Health<C>,
}

impl<C: TypeConfig> Published<C> {
    pub(crate) fn new(mut metrics: RaftMetrics<C>, health: Health<C>, is_hosted: bool) -> Self {
        let peers =
            if is_hosted { std::mem::take(&mut metrics.peers).into_iter().collect() } else { Box::default() };
        Self { metrics: Arc::new(metrics), peers, health }
    }

    /// The complete metrics. A node on a host needs its worker's histograms.
    pub(crate) fn complete(&self, host_histograms: Option<Arc<Histograms>>) -> Arc<RaftMetrics<C>> {
        let Some(histograms) = host_histograms else { return self.metrics.clone() };
        let mut metrics = RaftMetrics { histograms, ..RaftMetrics::clone(&self.metrics) };
        metrics.peers.extend(self.peers.iter().cloned());
        Arc::new(metrics)
    }
}
