//! End-to-end tests of three nodes on one thread: writes, reads, membership changes, snapshots and restarts. With the
//! `single-threaded` feature, their stores are not `Send`.

#[path = "support/small_cluster.rs"]
mod small_cluster;

use std::future::Future;
use std::time::Duration;

use openconsensus::{
    ChangeMembershipError, CompareError, Condition, Config, Freshness, MembershipChange, ReadError, RoleName,
    Tuning, WriteError,
};
use tokio::task::LocalSet;

use small_cluster::{Cluster, TIMEOUT, config};

/// Runs a test on one thread, where tasks need not be `Send`.
fn run(test: impl Future<Output = ()>) {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    LocalSet::new().block_on(&runtime, test);
}

#[test]
fn writes_are_visible_on_every_node() {
    run(async {
        let cluster = Cluster::of_three().await;
        let leader = cluster.leader().await;
        assert_eq!(leader.write(5).await, Ok(5));
        assert_eq!(leader.write_many(vec![1, 2, 3]).await, Ok(vec![6, 8, 11]));
        for id in 1..=3 {
            cluster.raft(id).read().await.unwrap();
            assert_eq!(cluster.sum(id), 11);
        }
    });
}

#[test]
fn concurrent_writes_all_complete() {
    run(async {
        let cluster = Cluster::of_three().await;
        let leader = cluster.leader().await;
        let writes = (0..500).map(|_| leader.write(1));
        let mut responses: Vec<u64> =
            futures::future::join_all(writes).await.into_iter().map(Result::unwrap).collect();
        responses.sort_unstable();
        assert!(responses.into_iter().eq(1..=500));
    });
}

#[test]
fn every_node_accepts_writes() {
    run(async {
        let cluster = Cluster::of_three().await;
        cluster.leader().await;
        let mut sum = 0;
        for round in 0..20 {
            let id = 1 + round % 3;
            sum += 4;
            assert_eq!(cluster.raft(id).write(1).await, Ok(sum - 3));
            assert_eq!(cluster.raft(id).write_many(vec![1, 2]).await, Ok(vec![sum - 2, sum]));
            assert_eq!(cluster.sum(id), sum, "a write is visible on the node that accepted it");
        }
        let nodes = [1, 2, 3].map(|id| cluster.raft(id));
        let writes = (0..500).map(|at| nodes[at % 3].write(1));
        let written = futures::future::join_all(writes).await;
        let mut responses: Vec<u64> = written.into_iter().map(Result::unwrap).collect();
        responses.sort_unstable();
        assert!(responses.into_iter().eq(sum + 1..=sum + 500));
    });
}

#[test]
fn follower_without_forwarding_returns_leader_hint() {
    run(async {
        let mut cluster = Cluster::of_three().await;
        let leader = cluster.leader().await.id();
        let follower = 1 + leader % 3;
        cluster.stop(follower).await;
        cluster.start(follower, Config { forward_writes: false, ..config() }).await;
        cluster.leader().await;
        let Err(WriteError::NotLeader { leader: Some(hint) }) = cluster.raft(follower).write(1).await else {
            panic!("the follower accepted a write");
        };
        assert_eq!(hint.id, leader);
    });
}

#[test]
fn reads_wait_only_for_their_freshness() {
    run(async {
        let cluster = Cluster::of_three().await;
        let leader = cluster.leader().await.id();
        let (follower, other) = (1 + leader % 3, 1 + (leader + 1) % 3);
        let raft = cluster.raft(follower);
        cluster.raft(leader).write(1).await.unwrap();
        let first = raft.read_with(Freshness::Within(TIMEOUT)).await.unwrap();
        let written = cluster.raft(leader).read().await.unwrap();
        assert!(written <= first);
        assert_eq!(raft.read_with(Freshness::Entry(written)).await, Ok(first));
        // Without a quorum no new read can be confirmed, but earlier confirmations stay valid.
        cluster.stop(leader).await;
        cluster.stop(other).await;
        for freshness in [Freshness::Within(TIMEOUT), Freshness::Entry(written)] {
            assert!(written <= raft.read_with(freshness).await.unwrap(), "{freshness:?}");
        }
        assert!(raft.read_with(Freshness::Local).await.is_ok());
        let change = Tuning { read_timeout_ms: 50, ..config().tuning };
        raft.reconfigure(Config { tuning: change, ..config() }).unwrap();
        let ahead = raft.read_with(Freshness::Entry(first + 9)).await;
        assert!(matches!(ahead, Err(ReadError::Behind { needed, .. }) if needed == first + 9), "{ahead:?}");
        let late = raft.read_with(Freshness::Within(Duration::ZERO)).await;
        assert!(matches!(late, Err(ReadError::NotConfirmed { .. })), "{late:?}");
    });
}

