//! Election and replication without faults, and the validation of requests.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openconsensus::{Condition, Freshness, InitializeError, RoleName, StartError, WriteError};
use openconsensus_memstore::kv::{Command, Response};
use openconsensus_tests::{Cluster, ClusterOptions, eventually, put};

use crate::{options, other_than};

async fn check_replication(voters: u64) {
    let cluster = Cluster::of_voters(voters, ClusterOptions::default()).await;
    let mut client = cluster.client();
    for n in 0..50 {
        client.must_write(put(format!("key {n}"), format!("value {n}"))).await;
    }
    let ids: Vec<u64> = (1..=voters).collect();
    cluster.wait_equal(&ids).await;
    let leader = cluster.leader().await;
    for id in ids {
        let reader = cluster.reader(id);
        assert_eq!(reader.len(), 50);
        assert_eq!(reader.get("key 7"), Some(b"value 7".to_vec()));
        let metrics = cluster.metrics(id);
        assert_eq!(metrics.leader, Some(leader));
        assert_eq!(metrics.role == RoleName::Leader, id == leader);
        assert_eq!(metrics.membership.membership.voters().len() as u64, voters);
    }
}

#[tokio::test(start_paused = true)]
async fn single_node_commits() {
    check_replication(1).await;
}

#[tokio::test(start_paused = true)]
async fn two_nodes_replicate() {
    check_replication(2).await;
}

#[tokio::test(start_paused = true)]
async fn three_nodes_replicate() {
    check_replication(3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_nodes_replicate_multi_threaded() {
    check_replication(5).await;
}

#[tokio::test(start_paused = true)]
async fn write_returns_state_machine_response() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    let mut client = cluster.client();
    assert_eq!(client.must_write(put("k", "1")).await, Response::Previous(None));
    assert_eq!(client.must_write(put("k", "2")).await, Response::Previous(Some("1".into())));
    let cas = |expected: &str, value: &str| Command::CompareAndSet {
        key: "k".into(),
        expected: Some(expected.into()),
        value: Some(value.into()),
    };
    let compared = |set, actual: &str| Response::Compared { set, actual: Some(actual.into()) };
    assert_eq!(client.must_write(cas("1", "3")).await, compared(false, "2"));
    assert_eq!(client.must_write(cas("2", "3")).await, compared(true, "2"));
    assert_eq!(
        client.must_write(Command::Delete { key: "k".into() }).await,
        Response::Previous(Some("3".into()))
    );
}

#[tokio::test(start_paused = true)]
async fn write_many_returns_responses_in_order() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    let leader = cluster.raft(cluster.leader().await);
    let commands: Vec<_> = (0..5000).map(|n| put(format!("key {}", n % 7), n.to_string())).collect();
    let responses = leader.write_many(commands).await.unwrap();
    let expected: Vec<Response> =
        (0..5000_u64).map(|n| Response::Previous(n.checked_sub(7).map(|n| n.to_string().into()))).collect();
    assert_eq!(responses, expected);
    assert_eq!(leader.write_many(vec![]).await.unwrap(), vec![]);
}

#[tokio::test(start_paused = true)]
async fn concurrent_writes_all_complete() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    let leader = cluster.raft(cluster.leader().await);
    let writers = (0..1000).map(|n| leader.write(put(format!("key {n}"), n.to_string())));
    for response in futures::future::join_all(writers).await {
        assert_eq!(response.unwrap(), Response::Previous(None));
    }
    cluster.wait_equal(&[1, 2, 3]).await;
    assert_eq!(cluster.reader(1).len(), 1000);
}

