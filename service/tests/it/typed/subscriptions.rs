//! Subscriptions across failovers and restarts, and their gaps.

use std::assert_matches;
use std::fmt::Debug;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::FutureExt;
use futures::future::join_all;
use openconsensus::MembershipChange;
use openconsensus_harness::poll;
use openconsensus_network_grpc::cluster::format_id;
use openconsensus_service::proto::data::{SubscribeRequest, SubscribeResponse};
use openconsensus_service::proto::failure::Kind;
use openconsensus_service::{ClientError, Freshness, Gap, NodeBuilder, SubscribeError, Subscription};
use tokio::time::timeout;

use super::{Store, builders, call, client, single};
use crate::common::{Cluster, Counters, INTERVAL, TIMEOUT, add, addresses, builder};
use crate::repair::{run, text};

#[track_caller]
fn gap(result: Result<impl Debug, SubscribeError>) -> Gap {
    match result {
        Err(SubscribeError::Gap(gap)) => gap,
        other => panic!("{other:?} is no gap"),
    }
}

async fn next_response(subscription: &mut Subscription<Counters>) -> i64 {
    timeout(TIMEOUT, subscription.next()).await.unwrap().unwrap().response
}

#[tokio::test]
async fn writes_and_subscription_continue_while_each_node_restarts() {
    let addresses = addresses(3);
    let (_dir, builders) = builders::<Counters>(Store::default, &addresses);
    let mut nodes = Vec::new();
    for builder in &builders {
        nodes.push(builder.start().await.unwrap());
    }
    for node in &nodes {
        let wait = node.raft().wait(TIMEOUT);
        wait.membership("three voters", |members| members.voters().len() == 3 && !members.is_joint())
            .await
            .unwrap();
    }
    let (client, is_done) = (client::<Counters>(&addresses), AtomicBool::new(false));
    let mut subscription = client.subscribe(0).await.unwrap();
    let writers = join_all((0..4).map(async |_| {
        let mut sums = Vec::new();
        while !is_done.load(Ordering::Relaxed) {
            sums.push(client.write(&add("a", 1)).await.unwrap());
        }
        sums
    }));
    let mut seen = 0;
    let restarts = async {
        for builder in &builders {
            nodes.remove(0).shutdown().await;
            // Passes the commands that the stopped node may have sent.
            let written = client.write(&add("a", 1)).await.unwrap();
            while seen < written {
                seen += 1;
                assert_eq!(next_response(&mut subscription).await, seen);
            }
            nodes.push(builder.start().await.unwrap());
            poll(TIMEOUT, INTERVAL, async || nodes[2].raft().read().await).await.unwrap();
        }
        is_done.store(true, Ordering::Relaxed);
    };
    let (sums, ()) = tokio::join!(writers, restarts);
    let total = sums.concat().len() as i64 + 3;
    assert_eq!(client.query(&"a".into()).await, Ok(total));
    for sum in seen + 1..=total {
        assert_eq!(next_response(&mut subscription).await, sum);
    }
    join_all(nodes.into_iter().map(|node| node.shutdown())).await;
}

#[tokio::test]
async fn next_resumes_after_a_restart_however_often_it_is_cancelled() {
    let (_dir, builders) = builders::<Counters>(Store::default, &addresses(1));
    let node = builders[0].start().await.unwrap();
    let client = client::<Counters>([node.address()]);
    let mut subscription = client.subscribe(None).await.unwrap();
    client.write(&add("a", 1)).await.unwrap();
    let first = subscription.next().await.unwrap();
    node.shutdown().await;
    let node = builders[0].start().await.unwrap();
    client.write(&add("a", 2)).await.unwrap();
    let second = poll(TIMEOUT, INTERVAL, async || subscription.next().now_or_never().ok_or("no command"));
    let second = second.await.unwrap().unwrap();
    assert_eq!((second.command, second.response), (add("a", 2), 3));
    assert!(first.index < second.index && first.timestamp <= second.timestamp);
    assert_eq!(subscription.position(), second.index);
    node.shutdown().await;
}

#[tokio::test]
async fn eviction_is_a_gap_that_a_query_closes() {
    let (_dir, builders) = builders::<Counters>(|| Store::default().history_bytes_max(10_000), &addresses(1));
    let node = builders[0].start().await.unwrap();
    let client = client::<Counters>([node.address()]);
    let mut subscription = client.subscribe(None).await.unwrap();
    client.write(&add("a", 1)).await.unwrap();
    assert_eq!(next_response(&mut subscription).await, 1);
    // This command alone exceeds the history, so even an open stream misses it.
    let (_, evicted) = client.write_indexed(&add(&"b".repeat(10_000), 1)).await.unwrap();
    client.write(&add("a", 1)).await.unwrap();
    for _ in 0..2 {
        let gap = gap(subscription.next().await);
        assert_matches!(
            gap,
            Gap::NotRetained { after, oldest, .. } if after < oldest && oldest == evicted,
            "{gap}"
        );
    }

    let (sum, index) = client.query_indexed(&"a".into(), Freshness::Latest).await.unwrap();
    client.write(&add("a", 1)).await.unwrap();
    assert_eq!((sum, next_response(&mut client.subscribe(index).await.unwrap()).await), (2, 3));
    node.shutdown().await;
}

