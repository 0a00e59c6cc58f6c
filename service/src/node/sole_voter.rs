//! Elects a restarted sole voter as soon as the guards let it serve.
//!
//! The library would elect it at its start. But a copy of a directory would then replicate to the original's learners before
//! a probe has found the original.

use openconsensus::RoleName;

use super::gate::Gate;
use crate::server::AnyRaft;

/// A node at another `address` than the membership's waits for its election timeout, since the gate may open before it has
/// probed its former one.
pub(super) fn campaign(raft: AnyRaft, gate: Gate, address: &str) -> impl Future<Output = ()> + use<> {
    let start = raft.latest_metrics();
    let membership = &start.membership.membership;
    let is_sole_voter = membership.is_quorum(|id| id == start.id);
    let is_due = is_sole_voter && membership.node(start.id).is_some_and(|known| known == address);
    async move {
        if !is_due || gate.decided().await.is_err() {
            return;
        }
        let metrics = raft.latest_metrics();
        if metrics.role == RoleName::Follower && metrics.leader.is_none() && !metrics.elections_paused {
            // The supervisor reports a node that has stopped.
            let _ = raft.force_campaign();
        }
    }
}
