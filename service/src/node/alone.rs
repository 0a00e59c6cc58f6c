//! Stops a member of a larger cluster whose command would found a cluster alone.

use openconsensus::Standing;

use super::discovery::FoundsAlone;
use crate::process::outcome::{Failure, Result};
use crate::server::AnyRaft;

/// Stops `raft` if its directory is that of such a member.
pub(super) async fn check(raft: &AnyRaft, founds_alone: Option<FoundsAlone>) -> Result<()> {
    let metrics = raft.latest_metrics();
    let is_member = matches!(metrics.standing, Standing::Voter | Standing::Learner);
    let Some(command) = founds_alone.filter(|_| is_member) else { return Ok(()) };
    let checked = command.check_member(metrics.id, metrics.membership.membership.nodes().len());
    if checked.is_err() {
        raft.shutdown().await;
    }
    checked.map_err(Failure::refused)
}

/// Fails if a cluster adds the node while it is still empty.
pub(super) async fn watch(raft: AnyRaft, command: FoundsAlone) -> Result<()> {
    raft.until(&|metrics| metrics.standing == Standing::Learner).await;
    let metrics = raft.latest_metrics();
    command.check_member(metrics.id, metrics.membership.membership.nodes().len()).map_err(Failure::refused)
}