#[test]
fn conditional_write_checks_its_precondition() {
    run(async {
        let cluster = Cluster::of_three().await;
        let leader = cluster.leader().await;
        let term = leader.metrics().latest().term;
        for id in 1..=3 {
            let raft = cluster.raft(id);
            let index = raft.read().await.unwrap();
            let sum = cluster.sum(id);
            assert_eq!(raft.write_if(Condition::Term(term), 1).await, Ok(sum + 1));
            let late = raft.write_if(Condition::NothingAfter(index), 5).await;
            assert_eq!(late, Err(WriteError::Outdated { term, last: index + 1 }));
            assert_eq!(raft.write_if(Condition::NothingAfter(index + 1), 1).await, Ok(sum + 2));
            let other = raft.write_if(Condition::Term(term + 1), 5).await;
            assert_eq!(other, Err(WriteError::Outdated { term, last: index + 2 }));
        }
    });
}

#[test]
fn leadership_transfers_during_a_write() {
    run(async {
        let cluster = Cluster::of_three().await;
        let leader = cluster.leader().await;
        let target = 1 + leader.id() % 3;
        let (transferred, written) =
            futures::join!(leader.transfer_leadership(Some(target)), leader.write(1));
        assert_eq!(transferred, Ok(target));
        // The write either preceded the transfer, or was held and then rejected. Its outcome is never unknown.
        let is_rejected = matches!(&written, Err(WriteError::NotLeader { .. }));
        assert!(is_rejected || written == Ok(1), "{written:?}");
        cluster.raft(target).wait(TIMEOUT).role(RoleName::Leader).await.unwrap();
    });
}

#[test]
fn longest_duration_means_no_limit() {
    run(async {
        let mut cluster = Cluster::of_three().await;
        let leader = cluster.leader().await;
        assert_eq!(leader.wait(Duration::MAX).leader().await, Ok(leader.id()));
        // The second read reuses the confirmation of the first.
        for _ in 0..2 {
            leader.read_with(Freshness::Within(Duration::MAX)).await.unwrap();
        }
        assert_eq!(leader.compare_replicas(Duration::MAX).await, Err(CompareError::Unsupported));
        cluster.start(4, config()).await;
        leader.replace(1 + leader.id() % 3, 4, (), Duration::MAX).await.unwrap();
        let wait = leader.wait(Duration::MAX);
        assert!(tokio::time::timeout(TIMEOUT, wait.applied(u64::MAX)).await.is_err(), "the wait has ended");
    });
}

#[cfg(feature = "metrics")]
#[test]
fn exporter_accepts_longest_interval() {
    run(async {
        let cluster = Cluster::of_three().await;
        let exporting = openconsensus::export::export(&cluster.leader().await, Duration::MAX);
        assert!(tokio::time::timeout(TIMEOUT, exporting).await.is_err(), "it runs until the node stops");
    });
}

#[test]
fn learner_is_added_promoted_and_removed() {
    run(async { replace_a_node(Cluster::of_three().await).await });
}

#[test]
fn cluster_works_over_request_network() {
    run(async { replace_a_node(Cluster::of_three_by_requests().await).await });
}

async fn replace_a_node(mut cluster: Cluster) {
    let leader = cluster.leader().await;
    leader.write_many(vec![1; 100]).await.unwrap();
    let snapshot = leader.snapshot().await.unwrap();
    assert!(100 < snapshot.last.index);

    cluster.start(4, config()).await;
    leader.add_learner(4, (), Some(TIMEOUT)).await.unwrap();
    // The call is idempotent, and accepts any timeout.
    leader.add_learner(4, (), Some(Duration::MAX)).await.unwrap();
    let at = leader.promote([4]).await.unwrap();
    cluster.raft(4).wait(TIMEOUT).membership("node 4 to vote", |all| all.is_voter(4)).await.unwrap();
    cluster.raft(4).read().await.unwrap();
    assert_eq!(cluster.sum(4), 100);

    let remove = || MembershipChange::Remove([4].into());
    let outdated = leader.change_membership(remove(), Some(snapshot.membership.log_id)).await;
    let mismatch = ChangeMembershipError::Mismatch { expected: snapshot.membership.log_id, actual: at };
    assert_eq!(outdated, Err(mismatch));
    leader.change_membership(remove(), Some(at)).await.unwrap();
    assert!(!leader.metrics().latest().membership.membership.is_member(4));
}

#[test]
fn restart_keeps_acknowledged_writes() {
    run(async {
        let mut cluster = Cluster::of_three().await;
        let mut sum = 0;
        for round in 0..3 {
            let leader = cluster.leader().await;
            for _ in 0..10 {
                sum += 1;
                assert_eq!(leader.write(1).await, Ok(sum));
            }
            if round == 1 {
                leader.snapshot().await.unwrap();
            }
            drop(leader);
            for id in 1..=3 {
                cluster.stop(id).await;
            }
            for id in 1..=3 {
                cluster.start(id, config()).await;
            }
            // Skip the election timeout.
            (1..=3).for_each(|id| cluster.raft(id).campaign().unwrap());
        }
        cluster.leader().await;
        for id in 1..=3 {
            cluster.raft(id).read().await.unwrap();
            assert_eq!(cluster.sum(id), sum);
        }
    });
}
