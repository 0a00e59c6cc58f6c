//! Rejected membership changes: each reports its reason and has no effect.

use std::assert_matches;
use std::collections::BTreeMap;
use std::time::Duration;

use openconsensus::{ChangeMembershipError, JoinError, MembershipChange};
use openconsensus_memstore::kv::Kv;
use openconsensus_tests::{Cluster, ClusterOptions, eventually, put};

use crate::{membership_entry, options, other_than, write_bulk};

/// Submits `change` to the leader, asserts that it is rejected without effect, and returns the error.
async fn expect_rejection(cluster: &Cluster, change: MembershipChange<Kv>) -> ChangeMembershipError<Kv> {
    let leader = cluster.leader().await;
    let before = cluster.metrics(leader).membership.clone();
    let error =
        cluster.raft(leader).change_membership(change, None).await.expect_err("the change must be rejected");
    cluster.client().must_write(put("after", "1")).await;
    assert_eq!(cluster.metrics(leader).membership, before);
    error
}

#[tokio::test(start_paused = true)]
async fn rejects_unknown_nodes() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    for change in [
        MembershipChange::Remove([9].into()),
        MembershipChange::Remove([1, 9].into()),
        MembershipChange::Promote([9].into()),
        MembershipChange::Demote([9].into()),
        MembershipChange::SetVoters([1, 2, 9].into()),
        MembershipChange::UpdateNodes(BTreeMap::from([(9, "nine".to_string())])),
    ] {
        let error = expect_rejection(&cluster, change.clone()).await;
        let expected = "node 9 is not a member; members are {1, 2, 3}; name one of them";
        assert_eq!(error.to_string(), expected, "{change:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn rejects_removal_of_last_voter() {
    let cluster = Cluster::of_voters(1, ClusterOptions::default()).await;
    for change in [
        MembershipChange::Remove([1].into()),
        MembershipChange::Demote([1].into()),
        MembershipChange::SetVoters([].into()),
    ] {
        assert_eq!(
            expect_rejection(&cluster, change.clone()).await,
            ChangeMembershipError::NoVoters,
            "{change:?}"
        );
    }
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    let all = MembershipChange::Remove([1, 2, 3].into());
    assert_eq!(expect_rejection(&cluster, all).await, ChangeMembershipError::NoVoters);
}

#[tokio::test(start_paused = true)]
async fn rejects_empty_change() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    for change in [
        MembershipChange::AddLearners(BTreeMap::new()),
        MembershipChange::Promote([].into()),
        MembershipChange::Demote([].into()),
        MembershipChange::Remove([].into()),
        MembershipChange::UpdateNodes(BTreeMap::new()),
    ] {
        assert_eq!(
            expect_rejection(&cluster, change.clone()).await,
            ChangeMembershipError::Empty,
            "{change:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn repeated_change_succeeds_without_a_new_entry() {
    let cluster = Cluster::of_voters(3, options(|config| config.forward_writes = true)).await;
    let (leader, wait) = (cluster.leader().await, Some(Duration::from_mins(1)));
    let nodes = |ids: &[u64]| ids.iter().map(|id| (*id, Cluster::address(*id))).collect();
    cluster.start(4).await;
    let added = cluster.raft(leader).add_learner(4, Cluster::address(4), wait).await.unwrap();
    for id in 1..=4 {
        assert_eq!(cluster.raft(leader).add_learner(id, Cluster::address(id), wait).await, Ok(added));
    }
    expect_rejection(&cluster, MembershipChange::Promote([3, 4].into())).await;
    expect_rejection(&cluster, MembershipChange::AddLearners([(4, "other".into())].into())).await;
    for change in [
        MembershipChange::Promote([4].into()),
        MembershipChange::SetVoters([1, 2, 3, 4].into()),
        MembershipChange::Demote([4].into()),
        MembershipChange::UpdateNodes(nodes(&[4])),
        MembershipChange::Remove([4].into()),
        MembershipChange::Set { voters: [1, 2, 3].into(), nodes: nodes(&[1, 2, 3]) },
    ] {
        let first = cluster.raft(leader).change_membership(change.clone(), None).await.unwrap();
        for id in 1..=3 {
            assert_eq!(
                cluster.raft(id).change_membership(change.clone(), None).await,
                Ok(first),
                "{change:?}"
            );
        }
    }
    // A leader without a quorum cannot know that the change still holds.
    for id in (1..=3).filter(|id| *id != leader) {
        cluster.crash(id).await;
    }
    cluster.raft(leader).promote([leader]).await.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn rejects_promotion_of_lagging_learner() {
    let cluster =
        Cluster::of_voters(3, options(|config| config.tuning.promotion_lag_entries_max = 100)).await;
    let leader = cluster.leader().await;
    cluster.start(4).await;
    let wait = Some(Duration::from_mins(1));
    cluster.raft(leader).add_learner(4, Cluster::address(4), wait).await.unwrap();
    // The learner's disk stalls, but it still responds to heartbeats.
    cluster.log_faults(4).stall();
    write_bulk(&cluster, leader, "k", 500).await;
    let error = expect_rejection(&cluster, MembershipChange::Promote([4].into())).await;
    let ChangeMembershipError::NotCaughtUp { id: 4, behind, limit: 100 } = error else { panic!("{error}") };
    assert!((400..=520).contains(&behind), "{behind} behind");
    let voters = MembershipChange::SetVoters([1, 2, 3, 4].into());
    let error = expect_rejection(&cluster, voters.clone()).await;
    assert_matches!(error, ChangeMembershipError::NotCaughtUp { .. }, "{error}");
    cluster.log_faults(4).release();
    cluster.wait_equal(&[1, 2, 3, 4]).await;
    eventually("the leader to see the learner catch up", || {
        let lag = cluster.metrics(leader).peers[&4].lag_entries;
        if lag <= 100 { Ok(()) } else { Err(lag) }
    })
    .await;
    cluster.raft(leader).change_membership(voters, None).await.unwrap();
}

/// A learner restarts with empty stores. Adding it again must fail, because the leader will not replicate to
/// it. Promoting it must name the same cause, and not ask the operator to start the node.
#[tokio::test(start_paused = true)]
async fn rejects_learner_that_lost_its_data() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    let leader = cluster.leader().await;
    cluster.start(4).await;
    let wait = Some(Duration::from_mins(1));
    cluster.raft(leader).add_learner(4, Cluster::address(4), wait).await.unwrap();
    cluster.crash(4).await;
    cluster.wipe(4);
    cluster.start(4).await;
    eventually("the leader to detect the data loss", || {
        let peer = cluster.metrics(leader).peers[&4].clone();
        peer.replaced.ok_or(peer)
    })
    .await;
    let used = ChangeMembershipError::Join(JoinError::IdUsed { id: 4 });
    for wait in [None, wait] {
        let added = cluster.raft(leader).add_learner(4, Cluster::address(4), wait).await;
        assert_eq!(added, Err(used.clone()));
    }
    assert_eq!(expect_rejection(&cluster, MembershipChange::Promote([4].into())).await, used);
}

#[tokio::test(start_paused = true)]
async fn catch_up_timeout_keeps_learner() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    let leader = cluster.leader().await;
    cluster.start(4).await;
    cluster.log_faults(4).stall();
    let wait = Some(Duration::from_millis(100));
    let error = cluster.raft(leader).add_learner(4, Cluster::address(4), wait).await.unwrap_err();
    let ChangeMembershipError::StillCatchingUp { id: 4, matched: 0, last } = error else { panic!("{error}") };
    assert!(0 < last);
    assert!(cluster.metrics(leader).membership.membership.is_member(4));
    cluster.log_faults(4).release();
    cluster.wait_equal(&[1, 2, 3, 4]).await;
}

#[tokio::test(start_paused = true)]
async fn rejects_change_while_another_is_pending() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    let leader = cluster.leader().await;
    cluster.wait_equal(&[1, 2, 3]).await;
    for id in [8, 9] {
        cluster.start(id).await;
    }
    (1..=3).filter(|id| *id != leader).for_each(|id| cluster.log_faults(id).stall());
    let before = membership_entry(&cluster, leader);
    let raft = cluster.raft(leader);
    let first = tokio::spawn(async move { raft.add_learner(8, Cluster::address(8), None).await });
    let pending = eventually("the change to be appended", || {
        let entry = membership_entry(&cluster, leader);
        if before < entry { Ok(entry) } else { Err(entry) }
    })
    .await;
    let error = cluster.raft(leader).add_learner(9, Cluster::address(9), None).await.unwrap_err();
    assert_eq!(error, ChangeMembershipError::InProgress { pending });
    (1..=3).for_each(|id| cluster.log_faults(id).release());
    assert_eq!(first.await.unwrap(), Ok(pending));
    cluster.raft(leader).add_learner(9, Cluster::address(9), None).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn follower_rejects_change_without_forwarding() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    let leader = cluster.leader().await;
    let follower = cluster.raft(other_than(&cluster, leader));
    let error = follower.change_membership(MembershipChange::Remove([1].into()), None).await.unwrap_err();
    let ChangeMembershipError::NotLeader { leader: Some(hint) } = error else { panic!("{error}") };
    assert_eq!(hint.id, leader);
}
