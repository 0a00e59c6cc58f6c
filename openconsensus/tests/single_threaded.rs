//! With the `single-threaded` feature, a cluster runs on one thread with stores that are not `Send`.

#[path = "support/small_cluster.rs"]
mod small_cluster;

use tokio::task::LocalSet;

use small_cluster::{Cluster, TIMEOUT, config};

/// `HOLDS` compiles only for types that are not `Send`. For other types both impls apply, and the marker is ambiguous.
trait NotSend<Marker> {
    const HOLDS: bool = true;
}
struct Always;
struct IfSend;
impl<T> NotSend<Always> for T {}
impl<T: Send> NotSend<IfSend> for T {}

#[test]
fn cluster_runs_with_stores_that_are_not_send() {
    const { assert!(<small_cluster::Log as NotSend<_>>::HOLDS) };
    const { assert!(<small_cluster::Adder as NotSend<_>>::HOLDS) };
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    LocalSet::new().block_on(&runtime, async {
        for mut cluster in [Cluster::of_three().await, Cluster::of_three_by_requests().await] {
            let leader = cluster.leader().await;
            for sum in 1..=100 {
                assert_eq!(leader.write(1).await, Ok(sum));
            }
            leader.snapshot().await.unwrap();
            cluster.start(4, config()).await;
            leader.add_learner(4, (), Some(TIMEOUT)).await.unwrap();
            leader.promote([4]).await.unwrap();
            assert_eq!(cluster.raft(4).write(1).await, Ok(101));
            assert_eq!(leader.transfer_leadership(Some(4)).await, Ok(4));
            drop(leader);
            read_and_stop(&cluster, 101).await;

            for id in 1..=4 {
                cluster.start(id, config()).await;
            }
            cluster.leader().await;
            read_and_stop(&cluster, 101).await;
        }
    });
}

async fn read_and_stop(cluster: &Cluster, sum: u64) {
    for id in 1..=4 {
        cluster.raft(id).read().await.unwrap();
        assert_eq!(cluster.sum(id), sum);
    }
    for id in 1..=4 {
        cluster.stop(id).await;
    }
}
