//! Brings a voter that has lost data back under its id. `tests/internal/tests/driver/healing.rs` runs this
//! under faults.

use std::io;

use openconsensus::{HealthFault, LogId, MembershipAt, MembershipChange, Raft, Standing, TypeConfig};

/// What the application supplies. Both calls to other nodes need a timeout.
pub(crate) trait Application<C: TypeConfig> {
    /// Calls `committed_membership` on the other nodes, until one succeeds.
    async fn membership(&self) -> io::Result<MembershipAt<C>>;

    /// Calls `change_membership(change, Some(expected))` on the other nodes, until one succeeds.
    async fn change(&self, change: MembershipChange<C>, expected: LogId) -> io::Result<()>;

    /// Shuts this node down, moves its log and state aside in one atomic rename, and starts it
    /// with empty stores. Must not initialize it.
    async fn restart_empty(&self) -> io::Result<()>;
}

/// Succeeds only while a quorum serves.
pub(crate) async fn committed_membership<C: TypeConfig>(raft: &Raft<C>) -> Option<MembershipAt<C>> {
    let committed = raft.read().await.ok()?;
    Some(raft.metrics().latest().membership.clone()).filter(|at| at.log_id.index <= committed)
}

/// Takes one step, if any is needed. `raft` is `None` if the node cannot start because its stores
/// are corrupt. After an error, log it and call again.
pub(crate) async fn heal<C: TypeConfig>(
    app: &impl Application<C>,
    id: C::NodeId,
    node: C::Node,
    raft: Option<&Raft<C>>,
) -> io::Result<()> {
    let is_lost = raft.is_none_or(|raft| raft.metrics().health().own().fault == Some(HealthFault::DataLost));
    let has_data = raft.is_none_or(Raft::is_initialized);
    let own = raft.map(|raft| raft.metrics().latest());
    if !is_lost && own.as_ref().is_some_and(|own| own.standing == Standing::Voter) {
        return Ok(());
    }
    let MembershipAt { log_id, membership } = app.membership().await?;
    // A membership also records the stores of former members.
    let Some(recorded) = membership.store(id) else { return Ok(()) };
    let has_recorded_store = own.is_some_and(|own| own.store == recorded);
    let change = match (membership.is_member(id), has_recorded_store) {
        (true, false) if is_lost => MembershipChange::Remove([id].into()),
        // A quorum has committed the removal, so the cluster needs nothing from these stores.
        (false, false) if has_data => return app.restart_empty().await,
        (false, false) => MembershipChange::AddLearners([(id, node)].into()),
        // This fails until the node has caught up. It would cancel a bootstrap or replacement.
        (true, true) if membership.goal().is_empty() => MembershipChange::Promote([id].into()),
        _ => return Ok(()),
    };
    app.change(change, log_id).await
}
