//! The signals that stop a node, and how a leader leaves.

use std::time::Duration;

pub(super) use cli_common::signals::Signals;
use openconsensus::Raft;
use openconsensus_memstore::kv::Kv;

/// How long a leader tries to hand over before it leaves all the same.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(5);

/// Stops the node, a leader after it has handed over. When that takes too long, the node still has to be shut down.
pub(super) async fn leave(raft: &Raft<Kv>) {
    match tokio::time::timeout(HAND_OVER_TIMEOUT, raft.leave()).await {
        Ok(Ok(None)) => {}
        Ok(Ok(Some(leader))) => tracing::info!("node {leader} leads now"),
        Ok(Err(error)) => tracing::warn!("leaving without a new leader: {error}"),
        Err(_) => tracing::warn!("leaving without a new leader: the leadership transfer timed out"),
    }
}
