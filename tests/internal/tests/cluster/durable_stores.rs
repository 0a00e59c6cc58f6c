//! One cluster scenario on each durable store: catch-up by snapshot, crashes, restarts, backup and recovery.
//! It uses real files and threads, so it runs on the real clock.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::TryStreamExt;
use openconsensus::{
    ApplyBatch, Config, Index, MessagePackCodec, Raft, RaftLogStorage, RaftStateMachine, RoleName,
    SessionWrite, SnapshotPolicy, Stamp, TokioRuntime, Tuning, recover_cluster, restore_cluster,
};
use openconsensus_fjall::{self as fjall, FjallStateMachine};
use openconsensus_memstore::kv::{Command, Kv, Response};
use openconsensus_redb::kv::{KvApplication, KvReader};
use openconsensus_redb::{Backup, BoxError, Identity, RedbLog, RedbStateMachine, StoresBuilder};
use openconsensus_snapshot_store::{self as snapshot_store, SnapshotStateMachine};
use openconsensus_tests::{ClusterOptions, CrashRuntime, MemNetwork, eventually};
use openconsensus_wal::WalLog;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

const TIMEOUT: Duration = Duration::from_mins(1);
const SEGMENT_BYTES: u64 = 64 << 10;

type Rows = BTreeMap<String, Vec<u8>>;
/// Returns the applied index and the rows of one consistent view.
type Reader = Box<dyn Fn() -> (Index, Rows)>;

/// A durable store that runs a key-value application.
trait Store {
    type Log: RaftLogStorage<Kv>;
    type Machine: RaftStateMachine<Kv>;

    fn open(dir: &Path, identity: &Identity) -> (Self::Log, Self::Machine);
    fn reader(machine: &Self::Machine) -> Reader;

    /// Checks the files of a node that has installed a snapshot.
    fn assert_installed(_dir: &Path) {}
}

struct Redb;

impl Store for Redb {
    type Log = RedbLog<Kv>;
    type Machine = RedbStateMachine<Kv, KvApplication>;

    fn open(dir: &Path, identity: &Identity) -> (Self::Log, Self::Machine) {
        StoresBuilder::with_codec(dir, identity, MessagePackCodec).open_in_redb(KvApplication).unwrap()
    }

    fn reader(machine: &Self::Machine) -> Reader {
        let reader = KvReader::new(machine);
        Box::new(move || {
            let view = reader.view().unwrap();
            (view.last_applied().unwrap().index, Rows::from_iter(view.scan(.., usize::MAX).unwrap()))
        })
    }
}

struct Fjall;

const ROWS: fjall::Table = fjall::Table::new("rows");

impl fjall::Application<Kv> for Fjall {
    fn tables(&self) -> Vec<fjall::Table> {
        vec![ROWS]
    }

    fn apply(
        &self,
        tables: &mut fjall::Transaction<'_>,
        batch: &ApplyBatch<Kv>,
    ) -> Result<Vec<Response>, BoxError> {
        let mut responses = Vec::new();
        for (_, command) in batch.commands() {
            let Command::Put { key, value } = command else { return Err("only puts are supported".into()) };
            responses.push(Response::Previous(tables.get(ROWS, key)?.map(|value| value.to_vec())));
            tables.insert(ROWS, key, value)?;
        }
        Ok(responses)
    }
}

impl Store for Fjall {
    type Log = WalLog<Kv, MessagePackCodec>;
    type Machine = FjallStateMachine<Kv, Self>;

    fn open(dir: &Path, identity: &Identity) -> (Self::Log, Self::Machine) {
        let mut options = fjall::Options::default();
        (options.write_buffer_bytes, options.wal.segment_bytes) = (8000, SEGMENT_BYTES);
        fjall::open_with(dir, identity, Self, MessagePackCodec, &options).unwrap()
    }

    fn reader(machine: &Self::Machine) -> Reader {
        let reader = machine.reader();
        Box::new(move || {
            let view = reader.view().unwrap();
            let rows = view.iter(ROWS).unwrap().map(Result::unwrap);
            let rows = rows.map(|(key, value)| (String::from_utf8(key.to_vec()).unwrap(), value.to_vec()));
            (view.last_applied().index, rows.collect())
        })
    }

