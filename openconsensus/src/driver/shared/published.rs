//! A node's metrics and health, as its worker last published them.

use std::sync::Arc;
use std::time::Instant;

use crate::monitoring::health::Health;
use crate::monitoring::metrics::{Histograms, PeerMetrics, RaftMetrics};
use crate::network::NetworkError;
use crate::sync::clock::Clock;
use crate::types::{LogTime, TypeConfig};

pub(crate) struct Published<C: TypeConfig> {
    /// On a host, without peers and histograms.
    pub(crate) metrics: Arc<RaftMetrics<C>>,
    /// The peers of a node on a host. Their map would take over 1 KiB for each idle leader.
    peers: Box<[(C::NodeId, PeerMetrics)]>,
    pub(crate) health: Health<C>,
    /// The network's errors for unreachable and lagging peers.
    pub(crate) network_failures: Box<[(C::NodeId, NetworkError)]>,
    /// `None` while the node does not know the current log time.
    clocks: Option<Clocks>,
}

/// Log time and the wall clock at one instant.
#[derive(Clone, Copy)]
pub(crate) struct Clocks {
    pub(crate) at: Instant,
    pub(crate) log: LogTime,
    pub(crate) wall: LogTime,
}

impl<C: TypeConfig> Published<C> {
    pub(crate) fn new(
        mut metrics: RaftMetrics<C>,
        health: Health<C>,
        clocks: Option<Clocks>,
        is_hosted: bool,
    ) -> Self {
        let peers =
            if is_hosted { std::mem::take(&mut metrics.peers).into_iter().collect() } else { Box::default() };
        Self { metrics: Arc::new(metrics), peers, health, network_failures: Box::default(), clocks }
    }

    pub(crate) fn log_time(&self, clock: &dyn Clock) -> Option<LogTime> {
        self.clocks.map(|Clocks { at, log, .. }| log + clock.now().saturating_duration_since(at))
    }

    /// The wall clock minus log time. With a `clock` it is current, even if the node is quiesced and
    /// publishes nothing.
    pub(crate) fn clock_skew_ms(&self, clock: Option<&dyn Clock>) -> Option<i64> {
        match clock {
            Some(clock) => Some(clock.time_of_day().minus_ms(self.log_time(clock)?)),
            None => self.clocks.map(|Clocks { log, wall, .. }| wall.minus_ms(log)),
        }
    }

    /// The complete metrics. A node on a host needs its worker's histograms.
    pub(crate) fn complete(&self, host_histograms: Option<Arc<Histograms>>) -> Arc<RaftMetrics<C>> {
        let Some(histograms) = host_histograms else { return self.metrics.clone() };
        let mut metrics = RaftMetrics { histograms, ..RaftMetrics::clone(&self.metrics) };
        metrics.peers.extend(self.peers.iter().cloned());
        Arc::new(metrics)
    }
}
