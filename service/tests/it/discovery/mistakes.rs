//! An operator's mistakes with lists, addresses and directories.

use std::fs;

use openconsensus::{Config, MembershipChange};
use openconsensus_service::{Admin, Exit};

use super::copy_directory;
use super::pods::Pods;
use crate::common::{TIMEOUT, options};
use crate::warnings::await_warning;

#[tokio::test]
#[ignore = "needs some seconds"]
async fn mistakes_block_the_bootstrap_and_are_logged() {
    let mut pods = Pods::new(4);
    let [a, b, c, d] = [0, 1, 2, 3].map(|pod| pods.addresses[pod].clone());
    pods.start(0..2).await;

    pods.spawn(2, pods.builder(2).peers([&b, &c]));
    await_warning(&format!("differ: this node has {a},{b},{c}, and {c} has {b},{c}")).await;
    pods.await_status(0, "/ready", 503).await;
    pods.stop([2]).await;

    pods.spawn(3, pods.builder(3));
    await_warning(&format!("{d} is not in --peers {a},{b},{c}, so it can only join")).await;
    pods.stop([3]).await;

    let alias = d.replace("127.0.0.1", "localhost");
    pods.spawn(3, pods.builder(3).peers([&d, &alias]));
    await_warning(&format!("{alias} and {d} in --peers are the same node")).await;
    assert!([0, 1, 3].iter().all(|pod| pods.membership(*pod).is_empty()));
    pods.stop([3]).await;

    pods.start([2]).await;
    pods.await_voters().await;
    pods.stop(0..3).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn copied_advertise_replaces_no_live_member() {
    let mut pods = Pods::new(4);
    pods.start(0..3).await;
    pods.await_voters().await;
    let (members, copied) = (pods.membership(0), pods.addresses[2].clone());
    pods.spawn(3, pods.builder(3).advertise(&copied));
    await_warning(&format!("this node advertises {copied}, but node {} responds there", pods.node(2).id()))
        .await;
    pods.stop([3]).await;
    assert_eq!(pods.membership(0), members);
    pods.stop(0..3).await;
}

#[tokio::test]
async fn node_on_a_copy_of_a_running_member_stops() {
    let mut pods = Pods::new(2);
    pods.expected = 1;
    pods.start([0]).await;
    pods.await_status(0, "/health", 200).await;
    pods.stop([0]).await;
    copy_directory(&pods.dir(0), &pods.dir(1));

    let copy = pods.builder(1).start().await.unwrap();
    pods.start([0]).await;
    let error = tokio::time::timeout(TIMEOUT, copy.failed()).await.unwrap();
    assert!(error.text.contains("is a copy of its directory"), "{error}");
    copy.shutdown().await;
    pods.await_status(0, "/health", 200).await;
    pods.stop([0]).await;
}

/// Leaves a stopped single node in directory 3, and copies of it in the directories 0 to 2.
async fn copies_of_a_single_node() -> Pods {
    let mut pods = Pods::new(4);
    pods.spawn(3, pods.builder(3).peers([&pods.addresses[3]]));
    pods.add("n", 1).await;
    pods.stop([3]).await;
    (0..3).for_each(|pod| copy_directory(&pods.dir(3), &pods.dir(pod)));
    pods
}

async fn assert_stops_as_a_copy(pods: &mut Pods, pod: usize) {
    let error = pods.await_failure(pod).await;
    assert!(error.text.contains("is a copy of its directory"), "{error}");
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn copy_of_a_single_node_that_serves_first_stays() {
    let mut pods = copies_of_a_single_node().await;
    pods.start([2]).await;
    pods.await_status(2, "/health", 200).await;
    // Neither a lower address wins, nor the one in the membership.
    pods.expected = 4;
    for pod in [0, 1, 3] {
        pods.spawn(pod, pods.builder(pod));
        assert_stops_as_a_copy(&mut pods, pod).await;
    }
    assert_eq!(pods.get(2, "/health").await, 200);
    pods.stop([2]).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn copy_of_a_member_with_all_its_flags_stops() {
    let mut pods = Pods::new(4);
    pods.start(0..3).await;
    pods.await_voters().await;
    pods.stop([2]).await;
    copy_directory(&pods.dir(2), &pods.dir(3));
    pods.start([2]).await;
    pods.spawn(3, pods.builder(3).advertise(&pods.addresses[2]));
    assert_stops_as_a_copy(&mut pods, 3).await;
    pods.await_status(2, "/readyz", 200).await;
    pods.stop(0..3).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn copy_from_before_the_cluster_grew_stops() {
    let mut pods = copies_of_a_single_node().await;
    pods.expected = 4;
    for pod in 0..2 {
        pods.wipe(pod).await;
    }
    pods.start([0, 1, 3]).await;
    pods.await_voters().await;
    pods.stop([3]).await;
    pods.add("n", 1).await;
    pods.spawn(2, pods.builder(2));
    assert!(pods.await_failure(2).await.text.contains("names it as the only voter"));
    pods.stop(0..2).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn copy_of_an_empty_node_stops_and_names_its_directory() {
    let mut pods = Pods::new(3);
    pods.start([0]).await;
    pods.stop([0]).await;
    copy_directory(&pods.dir(0), &pods.dir(1));
    pods.start([0]).await;
    pods.spawn(1, pods.builder(1));
    assert_stops_as_a_copy(&mut pods, 1).await;
    pods.wipe(1).await;
    pods.start(1..3).await;
    pods.await_voters().await;
    pods.stop(0..3).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn node_that_is_not_in_its_list_stays_a_learner() {
    let mut pods = Pods::new(4);
    pods.start(0..3).await;
    pods.await_voters().await;
    pods.start([3]).await;
    await_warning(&format!("{} is not in --peers", pods.addresses[3])).await;
    pods.await_status(3, "/health", 200).await;
    let members = pods.membership(3);
    assert!(members.learners().eq([pods.node(3).id()]) && members.goal().is_empty(), "{members}");
    pods.stop(2..4).await;
    pods.add("n", 1).await;

    // At a voter's address, it adds no voter.
    pods.wipe(2).await;
    pods.spawn(2, pods.builder(2).peers(&pods.addresses[..2]));
    pods.await_status(2, "/health", 200).await;
    let id = pods.node(2).id();
    let wait = pods.node(0).raft().wait(TIMEOUT);
    wait.membership("the replacement", |members| members.is_voter(id) && members.voters().len() == 3)
        .await
        .unwrap();
    pods.stop(0..3).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn several_wiped_founders_bootstrap_no_second_cluster() {
    let mut pods = Pods::new(5);
    pods.expected = 5;
    pods.start(0..5).await;
    pods.await_voters().await;
    pods.wipe(0).await;
    pods.wipe(1).await;
    (pods.expected, pods.keeps_start_wait) = (2, true);
    pods.start(0..2).await;
    pods.await_text(0, "/readyz", "has a member at this address").await;
    assert!(pods.membership(0).is_empty() && pods.membership(1).is_empty());
    pods.stop(0..5).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn node_that_has_bootstrapped_alone_stops_a_rollout_and_serves_nothing_with_the_full_list() {
    let mut pods = Pods::new(3);
    pods.start(0..3).await;
    pods.await_voters().await;
    pods.wipe(0).await;
    pods.expected = 1;
    pods.start([0]).await;
    await_warning("a cluster has a member at this address").await;
    assert!(pods.membership(0).is_empty());

    pods.stop(0..3).await;
    pods.start([0]).await;
    pods.await_status(0, "/health", 200).await;
    pods.expected = 3;
    pods.start(1..3).await;
    pods.await_text(1, "/readyz", "is in another cluster, restart it").await;
    pods.stop([0]).await;

    pods.expected = 3;
    pods.start([0]).await;
    await_warning(&format!("and {} is in cluster", pods.addresses[1])).await;
    assert_eq!([pods.get(0, "/health").await, pods.get(0, "/ready").await], [503, 503]);
    pods.await_status(1, "/readyz", 200).await;

    pods.wipe(0).await;
    pods.start([0]).await;
    pods.await_voters().await;
    pods.stop(0..3).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn status_names_swapped_directories() {
    let mut pods = Pods::new(3);
    pods.start(0..3).await;
    pods.await_voters().await;
    let id = pods.node(2).id();
    pods.stop(1..3).await;
    for (from, to) in [(1, 3), (2, 1), (3, 2)] {
        fs::rename(pods.dir(from), pods.dir(to)).unwrap();
    }
    pods.start(1..3).await;
    let remarks = pods.remarks().await;
    assert!(remarks.contains(&format!("it runs on the data directory of node {id}")), "{remarks}");
    assert!(!remarks.contains("recover") && !remarks.contains("network path"), "{remarks}");
    pods.stop(0..3).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn running_member_cannot_take_the_address_of_another() {
    let mut pods = Pods::new(3);
    pods.start(0..3).await;
    pods.await_voters().await;
    let (admin, members) = (Admin::new(pods.addresses.clone(), options()), pods.membership(0));
    let id = pods.node(0).id();
    for _ in 0..2 {
        let error = admin.member_move(id, &pods.addresses[2]).await.unwrap_err().to_string();
        assert!(error.contains(&format!("node {id} is running at {}", pods.addresses[0])), "{error}");
        assert_eq!(pods.membership(0), members);
        pods.stop([2]).await;
    }
    pods.stop(0..3).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn node_with_the_list_of_another_cluster_is_not_ready() {
    let (mut pods, mut staging) = (Pods::new(3), Pods::new(3));
    for cluster in [&mut pods, &mut staging] {
        cluster.start(0..3).await;
        cluster.await_voters().await;
    }
    pods.wipe(2).await;
    pods.spawn(2, pods.builder(2).peers(&staging.addresses));
    pods.await_status(2, "/health", 200).await;
    assert_eq!(pods.get(2, "/readyz").await, 503);
    pods.await_text(2, "/readyz", "may have joined the wrong cluster").await;
    pods.stop(0..3).await;
    staging.stop(0..3).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn status_names_a_member_that_advertises_another_address() {
    let mut pods = Pods::new(3);
    pods.start(0..3).await;
    pods.await_voters().await;
    pods.stop([2]).await;
    let alias = pods.addresses[2].replace("127.0.0.1", "localhost");
    pods.spawn(2, pods.builder(2).advertise(&alias));
    pods.await_text(2, "/readyz", "the members know this node at").await;
    let remarks = pods.remarks().await;
    assert!(remarks.contains(&format!("it runs at {alias}, but the membership has")), "{remarks}");
    pods.stop(0..3).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn single_node_admits_no_other_until_its_address_is_corrected() {
    let mut pods = Pods::new(3);
    pods.expected = 1;
    pods.start([0]).await;
    pods.await_status(0, "/health", 200).await;
    pods.stop([0]).await;
    fs::rename(pods.dir(0), pods.dir(1)).unwrap();
    (1..3).for_each(|pod| pods.spawn(pod, pods.builder(pod).peers(&pods.addresses[1..])));
    await_warning(&format!("the membership has the address {} for node", pods.addresses[0])).await;
    let moved = [(pods.node(1).id(), pods.addresses[1].clone())].into();
    pods.change(MembershipChange::UpdateNodes(moved), |members| {
        members.nodes().values().all(|address| *address != pods.addresses[0])
    })
    .await;
    pods.await_voters().await;
    pods.stop(1..3).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn only_good_copy_stays_stopped_and_is_named_after_the_others_are_rolled_back() {
    let mut pods = Pods::new(5);
    pods.start(0..3).await;
    pods.await_voters().await;
    let id = pods.node(2).id();
    pods.stop(0..3).await;
    (0..2).for_each(|pod| copy_directory(&pods.dir(pod), &pods.dir(3 + pod)));
    pods.start(0..3).await;
    // The log stores the commit index along with later entries.
    for _ in 0..5 {
        pods.add("lost", 1).await;
        pods.await_status(2, "/readyz", 200).await;
    }
    let lost_term = pods.node(2).raft().metrics().latest().term;
    pods.stop([2, 1, 0]).await;
    for pod in 0..2 {
        fs::remove_dir_all(pods.dir(pod)).unwrap();
        fs::rename(pods.dir(3 + pod), pods.dir(pod)).unwrap();
    }
    pods.start(0..2).await;
    // Entries of equal terms would look equal.
    while pods.node(0).raft().metrics().latest().term <= lost_term {
        pods.await_status(0, "/readyz", 200).await;
        drop(Admin::new(pods.addresses[..2].to_vec(), options()).transfer(None).await);
    }

    pods.spawn(2, pods.builder(2));
    let error = pods.await_failure(2).await;
    assert!(error.exit == Exit::Refused && error.text.contains("Keep this node's data"), "{error}");
    assert_eq!(pods.builder(2).start().await.unwrap_err(), error);
    assert!(!pods.dir(2).join("retired").exists());
    let is_named = async || {
        let remarks = pods.remarks().await;
        let text = format!("node {id} is unhealthy: it has stopped, because it has committed entries");
        remarks.contains(&text).ok_or(remarks)
    };
    openconsensus_harness::poll(TIMEOUT, crate::common::INTERVAL, is_named).await.unwrap();
    pods.stop(0..2).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn new_node_gets_a_command_from_before_the_limit_was_lowered() {
    let mut pods = Pods::new(2);
    pods.expected = 1;
    pods.spawn(0, pods.builder(0).config(Config { command_bytes_max: 32 << 20, ..Config::default() }));
    pods.add(&"x".repeat(17 << 20), 1).await;
    pods.stop([0]).await;
    pods.expected = 2;
    pods.start(0..2).await;
    pods.await_voters().await;
    pods.stop(0..2).await;
}
