//! Membership changes.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openconsensus::{
    ChangeMembershipError, InitializeError, JoinError, MembershipChange, RoleName, Standing, WriteError,
};
use openconsensus_tests::{Cluster, ClusterOptions, Load, eventually, put};

use crate::{membership_entry, options, other_than, run_clock, run_for_ms, write_bulk};

/// The timeout for a learner to catch up.
const LONG: Option<Duration> = Some(Duration::from_mins(1));

fn voters_of(cluster: &Cluster, id: u64) -> Vec<u64> {
    cluster.metrics(id).membership.membership.voters().iter().copied().collect()
}

/// Starts `id`, adds it as a learner, and waits until it has caught up.
async fn add_learner(cluster: &Cluster, id: u64) {
    cluster.start(id).await;
    let leader = cluster.leader().await;
    cluster.raft(leader).add_learner(id, Cluster::address(id), LONG).await.unwrap();
}

/// Submits a change to the current leader. Retries after errors which guarantee that the change did not
/// start.
async fn change(cluster: &Cluster, change: MembershipChange<openconsensus_memstore::kv::Kv>) {
    loop {
        let leader = cluster.leader().await;
        match cluster.raft(leader).change_membership(change.clone(), None).await {
            Ok(_) => return,
            Err(
                ChangeMembershipError::NotLeader { .. }
                | ChangeMembershipError::NotReady
                | ChangeMembershipError::NotCaughtUp { .. }
                | ChangeMembershipError::Transferring,
            ) => run_for_ms(1).await,
            Err(error) => panic!("{error}: {cluster:?}"),
        }
    }
}

