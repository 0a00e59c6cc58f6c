//! Known bugs with retried writes.

use openconsensus::{Config, Tuning, WriteError};
use openconsensus_memstore::kv::{Command, Response};
use openconsensus_tests::{Cluster, ClusterOptions, StateKind, eventually, put};

/// A write that deduplicates itself: it changes the account's balance only if that is still `from`.
fn transfer(from: u64, to: u64) -> Command {
    Command::CompareAndSet {
        key: "account".to_owned(),
        expected: (from > 0).then(|| from.to_string().into_bytes()),
        value: Some(to.to_string().into_bytes()),
    }
}

fn is_duplicate(response: &Response, balance: u64) -> bool {
    *response == Response::Compared { set: false, actual: Some(balance.to_string().into_bytes()) }
}

fn options(state: StateKind) -> ClusterOptions {
    let config = Config {
        snapshot_after_entries: None,
        log_keep_entries: 0,
        tuning: Tuning { log_hold_entries_max: 0, ..ClusterOptions::config().tuning },
        ..ClusterOptions::config()
    };
    ClusterOptions { config, state, ..ClusterOptions::default() }
}

/// curvine#676, etcd-io/etcd#18424, rabbitmq/ra#145, RedisLabs/redisraft#568 and #659,
/// rabbitmq/rabbitmq-server#14136.
///
/// The deduplication table lived on the leader, or was missing from snapshots. When a response was lost with
/// the leader, the client's retry was applied twice; or a node restored from a snapshot applied the retry
/// while the others skipped it. Here deduplication data is part of the replicated state: it changes in log
/// order, and a snapshot holds the whole state.
#[tokio::test(start_paused = true)]
async fn retry_at_next_leader_is_applied_once() {
    for state in [StateKind::Volatile, StateKind::Persistent] {
        let cluster = Cluster::of_voters(3, options(state)).await;
        let first = cluster.leader().await;
        // One node will learn of the write only from a snapshot.
        let restored = (1..=3).find(|id| *id != first).expect("there are three nodes");
        cluster.crash(restored).await;
        cluster.raft(first).write(transfer(0, 10)).await.expect("two of three are a quorum");
        let lost = cluster.raft(first).write(transfer(10, 15)).await;
        assert!(lost.is_ok(), "the write whose response is lost must succeed: {lost:?}");
        for id in cluster.running() {
            let meta = cluster.raft(id).snapshot().await.expect("snapshot failed");
            eventually("the log to be purged", || {
                let metrics = cluster.metrics(id);
                if meta.last <= metrics.purged { Ok(()) } else { Err(metrics) }
            })
            .await;
        }
        cluster.start(restored).await;
        cluster.wait_equal(&[1, 2, 3]).await;
        assert_eq!(cluster.metrics(restored).counters.snapshots_installed, 1);
        cluster.crash(first).await;
        cluster.elect_instead_of(first).await;
        let mut client = cluster.client();
        assert!(
            is_duplicate(&client.must_write(transfer(10, 15)).await, 15),
            "the new leader applied the retry"
        );
        let others: Vec<u64> = cluster.running();
        for id in &others {
            // Every node detects the duplicate, including the restored one.
            let raft = cluster.raft(*id);
            assert_eq!(raft.transfer_leadership(Some(*id)).await, Ok(*id));
            let response = raft.write(transfer(10, 15)).await.expect("write at the new leader failed");
            assert!(is_duplicate(&response, 15), "{response:?}");
        }
        cluster.start(first).await;
        cluster.wait_equal(&[1, 2, 3]).await;
        assert_eq!(cluster.reader(first).get("account"), Some(b"15".to_vec()));
    }
}

/// RedisLabs/redisraft#23, tikv/tikv (its rules for stale commands), fluree/db#1839.
///
/// A node forwarded a write, lost the response and resent the write, which was applied twice. Here only the
/// client retries. A write with an unknown outcome is reported as such, and is in the log at most once.
#[tokio::test(start_paused = true)]
async fn nodes_never_resend_write_with_unknown_outcome() {
    let mut options = ClusterOptions::default();
    options.config.tuning.write_outcome_timeout_ms = 0;
    let cluster = Cluster::of_voters(3, options).await;
    cluster.client().must_write(put("before", "1")).await;
    for round in 0..3 {
        let leader = cluster.leader().await;
        let raft = cluster.raft(leader);
        let key = format!("round {round}");
        let written = tokio::spawn(async move { raft.write(put(key, "1")).await });
        cluster.network().isolate(leader);
        let election_timeout_ms = cluster.raft(leader).config().election_timeout_ms;
        cluster.reconfigure(leader, |config| config.election_timeout_ms = 300);
        let outcome = written.await.expect("the writer panicked");
        cluster.reconfigure(leader, |config| config.election_timeout_ms = election_timeout_ms);
        cluster.network().heal();
        cluster.elect_among(&[1, 2, 3]).await;
        let last = cluster.wait_equal(&[1, 2, 3]).await;
        let count = cluster
            .log(leader)
            .entries(1..last + 1)
            .iter()
            .filter(|entry| format!("{:?}", entry.payload).contains(&format!("round {round}")))
            .count();
        match outcome {
            Ok(_) => assert_eq!(count, 1),
            Err(WriteError::Unknown { .. }) => assert!(count <= 1, "{count} times"),
            Err(WriteError::Dropped | WriteError::NotLeader { .. }) => assert_eq!(count, 0),
            Err(error) => panic!("{error}"),
        }
    }
}
