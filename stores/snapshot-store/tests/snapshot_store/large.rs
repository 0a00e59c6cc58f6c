//! A state whose clone is slow, and sessions whose rows exist only in snapshots.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::TryStreamExt;
use futures::future::{join_all, try_join_all};
use openconsensus::unstable::abort;
use openconsensus::{SessionNumbers, SessionWrite, Stamp};
use openconsensus_snapshot_store::State;
use openconsensus_tests::{MemNetwork, eventually};
use serde::{Deserialize, Serialize};

use crate::helpers::{Map, Node, TIMEOUT, address, assert_mentions, open, put, snapshot_file};

/// A clone shares the counter, so applying a command to both would count it twice.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Large {
    padding: String,
    #[serde(with = "shared")]
    commands: Arc<AtomicU64>,
    /// How often this very value was cloned.
    #[serde(skip)]
    clones: AtomicU64,
    /// Differs whenever a command of [`RANDOM`] is applied again.
    random: u64,
}

mod shared {
    use super::*;

    pub(super) fn serialize<S: serde::Serializer>(count: &AtomicU64, to: S) -> Result<S::Ok, S::Error> {
        count.serialize(to)
    }

    pub(super) fn deserialize<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Arc<AtomicU64>, D::Error> {
        AtomicU64::deserialize(from).map(Arc::new)
    }
}

impl Large {
    fn commands(&self) -> u64 {
        self.commands.load(Ordering::SeqCst)
    }
}

impl Clone for Large {
    fn clone(&self) -> Self {
        self.clones.fetch_add(1, Ordering::SeqCst);
        if !self.padding.is_empty() {
            std::thread::sleep(Duration::from_millis(20)); // paces
        }
        Self {
            padding: self.padding.clone(),
            commands: self.commands.clone(),
            clones: 0.into(),
            random: self.random,
        }
    }
}

impl PartialEq for Large {
    fn eq(&self, other: &Self) -> bool {
        (&self.padding, self.commands(), self.random) == (&other.padding, other.commands(), other.random)
    }
}

impl State for Large {
    /// The new size of the padding, and the bytes that the command counts for.
    type Command = (usize, u64);
    type Response = u64;

    fn apply(&mut self, (padding, _): &(usize, u64), _: Stamp) -> u64 {
        self.padding = "x".repeat(*padding);
        if *padding == RANDOM {
            self.random = RandomState::new().hash_one(());
        }
        self.commands.fetch_add(1, Ordering::SeqCst) + 1
    }

    fn command_bytes((_, bytes): &(usize, u64)) -> u64 {
        MEASUREMENTS.fetch_add((*bytes == COUNTED_BYTES).into(), Ordering::SeqCst);
        *bytes
    }
}

/// How often commands of this size were measured.
const COUNTED_BYTES: u64 = 300_001;
static MEASUREMENTS: AtomicU64 = AtomicU64::new(0);

const LARGE: usize = 1 << 20;
const RANDOM: usize = LARGE + 1;

impl Node<Large> {
    /// Writes 3 MiB and builds a snapshot. Returns whether that has cloned the state.
    async fn write_and_compact(&self, padding: usize) -> bool {
        for _ in 0..6 {
            self.raft.write((padding, 512 << 10)).await.unwrap();
        }
        let clones = || self.reader.read(|state| state.clones.load(Ordering::SeqCst)).unwrap();
        let before = clones();
        self.compact().await;
        before < clones()
    }

    fn commands(&self) -> u64 {
        self.reader.read(Large::commands).unwrap()
    }
}

#[tokio::test]
async fn only_the_first_snapshot_of_a_large_state_clones_it() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::<Large>::alone(dir.path()).await;
    let mut has_cloned = Vec::new();
    for padding in [10, 10, LARGE, LARGE, LARGE, 10, 10] {
        has_cloned.push(node.write_and_compact(padding).await);
    }
    assert_eq!(has_cloned, [true, true, true, false, false, false, true]);
    assert_eq!(node.commands(), 42);
    abort(&node.raft).await;
    assert_eq!(open::<Large>(dir.path(), 1).unwrap().1.reader().read(Large::commands).unwrap(), 42);
}

#[tokio::test]
async fn graceful_stop_saves_the_served_state_even_if_apply_is_not_deterministic() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::<Large>::alone(dir.path()).await;
    node.write_and_compact(LARGE).await;
    assert!(!node.write_and_compact(RANDOM).await);
    node.raft.write((LARGE, 0)).await.unwrap();
    let served = node.reader.read(|state| state.random).unwrap();
    node.raft.shutdown().await;
    assert_eq!(open::<Large>(dir.path(), 1).unwrap().1.reader().read(|state| state.random).unwrap(), served);
}

