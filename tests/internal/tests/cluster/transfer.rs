//! Leadership transfer.

use std::assert_matches;

use futures::future::join_all;
use openconsensus::{ChangeMembershipError, Fatal, RoleName, TransferError, WriteError};
use openconsensus_memstore::kv::Response;
use openconsensus_tests::{Cluster, ClusterOptions, Load, eventually, put};
use tokio::task::JoinHandle;

use crate::{options, other_than, run_clock};

#[tokio::test(start_paused = true)]
async fn transfers_to_named_target() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    for target in [1, 2, 3, 2, 1] {
        let leader = cluster.leader().await;
        assert_eq!(cluster.raft(leader).transfer_leadership(Some(target)).await, Ok(target));
        assert_eq!(cluster.leader().await, target);
    }
}

#[tokio::test(start_paused = true)]
async fn any_member_forwards_transfer_request() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    cluster.start(4).await;
    let wait = Some(std::time::Duration::from_mins(1));
    cluster.raft(cluster.leader().await).add_learner(4, Cluster::address(4), wait).await.unwrap();
    for (via, target) in [(4, 2), (1, 3), (3, 1), (2, 2), (4, 3), (1, 1)] {
        assert_eq!(
            cluster.raft(via).transfer_leadership(Some(target)).await,
            Ok(target),
            "requested at node {via}"
        );
        let role = cluster.raft(target).wait(std::time::Duration::from_mins(1));
        role.until("the target to lead", |metrics| metrics.role == RoleName::Leader).await.unwrap();
    }
    let old = cluster.leader().await;
    let new = cluster.raft(4).transfer_leadership(None).await.unwrap();
    assert_ne!(new, old);
}

#[tokio::test(start_paused = true)]
async fn leave_transfers_leadership_before_stopping() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    let leader = cluster.leader().await;
    let raft = cluster.raft(leader);
    let successor = raft.leave().await.unwrap().expect("a leader has a successor");
    assert_eq!(raft.metrics().latest().fatal, Some(Fatal::Stopped));
    cluster.raft(successor).write(put("k", "v")).await.unwrap();

    // A follower's graceful shutdown does not affect the leader.
    let term = cluster.metrics(successor).term;
    let last = cluster.running().into_iter().find(|id| ![leader, successor].contains(id)).unwrap();
    assert_eq!(cluster.raft(last).leave().await, Ok(None));
    let metrics = cluster.metrics(successor);
    assert_eq!((metrics.role, metrics.term, metrics.transfer_to), (RoleName::Leader, term, None));
}

#[tokio::test(start_paused = true)]
async fn sole_voter_leaves_without_successor() {
    let cluster = Cluster::of_voters(1, ClusterOptions::default()).await;
    assert_eq!(cluster.raft(1).leave().await, Ok(None));
}

#[tokio::test(start_paused = true)]
async fn write_during_a_transfer_has_a_known_outcome() {
    let cluster = Cluster::of_voters(3, options(|config| config.forward_writes = true)).await;
    let leader = cluster.raft(cluster.leader().await);
    let target = other_than(&cluster, leader.id());
    let (transferred, written) =
        futures::join!(leader.transfer_leadership(Some(target)), leader.write(put("k", "v")));
    assert_eq!(transferred, Ok(target));
    assert_matches!(written, Ok(Response::Previous(None)) | Err(WriteError::NotLeader { .. }));
    assert_eq!(cluster.leader().await, target);
}

#[tokio::test(start_paused = true)]
async fn transfers_under_load_fail_no_write() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    let _clock = run_clock();
    let load = Load::start(&cluster, "load", 8);
    for _ in 0..5 {
        load.acknowledged(30).await;
        let leader = cluster.leader().await;
        cluster.raft(leader).transfer_leadership(None).await.unwrap();
    }
    let history = load.stop().await;
    cluster.wait_equal(&[1, 2, 3]).await;
    history.check(&cluster.reader(1).view());
    assert_eq!((history.unknown(), history.absent()), (0, 0), "without a crash, every write must succeed");
}

