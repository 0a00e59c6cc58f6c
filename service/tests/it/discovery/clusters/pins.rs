//! Nodes with a required cluster id.

use std::time::Duration;

use openconsensus::ClusterId;
use openconsensus::MembershipChange::AddLearners;
use openconsensus_network_grpc::cluster::format_id;
use openconsensus_service::{Exit, NodeBuilder};

use super::super::copy_directory;
use super::{Pods, assert_does_not_start, backed_up, client, recover, restore, serve, swap_volumes};
use crate::common::{Counters, add};
use crate::warnings::await_warning;

const OTHER: ClusterId = ClusterId::new(7);

#[tokio::test]
async fn directory_of_another_cluster_is_rejected_before_its_sole_voter_campaigns() {
    let mut pods = Pods::new(3);
    serve(&mut pods, 0, &[0]).await;
    let (own, before) = (pods.membership(0).cluster(), pods.node(0).raft().metrics().latest());
    pods.stop([0]).await;
    assert_has_other_data(pinned(&pods, 0, &[0], OTHER), own).await;
    assert_has_other_data(pinned(&pods, 0, &[0], OTHER).wait_to_be_added(), own).await;
    let error = pinned(&pods, 0, &[0], ClusterId::NONE).start().await.unwrap_err();
    assert_eq!(error.exit, Exit::Usage, "{error}");

    pods.spawn(0, pinned(&pods, 0, &[0], own));
    pods.await_status(0, "/readyz", 200).await;
    let after = pods.node(0).raft().metrics().latest();
    assert_eq!((after.term, after.last.index), (before.term + 1, before.last.index + 1));
    pods.stop([0]).await;
}

