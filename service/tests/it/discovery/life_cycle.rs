//! A cluster that grows from one node, and nodes that were removed.

use std::fs;
use std::time::Duration;

use openconsensus::MembershipChange::Remove;
use openconsensus_harness::poll;
use openconsensus_service::autopilot::Autopilot;
use openconsensus_service::{Admin, Error, Exit};

use super::pods::Pods;
use crate::common::{INTERVAL, TIMEOUT, options};
use crate::repair::run;
use crate::warnings::await_warning;

/// Runs `member add`.
pub(super) async fn member_add(pods: &Pods, node: &str) -> Result<Exit, Error> {
    run(&["member", "add", node, "--endpoints", &pods.addresses[..2].join(","), "--timeout", "60"]).await
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn node_that_lists_only_itself_admits_no_other_and_does_not_start_beside_one() {
    let mut pods = Pods::new(2);
    pods.expected = 1;
    pods.start([0]).await;
    pods.add("n", 1).await;
    pods.expected = 2;
    pods.start([1]).await;
    pods.await_text(1, "/readyz", "Restart it on its data directory with all nodes in --peers").await;
    let (admin, first, second) =
        (Admin::new(pods.addresses[..1].to_vec(), options()), pods.node(0), pods.node(1));
    for refused in [
        admin.member_add(second.id(), second.address(), None).await,
        admin.member_replace(first.id(), second.id(), second.address(), TIMEOUT).await,
    ] {
        assert!(
            refused.as_ref().is_err_and(|error| error.to_string().contains("cannot grow yet")),
            "{refused:?}"
        );
    }
    assert_eq!(pods.membership(0).nodes().len(), 1);

    pods.stop([0]).await;
    pods.start([0]).await;
    pods.await_voters().await;
    for pod in 0..2 {
        let (id, cluster) = (pods.node(pod).id(), pods.membership(pod).cluster());
        pods.stop([pod]).await;
        let address = pods.addresses[pod].clone();
        let alone = pods.builder(pod).peers([&address]);
        for node in [&alone, &pods.builder(pod).id(id).initial_members([(id, address)])] {
            let error = node.start().await.unwrap_err();
            assert!(
                error.exit == Exit::Refused && error.text.contains("the cluster has 2 members"),
                "{error}"
            );
        }
        pods.spawn(pod, alone.require_cluster_id(cluster));
        pods.await_status(pod, "/health", 200).await;
    }
    assert_eq!(pods.add("n", 0).await, 1);
    pods.stop(0..2).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn wiped_member_that_lists_only_itself_stops_if_it_is_added() {
    let mut pods = Pods::new(3);
    pods.start(0..3).await;
    pods.await_voters().await;
    pods.wipe(2).await;
    pods.spawn(2, pods.builder(2).id(7).peers([&pods.addresses[2]]));
    pods.await_text(2, "/readyz", "a cluster has a member at this address").await;
    member_add(&pods, &format!("7={}", pods.addresses[2])).await.unwrap();
    assert!(pods.await_failure(2).await.text.contains("names no other node"));
    pods.stop(0..2).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn node_that_an_operator_has_removed_stays_out_also_under_autopilot() {
    let mut pods = Pods::new(4);
    pods.expected = 4;
    let autopilot = Autopilot::new(3).unwrap();
    (0..4).for_each(|pod| pods.spawn(pod, pods.builder(pod).autopilot(autopilot)));
    pods.await_status(3, "/readyz", 200).await;
    pods.await_voters().await;
    let (id, address) = (pods.node(3).id(), pods.addresses[3].clone());
    pods.stop([3]).await;
    pods.change(Remove([id].into()), |members| !members.is_member(id)).await;
    pods.start([3]).await;
    await_warning(&format!("it stays out until you run `member add {address}`")).await;
    assert!(pods.node(3).id() == id && pods.membership(0).nodes().len() == 3);
    // Its state would never catch up.
    let query = ["query", r#""a""#, "--local", "--endpoints", &address, "--timeout", "2"];
    let error = run(&query).await.unwrap_err();
    assert!(error.text.contains("it stays out until"), "{error:?}");

    // It returns by its old id, by its address while it still runs, and with an empty directory.
    assert!(member_add(&pods, &format!("{}={address}", id + 1)).await.is_err());
    member_add(&pods, &format!("{id}={address}")).await.unwrap();
    for is_emptied in [false, true] {
        pods.await_status(3, "/health", 200).await;
        let id = pods.node(3).id();
        pods.change(Remove([id].into()), |members| !members.is_member(id)).await;
        if is_emptied {
            pods.wipe(3).await;
            pods.start([3]).await;
        } else {
            pods.await_status(3, "/health", 503).await;
            member_add(&pods, &address).await.unwrap();
        }
    }
    pods.await_status(3, "/health", 200).await;
    pods.stop(0..4).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn node_that_autopilot_has_removed_returns_while_any_member_knows_that() {
    let mut pods = Pods::new(4);
    pods.expected = 4;
    let autopilot = Autopilot::new(3).unwrap().dead_time(Duration::from_secs(2)).unwrap();
    (0..4).for_each(|pod| pods.spawn(pod, pods.builder(pod).autopilot(autopilot)));
    pods.await_status(3, "/readyz", 200).await;
    pods.await_voters().await;
    let id = pods.node(3).id();
    pods.stop([3]).await;
    let record = |pods: &Pods, pod: usize| pods.dir(pod).join("evicted");
    for pod in 0..3 {
        poll(TIMEOUT, INTERVAL, async || fs::metadata(record(&pods, pod))).await.unwrap();
    }
    // The one that knows does not lead.
    pods.stop(0..3).await;
    (0..2).for_each(|pod| fs::remove_file(record(&pods, pod)).unwrap());
    pods.start([0, 1, 3]).await;
    await_warning(&format!("node {id} was removed from the cluster: it stays out")).await;
    pods.start([2]).await;
    pods.await_voters().await;
    assert_ne!(pods.node(3).id(), id);
    pods.stop(0..4).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn volume_of_a_replaced_member_returns_to_its_address() {
    let mut pods = Pods::new(4);
    pods.start(0..3).await;
    pods.await_voters().await;
    let id = pods.node(2).id();
    pods.stop([2]).await;
    fs::rename(pods.dir(2), pods.dir(3)).unwrap();
    pods.start([2]).await;
    pods.await_voters().await;
    pods.wipe(2).await;
    fs::rename(pods.dir(3), pods.dir(2)).unwrap();
    pods.start([2]).await;
    pods.await_status(2, "/readyz", 200).await;
    assert_ne!(pods.node(2).id(), id);
    pods.stop(0..3).await;
}
