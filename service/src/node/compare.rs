//! Compares the replicas periodically.

use std::convert::Infallible;
use std::time::Duration;

use crate::server::AnyRaft;

/// The minimum timeout of a comparison, however short the interval.
const TIMEOUT_MIN: Duration = Duration::from_secs(600);

/// Runs a comparison after each `interval`, if this node leads then. An interval of zero disables it.
pub(super) async fn every(interval: Duration, raft: AnyRaft) -> Infallible {
    if interval.is_zero() {
        std::future::pending::<()>().await;
    }
    loop {
        tokio::time::sleep(interval).await;
        // The library logs the result and sets the metrics. The call fails only on a node that does not lead.
        drop(raft.compare_replicas(interval.max(TIMEOUT_MIN)).await);
    }
}
