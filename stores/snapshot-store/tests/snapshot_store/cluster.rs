//! Running nodes: snapshot transfer, sessions, backups, slow snapshots and panics.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, MutexGuard};

use futures::TryStreamExt;
use openconsensus::{
    MessagePackCodec, RoleName, SessionWrite, Stamp, TokioRuntime, recover_cluster, restore_cluster,
};
use openconsensus_snapshot_store::{Backup, State, Types};
use openconsensus_tests::{MemNetwork, eventually};
use serde::{Deserialize, Serialize};

use crate::helpers::{Map, Node, PATIENCE, address, assert_mentions, map, open, put};

#[tokio::test]
async fn a_new_node_gets_the_state_and_the_sessions_by_snapshot_and_keeps_them() {
    let (dirs, network) = ([(); 2].map(|()| tempfile::tempdir().unwrap()), MemNetwork::new(1));
    let first = Node::<Map>::start(dirs[0].path(), 1, &network).await;
    first.lead().await;
    let write = SessionWrite { session: first.raft.new_session(), number: 1, oldest_open: 1 };
    first.raft.write(put("a", "0")).await.unwrap();
    assert_eq!(first.raft.write_in_session(write, put("a", "1")).await, Ok(Some("0".into())));
    // Larger than one part and one chunk of the file.
    let large = "x".repeat(300_000);
    first.raft.write(put("large", &large)).await.unwrap();
    first.compact().await;
    first.raft.write(put("a", "2")).await.unwrap();

    let second = Node::start(dirs[1].path(), 2, &network).await;
    first.raft.add_learner(2, address(2), Some(PATIENCE)).await.unwrap();
    let expected = map(&[("a", "2"), ("large", &large)]);
    assert_eq!(second.state().await, expected);
    assert!(0 < network.traffic().snapshots_answered);
    let comparison = first.raft.compare_replicas(PATIENCE).await.unwrap();
    assert!(comparison.is_consistent() && comparison.digests.len() == 2, "{comparison}");
    first.raft.shutdown().await;
    second.raft.shutdown().await;

    let first = Node::start(dirs[0].path(), 1, &network).await;
    let second = Node::start(dirs[1].path(), 2, &network).await;
    second.raft.wait(PATIENCE).leader_is(1).await.unwrap();
    for node in [&first, &second] {
        assert_eq!(node.raft.write_in_session(write, put("a", "1")).await, Ok(Some("0".into())));
        assert_eq!(node.state().await, expected);
    }
    let index = second.raft.read().await.unwrap();
    assert!(index <= second.reader.read_with_log_id(|_, last| last.index).unwrap());
}

#[tokio::test]
async fn a_backup_and_a_survivor_each_start_a_new_cluster() {
    let [old, new, files] = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let (node, file) = (Node::<Map>::alone(old.path()).await, files.path().join("backup"));
    node.raft.write(put("a", "1")).await.unwrap();
    let snapshot = node.raft.open_snapshot(node.raft.read().await.unwrap()).await.unwrap();
    std::fs::write(&file, snapshot.data.try_collect::<Vec<_>>().await.unwrap().concat()).unwrap();
    node.raft.write(put("b", "2")).await.unwrap();
    node.raft.shutdown().await;

    let backup = Backup::<Types<Map>>::open_with_codec(&file, MessagePackCodec).unwrap();
    let (log, state) = open::<Map>(new.path(), 1).unwrap();
    restore_cluster(1, address(1), TokioRuntime, log, state, backup.snapshot().unwrap()).await.unwrap();
    assert_eq!(Node::<Map>::alone(new.path()).await.state().await, map(&[("a", "1")]));

    let (log, state) = open::<Map>(old.path(), 1).unwrap();
    recover_cluster(1, address(1), TokioRuntime, log, state).await.unwrap();
    assert_eq!(Node::<Map>::alone(old.path()).await.state().await, map(&[("a", "1"), ("b", "2")]));
}

/// Blocks the threads that pass it while a test holds it closed.
struct Gate {
    lock: Mutex<()>,
    waiting: AtomicU32,
}

static CLONING: Gate = Gate { lock: Mutex::new(()), waiting: AtomicU32::new(0) };
static ENCODING: Gate = Gate { lock: Mutex::new(()), waiting: AtomicU32::new(0) };

