//! Whole nodes: imports, backups, and a leader with a corrupt file.

use std::time::Duration;

use futures::TryStreamExt;
use openconsensus::{Config, Raft, StartError, TokioRuntime, import_cluster, restore_cluster};
use openconsensus_rocksdb::{Backup, import_database, open};
use openconsensus_tests::MemNetwork;

use crate::*;

const PATIENCE: Duration = Duration::from_mins(1);

struct Cluster {
    network: MemNetwork<Types>,
    root: TempDir,
}

impl Cluster {
    fn new() -> Self {
        Self { network: MemNetwork::new(1), root: temp() }
    }

    fn dir(&self, id: u64) -> PathBuf {
        self.root.path().join(id.to_string())
    }

    fn open(&self, id: u64) -> openconsensus_rocksdb::Stores<Types> {
        open(self.dir(id), &identity(id), App::default()).unwrap()
    }

    async fn start(&self, id: u64) -> Result<(Raft<Types>, StateReader<Types>), StartError> {
        let (log, state) = self.open(id);
        let reader = state.reader();
        let raft =
            Raft::start(id, Config::default(), TokioRuntime, self.network.node(id), log, state).await?;
        self.network.connect_receiver(id, Arc::new(raft.clone()));
        Ok((raft, reader))
    }
}

#[tokio::test]
async fn an_imported_database_is_linked_and_reaches_new_nodes() {
    let cluster = Cluster::new();
    let existing = cluster.dir(0);
    let db = rocksdb::DB::open_default(&existing).unwrap();
    db.put("flushed", "1").and_then(|()| db.flush()).and_then(|()| db.put("logged", "2")).unwrap();
    drop(db);
    import_database(&existing, cluster.dir(1), &App::default()).unwrap();
    assert!(cluster.start(1).await.unwrap_err().to_string().contains("import_cluster"));
    let (log, state) = cluster.open(1);
    import_cluster(1, "1".into(), TokioRuntime, log, state).await.unwrap();

    let (leader, _) = cluster.start(1).await.unwrap();
    let (_learner, reader) = cluster.start(2).await.unwrap();
    leader.session().write(&put("logged", "3")).await.unwrap();
    leader.add_learner(2, "2".into(), Some(PATIENCE)).await.unwrap();
    assert!(leader.compare_replicas(PATIENCE).await.unwrap().is_consistent());
    assert_eq!(contents(&reader).unwrap(), "flushed=1 logged=3 logged=+ ");
    for table in files(&existing, ".sst") {
        let kept = first_database(cluster.dir(1)).join(table.file_name().unwrap());
        let [old, new] =
            [table, kept].map(|path| openconsensus_store_common::watch::file_id(&path.metadata().unwrap()));
        assert_eq!(old, new, "the table was neither copied nor rewritten");
    }
    let original = rocksdb::DB::open_default(&existing).unwrap();
    assert_eq!(list(original.iterator(IteratorMode::Start)).unwrap(), "flushed=1 logged=2 ");
}

#[tokio::test]
async fn a_backup_restores_a_cluster() {
    let cluster = Cluster::new();
    let (raft, _) = cluster.start(1).await.unwrap();
    raft.skip_start_wait();
    raft.initialize([(1, "1".into())].into()).await.unwrap();
    raft.session().write(&put("a", "1")).await.unwrap();
    let snapshot = raft.open_snapshot(raft.read().await.unwrap()).await.unwrap();
    let file = cluster.root.path().join("backup");
    fs::write(&file, snapshot.data.map_ok(Vec::from).try_concat().await.unwrap()).unwrap();
    raft.shutdown().await;

    let backup = Backup::open_with_codec(file, MessagePackCodec).unwrap();
    let (log, state) = cluster.open(2);
    restore_cluster(2, [(2, "2".into())].into(), TokioRuntime, log, state, backup.snapshot().unwrap())
        .await
        .unwrap();
    let (raft, _) = cluster.start(2).await.unwrap();
    assert_eq!(raft.session().write(&put("a", "2")).await.unwrap(), "++");
}

#[tokio::test(flavor = "multi_thread")]
async fn another_voter_builds_for_a_leader_with_a_corrupt_table() {
    for is_built_before in [false, true] {
        let cluster = Cluster::new();
        let (first, _) = cluster.start(1).await.unwrap();
        let (second, healthy) = cluster.start(2).await.unwrap();
        first.skip_start_wait();
        first.initialize([(1, "1".into())].into()).await.unwrap();
        first.session().write(&put("a", "1")).await.unwrap();
        first.add_learner(2, "2".into(), Some(PATIENCE)).await.unwrap();
        first.promote([2]).await.unwrap();
        first.write_many(rows(100, 100).collect::<Vec<_>>()).await.unwrap();
        for raft in [&second, &first] {
            let index = raft.read().await.unwrap();
            raft.snapshot().await.unwrap();
            raft.purge_log(index).await.unwrap();
            if is_built_before {
                raft.open_snapshot(index).await.unwrap();
            }
        }
        flip(&files(first_database(cluster.dir(1)), ".sst")[0], 500);

        let (third, reader) = cluster.start(3).await.unwrap();
        first.add_learner(3, "3".into(), None).await.unwrap();
        third.wait(PATIENCE).applied(101).await.unwrap();
        third.wait(PATIENCE).leader_is(2).await.unwrap();
        assert_eq!(contents(&reader).unwrap(), contents(&healthy).unwrap());
        let error = first.open_snapshot(first.read().await.unwrap()).await.unwrap_err();
        assert!(error.to_string().contains(".sst"), "{error}");
    }
}
