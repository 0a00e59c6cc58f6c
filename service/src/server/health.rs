//! The health of a node and of its peers, for its status.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use openconsensus::{Health, HealthFault, NodeHealth};

use super::AnyRaft;
use crate::proto::{self, NodeStatus};
use crate::store::Untyped;

/// How long a peer must be unhealthy before its status shows a fault that also occurs briefly under load.
const FAULT_DURATION_MIN: Duration = Duration::from_secs(5);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);

/// Tracks since when each peer has been unhealthy.
pub(super) struct HealthTracker {
    raft: AnyRaft,
    unhealthy_since: Mutex<BTreeMap<u64, Instant>>,
}

impl HealthTracker {
    /// Spawns a task that samples `raft` until the tracker is dropped.
    pub(super) fn start(raft: AnyRaft) -> Arc<Self> {
        let tracker = Arc::new(Self { raft, unhealthy_since: Mutex::default() });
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
        let since = self.unhealthy_since();
        for peer in &mut status.peers {
            let Some(mut health) = health.peer(peer.id) else { continue };
            // A burst of writes makes a healthy peer lag, and a reconnect makes it unreachable.
            let may_be_brief = peer.active
                && matches!(health.fault, Some(HealthFault::LogLagging | HealthFault::Unreachable));
            if may_be_brief && since.get(&peer.id).is_none_or(|since| since.elapsed() < FAULT_DURATION_MIN) {
                health.fault = None;
            }
            peer.health = Some(to_proto(health));
        }
    }

    fn sample(&self) -> Health<Untyped> {
        let (health, now) = (self.raft.health(), Instant::now());
        let mut since = self.unhealthy_since();
        let unhealthy = health.peers().filter(|(_, peer)| peer.fault.is_some());
        *since = unhealthy.map(|(id, _)| (id, since.get(&id).copied().unwrap_or(now))).collect();
        health
    }

    fn unhealthy_since(&self) -> MutexGuard<'_, BTreeMap<u64, Instant>> {
        self.unhealthy_since.lock().unwrap_or_else(PoisonError::into_inner)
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
