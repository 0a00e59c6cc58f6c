//! A node that is cut off at its start serves alone, and then hears from its real cluster.

use std::time::Duration;

use openconsensus::{HealthFault, MembershipChange, recover_cluster};
use openconsensus_memstore::MemStateMachine;
use openconsensus_tests::{Cluster, ClusterOptions, CrashRuntime, eventually, eventually_within, put};

use crate::{run_for_ms, write_bulk};

/// Adds the nodes 2 and 3 to node 1, which is then stopped and cut off. Returns the new leader.
async fn outgrow(cluster: &Cluster) -> u64 {
    for id in [2, 3] {
        cluster.start(id).await;
    }
    let (voters, nodes) = ([1, 2, 3].into(), [1, 2, 3].map(|id| (id, Cluster::address(id))).into());
    cluster.raft(1).change_membership(MembershipChange::Set { voters, nodes }, None).await.unwrap();
    run_for_ms(1000).await;
    cluster.raft(1).transfer_leadership(Some(2)).await.unwrap();
    cluster.stop(1).await;
    cluster.network().isolate(1);
    cluster.leader().await
}

/// The copy's term is below, equal to or above the real leader's. Its log is shorter or longer, and may be
/// purged.
#[tokio::test(start_paused = true)]
async fn old_copy_that_has_served_stops_whenever_its_cluster_calls() {
    for (restarts, transfers) in [(0, 2), (0, 0), (2, 0)] {
        for (entries, is_purged) in [(1, false), (100, false), (100, true)] {
            let cluster = Cluster::of_voters(1, ClusterOptions::default()).await;
            let copy = (cluster.log(1).copy(), cluster.machine_disk(1).copy());
            outgrow(&cluster).await;
            for target in [3, 2].into_iter().take(transfers) {
                cluster.raft(2).transfer_leadership(Some(target)).await.unwrap();
            }
            cluster.raft(2).write(put("real", "v")).await.unwrap();
            cluster.replace_disk(1, copy);
            for _ in 0..restarts {
                cluster.start(1).await.read().await.unwrap();
                cluster.stop(1).await;
            }
            let stray = cluster.start(1).await;
            write_bulk(&cluster, 1, "stray", entries).await;
            if is_purged {
                stray.purge_log(stray.snapshot().await.unwrap().last.index).await.unwrap();
            }

            cluster.network().heal();
            run_for_ms(200).await;
            let fatal = stray.metrics().latest().fatal.clone();
            let case = (restarts, transfers, entries, is_purged);
            assert!(fatal.is_some_and(|fatal| fatal.history_conflict().is_some()), "{case:?}: {cluster:?}");
            cluster.raft(2).write(put("later", "v")).await.unwrap();
            cluster.stop(1).await;
            let restarted = cluster.start(1).await;
            run_for_ms(2000).await;
            let fatal = restarted.metrics().latest().fatal.clone();
            assert!(fatal.is_some_and(|fatal| fatal.history_conflict().is_some()), "{case:?}: {cluster:?}");
            cluster.stop(1).await;
            cluster.network().isolate(1);

            // The operator may still choose this history.
            let state = MemStateMachine::persistent(&cluster.machine_disk(1));
            recover_cluster(1, Cluster::address(1), CrashRuntime::new(7), cluster.log(1), state)
                .await
                .unwrap();
            cluster.start(1).await.read().await.unwrap();
            assert_eq!(cluster.reader(1).scan(.., usize::MAX).len() as u64, entries);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn wiped_founder_reports_the_other_cluster_for_as_long_as_that_calls() {
    let cluster = Cluster::of_voters(1, ClusterOptions::default()).await;
    let leader = outgrow(&cluster).await;
    cluster.wipe(1);
    let stray = cluster.start(1).await;
    stray.initialize([(1, Cluster::address(1))].into()).await.unwrap();
    cluster.network().heal();
    let has_fault = |expected| {
        let fault = stray.metrics().health().own().fault;
        if fault == expected { Ok(()) } else { Err(fault) }
    };
    eventually("the fault", || has_fault(Some(HealthFault::OtherCluster))).await;
    tokio::time::timeout(Duration::from_secs(1), stray.write(put("k", "v"))).await.unwrap().unwrap();
    cluster.raft(leader).change_membership(MembershipChange::Remove([1].into()), None).await.unwrap();
    eventually_within(Duration::from_secs(200), "the end of the fault", || has_fault(None)).await;
}
