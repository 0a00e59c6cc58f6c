//! The directories of a rehearsal that get the live cluster's list, and the true restores that resemble them.

use std::fs;
use std::ops::Range;

use openconsensus_harness::poll;

use super::{
    Pods, assert_does_not_start, await_targets, backed_up, rehearse, restore, restore_with, swap_volumes,
};
use crate::common::{INTERVAL, TIMEOUT};

#[tokio::test]
#[ignore = "needs some seconds"]
async fn refused_lists_stay_refused_in_an_outage_until_the_check_is_deleted() {
    let mut pods = backed_up(5).await;
    restore(&pods, 3, 3).await;
    serve_apart(&mut pods, 3..4).await;
    for _ in ["serving", "down"] {
        for count in [4, 5] {
            assert_does_not_start(pods.builder(3).peers(&pods.addresses[..count])).await;
        }
        pods.stop(0..3).await;
        serve_apart(&mut pods, 3..4).await;
    }
    assert_fences_without_its_check(&mut pods, 3).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn restored_node_fences_with_its_former_list_after_another_was_refused() {
    let mut pods = backed_up(4).await;
    pods.stop(0..2).await;
    pods.wipe(2).await;
    restore(&pods, 2, 2).await;
    pods.start([2]).await;
    pods.stop([2]).await;
    pods.start(0..2).await;
    assert_does_not_start(pods.builder(2).peers(&pods.addresses)).await;
    assert_fences(&mut pods, 2, 0..2).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn restored_node_starts_with_a_longer_list_once_a_rival_there_has_stopped() {
    let mut pods = backed_up(3).await;
    swap_volumes(&mut pods, 0..3).await;
    for pod in 0..2 {
        restore(&pods, pod, pod).await;
    }
    serve_apart(&mut pods, 0..1).await;
    pods.start([1]).await;
    assert_does_not_start(pods.builder(0)).await;
    pods.stop([1]).await;
    pods.start([0]).await;
    assert_eq!(pods.add("n", 0).await, 7);
    pods.stop([0]).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn node_without_a_record_does_not_start_with_the_live_list() {
    let mut pods = backed_up(5).await;
    restore(&pods, 3, 3).await;
    serve_apart(&mut pods, 3..5).await;
    delete_records(&pods, 4);
    for _ in ["serving", "down"] {
        assert_does_not_start(pods.builder(4).peers(&pods.addresses)).await;
        pods.stop(0..3).await;
    }
    serve_apart(&mut pods, 3..5).await;
    assert_fences_without_its_check(&mut pods, 4).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn node_without_a_record_fences_at_the_addresses_of_its_members() {
    let mut pods = backed_up(3).await;
    swap_volumes(&mut pods, 0..3).await;
    restore(&pods, 0, 0).await;
    pods.start(0..3).await;
    pods.await_voters().await;
    await_targets(&pods, 2).await;
    pods.stop([2]).await;
    delete_records(&pods, 2);
    swap_volumes(&mut pods, 0..2).await;
    pods.start(0..2).await;
    assert_fences(&mut pods, 2, 0..2).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn no_node_of_a_rehearsal_starts_with_the_live_quorum_in_its_list() {
    let mut pods = backed_up(5).await;
    restore_with(&pods, 3, 3, &["--no-fence"]).await;
    serve_apart(&mut pods, 3..5).await;
    for _ in ["serving", "down"] {
        for pod in 3..5 {
            assert_does_not_start(pods.builder(pod).peers(&pods.addresses)).await;
            assert_does_not_start(pods.builder(pod).peers(&pods.addresses[1..])).await;
            assert!(!pods.dir(pod).join("fence-targets").exists());
        }
        pods.stop(0..3).await;
    }
    serve_apart(&mut pods, 3..5).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn rehearsal_of_one_node_does_not_start_with_one_live_node_in_its_list() {
    let mut pods = backed_up(5).await;
    rehearse(&mut pods, 3).await;
    pods.stop([3]).await;
    for _ in ["serving", "down"] {
        assert_does_not_start(pods.builder(3).peers(&pods.addresses[2..])).await;
        pods.stop(0..3).await;
    }
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn node_of_a_running_rehearsal_does_not_start_with_the_live_list() {
    for flags in [&[][..], &["--no-fence"]] {
        let mut pods = backed_up(5).await;
        restore_with(&pods, 3, 3, flags).await;
        serve_apart(&mut pods, 3..5).await;
        let member = pods.builder(3).peers(&pods.addresses[3..]).start().await.unwrap();
        assert_does_not_start(pods.builder(4).peers(&pods.addresses)).await;
        member.shutdown().await;
        pods.stop(0..3).await;
    }
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn single_node_with_a_longer_list_checks_the_addresses_that_it_had_before() {
    let mut pods = backed_up(5).await;
    pods.stop(0..3).await;
    restore(&pods, 3, 3).await;
    pods.builder(3).peers(&pods.addresses[..4]).start().await.unwrap().shutdown().await;
    pods.start(0..3).await;
    assert_does_not_start(pods.builder(3).peers(&pods.addresses)).await;
    pods.stop(0..3).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn live_node_starts_with_its_rehearsal_in_its_list() {
    let mut pods = backed_up(4).await;
    rehearse(&mut pods, 3).await;
    pods.stop([0]).await;
    pods.expected = 4;
    pods.start([0]).await;
    pods.await_status(0, "/health", 200).await;
    pods.stop(0..4).await;
}

/// Runs a restored cluster with a list of only its `nodes`, until each has the files of the first.
async fn serve_apart(pods: &mut Pods, nodes: Range<usize>) {
    nodes.clone().for_each(|pod| pods.spawn(pod, pods.builder(pod).peers(&pods.addresses[nodes.clone()])));
    for pod in nodes.clone() {
        pods.await_status(pod, "/health", 200).await;
        poll(TIMEOUT, INTERVAL, async || fs::metadata(pods.dir(pod).join("fence-history"))).await.unwrap();
    }
    pods.stop(nodes).await;
}

/// Leaves the directory of a node that has joined before 0.1.7.
fn delete_records(pods: &Pods, pod: usize) {
    for name in ["fence-check", "fence-history"] {
        fs::remove_file(pods.dir(pod).join(name)).unwrap();
    }
}

async fn assert_fences_without_its_check(pods: &mut Pods, pod: usize) {
    pods.start(0..3).await;
    fs::remove_file(pods.dir(pod).join("fence-check")).unwrap();
    pods.expected = pods.addresses.len();
    assert_fences(pods, pod, 0..3).await;
}

async fn assert_fences(pods: &mut Pods, pod: usize, old_nodes: Range<usize>) {
    pods.start([pod]).await;
    for old in old_nodes {
        assert!(pods.await_failure(old).await.text.contains("is fenced"));
    }
    pods.stop([pod]).await;
}