#[tokio::test]
async fn empty_node_is_part_of_no_bootstrap() {
    let mut pods = Pods::new(3);
    pods.spawn(0, pods.builder(0).peers(&pods.addresses[..2]).id(1));
    pods.spawn(1, pinned(&pods, 1, &[0, 1], OTHER).id(2));
    for pod in 0..2 {
        pods.await_text(pod, "/readyz", "or --require-cluster-id").await;
    }

    let members = [(1, pods.addresses[0].clone()), (2, pods.addresses[1].clone())];
    pods.stop([0]).await;
    pods.spawn(0, pods.builder(0).id(1).initial_members(members.clone()));
    await_warning("ignoring node 1, which is in no cluster yet").await;
    assert!(pods.membership(1).is_empty());

    pods.stop(0..2).await;
    pods.spawn(0, pinned(&pods, 0, &[0], OTHER).id(1).initial_members(members[..1].to_vec()));
    await_warning("--require-cluster-id overrides --init").await;
    pods.stop([0]).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn empty_node_joins_only_its_cluster() {
    let mut pods = Pods::new(3);
    for pod in 0..2 {
        serve(&mut pods, pod, &[pod]).await;
    }
    let own = pods.membership(1).cluster();
    pods.spawn(2, pinned(&pods, 2, &[0, 2], own));
    pods.await_text(2, "/readyz", "no member of that cluster responds").await;
    let addition = AddLearners([(pods.node(2).id(), pods.addresses[2].clone())].into());
    pods.node(0).raft().change_membership(addition, None).await.unwrap_err();
    await_warning(&format!("this node joins only cluster {}", format_id(own))).await;

    pods.stop(1..3).await;
    pods.spawn(1, pinned(&pods, 1, &[1], own));
    pods.spawn(2, pinned(&pods, 2, &[0, 1, 2], own));
    pods.await_status(2, "/readyz", 200).await;
    assert_eq!((pods.membership(2).cluster(), pods.membership(0).nodes().len()), (own, 1));
    pods.stop(0..3).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn member_serves_whatever_its_list_leads_to_but_its_copy_exits() {
    let mut pods = Pods::new(3);
    for pod in 0..2 {
        serve(&mut pods, pod, &[pod]).await;
    }
    let own = pods.membership(0).cluster();
    pods.stop(0..2).await;
    copy_directory(&pods.dir(0), &pods.dir(2));
    pods.spawn(1, pods.builder(1).peers(&pods.addresses[..2]));
    pods.await_status(1, "/health", 200).await;
    pods.spawn(0, pinned(&pods, 0, &[0, 1], own));
    pods.await_status(0, "/readyz", 200).await;

    pods.spawn(2, pinned(&pods, 2, &[0, 2], own));
    assert!(pods.await_failure(2).await.text.contains("is a copy"));
    assert_eq!(client(&pods, 0).write(&add("n", 1)).await.unwrap(), 1);
    pods.stop(0..2).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn recovered_cluster_needs_its_new_id_on_every_node_and_fences_pinned_nodes() {
    let (mut pods, all) = (backed_up(3).await, [0, 1, 2]);
    pods.await_status(0, "/readyz", 200).await;
    let old = pods.membership(0).cluster();
    swap_volumes(&mut pods, 0..3).await;
    recover(&pods, super::ASIDE, 0, &[]).await;
    let new = restored_id(&pods, 0);
    assert_has_other_data(pinned(&pods, 0, &all, old), new).await;

    pods.spawn(0, pinned(&pods, 0, &all, new));
    pods.spawn(1, pinned(&pods, 1, &all, old));
    pods.await_text(1, "/readyz", "after a restore or recovery the required id").await;
    pods.stop([1]).await;
    // Its log begins with the memberships of the old cluster.
    pods.spawn(1, pinned(&pods, 1, &all, new));
    pods.await_status(1, "/readyz", 200).await;
    assert_eq!(client(&pods, 1).write(&add("n", 1)).await.unwrap(), 8);

    swap_volumes(&mut pods, [2]).await;
    assert_has_other_data(pinned(&pods, 2, &all, new), old).await;
    pods.spawn(2, pinned(&pods, 2, &all, old));
    assert!(pods.await_failure(2).await.text.contains("is fenced"));
    pods.stop(0..2).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn pin_is_no_permission_to_fence_a_cluster_that_serves() {
    let (mut pods, all) = (backed_up(4).await, [0, 1, 2, 3]);
    restore(&pods, 3, 3).await;
    let new = restored_id(&pods, 3);
    assert_does_not_start(pinned(&pods, 3, &all, new)).await;
    pinned(&pods, 3, &[3], new).start().await.unwrap().shutdown().await;

    // It has served, so no list stops it. It must fence nothing, also after a restart in an outage of the
    // others.
    for is_down in [false, true] {
        pods.stop((0..3).filter(|_| is_down)).await;
        pods.spawn(3, pinned(&pods, 3, &all, new));
        pods.await_status(3, "/health", 200).await;
        pods.start((0..3).filter(|_| is_down)).await;
        // Fencing makes an attempt each second.
        tokio::time::sleep(Duration::from_millis(2500)).await; // paces
        pods.stop([3]).await;
        assert_eq!(client(&pods, 0).write(&add("n", 0)).await.unwrap(), 7);
    }
    await_warning("ignores the new addresses in --peers").await;
    pods.stop(0..3).await;
}

fn pinned(pods: &Pods, pod: usize, list: &[usize], id: ClusterId) -> NodeBuilder<Counters> {
    pods.builder(pod).peers(list.iter().map(|peer| &pods.addresses[*peer])).require_cluster_id(id)
}

fn restored_id(pods: &Pods, pod: usize) -> ClusterId {
    let record = std::fs::read(pods.dir(pod).join("fence-check")).unwrap();
    let record: serde_json::Value = serde_json::from_slice(&record).unwrap();
    openconsensus_network_grpc::cluster::parse_id(record["cluster_id"].as_str().unwrap()).unwrap()
}

async fn assert_has_other_data(node: NodeBuilder<Counters>, cluster: ClusterId) {
    let error = node.start().await.unwrap_err();
    let expected = format!("has the data of cluster {}, but --require-cluster-id is", format_id(cluster));
    assert!(error.exit == Exit::Refused && error.text.contains(&expected), "{error}");
}
