//! Election priorities, which an operator gives by address.

use super::pods::Pods;
use crate::common::TIMEOUT;
use crate::warnings::await_warning;

#[tokio::test]
#[ignore = "needs some seconds"]
async fn leadership_moves_to_the_running_voter_with_the_highest_priority() {
    let mut pods = Pods::new(4);
    let priorities = [1, 2, 3].map(|pod| (pods.addresses[pod].clone(), pod as u32));
    (0..3).for_each(|pod| pods.spawn(pod, pods.builder(pod).election_priority(priorities.clone())));
    await_warning(&format!("--election-priority names {}", pods.addresses[3])).await;
    // Node 0 is the founder, so it leads first.
    for pod in [2, 1] {
        pods.await_status(pod, "/readyz", 200).await;
        let node = pods.node(pod);
        let wait = node.raft().wait(2 * TIMEOUT);
        wait.until("it to lead", |metrics| metrics.leader == Some(metrics.id)).await.unwrap();
        pods.stop([pod]).await;
    }
    pods.stop([0]).await;
}