/// Waits until the membership on `id` is not joint and has exactly these voters.
async fn wait_for_voters(cluster: &Cluster, id: u64, voters: &[u64]) {
    eventually("the membership", || {
        let metrics = cluster.metrics(id);
        let is_seen = !metrics.membership.membership.is_joint() && voters_of(cluster, id) == voters;
        is_seen.ok_or(metrics)
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn learner_catches_up_and_is_promoted() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    let leader = cluster.leader().await;
    write_bulk(&cluster, leader, "k", 3000).await;
    cluster.start(4).await;
    let added = cluster.raft(leader).add_learner(4, Cluster::address(4), LONG).await.unwrap();
    let metrics = cluster.metrics(leader);
    assert_eq!(metrics.membership.log_id, added);
    assert_eq!(metrics.membership.membership.learners().collect::<Vec<_>>(), [4]);
    assert!(metrics.peers[&4].lag_entries <= 1000, "add_learner must wait for catch-up");

    let raft = cluster.raft(leader);
    let promoted = raft.change_membership(MembershipChange::Promote([4].into()), Some(added)).await.unwrap();
    assert!(added < promoted);
    wait_for_voters(&cluster, 4, &[1, 2, 3, 4]).await;
    cluster.wait_equal(&[1, 2, 3, 4]).await;
    // Node 4 votes now: with one of four voters down, every quorum includes it.
    let down: Vec<u64> = (1..=3).filter(|id| *id != leader).take(1).collect();
    cluster.crash(down[0]).await;
    cluster.raft(leader).write(put("k", "v")).await.unwrap();
}

/// During bootstrap the first node is briefly the only voter. A write acknowledged then would be lost with
/// that node's disk.
#[tokio::test(start_paused = true)]
async fn writes_wait_for_bootstrap_to_complete() {
    let cluster = Cluster::new(ClusterOptions::default());
    for id in 1..=3 {
        cluster.start(id).await;
    }
    [2, 3].iter().for_each(|id| cluster.log_faults(*id).stall());
    let raft = cluster.raft(1);
    let nodes = (1..=3).map(|id| (id, Cluster::address(id))).collect();
    let bootstrap = tokio::spawn(async move { raft.initialize(nodes).await });
    eventually("node 1 to lead", || {
        let metrics = cluster.metrics(1);
        if metrics.role == RoleName::Leader { Ok(()) } else { Err(metrics) }
    })
    .await;
    let raft = cluster.raft(1);
    let writing = tokio::spawn(async move { raft.write(put("k", "v")).await });
    // Much longer than a write takes.
    let wait = cluster.raft(1).wait(Duration::from_millis(300));
    let written = wait.until("a write", |metrics| 0 < metrics.counters.commands_appended).await;
    assert!(written.is_err(), "{written:?}");
    [2, 3].iter().for_each(|id| cluster.log_faults(*id).release());
    bootstrap.await.unwrap().unwrap();
    writing.await.unwrap().unwrap();
    cluster.wait_equal(&[1, 2, 3]).await;
}

/// Node 2 reports its identity, and then its disk stalls.
#[tokio::test(start_paused = true)]
async fn incomplete_bootstrap_names_missing_node() {
    let cluster = Cluster::new(ClusterOptions::default());
    for id in [1, 2] {
        cluster.start(id).await;
    }
    cluster.log_faults(2).stall();
    let nodes = BTreeMap::from([1, 2].map(|id| (id, Cluster::address(id))));
    let error = cluster.raft(1).initialize(nodes).await.unwrap_err();
    assert_eq!(error, InitializeError::Incomplete { missing: [2].into() });
    cluster.log_faults(2).release();
    cluster.client().must_write(put("k", "v")).await;
    wait_for_voters(&cluster, 2, &[1, 2]).await;
}

#[tokio::test(start_paused = true)]
async fn all_voters_are_replaced_under_load() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    let _clock = run_clock();
    let load = Load::start(&cluster, "load", 4);
    load.acknowledged(50).await;
    for id in 4..=6 {
        add_learner(&cluster, id).await;
    }
    let leader = cluster.leader().await;
    let terms = cluster.metrics(leader).term;
    change(&cluster, MembershipChange::SetVoters([4, 5, 6].into())).await;
    let new = cluster.leader_among(&[4, 5, 6]).await;
    load.acknowledged(50).await;
    for id in 4..=6 {
        wait_for_voters(&cluster, id, &[4, 5, 6]).await;
        assert_eq!(
            cluster.metrics(id).membership.membership.nodes().len(),
            3,
            "the old voters must be removed"
        );
    }
    assert!(cluster.metrics(new).term <= terms + 3, "the leader change took too many elections");
    for id in 1..=3 {
        cluster.stop(id).await;
    }
    load.acknowledged(50).await;
    let history = load.stop().await;
    cluster.wait_equal(&[4, 5, 6]).await;
    for id in 4..=6 {
        history.check(&cluster.reader(id).view());
    }
}

#[tokio::test(start_paused = true)]
async fn leader_removes_itself_and_transfers_leadership() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    let _clock = run_clock();
    let load = Load::start(&cluster, "load", 4);
    load.acknowledged(20).await;
    let old = cluster.leader().await;
    cluster.raft(old).change_membership(MembershipChange::Remove([old].into()), None).await.unwrap();
    let remaining: Vec<u64> = (1..=3).filter(|id| *id != old).collect();
    let new = cluster.leader_among(&remaining).await;
    wait_for_voters(&cluster, new, &remaining).await;
    // The removed leader learns its successor, so that it can redirect its clients.
    let wait = cluster.raft(old).wait(Duration::from_mins(1));
    wait.until("the new leader", |metrics| metrics.leader == Some(new)).await.unwrap();
    let metrics = cluster.metrics(old);
    assert_eq!((metrics.role, metrics.standing), (RoleName::Follower, Standing::Removed));
    assert_eq!(metrics.counters.transfers_succeeded, 1);
    let error = cluster.raft(old).write(put("k", "v")).await.unwrap_err();
    assert_matches!(&error, WriteError::NotLeader { leader: Some(hint) } if hint.id == new, "{error}");
    load.acknowledged(20).await;
    cluster.stop(old).await;
    let history = load.stop().await;
    cluster.wait_equal(&remaining).await;
    history.check(&cluster.reader(new).view());
}

