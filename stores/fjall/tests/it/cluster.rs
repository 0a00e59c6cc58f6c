//! Whole nodes over the network in memory: catch-up by snapshot, restarts, backup and restore.

use std::collections::BTreeMap;
use std::path::Path;

use futures::TryStreamExt;
use openconsensus::{Config, PostcardCodec, Raft, RoleName, TokioRuntime, Tuning, restore_cluster};
use openconsensus_fjall::{Backup, Identity, StateReader, Stores, open_with};
use openconsensus_memstore::kv::Kv;
use openconsensus_tests::{ClusterOptions, MemNetwork, eventually};

use crate::helpers::{Contents, Pairs, contents, directory, names, options, put};

struct Cluster<'a> {
    dir: &'a Path,
    network: MemNetwork<Kv>,
    nodes: BTreeMap<u64, (Raft<Kv>, StateReader<Kv>)>,
}

impl Cluster<'_> {
    fn open(&self, id: u64) -> Stores<Kv, Pairs, PostcardCodec> {
        open_with(
            self.dir.join(id.to_string()),
            &Identity::new("test", id),
            Pairs,
            PostcardCodec,
            &options(8000),
        )
        .unwrap()
    }

    async fn start(&mut self, id: u64) {
        let config = Config {
            election_timeout_ms: 500,
            // Sessions then follow a leader change.
            forward_writes: true,
            snapshot_after_entries: Some(30),
            log_keep_entries: 5,
            tuning: Tuning { log_hold_entries_max: 5, ..ClusterOptions::config().tuning },
            ..ClusterOptions::config()
        };
        let (log, state) = self.open(id);
        let reader = state.reader();
        let raft = Raft::start(id, config, TokioRuntime, self.network.node(id), log, state).await.unwrap();
        self.network.connect(raft.clone());
        self.nodes.insert(id, (raft, reader));
    }

    async fn stop(&mut self, id: u64) {
        self.network.disconnect(id);
        self.nodes.remove(&id).unwrap().0.shutdown().await;
    }

    async fn leader(&self) -> &Raft<Kv> {
        let leads = |raft: &&Raft<Kv>| raft.metrics().latest().role == RoleName::Leader;
        eventually("a leader", || self.nodes.values().map(|(raft, _)| raft).find(leads).ok_or(())).await
    }

    async fn write(&self, expected: &mut Contents, keys: std::ops::Range<u32>) {
        let session = self.leader().await.session();
        for key in keys {
            let command = put(key, "v");
            let written = tokio::time::timeout(std::time::Duration::from_secs(60), session.write(&command));
            written.await.unwrap().unwrap();
            expected.insert(key.to_string().into(), "v".into());
        }
    }

    async fn assert_all_have(&self, expected: &Contents) {
        for (id, (_, reader)) in &self.nodes {
            eventually("all rows", || {
                (contents(&reader.view().unwrap()).unwrap() == *expected).then_some(()).ok_or(id)
            })
            .await;
        }
    }
}

#[tokio::test]
async fn a_cluster_catches_up_by_snapshot_restarts_and_is_restored_from_a_backup() {
    let (dir, mut expected) = (directory(), Contents::new());
    let mut cluster = Cluster { dir: dir.path(), network: MemNetwork::new(1), nodes: BTreeMap::new() };
    for id in 1..=3 {
        cluster.start(id).await;
    }
    cluster.nodes[&1].0.initialize((1..=3).map(|id| (id, format!("node-{id}"))).collect()).await.unwrap();
    cluster.write(&mut expected, 0..10).await;
    cluster.assert_all_have(&expected).await;

    let away = 1 + cluster.leader().await.id() % 3;
    cluster.stop(away).await;
    cluster.write(&mut expected, 10..80).await;
    for (raft, _) in cluster.nodes.values() {
        eventually("a purged log", || (40 < raft.metrics().latest().purged.index).then_some(()).ok_or(()))
            .await;
    }
    cluster.start(away).await;
    cluster.assert_all_have(&expected).await;
    let generations = names(&dir.path().join(format!("{away}/state.fjall")));
    assert!(generations.iter().any(|name| name.parse().is_ok_and(|number: u64| 1 < number)), "no install");
    let comparison = cluster.leader().await.compare_replicas(std::time::Duration::MAX).await.unwrap();
    assert!(comparison.is_consistent(), "{comparison}");

    for id in 1..=3 {
        cluster.stop(id).await;
    }
    for id in 1..=3 {
        cluster.start(id).await;
    }
    cluster.write(&mut expected, 80..85).await;
    cluster.assert_all_have(&expected).await;

    let (raft, reader) = &cluster.nodes[&away];
    let upto = reader.view().unwrap().last_applied().index;
    let chunks: Vec<_> = raft.open_snapshot(upto).await.unwrap().data.try_collect().await.unwrap();
    std::fs::write(dir.path().join("backup"), chunks.concat()).unwrap();
    for id in 1..=3 {
        cluster.stop(id).await;
    }
    let ((log, state), backup) = (cluster.open(9), Backup::open(dir.path().join("backup")).unwrap());
    restore_cluster(9, "node-9".into(), TokioRuntime, log, state, backup.snapshot().unwrap()).await.unwrap();
    cluster.start(9).await;
    cluster.write(&mut expected, 85..90).await;
    cluster.assert_all_have(&expected).await;
    cluster.stop(9).await;
}
