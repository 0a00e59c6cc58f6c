//! The next build of a program has another `apply` or `Default`, and changes no acknowledged result.

use std::cell::Cell;
use std::path::Path;
use std::time::Instant;

use openconsensus::{Config, MessagePackCodec, Raft, Stamp, TokioRuntime};
use openconsensus_snapshot_store::{Identity, State, Types, open_with};
use openconsensus_tests::MemNetwork;
use serde::{Deserialize, Serialize};

use crate::helpers::{Map, Node, TIMEOUT, address, image, open, put, small};

thread_local! {
    /// What `Default` returns, which `open` calls on the thread of the test.
    static CREDIT: Cell<u64> = const { Cell::new(100) };
}

/// The build with a `LIMIT` of 50 rejects what the other has accepted.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Shop<const LIMIT: u64> {
    credit: u64,
}

type Old = Shop<100>;
type New = Shop<50>;

impl<const LIMIT: u64> Default for Shop<LIMIT> {
    fn default() -> Self {
        Self { credit: CREDIT.get() }
    }
}

impl<const LIMIT: u64> State for Shop<LIMIT> {
    type Command = u64;
    type Response = ();

    fn apply(&mut self, sum: &u64, _: Stamp) {
        self.credit -= if *sum <= LIMIT { *sum } else { 0 };
    }
}

async fn spend_80(dir: &Path) -> Node<Old> {
    let node = Node::<Old>::alone(dir).await;
    node.raft.write(80).await.unwrap();
    node
}

#[tokio::test]
async fn graceful_stop_keeps_the_results_of_the_old_apply() {
    let dir = tempfile::tempdir().unwrap();
    spend_80(dir.path()).await.raft.leave().await.unwrap();
    assert_eq!(Node::<New>::alone(dir.path()).await.state().await.credit, 20);
}

#[tokio::test]
async fn replay_after_a_crash_starts_from_the_stored_default() {
    let dir = tempfile::tempdir().unwrap();
    CREDIT.set(7);
    drop(open::<Old>(dir.path(), 1).unwrap());
    CREDIT.set(100);
    openconsensus::unstable::abort(&spend_80(dir.path()).await.raft).await;
    CREDIT.set(500);
    assert_eq!(Node::<Old>::alone(dir.path()).await.state().await.credit, 20);
}

#[tokio::test]
async fn new_node_starts_from_the_state_of_the_leader() {
    let (dirs, network) = ([(); 2].map(|()| tempfile::tempdir().unwrap()), MemNetwork::new(1));
    let first = Node::<Old>::start(dirs[0].path(), 1, &network).await;
    first.lead().await;
    first.raft.write(80).await.unwrap();
    CREDIT.set(500);
    let second = Node::<Old>::start(dirs[1].path(), 2, &network).await;
    first.raft.add_learner(2, address(2), Some(TIMEOUT)).await.unwrap();
    assert_eq!(second.state().await.credit, 20);
}

#[cfg(unix)]
#[tokio::test]
async fn stop_leaves_the_reserve_of_a_full_disk_to_the_log() {
    let (dir, mut options) = (tempfile::tempdir().unwrap(), small());
    openconsensus::unstable::abort(&spend_80(dir.path()).await.raft).await;
    options.free_bytes_min = u64::MAX;
    let identity = Identity::new("test", 1);
    let (log, state) = open_with::<Old, Types<Old>, _>(&dir, &identity, MessagePackCodec, &options).unwrap();
    let network = MemNetwork::new(1).node(1);
    let raft = Raft::start(1, Config::default(), TokioRuntime, network, log, state).await.unwrap();
    raft.session().write(&5).await.unwrap();
    assert_eq!(raft.leave().await, Ok(None));
    assert!(image(&dir.path().join("snapshots")).is_empty());
    assert_eq!(Node::<Old>::alone(dir.path()).await.state().await.credit, 15);
}

#[tokio::test]
#[ignore = "needs half a minute"]
async fn graceful_stop_saves_a_million_entries() {
    let dir = tempfile::tempdir().unwrap();
    let (log, state) = openconsensus_snapshot_store::open::<Map>(&dir, &Identity::new("test", 1)).unwrap();
    let (reader, network) = (state.reader(), MemNetwork::new(1).node(1));
    let raft = Raft::start(1, Config::default(), TokioRuntime, network, log, state).await.unwrap();
    let node = Node { raft, reader };
    node.lead().await;
    // An unoptimized build needs longer than the stop allows to encode a million keys.
    let keys = if cfg!(debug_assertions) { 100_000 } else { 1_000_000 };
    for batch in 0..1000 {
        let commands: Vec<_> = (0..1000).map(|n| put(&((1000 * batch + n) % keys).to_string(), "")).collect();
        node.raft.write_many(commands).await.unwrap();
    }
    let (last, began) = (node.raft.read().await.unwrap(), Instant::now());
    node.raft.leave().await.unwrap();
    println!("the stop took {:?}", began.elapsed());
    let (_log, state) = open::<Map>(dir.path(), 1).unwrap();
    assert_eq!(state.reader().read_with_log_id(|map, at| (map.0.len(), at.index)).unwrap(), (keys, last));
}