    fn assert_installed(dir: &Path) {
        let mut names =
            std::fs::read_dir(dir.join("state.fjall")).unwrap().map(|file| file.unwrap().file_name());
        let is_later = |name: &str| name.parse().is_ok_and(|generation: u64| 1 < generation);
        assert!(names.any(|name| is_later(name.to_str().unwrap())), "the first database was not replaced");
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct InMemory(BTreeMap<String, String>);

impl snapshot_store::State for InMemory {
    type Command = Command;
    type Response = Response;

    fn apply(&mut self, command: &Command, _: Stamp) -> Response {
        let Command::Put { key, value } = command else { panic!("only puts are supported") };
        let value = String::from_utf8(value.clone()).unwrap();
        Response::Previous(self.0.insert(key.clone(), value).map(String::into_bytes))
    }
}

impl Store for InMemory {
    type Log = WalLog<Kv, MessagePackCodec>;
    type Machine = SnapshotStateMachine<Self, Kv>;

    fn open(dir: &Path, identity: &Identity) -> (Self::Log, Self::Machine) {
        let mut options = snapshot_store::Options::default();
        options.wal.segment_bytes = SEGMENT_BYTES;
        snapshot_store::open_with(dir, identity, MessagePackCodec, &options).unwrap()
    }

    fn reader(machine: &Self::Machine) -> Reader {
        let reader = machine.reader();
        let rows =
            |state: &Self| state.0.iter().map(|(key, value)| (key.clone(), value.clone().into())).collect();
        Box::new(move || reader.read_with_log_id(|state, last| (last.index, rows(state))).unwrap())
    }
}

struct Node {
    raft: Raft<Kv>,
    reader: Reader,
    runtime: CrashRuntime,
}

struct DurableCluster {
    root: TempDir,
    network: MemNetwork<Kv>,
    nodes: BTreeMap<u64, Node>,
    starts: u64,
    /// The rows that all acknowledged writes add up to.
    expected: Rows,
}

fn address(id: u64) -> String {
    format!("node-{id}")
}

fn put(key: &str, value: &str) -> Command {
    Command::Put { key: key.into(), value: value.into() }
}

impl DurableCluster {
    fn dir(&self, id: u64) -> PathBuf {
        self.root.path().join(id.to_string())
    }

    fn open<S: Store>(&self, id: u64) -> (S::Log, S::Machine) {
        S::open(&self.dir(id), &Identity::new("test", id))
    }

    async fn start<S: Store>(&mut self, ids: impl IntoIterator<Item = u64>) {
        // Frequent snapshots and a short log, so that a lagging node needs a snapshot.
        let config = Config {
            election_timeout_ms: 500,
            // Sessions then follow a leader change.
            forward_writes: true,
            snapshot_policy: SnapshotPolicy::Fixed,
            snapshot_after_entries: Some(30),
            log_keep_entries: 5,
            tuning: Tuning { log_hold_entries_max: 5, ..ClusterOptions::config().tuning },
            ..ClusterOptions::config()
        };
        for id in ids {
            self.starts += 1;
            let (runtime, (log, machine)) = (CrashRuntime::new(self.starts), self.open::<S>(id));
            let (reader, network) = (S::reader(&machine), self.network.node(id));
            let raft = Raft::start(id, config.clone(), runtime.clone(), network, log, machine).await.unwrap();
            raft.skip_start_wait();
            self.network.connect(raft.clone());
            self.nodes.insert(id, Node { raft, reader, runtime });
        }
    }

    async fn stop(&mut self, ids: impl IntoIterator<Item = u64>) {
        for id in ids {
            self.network.disconnect(id);
            self.nodes.remove(&id).unwrap().raft.shutdown().await;
        }
    }

    async fn crash(&mut self, ids: impl IntoIterator<Item = u64>) {
        for id in ids {
            let node = self.nodes.remove(&id).unwrap();
            self.network.disconnect(id);
            node.runtime.crash().await;
        }
    }

    /// The leader with the highest term. A partitioned node may still claim an older one.
    async fn leader(&self) -> &Raft<Kv> {
        eventually("a leader", || {
            let metrics = self.nodes.values().map(|node| (&node.raft, node.raft.metrics().latest()));
            let leaders = metrics.filter(|(_, metrics)| metrics.role == RoleName::Leader);
            leaders.max_by_key(|(_, metrics)| metrics.term).map(|(raft, _)| raft).ok_or(())
        })
        .await
    }

    async fn follower(&self) -> u64 {
        1 + self.leader().await.id() % 3
    }

    async fn write(&mut self, keys: Range<u32>, value: &str) {
        let session = self.leader().await.session();
        for key in keys.map(|key| format!("{key:04}")) {
            tokio::time::timeout(TIMEOUT, session.write(&put(&key, value))).await.unwrap().unwrap();
            self.expected.insert(key, value.into());
        }
    }

    /// Waits until all nodes have applied the same entry and have the expected rows. Nodes at one index must
    /// never differ.
    async fn converge(&self) {
        eventually("the expected rows on all nodes", || {
            let views: Vec<_> = self.nodes.values().map(|node| (node.reader)()).collect();
            let applied: Vec<_> = views.iter().map(|(index, _)| *index).collect();
            if applied.iter().any(|index| *index != applied[0]) {
                return Err(applied);
            }
            assert!(views.iter().all(|view| *view == views[0]), "the rows differ at index {}", applied[0]);
            (views[0].1 == self.expected).ok_or(applied)
        })
        .await;
    }

    /// Repeats `write` on the node `id` until it has a response. The session makes that safe.
    async fn write_in_session(&self, id: u64, write: SessionWrite, command: &Command) -> Response {
        let retry = async {
            loop {
                if let Ok(response) = self.nodes[&id].raft.write_in_session(write, command.clone()).await {
                    return response;
                }
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(TIMEOUT, retry).await.unwrap()
    }
}

async fn run_scenario<S: Store>() {
    let (root, network) = (tempfile::tempdir().unwrap(), MemNetwork::new(1));
    let mut cluster =
        DurableCluster { root, network, nodes: BTreeMap::new(), starts: 0, expected: Rows::new() };
    cluster.start::<S>(1..=3).await;
    cluster.nodes[&1].raft.initialize((1..=3).map(|id| (id, address(id))).collect()).await.unwrap();
    cluster.write(0..40, "first").await;
    let once = SessionWrite { session: cluster.leader().await.new_session(), number: 1, oldest_open: 1 };
    let (command, response) = (put("0000", "once"), Response::Previous(Some("first".into())));
    assert_eq!(cluster.write_in_session(1, once, &command).await, response);
    cluster.write(0..1, "overwritten").await;
    // Larger than one chunk of a snapshot file.
    cluster.write(999..1000, &"x".repeat(300_000)).await;
    cluster.converge().await;

    // A partitioned follower catches up by snapshot.
    let lagging = cluster.follower().await;
    let before = (cluster.nodes[&lagging].reader)().0;
    cluster.network.isolate(lagging);
    cluster.write(1..80, "partitioned").await;
    cluster.network.heal();
    cluster.converge().await;
    let metrics = cluster.nodes[&lagging].raft.metrics();
    eventually("a later snapshot", || (before < metrics.latest().snapshot.index).ok_or(())).await;

    // So do a restarted follower, and a new learner.
    let restarted = cluster.follower().await;
    let before = (cluster.nodes[&restarted].reader)().0;
    cluster.stop([restarted]).await;
    cluster.write(10..80, "stopped").await;
    for Node { raft, .. } in cluster.nodes.values() {
        let is_purged = || before + 25 < raft.metrics().latest().purged.index;
        eventually("a purged log", || is_purged().ok_or(())).await;
    }
    cluster.start::<S>([restarted, 4]).await;
    cluster.leader().await.add_learner(4, address(4), Some(TIMEOUT)).await.unwrap();
    cluster.converge().await;
    assert!(0 < cluster.network.traffic().snapshots_answered);
    S::assert_installed(&cluster.dir(restarted));
    S::assert_installed(&cluster.dir(4));
    let comparison = cluster.leader().await.compare_replicas(TIMEOUT).await.unwrap();
    assert!(comparison.is_consistent() && comparison.digests.len() == 4, "{comparison}");

    // Rows and sessions survive a shutdown, which closes the stores so that they open again at once.
    cluster.stop(1..=4).await;
    cluster.start::<S>(1..=4).await;
    for id in 1..=4 {
        assert_eq!(cluster.write_in_session(id, once, &command).await, response);
    }
    cluster.converge().await;
    let index = cluster.nodes[&4].raft.read().await.unwrap();
    assert!(index <= (cluster.nodes[&4].reader)().0);
    cluster.stop([4]).await;

    for round in 0..3 {
        cluster.write(0..20, &format!("before crash {round}")).await;
        let leader = cluster.leader().await.id();
        cluster.crash([leader]).await;
        cluster.write(0..40, &format!("after crash {round}")).await;
        cluster.start::<S>([leader]).await;
        cluster.converge().await;
    }
    cluster.crash(1..=3).await;
    cluster.start::<S>(1..=3).await;
    cluster.converge().await;
    cluster.write(0..10, "all crashed").await;
    cluster.converge().await;

    let (Node { raft, reader, .. }, file) = (&cluster.nodes[&restarted], cluster.root.path().join("backup"));
    let chunks: Vec<_> = raft.open_snapshot(reader().0).await.unwrap().data.try_collect().await.unwrap();
    std::fs::write(&file, chunks.concat()).unwrap();
    let backed_up = cluster.expected.clone();
    cluster.write(80..85, "after the backup").await;
    cluster.converge().await;
    cluster.stop(1..=3).await;

    // A survivor starts a new cluster with all rows, and a backup with those that it has.
    let (log, machine) = cluster.open::<S>(1);
    recover_cluster(1, address(1), TokioRuntime, log, machine).await.unwrap();
    cluster.start::<S>([1]).await;
    cluster.write(85..90, "recovered").await;
    cluster.converge().await;
    cluster.stop([1]).await;

    let snapshot = Backup::open_with_codec(&file, MessagePackCodec).unwrap().snapshot().unwrap();
    let (log, machine) = cluster.open::<S>(9);
    restore_cluster(9, [(9, address(9))].into(), TokioRuntime, log, machine, snapshot).await.unwrap();
    cluster.expected = backed_up;
    cluster.start::<S>([9]).await;
    cluster.write(90..95, "restored").await;
    cluster.converge().await;
    cluster.stop([9]).await;
}

#[tokio::test]
async fn cluster_survives_on_redb() {
    run_scenario::<Redb>().await;
}

#[tokio::test]
async fn cluster_survives_on_fjall() {
    run_scenario::<Fjall>().await;
}

#[tokio::test]
async fn cluster_survives_on_snapshot_store() {
    run_scenario::<InMemory>().await;
}
