//! Replacing a member, with failures along the way.

use std::assert_matches;
use std::time::Duration;

use openconsensus::{ChangeMembershipError, LogId};
use openconsensus_memstore::kv::Kv;
use openconsensus_tests::{Cluster, ClusterOptions, put};

use crate::{other_than, run_for_ms};

/// A timeout that only a hung operation reaches.
const LONG: Duration = Duration::from_mins(1);

/// Asks the current leader to replace `old` with `new`. Retries after errors which guarantee that nothing
/// changed.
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
            ) => run_for_ms(1).await,
            outcome => return outcome,
        }
    }
}

/// Starts replacing `old` with `new`, whose stalled disk keeps it from catching up.
async fn start_stalled_replacement(cluster: &Cluster, old: u64, new: u64) {
    cluster.start(new).await;
    cluster.log_faults(new).stall();
    let result = replace(cluster, old, new, Duration::from_millis(1)).await;
    assert_matches!(result, Err(ChangeMembershipError::StillCatchingUp { id, .. }) if id == new);
}

async fn voters(cluster: &Cluster) -> Vec<u64> {
    let membership = cluster.metrics(cluster.leader().await).membership.membership.clone();
    assert!(membership.nodes().keys().eq(membership.voters()), "{membership:?}");
    membership.voters().iter().copied().collect()
}

/// Node 4 crashes while it replaces a lost node. Repeating the command with node 5 must work, and not report
/// that the lost node is no member.
#[tokio::test(start_paused = true)]
async fn crashed_successor_can_be_replaced() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    let leader = cluster.leader().await;
    let lost = other_than(&cluster, leader);
    cluster.crash(lost).await;
    start_stalled_replacement(&cluster, lost, 4).await;
    cluster.crash(4).await;
    cluster.start(5).await;
    replace(&cluster, lost, 5, LONG).await.unwrap();
    let expected: Vec<u64> = (1..=5).filter(|id| ![lost, 4].contains(id)).collect();
    assert_eq!(voters(&cluster).await, expected);
    cluster.client().must_write(put("k", "v")).await;
    cluster.wait_equal(&expected).await;
}

/// Two operators replace the same node with different successors. Only one of them may be told that it
/// succeeded.
#[tokio::test(start_paused = true)]
async fn superseded_replacement_fails() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    let lost = other_than(&cluster, cluster.leader().await);
    start_stalled_replacement(&cluster, lost, 4).await;
    cluster.start(5).await;
    let (first, second) = tokio::join!(replace(&cluster, lost, 4, LONG), replace(&cluster, lost, 5, LONG));
    second.unwrap();
    assert_matches!(first, Err(ChangeMembershipError::UnknownNode { id: 4, .. }));
}

#[tokio::test(start_paused = true)]
async fn ambiguous_replacement_must_name_successor() {
    let cluster = Cluster::of_voters(5, ClusterOptions::default()).await;
    for (old, new) in [(2, 6), (3, 7)] {
        start_stalled_replacement(&cluster, old, new).await;
    }
    cluster.crash(6).await;
    cluster.start(8).await;
    let rejected = replace(&cluster, 2, 8, LONG).await.unwrap_err().to_string();
    assert!(rejected.contains("node 2 is being replaced already; name its successor"), "{rejected}");
    // Follow the error's advice. The change still waits for node 7.
    replace(&cluster, 6, 8, Duration::from_millis(1)).await.unwrap_err();
    cluster.log_faults(7).release();
    replace(&cluster, 6, 8, LONG).await.unwrap();
    assert_eq!(voters(&cluster).await, [1, 4, 5, 7, 8]);
}

#[tokio::test(start_paused = true)]
async fn next_leader_completes_replacement() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    let leader = cluster.leader().await;
    let old = other_than(&cluster, leader);
    start_stalled_replacement(&cluster, old, 4).await;
    let leader = cluster.leader().await;
    cluster.crash(leader).await;
    cluster.log_faults(4).release();
    replace(&cluster, old, 4, LONG).await.unwrap();
    // Repeating a completed replacement succeeds.
    replace(&cluster, old, 4, LONG).await.unwrap();
    let expected: Vec<u64> = (1..=4).filter(|id| *id != old).collect();
    assert_eq!(voters(&cluster).await, expected);
    cluster.start(leader).await;
    cluster.wait_equal(&expected).await;
}

/// An operator's command may first reach the node that lost its data. It must report `NotLeader`, not an
/// empty membership.
#[tokio::test(start_paused = true)]
async fn non_leader_rejects_replacement() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    let leader = cluster.leader().await;
    cluster.start(4).await;
    for (id, known) in [(4, None), (other_than(&cluster, leader), Some(leader))] {
        let rejected = cluster.raft(id).replace(2, 5, Cluster::address(5), LONG).await.unwrap_err();
        let ChangeMembershipError::NotLeader { leader } = &rejected else { panic!("{id}: {rejected}") };
        assert_eq!(leader.as_ref().map(|leader| leader.id), known);
    }
}

/// Naming an existing voter as the successor by mistake would shrink the cluster by one.
#[tokio::test(start_paused = true)]
async fn voter_cannot_be_successor() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    cluster.start(4).await;
    cluster.raft(cluster.leader().await).add_learner(4, Cluster::address(4), Some(LONG)).await.unwrap();
    for (old, new) in [(1, 3), (4, 3), (3, 3)] {
        let rejected = replace(&cluster, old, new, LONG).await;
        assert_eq!(rejected, Err(ChangeMembershipError::AlreadyMember { id: new }), "{old} by {new}");
    }
    // Node 9 was never a member, so this is no repeat of a completed replacement.
    let rejected = replace(&cluster, 9, 3, LONG).await;
    assert_matches!(rejected, Err(ChangeMembershipError::UnknownNode { id: 9, .. }));
    // A learner is a valid successor.
    replace(&cluster, 1, 4, LONG).await.unwrap();
    assert_eq!(voters(&cluster).await, [2, 3, 4]);
}