#[tokio::test(start_paused = true)]
async fn every_node_accepts_writes() {
    let cluster = Cluster::of_voters(3, options(|config| config.forward_writes = true)).await;
    let nodes = [1, 2, 3].map(|id| cluster.raft(id));
    let previous = |value: &str| Response::Previous(Some(value.into()));
    for (round, raft) in nodes.iter().cycle().take(20).enumerate() {
        let key = round.to_string();
        assert_eq!(raft.write(put(&key, "a")).await, Ok(Response::Previous(None)));
        let responses = raft.write_many(vec![put(&key, "b"), put(&key, "c")]).await;
        assert_eq!(responses, Ok(vec![previous("a"), previous("b")]));
        let value = cluster.reader(raft.id()).get(&key);
        assert_eq!(value, Some("c".into()), "a write is visible on the node that accepted it");
    }

    // Each response names the write before it, so the responses must form one chain through all writes.
    let writes = (0..500).map(|n| nodes[n % 3].write(put("k", n.to_string())));
    let responses = futures::future::try_join_all(writes).await.unwrap();
    let mut expected = Response::Previous(None);
    for _ in &responses {
        let next = responses.iter().position(|response| *response == expected);
        expected = previous(&next.expect("the chain is broken").to_string());
    }
}

#[tokio::test(start_paused = true)]
async fn conditional_write_checks_its_precondition() {
    let cluster = Cluster::of_voters(3, options(|config| config.forward_writes = true)).await;
    let term = cluster.metrics(cluster.leader().await).term;
    for id in 1..=3 {
        let raft = cluster.raft(id);
        let write_if = |condition, value: &str| raft.write_if(condition, put(id.to_string(), value));
        let index = raft.read().await.unwrap();
        assert_eq!(write_if(Condition::Term(term), "first").await, Ok(Response::Previous(None)));
        let late = write_if(Condition::NothingAfter(index), "late").await;
        assert_eq!(late, Err(WriteError::Outdated { term, last: index + 1 }));
        let second = write_if(Condition::NothingAfter(index + 1), "second").await;
        assert_eq!(second, Ok(Response::Previous(Some("first".into()))));
        let other = write_if(Condition::Term(term + 1), "other").await;
        assert_eq!(other, Err(WriteError::Outdated { term, last: index + 2 }));
    }
}

#[tokio::test(start_paused = true)]
async fn longest_duration_means_no_limit() {
    // Rare heartbeats make the idle minute cheap.
    let cluster = Cluster::of_voters(3, options(|config| config.tuning.heartbeat_interval_ms = None)).await;
    let leader = cluster.raft(cluster.leader().await);
    let wait = leader.wait(Duration::MAX);
    assert_eq!(wait.leader().await, Ok(leader.id()));
    // The second read reuses the confirmation of the first.
    for _ in 0..2 {
        leader.read_with(Freshness::Within(Duration::MAX)).await.unwrap();
    }
    leader.compare_replicas(Duration::MAX).await.unwrap();
    cluster.start(4).await;
    leader.replace(other_than(&cluster, leader.id()), 4, Cluster::address(4), Duration::MAX).await.unwrap();
    cluster.start(5).await;
    // The call is idempotent.
    for _ in 0..2 {
        leader.add_learner(5, Cluster::address(5), Some(Duration::MAX)).await.unwrap();
    }
    tokio::select! {
        result = wait.applied(u64::MAX) => panic!("the wait has ended: {result:?}"),
        () = openconsensus::export::export(&leader, Duration::MAX) => panic!("the exporter has ended"),
        () = crate::run_for_ms(60_000) => {}
    }
}

#[tokio::test(start_paused = true)]
async fn oversized_command_is_rejected() {
    let cluster = Cluster::of_voters(3, options(|config| config.command_bytes_max = 1000)).await;
    let leader = cluster.raft(cluster.leader().await);
    cluster.wait_equal(&[1, 2, 3]).await;
    let before = leader.metrics().latest().last;

    let error = leader.write(put("key", vec![0; 2000])).await.unwrap_err();
    let expected = "the command has 2067 bytes, the limit command_bytes_max is 1000";
    assert!(error.to_string().starts_with(expected), "{error}");
    let error = leader.write_many(vec![put("small", "1"), put("key", vec![0; 2000])]).await.unwrap_err();
    assert_eq!(error, WriteError::TooLarge { bytes: 2067, limit: 1000 });

    leader.write(put("other", vec![0; 900])).await.unwrap();
    let last = cluster.wait_equal(&[1, 2, 3]).await;
    assert_eq!(last, before.index + 1, "only the small command may be appended");
    assert_eq!(cluster.reader(1).get("small"), None);
}

