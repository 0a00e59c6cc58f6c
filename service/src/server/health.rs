//! The health of a node and of its peers, for its status.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use openconsensus::monitoring::NodeHealth;
use openconsensus::{Health, HealthFault};

use super::{AnyRaft, NetworkStatus};
use crate::proto::{self, NodeStatus};
use crate::store::Untyped;

/// How long a peer must be unhealthy before its status shows a fault that also occurs briefly under load.
const FAULT_DURATION_MIN: Duration = Duration::from_secs(5);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);

/// Tracks since when each peer has been unhealthy, and since when no connection to it opens.
pub(super) struct HealthTracker {
    raft: AnyRaft,
    network: Arc<dyn NetworkStatus>,
    unhealthy: Since,
    refusing: Since,
}

impl HealthTracker {
    /// Spawns a task that samples `raft` until the tracker is dropped.
    pub(super) fn start(raft: AnyRaft, network: Arc<dyn NetworkStatus>) -> Arc<Self> {
        let tracker =
            Arc::new(Self { raft, network, unhealthy: Since::default(), refusing: Since::default() });
        let weak = Arc::downgrade(&tracker);
        tokio::spawn(async move {
            while weak.upgrade().map(|tracker| tracker.sample()).is_some() {
                tokio::time::sleep(SAMPLE_INTERVAL).await;
            }
        });
        tracker
    }

    /// Sets the health of the node and of each of its peers.
    pub(super) fn add_to(&self, status: &mut NodeStatus) {
        let health = self.sample();
        status.health = Some(to_proto(health.own()));
        // The time of the last contact is published at least with each heartbeat.
        let margin = Duration::from_millis(self.raft.config().election_timeout_ms);
        for peer in &mut status.peers {
            let silence = peer.contact_ms.filter(|_| peer.active).map(Duration::from_millis);
            peer.is_inbound_only =
                silence.is_some_and(|silence| silence + margin < self.refusing.elapsed(peer.id));
            let Some(mut health) = health.peer(peer.id) else { continue };
            // A burst of writes makes a healthy peer lag, and a reconnect makes it unreachable.
            let may_be_brief = peer.active
                && matches!(health.fault, Some(HealthFault::LogLagging | HealthFault::Unreachable));
            if may_be_brief && self.unhealthy.elapsed(peer.id) < FAULT_DURATION_MIN {
                health.fault = None;
            }
            peer.health = Some(to_proto(health));
        }
    }

    fn sample(&self) -> Health<Untyped> {
        let health = self.raft.health();
        self.unhealthy.update(health.peers().filter(|(_, peer)| peer.fault.is_some()).map(|(id, _)| id));
        self.refusing
            .update(health.peers().map(|(id, _)| id).filter(|id| self.network.last_error(*id).is_some()));
        health
    }
}

/// Since when a condition has held for each peer.
#[derive(Default)]
struct Since(Mutex<BTreeMap<u64, Instant>>);

impl Since {
    /// It now holds for exactly these peers.
    fn update(&self, peers: impl Iterator<Item = u64>) {
        let (mut since, now) = (self.0.lock().unwrap_or_else(PoisonError::into_inner), Instant::now());
        *since = peers.map(|id| (id, since.get(&id).copied().unwrap_or(now))).collect();
    }

    /// Zero if it does not hold.
    fn elapsed(&self, peer: u64) -> Duration {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .get(&peer)
            .map_or(Duration::ZERO, Instant::elapsed)
    }
}

fn to_proto(health: NodeHealth) -> proto::NodeHealth {
    let fault = health.fault.map(|fault| proto::Fault {
        name: fault.name().into(),
        cause: fault.to_string(),
        remedy: fault.remedy().into(),
    });
    proto::NodeHealth { fault, applied_index: health.applied, apply_delay_ms: health.apply_delay_ms }
}
