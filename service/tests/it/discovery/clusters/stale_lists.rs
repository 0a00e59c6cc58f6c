//! Nodes whose lists say little about their clusters.

use openconsensus::MembershipChange::Remove;
use openconsensus_harness::poll;

use super::{
    Pods, assert_does_not_start, assert_member_rejects_clients, assert_rejects_clients, await_targets,
    backed_up, client, recover, rehearse, restart, restore, restore_with, serve,
};
use crate::common::{INTERVAL, TIMEOUT, add};
use crate::warnings::await_warning;

#[tokio::test]
async fn node_without_a_list_does_not_start_at_the_address_of_a_live_clusters_member() {
    let mut pods = backed_up(4).await;
    // The backup does not name this member.
    serve(&mut pods, 3, &[0, 1, 2, 3]).await;
    pods.stop([3]).await;
    std::fs::rename(pods.dir(3), pods.dir(4)).unwrap();
    recover(&pods, 4, 3, &["--no-fence"]).await;
    assert_does_not_start(pods.builder(3).wait_to_be_added()).await;
    for flags in [&[][..], &["--no-fence"]] {
        pods.wipe(3).await;
        restore_with(&pods, 3, 3, flags).await;
        assert_does_not_start(pods.builder(3).wait_to_be_added()).await;
    }
    pods.stop(0..3).await;
    assert_does_not_start(pods.builder(3).wait_to_be_added()).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn single_node_that_does_not_fence_restarts_once_the_old_quorum_has_stopped() {
    let mut pods = backed_up(3).await;
    pods.stop(0..2).await;
    pods.wipe(2).await;
    rehearse(&mut pods, 2).await;
    pods.stop([2]).await;
    pods.start(0..2).await;
    assert_does_not_start(pods.builder(2).peers(&pods.addresses[2..])).await;
    pods.stop(0..2).await;
    restart(&mut pods, 2, &[2]).await;
    pods.await_status(2, "/health", 200).await;
    pods.stop([2]).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn recovered_node_with_a_longer_list_fences_an_old_quorum_that_boots_first() {
    let mut pods = backed_up(5).await;
    pods.await_status(2, "/readyz", 200).await;
    pods.stop(0..3).await;
    recover(&pods, 2, 3, &[]).await;
    serve(&mut pods, 3, &[3]).await;
    pods.stop([3]).await;
    pods.start(0..2).await;
    restart(&mut pods, 3, &[3, 4]).await;
    await_fenced(&mut pods).await;
    assert_eq!(client(&pods, 3).write(&add("n", 1)).await.unwrap(), 8);
    pods.stop([3]).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn refusal_ends_once_another_member_fences_its_cause() {
    let (mut pods, all) = (backed_up(5).await, [0, 1, 2, 3, 4]);
    pods.stop(0..3).await;
    restore(&pods, 3, 3).await;
    // It has served with a list of only itself, and may grow.
    pods.spawn(3, pods.builder(3).peers([&pods.addresses[3]]).no_bootstrap());
    pods.await_status(3, "/readyz", 200).await;
    serve(&mut pods, 4, &all).await;
    await_targets(&pods, 4).await;
    pods.stop(3..5).await;
    pods.start(0..2).await;
    assert_does_not_start(pods.builder(3).peers(&pods.addresses)).await;
    restart(&mut pods, 4, &all).await;
    await_fenced(&mut pods).await;
    serve(&mut pods, 3, &all).await;
    pods.stop(3..5).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn clone_restarts_with_a_former_machine_that_has_joined_the_original() {
    let mut pods = backed_up(6).await;
    restore_with(&pods, 3, 3, &["--no-fence"]).await;
    pods.spawn(3, pods.builder(3).peers([&pods.addresses[3]]).no_bootstrap());
    pods.await_status(3, "/health", 200).await;
    serve(&mut pods, 4, &[3, 4]).await;
    serve(&mut pods, 5, &[3, 4, 5]).await;
    // `change` takes the first leader that it finds.
    pods.stop(0..3).await;
    pods.change(Remove([pods.node(5).id()].into()), |members| members.nodes().len() == 2).await;
    pods.await_status(3, "/readyz", 200).await;
    pods.wipe(5).await;
    pods.start(0..3).await;
    serve(&mut pods, 5, &[0, 1, 2, 5]).await;

    // Neither node has listed that machine before, and none confirms the first to start.
    pods.stop(3..5).await;
    let first = pods.builder(3).peers(&pods.addresses[3..]).start().await.unwrap();
    serve(&mut pods, 4, &[3, 4, 5]).await;
    assert_eq!(client(&pods, 3).write(&add("n", 1)).await.unwrap(), 8);
    first.shutdown().await;
    pods.stop(0..6).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn used_machine_does_not_stop_a_cluster_whose_list_is_half_stale() {
    let (mut pods, all) = (backed_up(6).await, [0, 1, 2, 3, 4, 5]);
    serve(&mut pods, 3, &[3]).await;
    restart(&mut pods, 3, &all).await;
    assert_rejects_clients(&pods, 3).await;
    serve(&mut pods, 0, &all).await;
    await_warning(&format!("{} is in --peers, but runs the separate cluster", pods.addresses[3])).await;
    assert_eq!(client(&pods, 0).write(&add("n", 1)).await.unwrap(), 8);
    pods.stop(0..4).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn voter_with_another_clusters_list_serves_only_if_it_has_served_with_that_list() {
    let mut pods = backed_up(4).await;
    serve(&mut pods, 3, &[3]).await;
    restart(&mut pods, 0, &[0, 3]).await;
    assert_member_rejects_clients(&pods, 0).await;
    // It must not keep leading, or the other members would send their clients to it.
    let (id, raft) = (pods.node(0).id(), pods.node(1).raft().clone());
    poll(TIMEOUT, INTERVAL, async || raft.transfer_leadership(Some(id)).await).await.unwrap();
    assert_eq!(client(&pods, 1).write(&add("n", 1)).await.unwrap(), 8);
    assert_member_rejects_clients(&pods, 0).await;

    // The list becomes merely stale: the other cluster starts after the node has served with it.
    pods.stop([3]).await;
    serve(&mut pods, 0, &[0, 1, 2]).await;
    serve(&mut pods, 0, &[0, 3]).await;
    serve(&mut pods, 3, &[3]).await;
    pods.stop(0..3).await;
    restart(&mut pods, 0, &[0, 3]).await;
    assert_member_rejects_clients(&pods, 0).await;
    pods.start(1..3).await;
    pods.await_status(0, "/readyz", 200).await;
    pods.stop(0..4).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn single_node_restarts_once_the_used_machine_that_listed_it_is_gone() {
    let mut pods = Pods::new(3);
    for pod in 0..2 {
        serve(&mut pods, pod, &[pod]).await;
    }
    for pod in [1, 0] {
        restart(&mut pods, pod, &[0, 1]).await;
        assert_rejects_clients(&pods, pod).await;
    }
    pods.stop([1]).await;
    serve(&mut pods, 0, &[0, 1]).await;

    // The used machine has found the other cluster first, and remembers that.
    pods.stop([0]).await;
    restart(&mut pods, 1, &[0, 1]).await;
    assert_rejects_clients(&pods, 1).await;
    pods.stop([1]).await;
}

async fn await_fenced(pods: &mut Pods) {
    for old in 0..2 {
        assert!(pods.await_failure(old).await.text.contains("is fenced"));
    }
}