#[tokio::test(start_paused = true)]
async fn follower_rejects_write_with_leader_hint() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    let leader = cluster.leader().await;
    let follower = other_than(&cluster, leader);
    let error = cluster.raft(follower).write(put("k", "v")).await.unwrap_err();
    let WriteError::NotLeader { leader: Some(hint) } = &error else { panic!("{error}") };
    assert_eq!((hint.id, hint.node.clone()), (leader, Some(Cluster::address(leader))));
    assert_eq!(error.to_string(), format!("not the leader; the leader is node {leader}"));
}

#[tokio::test(start_paused = true)]
async fn initialize_succeeds_once_and_only_on_voter() {
    let cluster = Cluster::new(ClusterOptions::default());
    let raft = cluster.start(1).await;
    let nodes = |ids: &[u64]| ids.iter().map(|id| (*id, Cluster::address(*id))).collect::<BTreeMap<_, _>>();
    assert_eq!(raft.initialize(nodes(&[])).await, Err(InitializeError::Empty));
    assert_eq!(raft.initialize(nodes(&[2, 3])).await, Err(InitializeError::NotAMember { id: 1 }));
    assert_eq!(raft.metrics().latest().last.index, 0, "a rejected bootstrap must not write");
    raft.initialize(nodes(&[1])).await.unwrap();
    cluster.leader().await;
    let again = raft.initialize(nodes(&[1])).await;
    assert_matches!(again, Err(InitializeError::AlreadyInitialized { .. }));
}

#[tokio::test(start_paused = true)]
async fn initialize_may_be_called_on_every_node() {
    let cluster = Cluster::new(ClusterOptions::default());
    let nodes: BTreeMap<_, _> = (1..=3).map(|id| (id, Cluster::address(id))).collect();
    for id in 1..=3 {
        cluster.start(id).await;
    }
    for id in 1..=3 {
        // Later calls find the node already initialized by the first.
        let result = cluster.raft(id).initialize(nodes.clone()).await;
        assert_matches!(result, Ok(()) | Err(InitializeError::AlreadyInitialized { .. }));
    }
    cluster.leader().await;
    cluster.client().must_write(put("k", "v")).await;
    cluster.wait_equal(&[1, 2, 3]).await;
}

#[tokio::test(start_paused = true)]
async fn start_rejects_invalid_config() {
    let cluster = Cluster::new(options(|config| config.tuning.heartbeat_interval_ms = Some(10_000)));
    let error = cluster.try_start(1).await.expect_err("the heartbeat interval is too long");
    assert_matches!(error, StartError::Config(_));
    assert!(error.to_string().starts_with("heartbeat_interval_ms is 10000"), "{error}");
    assert!(error.to_string().contains("allowed: 1 to 2500"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn non_member_stays_idle() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    let non_member = cluster.start(9).await;
    cluster.client().must_write(put("k", "v")).await;
    cluster.wait_equal(&[1, 2, 3]).await;
    let metrics = non_member.metrics().latest();
    assert_eq!((metrics.term, metrics.role, metrics.last.index), (0, RoleName::Follower, 0));
    assert_matches!(non_member.write(put("k", "v")).await, Err(WriteError::NotLeader { leader: None }));
}

#[tokio::test(start_paused = true)]
async fn metrics_reflect_replication() {
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    let leader = cluster.leader().await;
    for n in 0..10 {
        cluster.raft(leader).write(put("k", n.to_string())).await.unwrap();
    }
    let last = cluster.wait_equal(&[1, 2, 3]).await;
    let metrics = eventually("all peers to catch up", || {
        let metrics = cluster.metrics(leader);
        if metrics.peers.values().all(|peer| peer.matched == last) { Ok(metrics) } else { Err(metrics) }
    })
    .await;
    let peers: BTreeSet<u64> = metrics.peers.keys().copied().collect();
    assert_eq!(peers, (1..=3).filter(|id| *id != leader).collect());
    assert!(metrics.peers.values().all(|peer| peer.active && peer.lag_entries == 0), "{metrics:?}");
    assert_eq!(metrics.counters.commands_appended, 10);
    assert!(1 <= metrics.counters.elections_won);
    assert_eq!((metrics.stable, metrics.committed, metrics.applied.index), (last, last, last));
}
