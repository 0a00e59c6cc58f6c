use std::time::Duration;

use openconsensus::{ChangeMembershipError, LogId, Raft, TypeConfig};

async fn add_voter<C: TypeConfig>(
    leader: &Raft<C>,
    id: C::NodeId,
    node: C::Node,
) -> Result<LogId, ChangeMembershipError<C>> {
    // After `StillCatchingUp`, the learner is a member: call this again to keep waiting.
    leader.add_learner(id, node, Some(Duration::from_secs(60))).await?;
    leader.promote([id]).await
}

#[tokio::main]
async fn main() {
    use openconsensus_tests::{Cluster, ClusterOptions};
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    cluster.start(4).await;
    let leader = cluster.raft(cluster.leader().await);
    add_voter(&leader, 4, Cluster::address(4)).await.unwrap();
    assert!(leader.metrics().latest().membership.membership.voters().contains(&4));
}
