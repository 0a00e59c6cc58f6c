//! Real nodes that must not count as ready. `model/rollout.rs` checks that the rule suffices.

use std::time::{Duration, Instant};

use openconsensus::MembershipChange::{Remove, SetCommitZones};
use openconsensus_harness::poll;
use openconsensus_service::autopilot::Autopilot;
use openconsensus_service::{Admin, NodeBuilder};
use tokio::net::TcpListener;

use super::pods::Pods;
use crate::common::{Counters, INTERVAL, TIMEOUT, addresses, options};
use crate::warnings::{await_warning, count_warnings};

/// Three ready voters.
async fn cluster(
    count: usize,
    configure: impl Fn(usize, NodeBuilder<Counters>) -> NodeBuilder<Counters>,
) -> Pods {
    let mut pods = Pods::new(count);
    (0..3).for_each(|pod| pods.spawn(pod, configure(pod, pods.builder(pod))));
    for pod in 0..3 {
        pods.await_status(pod, "/readyz", 200).await;
    }
    pods.await_voters().await;
    pods
}

#[tokio::test]
async fn peer_that_accepts_connections_has_started() {
    let mut pods = Pods::new(3);
    pods.start([0]).await;
    pods.await_status(0, "/ready", 200).await;
    assert_eq!(pods.get(0, "/readyz").await, 503);

    // Like a node with other TLS settings, it closes each connection.
    let listener = TcpListener::bind(&pods.addresses[1]).await.unwrap();
    let peer = tokio::spawn(async move { while listener.accept().await.is_ok() {} });
    assert_eq!(pods.get(0, "/ready").await, 503);
    peer.abort();
    pods.stop([0]).await;
}

