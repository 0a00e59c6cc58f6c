//! With the `single-threaded` feature, three nodes run on one thread with stores that are not `Send`.

#[path = "support/small_cluster.rs"]
mod small_cluster;

use tokio::task::LocalSet;

use small_cluster::Cluster;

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
        for cluster in [Cluster::of_three().await, Cluster::of_three_by_requests().await] {
            let leader = cluster.leader().await;
            for sum in 1..=100 {
                assert_eq!(leader.write(1).await, Ok(sum));
            }
            for id in 1..=3 {
                cluster.raft(id).read().await.unwrap();
                assert_eq!(cluster.sum(id), 100);
            }
            drop(leader);
            for id in 1..=3 {
                cluster.stop(id).await;
            }
        }
    });
}
