//! Linearizable reads, on the leader and on followers.

use std::assert_matches;
use std::time::Duration;

use openconsensus::{Freshness, ReadError};
use openconsensus_tests::{Cluster, ClusterOptions, LinkFaults, put};

use crate::register_load::RegisterLoad;
use crate::{options, other_than, run_clock};

#[tokio::test(start_paused = true)]
async fn every_node_reads_acknowledged_writes() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    let mut client = cluster.client();
    for n in 0..30 {
        let value = n.to_string().into_bytes();
        client.must_write(put("k", value.clone())).await;
        for id in 1..=3 {
            assert_eq!(client.read_at(id, "k").await.unwrap(), Some(value.clone()), "node {id}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn learner_serves_linearizable_reads() {
    let cluster = Cluster::of_voters(1, ClusterOptions::default()).await;
    cluster.start(2).await;
    let wait = Some(Duration::from_secs(10));
    cluster.raft(1).add_learner(2, Cluster::address(2), wait).await.unwrap();
    let mut client = cluster.client();
    for n in 0..10 {
        let value = n.to_string().into_bytes();
        client.must_write(put("k", value.clone())).await;
        assert_eq!(client.read_at(2, "k").await.unwrap(), Some(value));
    }
}

#[tokio::test(start_paused = true)]
async fn reads_wait_only_for_their_freshness() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    let leader = cluster.leader().await;
    let follower = other_than(&cluster, leader);
    let raft = cluster.raft(follower);
    let recent = Freshness::Within(Duration::from_mins(1));
    cluster.raft(leader).write(put("k", "v")).await.unwrap();
    let first = raft.read_with(recent).await.unwrap();
    let written = cluster.raft(leader).read().await.unwrap();
    assert!(written <= first);
    assert_eq!(raft.read_with(Freshness::Entry(written)).await, Ok(first));
    // Without a quorum no new read can be confirmed, but earlier confirmations stay valid.
    cluster.stop(leader).await;
    cluster.stop(other_than(&cluster, follower)).await;
    for freshness in [recent, Freshness::Entry(written)] {
        assert!(written <= raft.read_with(freshness).await.unwrap(), "{freshness:?}");
    }
    assert!(raft.read_with(Freshness::Local).await.is_ok());
    cluster.reconfigure(follower, |config| config.tuning.read_timeout_ms = 50);
    let ahead = raft.read_with(Freshness::Entry(first + 9)).await;
    assert_matches!(ahead, Err(ReadError::Behind { needed, .. }) if needed == first + 9);
    let late = raft.read_with(Freshness::Within(Duration::ZERO)).await;
    assert_matches!(late, Err(ReadError::NotConfirmed { .. }));
}

#[tokio::test(start_paused = true)]
async fn isolated_leader_rejects_reads() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    let mut client = cluster.client();
    client.must_write(put("k", "1")).await;
    let old = cluster.leader().await;
    cluster.network().isolate(old);
    let read_timeout_ms = cluster.raft(old).config().tuning.read_timeout_ms;
    cluster.reconfigure(old, |config| config.tuning.read_timeout_ms = 300);
    // Reads must fail both before and after the others elect a new leader.
    let early = client.read_at(old, "k").await;
    assert_matches!(early, Err(ReadError::NotConfirmed { .. }));
    let new = cluster.elect_instead_of(old).await;
    cluster.raft(new).write(put("k", "2")).await.unwrap();
    let late = client.read_at(old, "k").await;
    assert_matches!(late, Err(ReadError::NotConfirmed { .. }));
    assert_eq!(client.read_at(new, "k").await.unwrap(), Some(b"2".to_vec()));
    cluster.reconfigure(old, |config| config.tuning.read_timeout_ms = read_timeout_ms);
    cluster.network().heal();
    cluster.wait_equal(&[1, 2, 3]).await;
    assert_eq!(client.read_at(old, "k").await.unwrap(), Some(b"2".to_vec()));
}

#[tokio::test(start_paused = true)]
async fn isolated_follower_rejects_reads() {
    let cluster = Cluster::of_voters(3, options(|config| config.tuning.read_timeout_ms = 300)).await;
    let leader = cluster.leader().await;
    let follower = other_than(&cluster, leader);
    cluster.network().isolate(follower);
    let result = cluster.client().read_at(follower, "k").await;
    assert_matches!(result, Err(ReadError::NotConfirmed { .. }));
}

/// A node may never apply the read index that it got from the leader, for example if it is removed first. The
/// read must time out instead of hanging.
#[tokio::test(start_paused = true)]
async fn read_times_out_if_read_index_is_never_applied() {
    let cluster = Cluster::of_voters(3, options(|config| config.tuning.read_timeout_ms = 2000)).await;
    let leader = cluster.leader().await;
    let follower = other_than(&cluster, leader);
    cluster.wait_equal(&[1, 2, 3]).await;
    cluster.machine_faults(follower).stall();
    cluster.client().must_write(put("k", "1")).await;
    let result = cluster.client().read_at(follower, "k").await;
    let Err(ReadError::Behind { needed, applied }) = result else { panic!("{result:?}") };
    assert!(applied < needed, "applied {applied}, needed {needed}");
    cluster.machine_faults(follower).release();
    assert_eq!(cluster.client().read_at(follower, "k").await.unwrap(), Some(b"1".to_vec()));
}

#[tokio::test(start_paused = true)]
async fn reads_are_linearizable_across_leader_changes() {
    let cluster = Cluster::of_voters(3, options(|config| config.tuning.read_timeout_ms = 300)).await;
    let _clock = run_clock();
    let load = RegisterLoad::start(&cluster);
    for _ in 0..3 {
        load.reads(100).await;
        let old = cluster.leader().await;
        cluster.network().isolate(old);
        cluster.elect_instead_of(old).await;
        load.reads(100).await;
        cluster.network().heal();
        cluster.leader().await;
    }
    load.stop().await;
}

#[tokio::test(start_paused = true)]
async fn reads_are_linearizable_under_link_faults() {
    let cluster = Cluster::of_voters(3, options(|config| config.tuning.read_timeout_ms = 300)).await;
    cluster.network().set_faults(LinkFaults::rough());
    let _clock = run_clock();
    let load = RegisterLoad::start(&cluster);
    load.reads(300).await;
    cluster.network().calm();
    load.reads(100).await;
    load.stop().await;
}
