//! Acts on what the host knows of stalled stores. An idle group would not notice a stall until its next
//! write.

use std::sync::Arc;

use crate::driver::FromHost;
use crate::driver::stalls::Finding;
use crate::monitoring::health::HealthFault;
use crate::sync::Reasons;
use crate::types::TypeConfig;

use super::failover::CONCURRENT_ELECTIONS_MAX;
use super::placement::Targets;
use super::{Host, Inner};

/// How many groups probe a store. One might have a stall of its own, and so might its neighbours in the order
/// of ids.
const PROBES: usize = 3;

/// The state of the host's heartbeat task.
#[derive(Default)]
pub(super) struct StallWatch {
    confirmed: Option<HealthFault>,
    /// Shared with the task that moves leaderships away, while there is one.
    moving: Arc<()>,
}

impl StallWatch {
    pub(super) fn act<C: TypeConfig>(&mut self, host: &Arc<Inner<C>>, finding: Finding) {
        if let Some(fault) = finding.probe {
            let nodes = host.nodes();
            let running = nodes
                .iter()
                .filter(|(group, raft)| !raft.has_stopped() && !host.state.stalls.is_stalled(**group));
            let able = running
                .filter(|(_, raft)| fault == HealthFault::DiskStalled || raft.leader() == Some(raft.id()));
            let able = Vec::from_iter(able.map(|(_, raft)| raft));
            let spread = able.iter().step_by(able.len().div_ceil(PROBES).max(1));
            spread.for_each(|raft| raft.send_from_host(FromHost::Probe(fault)));
        }
        if std::mem::replace(&mut self.confirmed, finding.confirmed) != finding.confirmed {
            // A node reads the verdict in each visit.
            host.nodes().values().for_each(|raft| raft.shared().signal.raise(Reasons::STORES));
        }
        if self.confirmed.is_some() && Arc::strong_count(&self.moving) == 1 {
            let (moving, pause) = (self.moving.clone(), host.timeout);
            let (opener, mover) = (host.opener.clone(), Host { inner: host.clone() });
            host.opener.spawn(Box::pin(async move {
                mover.move_leaders(CONCURRENT_ELECTIONS_MAX, Targets::Fit).await;
                drop(mover);
                opener.sleep(pause).await;
                drop(moving);
            }));
        }
    }
}
