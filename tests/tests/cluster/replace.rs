//! A node takes the place of another one, and something goes wrong on the way.

use std::time::Duration;

use openconsensus::{ChangeMembershipError, LogId};
use openconsensus_memstore::kv::Kv;
use openconsensus_tests::{Cluster, ClusterOptions, put};

use crate::other_than;

/// More than enough.
const LONG: Duration = Duration::from_secs(60);

/// Asks whoever leads to put `new` in the place of `old`, again where nothing was begun.
async fn replace(
    cluster: &Cluster,
    old: u64,
    new: u64,
    timeout: Duration,
) -> Result<LogId, ChangeMembershipError<Kv>> {
    loop {
        let leader = cluster.leader().await;
        match cluster.raft(leader).replace(old, new, Cluster::address(new), timeout).await {
            Err(
                ChangeMembershipError::NotLeader { .. }
                | ChangeMembershipError::NotReady
                | ChangeMembershipError::InProgress { .. }
                | ChangeMembershipError::Mismatch { .. }
                | ChangeMembershipError::Transferring,
            ) => tokio::task::yield_now().await,
            outcome => return outcome,
        }
    }
}

/// Starts node `new`, which says who it is and never has the log, and lets it take the place of `old`.
async fn begin_in_vain(cluster: &Cluster, old: u64, new: u64) {
    cluster.start(new).await;
    cluster.log_faults(new).stall();
    let begun = replace(cluster, old, new, Duration::from_millis(1)).await;
    assert!(
        matches!(begun, Err(ChangeMembershipError::StillCatchingUp { id, .. }) if id == new),
        "{begun:?}"
    );
}

async fn voters(cluster: &Cluster) -> Vec<u64> {
    let membership = cluster.metrics(cluster.leader().await).membership.membership.clone();
    assert!(membership.nodes().keys().eq(membership.voters()), "{membership:?}");
    membership.voters().iter().copied().collect()
}

/// Node 4 was to take the place of a lost node, and died. The command with node 5 said that the lost node was no member.
#[tokio::test]
async fn a_successor_that_dies_has_a_successor() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    let leader = cluster.leader().await;
    let lost = other_than(&cluster, leader);
    cluster.crash(lost).await;
    begin_in_vain(&cluster, lost, 4).await;
    cluster.crash(4).await;
    cluster.start(5).await;
    replace(&cluster, lost, 5, LONG).await.unwrap();
    let expected: Vec<u64> = (1..=5).filter(|id| ![lost, 4].contains(id)).collect();
    assert_eq!(voters(&cluster).await, expected);
    cluster.client().must_write(put("k", "v")).await;
    cluster.wait_equal(&expected).await;
}

/// Two operators replaced the same node, each by another one. Both were told that theirs had taken the place.
#[tokio::test]
async fn a_successor_that_is_replaced_itself_has_not_taken_the_place() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    let lost = other_than(&cluster, cluster.leader().await);
    begin_in_vain(&cluster, lost, 4).await;
    cluster.start(5).await;
    let (first, second) = tokio::join!(replace(&cluster, lost, 4, LONG), replace(&cluster, lost, 5, LONG));
    second.unwrap();
    assert!(matches!(first, Err(ChangeMembershipError::UnknownNode { id: 4, .. })), "{first:?}");
}

#[tokio::test]
async fn where_two_nodes_are_being_replaced_the_one_to_replace_is_asked_for() {
    let cluster = Cluster::of_voters(5, ClusterOptions::default()).await;
    for (old, new) in [(2, 6), (3, 7)] {
        begin_in_vain(&cluster, old, new).await;
    }
    cluster.crash(6).await;
    cluster.start(8).await;
    let refused = replace(&cluster, 2, 8, LONG).await.unwrap_err().to_string();
    assert!(refused.contains("node 2 is being replaced already; name its successor"), "{refused}");
    // As it says. Node 7 is still waited for.
    replace(&cluster, 6, 8, Duration::from_millis(1)).await.unwrap_err();
    cluster.log_faults(7).release();
    replace(&cluster, 6, 8, LONG).await.unwrap();
    assert_eq!(voters(&cluster).await, [1, 4, 5, 7, 8]);
}

#[tokio::test]
async fn the_next_leader_goes_on_with_a_replacement_and_the_same_call_waits_for_it() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    let leader = cluster.leader().await;
    let old = other_than(&cluster, leader);
    begin_in_vain(&cluster, old, 4).await;
    let leader = cluster.leader().await;
    cluster.crash(leader).await;
    cluster.log_faults(4).release();
    replace(&cluster, old, 4, LONG).await.unwrap();
    // And once more, when all is done.
    replace(&cluster, old, 4, LONG).await.unwrap();
    let expected: Vec<u64> = (1..=4).filter(|id| *id != old).collect();
    assert_eq!(voters(&cluster).await, expected);
    cluster.start(leader).await;
    cluster.wait_equal(&expected).await;
}

/// The commands of an operator first reached the node that had lost its data. It said that the cluster had no members.
#[tokio::test]
async fn a_node_that_does_not_lead_replaces_nobody() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    let leader = cluster.leader().await;
    cluster.start(4).await;
    for (asked, known) in [(4, None), (other_than(&cluster, leader), Some(leader))] {
        let refused = cluster.raft(asked).replace(2, 5, Cluster::address(5), LONG).await.unwrap_err();
        let ChangeMembershipError::NotLeader { leader } = &refused else { panic!("{asked}: {refused}") };
        assert_eq!(leader.as_ref().map(|leader| leader.id), known);
    }
}

/// Somebody mistook one voter for the new node. It had two places then, and the cluster was smaller by one.
#[tokio::test]
async fn a_voter_takes_the_place_of_no_other_member() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    cluster.start(4).await;
    cluster.raft(cluster.leader().await).add_learner(4, Cluster::address(4), Some(LONG)).await.unwrap();
    for (old, new) in [(1, 3), (4, 3), (3, 3)] {
        let refused = replace(&cluster, old, new, LONG).await;
        assert_eq!(refused, Err(ChangeMembershipError::AlreadyMember { id: new }), "{old} by {new}");
    }
    // Nobody was ever called 9, so nobody has taken its place.
    let refused = replace(&cluster, 9, 3, LONG).await;
    assert!(matches!(refused, Err(ChangeMembershipError::UnknownNode { id: 9, .. })), "{refused:?}");
    // A learner has no place among the voters yet.
    replace(&cluster, 1, 4, LONG).await.unwrap();
    assert_eq!(voters(&cluster).await, [2, 3, 4]);
}