#[tokio::test(start_paused = true)]
async fn next_leader_completes_joint_change() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    for id in 4..=6 {
        add_learner(&cluster, id).await;
    }
    cluster.wait_equal(&[1, 2, 3, 4, 5, 6]).await;
    let old = cluster.leader().await;
    // The followers respond to heartbeats, but acknowledge no entry. So the leader starts the change, and
    // cannot commit it.
    let followers = Vec::from_iter(cluster.running().into_iter().filter(|id| *id != old));
    followers.iter().for_each(|id| cluster.log_faults(*id).stall());
    let raft = cluster.raft(old);
    let change = tokio::spawn(async move {
        raft.change_membership(MembershipChange::SetVoters([4, 5, 6].into()), None).await
    });
    for id in cluster.running() {
        eventually("the joint membership to arrive", || {
            let membership = cluster.metrics(id).membership.clone();
            membership.membership.is_joint().ok_or(membership)
        })
        .await;
    }
    cluster.crash(old).await;
    followers.iter().for_each(|id| cluster.log_faults(*id).release());
    cluster.elect_instead_of(old).await;
    for id in 4..=6 {
        wait_for_voters(&cluster, id, &[4, 5, 6]).await;
    }
    cluster.network().heal();
    cluster.leader_among(&[4, 5, 6]).await;
    cluster.wait_equal(&[4, 5, 6]).await;
    change.await.unwrap().expect_err("the change must fail on the crashed leader");
}

#[tokio::test(start_paused = true)]
async fn uncommitted_change_is_rolled_back() {
    let cluster = Cluster::of_voters(3, options(|config| config.tuning.read_timeout_ms = 30_000)).await;
    let old = cluster.leader().await;
    cluster.wait_equal(&[1, 2, 3]).await;
    let before = membership_entry(&cluster, old);
    cluster.network().isolate(old);
    let raft = cluster.raft(old);
    let moved = MembershipChange::UpdateNodes(BTreeMap::from([(1, "elsewhere".to_owned())]));
    let moving = tokio::spawn(async move { raft.change_membership(moved, None).await });
    eventually("the change to be appended", || {
        let entry = membership_entry(&cluster, old);
        if before < entry { Ok(()) } else { Err(entry) }
    })
    .await;
    let new = cluster.elect_instead_of(old).await;
    cluster.raft(new).write(put("k", "v")).await.unwrap();
    cluster.network().heal();
    cluster.wait_equal(&[1, 2, 3]).await;
    assert_eq!(membership_entry(&cluster, old), before);
    assert_eq!(cluster.metrics(old).membership.membership.node(1), Some(&Cluster::address(1)));
    assert_eq!(moving.await.unwrap(), Err(ChangeMembershipError::Dropped));
}

#[tokio::test(start_paused = true)]
async fn node_address_is_updated() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    let moved = BTreeMap::from([(2, "elsewhere".to_string())]);
    change(&cluster, MembershipChange::UpdateNodes(moved)).await;
    cluster.wait_equal(&[1, 2, 3]).await;
    for id in 1..=3 {
        let membership = cluster.metrics(id).membership.membership.clone();
        assert_eq!(membership.node(2).map(String::as_str), Some("elsewhere"));
        assert_eq!(membership.voters().len(), 3);
    }
}

#[tokio::test(start_paused = true)]
async fn memberships_survive_restarts_and_snapshots() {
    let cluster = Cluster::of_voters(
        1,
        options(|config| {
            config.snapshot_after_entries = None;
            config.log_keep_entries = 0;
        }),
    )
    .await;
    add_learner(&cluster, 2).await;
    change(&cluster, MembershipChange::Promote([2].into())).await;
    add_learner(&cluster, 3).await;
    cluster.client().must_write(put("k", "v")).await;
    cluster.wait_equal(&[1, 2, 3]).await;
    let before = cluster.metrics(1).membership.clone();
    for id in 1..=3 {
        cluster.raft(id).snapshot().await.unwrap();
    }
    for id in 1..=3 {
        cluster.crash(id).await;
    }
    for id in 1..=3 {
        assert_eq!(cluster.start(id).await.metrics().latest().membership, before);
    }
    cluster.elect_among(&[1, 2]).await;
    cluster.client().must_write(put("k", "w")).await;
    cluster.wait_equal(&[1, 2, 3]).await;
}

#[tokio::test(start_paused = true)]
async fn node_removed_while_down_learns_it_and_cannot_rejoin() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    let leader = cluster.leader().await;
    let offline = other_than(&cluster, leader);
    cluster.stop(offline).await;
    change(&cluster, MembershipChange::Remove([offline].into())).await;
    cluster.client().must_write(put("k", "v")).await;
    let raft = cluster.start(offline).await;
    let wait = raft.wait(Duration::from_mins(1));
    wait.until("its removal", |metrics| metrics.standing == Standing::Removed).await.unwrap();
    assert_eq!(raft.metrics().latest().role, RoleName::Follower);
    let leader = cluster.raft(cluster.leader().await);
    let rejected = leader.add_learner(offline, Cluster::address(offline), LONG).await.unwrap_err();
    assert_eq!(rejected, ChangeMembershipError::Join(JoinError::IdUsed { id: offline }));
    // With empty stores, the machine can rejoin under a new id.
    cluster.start(4).await;
    leader.add_learner(4, Cluster::address(4), LONG).await.unwrap();
    cluster.wait_equal(&[1, 2, 3, 4].into_iter().filter(|id| *id != offline).collect::<Vec<_>>()).await;
}

