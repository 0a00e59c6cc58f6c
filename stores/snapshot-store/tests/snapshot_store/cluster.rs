//! Running nodes: slow snapshots, slow reads and panics.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, MutexGuard, mpsc};
use std::time::Duration;

use openconsensus::{RoleName, Stamp};
use openconsensus_snapshot_store::State;
use openconsensus_tests::{MemNetwork, eventually, eventually_blocking};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use crate::helpers::{Map, Node, TIMEOUT, address, assert_mentions, open, put};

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
        eventually_blocking("the gate to open", || self.lock.try_lock().map(drop).map_err(drop));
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

/// The runtime has one thread, so the test cannot proceed if a snapshot blocks it.
#[tokio::test]
#[expect(clippy::await_holding_lock, reason = "the gates block other threads only")]
async fn slow_snapshot_blocks_only_writes_and_only_while_cloning() {
    let (dirs, network) = ([(); 2].map(|()| tempfile::tempdir().unwrap()), MemNetwork::new(1));
    let first = Node::<Slow>::start(dirs[0].path(), 1, &network).await;
    let second = Node::<Slow>::start(dirs[1].path(), 2, &network).await;
    first.raft.initialize([1, 2].map(|id| (id, address(id))).into()).await.unwrap();
    first.raft.session().write(&1).await.unwrap();
    let leader = first.raft.wait(TIMEOUT).leader().await.unwrap();
    let (leader, follower) = if leader == 1 { (first, second) } else { (second, first) };
    follower.raft.read().await.unwrap();

    let (cloning, encoding) = (CLONING.close(), ENCODING.close());
    let raft = follower.raft.clone();
    let snapshot = tokio::spawn(async move { raft.snapshot().await });
    CLONING.is_reached().await;
    assert_eq!(follower.reader.read(|sum| sum.0).unwrap(), 1);
    leader.raft.pause_elections(true).unwrap();
    follower.raft.force_campaign().unwrap();
    follower.raft.wait(TIMEOUT).role(RoleName::Leader).await.unwrap();

    drop(cloning);
    ENCODING.is_reached().await;
    leader.raft.wait(TIMEOUT).leader_is(follower.raft.id()).await.unwrap();
    assert_eq!(follower.raft.session().write(&2).await, Ok(3));
    assert!(!snapshot.is_finished());

    drop(encoding);
    snapshot.await.unwrap().unwrap();
    openconsensus::unstable::abort(&follower.raft).await;
    let id = follower.raft.id();
    let (_log, state) = open::<Slow>(dirs[id as usize - 1].path(), id).unwrap();
    assert_eq!(state.reader().read(|sum| sum.0).unwrap(), 1, "the snapshot has a later write");
}

/// The runtime has one thread, so the test cannot proceed if a slow read blocks it.
#[tokio::test]
async fn slow_read_blocks_neither_writes_nor_reads_and_keeps_one_old_state() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::<Map>::alone(dir.path()).await;
    let begin_slow_read = async || {
        let ((began, has_begun), (release, released)) = (oneshot::channel(), mpsc::channel::<()>());
        let reader = node.reader.clone();
        let read = move |state: &Map, _| {
            began.send(()).unwrap();
            assert_eq!(released.recv_timeout(TIMEOUT), Err(mpsc::RecvTimeoutError::Disconnected));
            state.0.len()
        };
        let read = tokio::task::spawn_blocking(move || reader.read_slowly(read).unwrap());
        has_begun.await.unwrap();
        (read, release)
    };
    let len = || node.reader.read(|state| state.0.len()).unwrap();

    let (first, release_first) = begin_slow_read().await;
    node.raft.write(put("a", "1")).await.unwrap();
    let (second, release_second) = begin_slow_read().await;
    let mut write = std::pin::pin!(node.raft.write(put("b", "2")));
    let waited = tokio::time::timeout(Duration::from_millis(500), &mut write).await;
    assert!(waited.is_err(), "the store has made a third state");
    assert_eq!(len(), 1);

    drop(release_first);
    write.await.unwrap();
    drop(release_second);
    assert_eq!((first.await.unwrap(), second.await.unwrap(), len()), (0, 1, 2));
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
async fn panic_in_apply_stops_node_and_readers_without_data_loss() {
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