#[tokio::test(start_paused = true)]
async fn transfer_waits_for_target_to_catch_up() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    let leader = cluster.leader().await;
    let target = other_than(&cluster, leader);
    cluster.log_faults(target).stall();
    crate::write_bulk(&cluster, leader, "k", 1000).await;
    let raft = cluster.raft(leader);
    let transfer = tokio::spawn(async move { raft.transfer_leadership(Some(target)).await });
    tokio::task::yield_now().await;
    cluster.log_faults(target).release();
    assert_eq!(transfer.await.unwrap(), Ok(target));
    cluster.wait_equal(&[1, 2, 3]).await;
}

/// Isolates a follower, starts a transfer to it, and checks that the transfer is pending.
async fn start_transfer_to_isolated_node(
    cluster: &Cluster,
    leader: u64,
) -> (u64, JoinHandle<Result<u64, TransferError<openconsensus_memstore::kv::Kv>>>) {
    let target = other_than(cluster, leader);
    cluster.network().isolate(target);
    let raft = cluster.raft(leader);
    let transfer = tokio::spawn(async move { raft.transfer_leadership(Some(target)).await });
    // While the first transfer is pending, a second one to the same voter is rejected.
    tokio::task::yield_now().await;
    let error = cluster.raft(leader).transfer_leadership(Some(target)).await.unwrap_err();
    assert_eq!(error, TransferError::InProgress { target });
    (target, transfer)
}

#[tokio::test(start_paused = true)]
async fn transfer_to_isolated_node_times_out() {
    let cluster = Cluster::of_voters(3, options(|config| config.tuning.transfer_timeout_ms = 2000)).await;
    let leader = cluster.leader().await;
    cluster.wait_equal(&[1, 2, 3]).await;
    let term = cluster.metrics(leader).term;
    let (target, transfer) = start_transfer_to_isolated_node(&cluster, leader).await;
    let held: Vec<_> = (0..20)
        .map(|n| {
            let raft = cluster.raft(leader);
            tokio::spawn(async move { raft.write(put(format!("held {n}"), "1")).await })
        })
        .collect();
    let change = cluster.raft(leader).add_learner(9, Cluster::address(9), None).await;
    assert_eq!(change, Err(ChangeMembershipError::Transferring));
    let error = transfer.await.unwrap().unwrap_err();
    assert_eq!(error, TransferError::TimedOut { target });
    for write in join_all(held).await {
        write.unwrap().expect("held writes must succeed after the timeout");
    }
    let metrics = cluster.metrics(leader);
    assert_eq!((metrics.role, metrics.term), (RoleName::Leader, term));
    assert_eq!(cluster.reader(leader).len(), 20);
    cluster.network().heal();
    cluster.wait_equal(&[1, 2, 3]).await;
    assert_eq!(cluster.metrics(leader).role, RoleName::Leader);
}

#[tokio::test(start_paused = true)]
async fn transfer_to_non_voter_is_rejected() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    let leader = cluster.leader().await;
    let raft = cluster.raft(leader);
    let error = raft.transfer_leadership(Some(9)).await.unwrap_err();
    assert_eq!(error, TransferError::NotAVoter { target: 9, voters: [1, 2, 3].into() });
    cluster.start(4).await;
    let wait = Some(std::time::Duration::from_mins(1));
    raft.add_learner(4, Cluster::address(4), wait).await.unwrap();
    let error = raft.transfer_leadership(Some(4)).await.unwrap_err();
    assert_matches!(error, TransferError::NotAVoter { target: 4, .. }, "{error}");
    // A follower returns the same error.
    let error = cluster.raft(other_than(&cluster, leader)).transfer_leadership(Some(4)).await.unwrap_err();
    assert_eq!(error, TransferError::NotAVoter { target: 4, voters: [1, 2, 3].into() });
    assert_eq!(cluster.leader().await, leader);
    // A transfer to the current leader is a no-op.
    assert_eq!(raft.transfer_leadership(Some(leader)).await, Ok(leader));
}

#[tokio::test(start_paused = true)]
async fn two_voters_transfer_back_and_forth() {
    let cluster = Cluster::of_voters(2, ClusterOptions::default()).await;
    for _ in 0..4 {
        let old = cluster.leader().await;
        assert_eq!(cluster.raft(old).transfer_leadership(None).await, Ok(3 - old));
        eventually("the other node to lead", || {
            let role = cluster.metrics(3 - old).role;
            if role == RoleName::Leader { Ok(()) } else { Err(role) }
        })
        .await;
        cluster.client().must_write(put("k", "v")).await;
    }
}