#[tokio::test(start_paused = true)]
async fn each_node_in_turn_returns_under_its_id_with_empty_stores() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    for id in 1..=3 {
        cluster.client().must_write(put(format!("k{id}"), "v")).await;
        cluster.crash(id).await;
        cluster.wipe(id);
        cluster.start(id).await;
        let others: Vec<_> = (1..=3).filter(|other| *other != id).collect();
        let leader = cluster.raft(cluster.leader_among(&others).await);
        change(&cluster, MembershipChange::Remove([id].into())).await;
        // The first node replays the log, and the others need a snapshot.
        if 1 < id {
            let last = leader.snapshot().await.unwrap().last;
            leader.purge_log(last.index).await.unwrap();
        }
        leader.add_learner(id, Cluster::address(id), LONG).await.unwrap();
        leader.promote([id]).await.unwrap();
        cluster.wait_equal(&[1, 2, 3]).await;
        assert_eq!(cluster.metrics(id).standing, Standing::Voter);
    }
}

#[tokio::test(start_paused = true)]
async fn set_applies_any_change_to_expected_membership() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    let leader = cluster.leader().await;
    let raft = cluster.raft(leader);
    for id in [4, 5] {
        cluster.start(id).await;
    }
    let seen = raft.add_learner(4, Cluster::address(4), LONG).await.unwrap();
    let others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    // One change removes a voter, demotes another, promotes the learner and adds a new learner.
    let nodes: BTreeMap<u64, String> = [leader, others[0], 4, 5].map(|id| (id, Cluster::address(id))).into();
    let set = MembershipChange::Set { voters: [leader, 4].into(), nodes: nodes.clone() };
    let actual = raft.change_membership(set.clone(), Some(seen)).await.unwrap();
    let membership = cluster.metrics(leader).membership.membership.clone();
    assert_eq!(membership.voters(), &BTreeSet::from([leader, 4]));
    assert_eq!(membership.nodes(), &nodes);
    let again = raft.change_membership(set, Some(seen)).await.unwrap_err();
    assert_eq!(again, ChangeMembershipError::Mismatch { expected: seen, actual });
    cluster.wait_equal(&[leader, others[0], 4, 5]).await;
}

/// Followers forward changes, so an operator need not find the leader, even to replace it.
#[tokio::test(start_paused = true)]
async fn followers_forward_membership_changes() {
    let cluster = Cluster::of_voters(3, options(|config| config.forward_writes = true)).await;
    let leader = cluster.leader().await;
    let [follower, other] = [1, 2, 3].into_iter().filter(|id| *id != leader).collect::<Vec<_>>()[..] else {
        panic!("expected two followers")
    };
    let (follower, other) = (cluster.raft(follower), cluster.raft(other));
    cluster.start(4).await;
    cluster.start(5).await;
    // Only the leader can wait for catch-up, so a follower rejects this without adding the learner.
    let rejected = follower.add_learner(4, Cluster::address(4), LONG).await.unwrap_err();
    assert_matches!(
        &rejected,
        ChangeMembershipError::NotLeader { leader: Some(hint) } if hint.id == leader,
        "{rejected}"
    );
    assert!(!cluster.metrics(leader).membership.membership.is_member(4));
    let added = follower.add_learner(4, Cluster::address(4), None).await.unwrap();
    assert_eq!(
        other.add_learner(4, Cluster::address(4), None).await,
        Ok(added),
        "add_learner must be idempotent"
    );
    cluster.raft(leader).wait_for_learner(4, Duration::from_mins(1)).await.unwrap();
    other.promote([4]).await.unwrap();
    follower.replace(leader, 5, Cluster::address(5), Duration::from_mins(1)).await.unwrap();
    let voters: Vec<u64> = (1..=5).filter(|id| *id != leader).collect();
    assert_eq!(voters_of(&cluster, follower.id()), voters);
}
