//! A majority returns to old copies of its volumes, and the third node has the only copy of an acknowledged
//! write.

use openconsensus::RaftLogStorage;
use openconsensus_tests::{Cluster, ClusterOptions, put};

use crate::{run_for_ms, write_bulk};

fn has_stopped_for_conflict(cluster: &Cluster) -> bool {
    cluster.raft(3).metrics().latest().fatal.as_ref().is_some_and(|it| it.history_conflict().is_some())
}

/// Lets node 3 stop for the conflict. Returns a function that gives the stopped nodes 1 and 2 their original
/// volumes back.
async fn roll_back(cluster: &Cluster) -> impl FnOnce() + '_ {
    let copy = |id| (cluster.log(id).copy(), cluster.machine_disk(id).copy());
    let leader = cluster.leader().await;
    cluster.wait_equal(&[1, 2, 3]).await;
    let old = [1, 2].map(copy);
    cluster.raft(leader).write(put("acknowledged", "v")).await.unwrap();
    cluster.wait_equal(&[1, 2, 3]).await;
    cluster.network().isolate(3);
    for id in [1, 2] {
        cluster.crash(id).await;
    }
    let originals = [1, 2].map(copy);
    for (id, disk) in (1..).zip(old) {
        cluster.replace_disk(id, disk);
        cluster.start(id).await;
    }
    let leader = cluster.elect_among(&[1, 2]).await;
    cluster.raft(leader).write(put("rival", "v")).await.unwrap();
    cluster.network().heal();
    run_for_ms(1000).await;
    assert!(has_stopped_for_conflict(cluster), "{cluster:?}");
    cluster.stop(3).await;
    move || (1..).zip(originals).for_each(|(id, disk)| cluster.replace_disk(id, disk))
}

/// Leaves the leader of the nodes 1 and 2 with only a snapshot to send.
async fn purge(cluster: &Cluster) {
    let leader = cluster.elect_among(&[1, 2]).await;
    write_bulk(cluster, leader, "later", 100).await;
    cluster.wait_equal(&[1, 2]).await;
    for raft in [1, 2].map(|id| cluster.raft(id)) {
        raft.purge_log(raft.snapshot().await.unwrap().last.index).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn restarted_node_lets_no_snapshot_replace_its_writes() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    drop(roll_back(&cluster).await);
    purge(&cluster).await;
    for _ in 0..2 {
        cluster.start(3).await;
        run_for_ms(10_000).await;
        assert!(has_stopped_for_conflict(&cluster), "{cluster:?}");
        assert_eq!(cluster.reader(3).scan(.., usize::MAX).len(), 1);
        cluster.stop(3).await;
    }
}

#[tokio::test(start_paused = true)]
async fn node_follows_again_once_the_majority_has_its_volumes_back() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    let restore_originals = roll_back(&cluster).await;
    for id in [1, 2] {
        cluster.stop(id).await;
    }
    restore_originals();
    for id in 1..=3 {
        cluster.start(id).await;
    }
    cluster.raft(cluster.leader().await).write(put("again", "v")).await.unwrap();
    cluster.wait_equal(&[1, 2, 3]).await;
    cluster.stop(3).await;
    assert_eq!(cluster.log(3).load().await.unwrap().hard_state.contradicted_at, None);
    purge(&cluster).await;
    cluster.start(3).await;
    cluster.wait_equal(&[1, 2, 3]).await;
}