#[tokio::test]
async fn restarted_node_decodes_its_second_copy_and_clones_if_the_snapshot_is_corrupt() {
    let dir = tempfile::tempdir().unwrap();
    let (mut node, mut commands) = (Node::<Large>::alone(dir.path()).await, 6);
    node.write_and_compact(LARGE).await;
    for is_corrupt in [true, false] {
        // A build clones the state while the copy is still being decoded, so each attempt leaves more time
        // for that.
        for attempt in 1.. {
            abort(&node.raft).await;
            node = Node::alone(dir.path()).await;
            if is_corrupt {
                std::fs::write(snapshot_file(dir.path()), "corrupt").unwrap();
            }
            node.raft.write((LARGE, 1 << 20)).await.unwrap();
            tokio::time::sleep(attempt * Duration::from_millis(100)).await; // paces
            let has_cloned = node.write_and_compact(LARGE).await;
            commands += 7;
            if has_cloned == is_corrupt {
                break;
            }
            assert!(!is_corrupt && attempt < 20);
        }
    }
    abort(&node.raft).await;
    assert_eq!(open::<Large>(dir.path(), 1).unwrap().1.reader().read(Large::commands).unwrap(), commands);
}

#[tokio::test]
async fn command_is_measured_once_even_if_the_queue_is_split() {
    let dir = tempfile::tempdir().unwrap();
    let (node, commands) = (Node::<Large>::alone(dir.path()).await, vec![(0, COUNTED_BYTES); 300]);
    // An entry that the cache has evicted is decoded from the log, and that is a new command to measure.
    let mut config = node.raft.config();
    config.tuning.tail_bytes_max = 1 << 30;
    node.raft.reconfigure(config).unwrap();
    try_join_all(commands.iter().map(|command| node.raft.write(*command))).await.unwrap();
    node.raft.write_many(commands.clone()).await.unwrap();
    node.raft.write_stream(commands).try_collect::<Vec<_>>().await.unwrap();
    assert_eq!(MEASUREMENTS.load(Ordering::SeqCst), 900);
}

/// Stores the write's number under the key of its session.
async fn attempt(node: &Node<Map>, write: SessionWrite) -> Result<Option<String>, String> {
    let key = write.session.random.to_string();
    node.raft
        .write_in_session(write, put(&key, &write.number.to_string()))
        .await
        .map_err(|error| error.to_string())
}

/// Writes in one session until `is_done`, or until the node stops. Returns the last attempt.
async fn write_until(node: &Node<Map>, is_done: impl Fn() -> bool) -> SessionWrite {
    let numbers = SessionNumbers::new(node.raft.new_session());
    loop {
        let write = numbers.begin().name();
        if attempt(node, write).await.is_err() || is_done() {
            return write;
        }
    }
}

/// A retry returns the value before its write. If it were applied again, it would return its own.
async fn assert_applied_once(node: &Node<Map>, writes: &[SessionWrite]) {
    node.raft.wait(TIMEOUT).leader().await.unwrap();
    for write in writes {
        let before = (1 < write.number).then(|| (write.number - 1).to_string());
        assert_eq!(attempt(node, *write).await, Ok(before), "{write:?}");
    }
}

#[tokio::test]
async fn snapshots_under_load_have_the_sessions_of_their_state() {
    let (dirs, network) = ([(); 2].map(|()| tempfile::tempdir().unwrap()), MemNetwork::new(1));
    let node = Node::<Map>::start(dirs[0].path(), 1, &network).await;
    node.lead().await;
    let has_built = || 10 <= node.raft.metrics().latest().counters.snapshots_built;
    let builds = async {
        while !has_built() {
            node.compact().await;
        }
    };
    let (writes, ()) = tokio::join!(join_all((0..8).map(|_| write_until(&node, has_built))), builds);
    abort(&node.raft).await;
    let node = Node::<Map>::start(dirs[0].path(), 1, &network).await;
    node.lead().await;
    assert_applied_once(&node, &writes).await;

    let second = Node::<Map>::start(dirs[1].path(), 2, &network).await;
    node.raft.add_learner(2, address(2), Some(TIMEOUT)).await.unwrap();
    assert_applied_once(&second, &writes).await;
    second.compact().await;
    abort(&second.raft).await;
    assert_applied_once(&Node::start(dirs[1].path(), 2, &network).await, &writes).await;
}

#[tokio::test]
async fn state_that_is_saved_after_its_snapshot_was_deleted_has_its_sessions() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::<Map>::alone(dir.path()).await;
    node.compact().await;
    let deletion = async {
        let has_written = || (40 < node.raft.metrics().latest().applied.index).then_some(()).ok_or(());
        eventually("some writes", has_written).await;
        std::fs::remove_file(snapshot_file(dir.path())).unwrap();
    };
    let (writes, ()) = tokio::join!(join_all((0..4).map(|_| write_until(&node, || false))), deletion);
    assert_mentions(node.raft.snapshot().await.unwrap_err(), "The state is saved in a new snapshot");
    node.raft.shutdown().await;
    assert_applied_once(&Node::alone(dir.path()).await, &writes).await;
}
