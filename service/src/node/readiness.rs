//! Health and readiness, for `/health`, `/readyz`, `/ready` and the gRPC health service.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use openconsensus::HealthFault;
use serde::Serialize;
use tokio::time::{Instant, timeout, timeout_at};

use super::discovery::Discovery;
use super::gate::Gate;
use crate::server::AnyRaft;
use crate::tls::Tls;

/// A healthy node confirms a read in one or two round trips.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a check of readiness waits for its leader and the other voters. Orchestrators allow a second.
const READY_TIMEOUT: Duration = Duration::from_millis(900);

/// The body of `/health`.
#[derive(Serialize)]
pub(super) struct Health {
    has_leader: bool,
    lives: bool,
    serves_reads: bool,
    /// Why new connections fail, although open ones may still serve reads.
    #[serde(skip_serializing_if = "Option::is_none")]
    tls_error: Option<String>,
    /// Why the node rejects clients.
    #[serde(skip_serializing_if = "Option::is_none")]
    suspended: Option<String>,
}

impl Health {
    /// Performs a linearizable read, because a partitioned node can still know a leader.
    pub(super) async fn check(raft: AnyRaft, gate: Gate, tls: Option<Tls>) -> Self {
        let tls_error = tls_error(tls.as_ref()).await;
        let suspended = gate.check().err();
        let serves_reads = suspended.is_none() && !raft.is_witness() && is_current(&raft).await;
        let metrics = raft.latest_metrics();
        let lives = metrics.fatal.is_none();
        Self { has_leader: lives && metrics.leader.is_some(), lives, serves_reads, tls_error, suspended }
    }

    /// The check of the gRPC health service.
    pub(super) fn probe(
        raft: AnyRaft,
        gate: Gate,
        tls: Option<Tls>,
    ) -> Arc<dyn Fn() -> BoxFuture<'static, bool> + Send + Sync> {
        Arc::new(move || {
            Self::check(raft.clone(), gate.clone(), tls.clone()).map(|health| health.is_ready()).boxed()
        })
    }

    pub(super) fn is_ready(&self) -> bool {
        self.has_leader && self.serves_reads && self.tls_error.is_none()
    }
}

/// The routes that report readiness.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Route {
    Readyz,
    /// `/ready`, which also lets an ordered start go on.
    Ready,
}

/// Whether an orchestrator may stop another node. An error says why not.
pub(super) async fn check_ready(
    route: Route,
    raft: &AnyRaft,
    discovery: &Discovery,
    tls: Option<&Tls>,
) -> Result<&'static str, String> {
    if let Some(fatal) = &raft.latest_metrics().fatal {
        return Err(format!("the node has stopped: {fatal}"));
    }
    discovery.gate().check()?;
    if let Some(fault @ HealthFault::Diverged) = raft.health().own().fault
        && !is_current(raft).await
    {
        return Err(format!("the node serves no reads: {fault}"));
    }
    let deadline = Instant::now() + READY_TIMEOUT;
    let (tls_error, is_current, links) = tokio::join!(
        timeout_at(deadline, tls_error(tls)),
        timeout_at(deadline, is_current(raft)),
        discovery.survey(deadline)
    );
    tls_error
        .unwrap_or_else(|_| Some("the node cannot read its TLS files in time".into()))
        .map_or(Ok(()), Err)?;
    let ready = if is_current == Ok(true) {
        discovery.check_ready(route, links, deadline).await
    } else {
        let reason = discovery.reason_to_wait().unwrap_or_else(|| "see `status` and the node's log".into());
        Err(format!("no leader confirms that the node has caught up: {reason}"))
    };
    match ready {
        Ok(()) => Ok("the node is a member, and has caught up"),
        Err(_) if route == Route::Ready && discovery.awaits_other_nodes().await => {
            Ok("waiting for other nodes to start")
        }
        Err(reason) => Err(reason),
    }
}

/// Whether the node has a leader, and has applied all that was committed before this call.
pub(super) async fn is_current(raft: &AnyRaft) -> bool {
    raft.latest_metrics().leader.is_some() && timeout(READ_TIMEOUT, raft.catches_up()).await == Ok(true)
}

async fn tls_error(tls: Option<&Tls>) -> Option<String> {
    tls?.status().await.error
}