#[tokio::test]
async fn witness_is_ready_but_serves_no_reads() {
    let mut pods = cluster(3, |pod, builder| if pod == 2 { builder.witness() } else { builder }).await;
    pods.await_text(2, "/health", r#""has_leader":true,"lives":true,"serves_reads":false"#).await;
    assert_eq!(pods.get(2, "/health").await, 503);

    pods.wipe(1).await;
    pods.spawn(1, pods.builder(1).witness());
    pods.await_text(1, "/readyz", "beside only one full voter").await;
    pods.stop(0..3).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn voter_that_reaches_only_the_leader_is_not_ready() {
    let mut pods = cluster(3, |_, builder| builder).await;
    let (leader, other) = (pods.node(0).id(), pods.node(1).id());
    pods.stop([2]).await;
    pods.spawn(2, pods.builder(2).peer_addresses([(other, addresses(1).remove(0))]));
    Admin::new(pods.addresses.clone(), options()).transfer(Some(leader)).await.unwrap();
    pods.await_text(2, "/readyz", &format!("and node {other} cannot connect to each other")).await;
    pods.await_status(1, "/readyz", 200).await;
    pods.await_status(2, "/health", 200).await;
    pods.stop(0..3).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn hung_voter_neither_delays_the_others_nor_makes_them_unready() {
    let mut pods = cluster(3, |_, builder| builder).await;
    pods.stop([2]).await;
    let _never_accepts = TcpListener::bind(&pods.addresses[2]).await.unwrap();
    for pod in 0..2 {
        let attempt = async || {
            let began = Instant::now();
            let outcome = (pods.get(pod, "/readyz").await, began.elapsed());
            if outcome.0 == 200 && outcome.1 < Duration::from_secs(1) { Ok(()) } else { Err(outcome) }
        };
        poll(TIMEOUT, INTERVAL, attempt).await.unwrap();
    }
    pods.stop(0..2).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn moved_voter_is_ready_once_the_members_know_its_address() {
    let mut pods = cluster(4, |_, builder| builder).await;
    let id = pods.node(2).id();
    pods.stop([2]).await;
    std::fs::rename(pods.dir(2), pods.dir(3)).unwrap();
    // With the old list it may be a copy.
    let error = pods.builder(3).start().await.unwrap_err();
    assert!(error.text.contains("list it in --peers"), "{error}");
    pods.spawn(3, pods.builder(3).peers([0, 1, 3].map(|pod| &pods.addresses[pod])));
    pods.await_text(3, "/readyz", "the members know this node at").await;
    assert_eq!(pods.get(3, "/ready").await, 503);

    // As the leader, it would be out of reach of clients that ask the others.
    for successor in 0..2 {
        (0..2).for_each(|pod| pods.node(pod).raft().pause_elections(pod != successor).unwrap());
        let count = |pod| count_warnings(&format!("node {id} has moved, so node {} ", pods.node(pod).id()));
        let before = [0, 1].map(count);
        // The paused voter is the last resort when the other responds late, so the first to lead thrice wins.
        let elect = async || {
            pods.node(3).raft().force_campaign().unwrap();
            (0..2).find(|pod| before[*pod] + 3 <= count(*pod)).ok_or("too few transfers")
        };
        assert_eq!(poll(TIMEOUT, INTERVAL * 14, elect).await.unwrap(), successor);
    }
    (0..2).for_each(|pod| pods.node(pod).raft().pause_elections(false).unwrap());
    Admin::new(pods.addresses[..2].to_vec(), options()).member_move(id, &pods.addresses[3]).await.unwrap();
    pods.await_status(3, "/readyz", 200).await;
    pods.stop(0..4).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn moved_leader_gives_way_to_a_voter_that_only_the_witness_reaches() {
    let mut pods = cluster(4, |pod, builder| if pod == 1 { builder.witness() } else { builder }).await;
    let (other, moved) = (pods.node(0).id(), pods.node(2).id());
    pods.stop([0, 2]).await;
    std::fs::rename(pods.dir(2), pods.dir(3)).unwrap();
    let builder = pods.builder(3).peers([0, 1, 3].map(|pod| &pods.addresses[pod]));
    pods.spawn(3, builder.peer_addresses([(other, addresses(1).remove(0))]));
    // While the other full voter is down, no node could do better.
    pods.await_status(3, "/health", 200).await;
    assert_eq!(pods.add("visits", 1).await, 1);

    pods.start([0]).await;
    pods.await_status(0, "/health", 200).await;
    Admin::new(pods.addresses[..1].to_vec(), options()).member_move(moved, &pods.addresses[3]).await.unwrap();
    assert_eq!(pods.add("visits", 1).await, 2);
    pods.stop(0..4).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn replacement_at_a_new_address_is_ready_once_its_predecessor_is_removed() {
    for has_autopilot in [false, true] {
        let configure = |_, builder: NodeBuilder<Counters>| {
            if has_autopilot { builder.autopilot(Autopilot::new(3).unwrap()) } else { builder }
        };
        let mut pods = cluster(4, configure).await;
        let old = pods.node(2).id();
        pods.stop([2]).await;
        pods.await_status(0, "/readyz", 200).await;
        // Only autopilot promotes a node that is not in its list.
        pods.expected = if has_autopilot { 3 } else { 4 };
        pods.spawn(3, configure(3, pods.builder(3)));
        pods.await_text(3, "/readyz", if has_autopilot { "is a learner" } else { "`member remove`" }).await;

        pods.change(Remove([old].into()), |members| !members.is_member(old)).await;
        pods.await_status(3, "/readyz", 200).await;
        assert!(pods.membership(3).is_voter(pods.node(3).id()));
        pods.stop(0..4).await;
    }
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn wrong_zone_is_not_recorded_if_one_failure_would_then_stop_writes() {
    let mut pods = cluster(3, |pod, builder| builder.zone(["a", "b", "c"][pod])).await;
    pods.change(SetCommitZones(2), |members| members.commit_zones() == 2).await;
    let id = pods.node(2).id();
    pods.stop([2]).await;
    pods.spawn(2, pods.builder(2).zone("a"));
    await_warning(&format!("node {id} is in zone c. In zone a")).await;
    pods.await_text(2, "/readyz", "has not recorded the node's zone").await;

    pods.wipe(2).await;
    pods.spawn(2, pods.builder(2).zone("b"));
    await_warning(&format!("node {id} is in zone c. In zone b")).await;
    pods.stop([2]).await;
    pods.start([2]).await;
    pods.await_text(2, "/readyz", "this node is in none").await;
    pods.stop([2]).await;
    pods.spawn(2, pods.builder(2).zone("c"));
    pods.await_status(2, "/readyz", 200).await;
    pods.stop(0..3).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn replacement_in_the_zone_of_another_member_is_not_ready_once_its_predecessor_has_left() {
    let mut pods = cluster(4, |pod, builder| builder.zone(["a", "b", "c"][pod])).await;
    pods.change(SetCommitZones(2), |members| members.commit_zones() == 2).await;
    pods.expected = 4;
    pods.spawn(3, pods.builder(3).zone("a"));
    pods.await_status(3, "/readyz", 200).await;
    let old = pods.node(2).id();
    pods.stop([2]).await;
    pods.change(Remove([old].into()), |members| !members.is_member(old)).await;
    pods.await_text(3, "/readyz", "in the zone of another member").await;
    pods.stop([3]).await;
    pods.start([3]).await;
    pods.await_status(3, "/readyz", 200).await;
    pods.stop(0..4).await;
}