#[tokio::test]
async fn backlog_of_several_pages_arrives_whole() {
    let (_dir, node) = single::<Counters>().await;
    let client = client::<Counters>([node.address()]);
    let commands = [100_000, 100_000, 100_000, 1, 300_000, 1].map(|bytes| add(&"a".repeat(bytes), 1));
    client.write_many(&commands).await.unwrap();
    client.write_many(&commands).await.unwrap();
    let mut subscription = client.subscribe(0).await.unwrap();
    for command in commands.iter().chain(&commands) {
        assert!(subscription.next().await.unwrap().command == *command);
    }
    node.shutdown().await;
}

#[tokio::test]
async fn snapshot_is_a_gap_unless_another_endpoint_has_the_commands() {
    let (dir, leader) = super::first_of_several().await;
    let admin = client::<Counters>([leader.address()]);
    admin.write(&add("a", 1)).await.unwrap();
    let snapshot = admin.snapshot(leader.address()).await.unwrap().index;
    admin.purge(leader.address(), None).await.unwrap();
    let builder = builder(&dir.path().join("2"), &addresses(1)[0]).id(2).wait_to_be_added();
    let mut learner = builder.start().await.unwrap();
    admin.member_add(2, learner.address(), Some(TIMEOUT)).await.unwrap();

    // First after the install, then after a start from that snapshot.
    for _ in 0..2 {
        poll(TIMEOUT, INTERVAL, async || learner.raft().read().await).await.unwrap();
        let gap = gap(client::<Counters>([learner.address()]).subscribe(0).await);
        assert_matches!(gap, Gap::NotRetained { after: 0, oldest, .. } if snapshot <= oldest, "{gap}");
        let both = client::<Counters>([learner.address(), leader.address()]);
        assert_eq!(next_response(&mut both.subscribe(0).await.unwrap()).await, 1);
        learner.shutdown().await;
        learner = builder.start().await.unwrap();
    }
    learner.shutdown().await;
    leader.shutdown().await;
}

/// The snapshot of the stop ends with an entry that has no command, and that no progress response has covered
/// yet.
#[tokio::test]
async fn subscriber_that_has_missed_no_command_resumes_after_a_graceful_restart() {
    let (_dir, builders) = builders::<Counters>(Store::default, &addresses(1));
    let node = builders[0].start().await.unwrap();
    node.raft().skip_start_wait();
    let client = client::<Counters>([node.address()]);
    client.write(&add("a", 1)).await.unwrap();
    let mut subscription = client.subscribe(0).await.unwrap();
    assert_eq!(next_response(&mut subscription).await, 1);
    let zones = MembershipChange::SetZones([(node.id(), "a".to_owned())].into());
    let before = node.raft().read().await.unwrap();
    assert!(before < node.raft().change_membership(zones, None).await.unwrap().index);
    node.shutdown().await;

    let node = builders[0].start().await.unwrap();
    node.raft().skip_start_wait();
    client.write(&add("a", 1)).await.unwrap();
    assert_eq!(next_response(&mut subscription).await, 2);
    node.shutdown().await;
}

/// Starts the node, writes, and stops it gracefully. Returns the responses that a subscriber gets from the
/// beginning.
async fn write_and_read_history(
    builder: &NodeBuilder<Counters>,
    amount: i64,
) -> Result<Vec<i64>, SubscribeError> {
    let node = builder.start().await.unwrap();
    node.raft().skip_start_wait();
    let client = client::<Counters>([node.address()]);
    let sum = client.write(&add("a", amount)).await.unwrap();
    let history = async {
        let (mut subscription, mut responses) = (client.subscribe(0).await?, Vec::new());
        while responses.last() != Some(&sum) {
            responses.push(next_response(&mut subscription).await);
        }
        Ok(responses)
    };
    let history = history.await;
    node.shutdown().await;
    history
}

#[tokio::test]
async fn lagging_subscriber_resumes_after_graceful_restarts() {
    let (_dir, builders) = builders::<Counters>(Store::default, &addresses(1));
    for expected in [&[1][..], &[1, 2], &[1, 2, 3]] {
        assert_eq!(write_and_read_history(&builders[0], 1).await.unwrap(), expected);
    }
}