impl Gate {
    fn close(&self) -> MutexGuard<'_, ()> {
        self.lock.lock().unwrap()
    }

    fn pass(&self) {
        self.waiting.fetch_add(1, Ordering::SeqCst);
        let deadline = std::time::Instant::now() + PATIENCE;
        while self.lock.try_lock().is_err() {
            assert!(std::time::Instant::now() < deadline, "the gate stays closed");
            std::thread::sleep(std::time::Duration::from_millis(1)); // paces the attempts
        }
        self.waiting.fetch_sub(1, Ordering::SeqCst);
    }

    async fn is_reached(&self) {
        eventually("a thread at the gate", || self.waiting.load(Ordering::SeqCst).checked_sub(1).ok_or(()))
            .await;
    }
}

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(transparent)]
struct Slow(u64);

impl Clone for Slow {
    fn clone(&self) -> Self {
        CLONING.pass();
        Self(self.0)
    }
}

impl Serialize for Slow {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        ENCODING.pass();
        self.0.serialize(serializer)
    }
}

impl State for Slow {
    type Command = u64;
    type Response = u64;

    fn apply(&mut self, number: &u64, _: Stamp) -> u64 {
        self.0 += number;
        self.0
    }
}

/// The runtime has one thread, so the test cannot go on if a snapshot blocks it.
#[tokio::test]
#[expect(clippy::await_holding_lock, reason = "the gates block other threads only")]
async fn a_slow_snapshot_stalls_neither_elections_nor_reads_and_only_its_clone_stalls_writes() {
    let (dirs, network) = ([(); 2].map(|()| tempfile::tempdir().unwrap()), MemNetwork::new(1));
    let first = Node::<Slow>::start(dirs[0].path(), 1, &network).await;
    let second = Node::<Slow>::start(dirs[1].path(), 2, &network).await;
    first.raft.initialize([1, 2].map(|id| (id, address(id))).into()).await.unwrap();
    first.raft.session().write(&1).await.unwrap();
    let leader = first.raft.wait(PATIENCE).leader().await.unwrap();
    let (leader, follower) = if leader == 1 { (first, second) } else { (second, first) };
    follower.raft.read().await.unwrap();

    let (cloning, encoding) = (CLONING.close(), ENCODING.close());
    let raft = follower.raft.clone();
    let snapshot = tokio::spawn(async move { raft.snapshot().await });
    CLONING.is_reached().await;
    assert_eq!(follower.reader.read(|sum| sum.0).unwrap(), 1);
    leader.raft.pause_elections(true).unwrap();
    follower.raft.force_campaign().unwrap();
    follower.raft.wait(PATIENCE).role(RoleName::Leader).await.unwrap();

    drop(cloning);
    ENCODING.is_reached().await;
    leader.raft.wait(PATIENCE).leader_is(follower.raft.id()).await.unwrap();
    assert_eq!(follower.raft.session().write(&2).await, Ok(3));
    assert!(!snapshot.is_finished());

    drop(encoding);
    snapshot.await.unwrap().unwrap();
    follower.raft.shutdown().await;
    let id = follower.raft.id();
    let (_log, state) = open::<Slow>(dirs[id as usize - 1].path(), id).unwrap();
    assert_eq!(state.reader().read(|sum| sum.0).unwrap(), 1, "the snapshot has a later write");
}

/// Panics after half of a transfer, unless `FIXED`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Accounts<const FIXED: bool>(i64, i64);

impl<const FIXED: bool> State for Accounts<FIXED> {
    type Command = i64;
    type Response = ();

    fn apply(&mut self, amount: &i64, _: Stamp) {
        self.0 -= amount;
        assert!(FIXED || *amount != 13, "unlucky amount");
        self.1 += amount;
    }
}

#[tokio::test]
async fn a_panic_in_apply_stops_the_node_hides_the_state_and_loses_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::<Accounts<false>>::alone(dir.path()).await;
    node.raft.write(1).await.unwrap();
    node.compact().await;
    let next = node.raft.read().await.unwrap() + 1;
    node.raft.write(13).await.unwrap_err();
    let error = node.raft.snapshot().await.unwrap_err().to_string();
    assert_mentions(&error, &format!("cannot apply entry {next}("));
    assert_mentions(&error, "the application panicked: unlucky amount");
    assert_mentions(node.reader.read(|_| ()).unwrap_err(), "`apply` panicked");
    node.raft.shutdown().await;
    assert_eq!(Node::<Accounts<true>>::alone(dir.path()).await.state().await, Accounts(-14, 14));
}
