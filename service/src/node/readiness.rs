//! Health and readiness, for `/health`, `/ready` and the gRPC health service.

use std::time::Duration;

use openconsensus::Raft;
use serde::Serialize;

use super::discovery::{Discovery, has_joined};
use crate::NodeTypes;
use crate::tls::Tls;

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
        let serves_reads = confirms_read(&raft).await;
        let metrics = raft.metrics().latest();
        let lives = metrics.fatal.is_none();
        Self { has_leader: lives && metrics.leader.is_some(), lives, serves_reads, tls_error }
    }

    pub(super) fn is_ready(&self) -> bool {
        self.has_leader && self.serves_reads && self.tls_error.is_none()
    }
}

/// Whether an orchestrator may go on to start or restart the next node. An error says why not.
pub(super) async fn check_ready<C: NodeTypes>(
    raft: &Raft<C>,
    discovery: &Discovery<C>,
    tls: Option<&Tls>,
) -> Result<&'static str, String> {
    if let Some(fatal) = &raft.metrics().latest().fatal {
        return Err(format!("the node has stopped: {fatal}"));
    }
    if let Some(tls) = tls
        && let Some(error) = tls.status().await.error
    {
        return Err(error);
    }
    if !serves_reads(raft).await {
        let awaits_quorum = discovery.awaits_quorum().await;
        return if awaits_quorum {
            Ok("waiting for other nodes to start")
        } else {
            Err("the node serves no reads".into())
        };
    }
    discovery.check_cluster().await?;
    if has_joined(&raft.metrics().latest()) {
        Ok("the node is a member and serves reads")
    } else if discovery.awaits_learner().await {
        Ok("waiting for other nodes to start")
    } else {
        Err("the node has not finished joining".into())
    }
}

/// Whether the node has a leader, and has applied all that was committed before this call.
pub(super) async fn serves_reads<C: NodeTypes>(raft: &Raft<C>) -> bool {
    raft.metrics().latest().leader.is_some() && confirms_read(raft).await
}

async fn confirms_read<C: NodeTypes>(raft: &Raft<C>) -> bool {
    matches!(tokio::time::timeout(READ_TIMEOUT, raft.catch_up()).await, Ok(Ok(_)))
}