#[tokio::test]
async fn saved_history_that_is_damaged_or_of_another_state_is_a_gap() {
    let [(own_dir, own), (other_dir, other)] =
        [(); 2].map(|()| builders::<Counters>(Store::default, &addresses(1)));
    let [own_file, other_file] = [&own_dir, &other_dir].map(|dir| dir.path().join("1/subscription-history"));
    write_and_read_history(&own[0], 1).await.unwrap();
    write_and_read_history(&other[0], 5).await.unwrap();
    let (earlier, mut damaged) = (std::fs::read(&own_file).unwrap(), std::fs::read(&other_file).unwrap());

    // Both logs end with the same term and index.
    std::fs::write(&own_file, &damaged).unwrap();
    gap(write_and_read_history(&own[0], 1).await);
    std::fs::write(&own_file, earlier).unwrap();
    gap(write_and_read_history(&own[0], 1).await);
    *damaged.iter_mut().rev().skip(4).find(|byte| **byte == 5).unwrap() = 6;
    std::fs::write(&other_file, damaged).unwrap();
    gap(write_and_read_history(&other[0], 1).await);
}

#[tokio::test]
async fn another_cluster_at_the_same_address_is_a_gap() {
    let (_dir, old) = single::<Counters>().await;
    let (client, address) = (client::<Counters>([old.address()]), old.address().to_owned());
    let mut subscription = client.subscribe(None).await.unwrap();
    old.shutdown().await;
    let (_dir, builders) = builders::<Counters>(Store::default, &[address]);
    let new = builders[0].start().await.unwrap();
    // The subscription's index is valid in this log too.
    poll(TIMEOUT, INTERVAL, async || new.raft().write(add("a", 1)).await).await.unwrap();

    let Gap::ClusterChanged { cluster, .. } = gap(subscription.next().await) else { panic!("another gap") };
    let client = client.with_cluster_id(cluster);
    assert_eq!(client.query(&"a".into()).await, Ok(1));
    assert_matches!(gap(client.subscribe(1000).await), Gap::Ahead { after: 1000, .. });
    new.shutdown().await;
}

#[tokio::test]
async fn restored_cluster_refuses_an_index_that_may_be_of_its_predecessor() {
    let (dir, old) = (tempfile::tempdir().unwrap(), Cluster::start(1, |builder| builder).await);
    let (address, query) = (old.addresses[0].clone(), "a".to_owned());
    let [backup, restored] = ["backup", "restored"].map(|name| dir.path().join(name));
    let new_client = || client::<Counters>([address.as_str()]);
    let before = new_client();
    let (_, stored) = before.write_indexed(&add("a", 1)).await.unwrap();
    new_client().subscribe(stored).await.unwrap();
    assert_eq!(new_client().query_with(&query, Freshness::Entry(stored)).await, Ok(1));
    run(&["backup", text(&backup), "--cluster", "test", "--endpoints", &address]).await.unwrap();
    old.shutdown().await;
    run(&["restore", text(&backup), "--id", "1", "--address", &address, "--data-dir", text(&restored)])
        .await
        .unwrap();
    let new = builder(&restored, &address).id(1).start().await.unwrap();
    // An operator may delete these files.
    for name in ["fence-check", "fence-targets"] {
        std::fs::remove_file(restored.join(name)).unwrap();
    }

    let client = new_client();
    let (_, written) = client.write_indexed(&add("a", 1)).await.unwrap();
    assert_eq!(client.query_with(&query, Freshness::Entry(written)).await, Ok(2));
    let (_, index) = client.query_indexed(&query, Freshness::Latest).await.unwrap();
    client.write(&add("a", 1)).await.unwrap();
    assert_eq!(next_response(&mut client.subscribe(index).await.unwrap()).await, 3);
    let pinned = new_client().with_cluster_id(client.cluster_id().unwrap());
    assert_eq!(next_response(&mut pinned.subscribe(index).await.unwrap()).await, 3);
    // That it has already talked to the cluster says nothing about the index.
    let other = new_client();
    other.query(&query).await.unwrap();
    let error = other.subscribe(index).await.unwrap_err();
    assert!(error.to_string().contains("may be from its predecessor"), "{error}");
    let read = other.query_with(&query, Freshness::Entry(index)).await;
    assert_matches!(&read, Err(ClientError::Refused(text)) if text.contains("predecessor"));

    // The node itself refuses, so a plain gRPC client is safe too.
    let old_id = format_id(before.cluster_id().unwrap());
    for (cluster_id, text) in
        [("", "predecessor"), (old_id.as_str(), "wrong cluster"), ("7", "invalid cluster_id")]
    {
        let request =
            SubscribeRequest { after: Some(index), cluster_id: cluster_id.into(), ..Default::default() };
        let response = timeout(TIMEOUT, call(&address, "/openconsensus.data.v1.Data/Subscribe", request));
        let SubscribeResponse { failure, .. } = response.await.unwrap();
        let failure = failure.unwrap();
        assert!(failure.kind() == Kind::Refused && failure.text.contains(text), "{failure:?}");
    }
    new.shutdown().await;
}
