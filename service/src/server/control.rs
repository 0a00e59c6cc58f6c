//! Serves purges, campaigns, pauses and comparisons. Each call waits for its effect before it responds.

use std::time::Duration;

use openconsensus::{LogId, PurgeError, Raft, RaftMetrics, RoleName, WaitError};

use super::AnyRaft;
use super::any_raft::Predicate;
use super::failures::{IntoFailure, failed, refused};
use crate::NodeTypes;
use crate::proto::{CompareResponse, Failure, ReplicaDigest};
use crate::store::Untyped;

/// How long to wait for a pause to appear in the metrics. A healthy node needs far less.
const EFFECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Purges the log through `upto`, or by default through the latest snapshot.
pub(super) async fn purge(raft: &AnyRaft, upto: Option<u64>) -> Result<LogId, Failure> {
    // The metrics may lag the latest snapshot, so its index is taken from the error of a purge that goes too
    // far.
    let purged = match (raft.purge_log(upto.unwrap_or(u64::MAX)).await, upto) {
        (Err(PurgeError::NotInSnapshot { snapshot: LogId::ZERO, .. }), _) => {
            return Err(refused(
                "there is no snapshot, and the log can only be purged up to one: build one first",
            ));
        }
        (Err(PurgeError::NotInSnapshot { snapshot, .. }), None) => raft.purge_log(snapshot.index).await,
        (purged, _) => purged,
    };
    purged.map_err(IntoFailure::into_failure)
}

/// Forces an election, and waits up to `wait` for a leader in a later term. Returns the term if this node
/// won.
pub(super) async fn campaign(raft: &AnyRaft, wait: Duration) -> Result<u64, Failure> {
    let before = raft.latest_metrics();
    if before.role == RoleName::Leader {
        return Ok(before.term);
    }
    if !before.is_voter() {
        return Err(refused(format!("node {} does not vote: only voters are elected", before.id)));
    }
    raft.force_campaign().map_err(IntoFailure::into_failure)?;
    let rejections = |metrics: &RaftMetrics<Untyped>| metrics.counters.campaigns_refused;
    let is_over = |metrics: &RaftMetrics<Untyped>| {
        let has_new_leader = before.term < metrics.term && metrics.leader.is_some();
        has_new_leader || rejections(&before) < rejections(metrics)
    };
    let after = match raft.wait_until(wait, "the end of the election", &is_over).await {
        Ok(after) => after,
        Err(WaitError::Fatal(fatal)) => return Err(fatal.into_failure()),
        Err(error) => return Err(failed(format!("the election has not ended: {error}"))),
    };
    match after.leader {
        Some(leader) if leader == after.id => Ok(after.term),
        _ if rejections(&before) < rejections(&after) => Err(failed(format!(
            "node {} cannot campaign, because lease reads rely on its promise to the leader: have that leader transfer \
             leadership, or wait until it is gone",
            after.id
        ))),
        _ => Err(failed(format!(
            "node {} was not elected: {} leads in term {}",
            after.id,
            after.leader.map_or("no node".into(), |leader| format!("node {leader}")),
            after.term
        ))),
    }
}

/// Pauses or resumes elections, and waits until that has taken effect.
pub(super) async fn pause_elections(raft: &AnyRaft, pause: bool) -> Result<(), Failure> {
    raft.pause_elections(pause).map_err(IntoFailure::into_failure)?;
    wait_for_effect(raft, &|metrics| metrics.elections_paused == pause).await
}

/// Pauses or resumes heartbeats, and waits until that has taken effect.
pub(super) async fn pause_heartbeats(raft: &AnyRaft, pause: bool) -> Result<(), Failure> {
    raft.pause_heartbeats(pause).map_err(IntoFailure::into_failure)?;
    wait_for_effect(raft, &|metrics| metrics.heartbeats_paused == pause).await
}

async fn wait_for_effect(raft: &AnyRaft, condition: Predicate<'_>) -> Result<(), Failure> {
    match raft.wait_until(EFFECT_TIMEOUT, "the change to take effect", condition).await {
        Ok(_) => Ok(()),
        Err(WaitError::Fatal(fatal)) => Err(fatal.into_failure()),
        Err(error) => Err(failed(error)),
    }
}

/// Compares the states of all members.
pub(super) async fn compare<C: NodeTypes>(
    raft: &Raft<C>,
    wait: Duration,
) -> Result<CompareResponse, Failure> {
    let comparison = raft.compare_replicas(wait).await.map_err(IntoFailure::into_failure)?;
    let diverged = comparison.diverged();
    let replicas = comparison.digests.iter().map(|(id, digest)| ReplicaDigest {
        id: *id,
        digest: digest.as_ref().ok().map(ToString::to_string),
        error: digest.as_ref().err().map(ToString::to_string),
        diverged: diverged.contains(id),
    });
    Ok(CompareResponse {
        failure: None,
        index: comparison.index,
        replicas: replicas.collect(),
        summary: comparison.to_string(),
    })
}
