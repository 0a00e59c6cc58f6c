use std::time::Duration;

use openconsensus::{ChangeMembershipError, LogId, MembershipChange, Raft, TypeConfig};

async fn readmit<C: TypeConfig>(
    leader: &Raft<C>,
    id: C::NodeId,
    node: C::Node,
) -> Result<LogId, ChangeMembershipError<C>> {
    let expected = leader.metrics().latest().membership.log_id;
    leader.change_membership(MembershipChange::Remove([id].into()), Some(expected)).await?;
    // After an error from here on, repeat only the next two calls.
    leader.add_learner(id, node, Some(Duration::from_secs(60))).await?;
    leader.promote([id]).await
}
