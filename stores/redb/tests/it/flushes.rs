//! A node flushes this store often, so that its log stays short.

use std::time::Duration;

use openconsensus::{Config, Raft, TokioRuntime};
use openconsensus_redb::kv::KvApplication;
use openconsensus_tests::MemNetwork;

use crate::helpers::{identity, open, put};

#[tokio::test]
async fn node_flushes_after_16_mib() {
    let dir = tempfile::tempdir().unwrap();
    let (log, state) = open(dir.path(), &identity(), KvApplication).unwrap();
    let network = MemNetwork::new(1).node(1);
    let raft = Raft::start(1, Config::default(), TokioRuntime, network, log, state).await.unwrap();
    raft.skip_start_wait();
    raft.initialize([(1, "first".into())].into()).await.unwrap();
    let (session, command) = (raft.session(), put("key", "v".repeat(1 << 20)));
    for _ in 0..17 {
        session.write(&command).await.unwrap();
    }
    let flushed = raft.wait(Duration::from_mins(1)).until("a flush", |it| 14 < it.snapshot.index).await;
    assert_eq!(flushed.unwrap().counters.snapshots_built, 0);
    raft.shutdown().await;
}
