//! Readiness, for `/health` and the gRPC health service.

use crate::NodeTypes;
use std::time::Duration;

use crate::tls::Tls;
use openconsensus::Raft;
use serde::Serialize;

/// A healthy node confirms a read in one or two round trips.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// The body of `/health`.
#[derive(Serialize)]
pub(super) struct Health {
    has_leader: bool,
    lives: bool,
    serves_reads: bool,
    /// Why new connections fail, although open ones may still serve reads.
    #[serde(skip_serializing_if = "Option::is_none")]
    tls_error: Option<String>,
}

impl Health {
    /// Performs a linearizable read, because a partitioned node can still know a leader.
    pub(super) async fn check<C: NodeTypes>(raft: Raft<C>, tls: Option<Tls>) -> Self {
        let tls_error = match tls {
            Some(tls) => tls.status().await.error,
            None => None,
        };
        let read = tokio::time::timeout(READ_TIMEOUT, raft.read()).await;
        let metrics = raft.metrics().latest();
        let lives = metrics.fatal.is_none();
        Self {
            has_leader: lives && metrics.leader.is_some(),
            lives,
            serves_reads: matches!(read, Ok(Ok(_))),
            tls_error,
        }
    }

    pub(super) fn is_ready(&self) -> bool {
        self.has_leader && self.serves_reads && self.tls_error.is_none()
    }
}
