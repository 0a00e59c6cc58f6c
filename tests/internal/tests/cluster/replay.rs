//! With a supplied store on disk, neither a new node nor a restart after a shutdown applies an acknowledged
//! command.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::join_all;
use openconsensus::{
    ApplyBatch, Config, Host, MessagePackCodec, Raft, RaftLogStorage, RaftStateMachine, TokioRuntime,
    TypeConfig,
};
use openconsensus_fjall as fjall;
use openconsensus_redb::{self as redb, BoxError, Identity, RedbGroups};
use openconsensus_tests::MemNetwork;
use openconsensus_wal::WalOptions;

const TIMEOUT: Duration = Duration::from_mins(1);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Types;

impl TypeConfig for Types {
    type Command = u64;
    type Response = ();
    type NodeId = u64;
    type Node = String;

    fn command_bytes(_: &u64) -> u64 {
        8
    }
}

/// A build of the program, which counts the commands that it applies.
#[derive(Clone, Default)]
struct Build(Arc<AtomicUsize>);

impl Build {
    fn count(&self, batch: &ApplyBatch<Types>) -> Vec<()> {
        self.0.fetch_add(batch.commands_len(), Ordering::SeqCst);
        vec![(); batch.commands_len()]
    }

    fn applied(&self) -> usize {
        self.0.load(Ordering::SeqCst)
    }
}

impl redb::Application<Types> for Build {
    fn tables(&self) -> Vec<redb::StateTable> {
        Vec::new()
    }

    fn apply(&self, _: &redb::Transaction<'_>, batch: &ApplyBatch<Types>) -> Result<Vec<()>, BoxError> {
        Ok(self.count(batch))
    }
}

impl fjall::Application<Types> for Build {
    fn tables(&self) -> Vec<fjall::Table> {
        Vec::new()
    }

    fn apply(&self, _: &mut fjall::Transaction<'_>, batch: &ApplyBatch<Types>) -> Result<Vec<()>, BoxError> {
        Ok(self.count(batch))
    }
}

fn wal() -> WalOptions {
    WalOptions { segment_bytes: 64 << 10, ..WalOptions::default() }
}

fn config() -> Config {
    Config { election_timeout_ms: 500, ..Config::default() }
}

/// Bootstraps nodes 1 and 2, writes, and adds node 3, which is `new`.
async fn write_and_grow(first: &Raft<Types>, new: &Build) {
    first.skip_start_wait();
    first.initialize([1, 2].map(|id| (id, id.to_string())).into()).await.unwrap();
    first.session().write(&1).await.unwrap();
    assert_eq!(first.metrics().latest().counters.snapshots_built, 0, "a bootstrap needs none");
    first.add_learner(3, "3".into(), Some(TIMEOUT)).await.unwrap();
    assert_eq!(new.applied(), 0, "the new node has replayed the log");
}

async fn check_nodes<L: RaftLogStorage<Types>, M: RaftStateMachine<Types>>(
    open: impl Fn(&Path, &Identity, Build) -> (L, M),
) {
    let (dir, network) = (tempfile::tempdir().unwrap(), MemNetwork::<Types>::new(1));
    let open = |id: u64, build: &Build| {
        open(&dir.path().join(id.to_string()), &Identity::new("test", id), build.clone())
    };
    let start = async |id: u64, build: &Build| {
        let (log, state) = open(id, build);
        let raft = Raft::start(id, config(), TokioRuntime, network.node(id), log, state).await.unwrap();
        network.connect_receiver(id, Arc::new(raft.clone()));
        raft
    };
    let [old, new] = [Build::default(), Build::default()];
    let nodes = [start(1, &old).await, start(2, &old).await, start(3, &new).await];
    write_and_grow(&nodes[0], &new).await;
    nodes[0].session().write(&2).await.unwrap();
    join_all(nodes.iter().map(Raft::shutdown)).await;

    let next = Build::default();
    assert!(open(2, &next).1.current_snapshot().await.unwrap().is_none(), "a shutdown only flushes");
    let nodes = [start(1, &next).await, start(2, &next).await];
    for node in &nodes {
        node.session().write(&3).await.unwrap();
    }
    for node in nodes.iter().rev() {
        node.shutdown().await;
    }
    assert_eq!(next.applied(), 4, "each node applies only the two new commands");
}

#[tokio::test(flavor = "multi_thread")]
async fn redb_replays_no_command() {
    check_nodes(|dir, identity, build| {
        redb::StoresBuilder::with_codec(dir, identity, MessagePackCodec).wal(wal()).open(build).unwrap()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn fjall_replays_no_command() {
    let mut options = fjall::Options::default();
    options.wal = wal();
    check_nodes(|dir, identity, build| {
        fjall::open_with(dir, identity, build, MessagePackCodec, &options).unwrap()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn redb_groups_replay_no_command() {
    let (dir, network) = (tempfile::tempdir().unwrap(), MemNetwork::<Types>::new(1));
    let state = redb::Options { state_sync_idle_ms: 1 << 40, ..redb::Options::default() };
    let options = redb::GroupsOptions::default().wal(wal()).state(state);
    let start = async |id: u64, name: &str, build: &Build| {
        let (dir, identity) = (dir.path().join(name), Identity::new("test", id));
        let groups =
            RedbGroups::open_with(dir, &identity, build.clone(), MessagePackCodec, &options).unwrap();
        let host = Host::start(id, config(), TokioRuntime, network.node(id), groups.clone()).await.unwrap();
        network.connect_receiver(id, Arc::new(host.clone()));
        (host, groups)
    };
    let [old, new] = [Build::default(), Build::default()];
    let hosts = [start(1, "1", &old).await, start(2, "2", &old).await, start(3, "3", &new).await];
    let first = hosts[0].0.open(7, 1).await.unwrap();
    write_and_grow(&first, &new).await;
    first.session().write(&2).await.unwrap();
    join_all(hosts.iter().map(|(host, _)| host.shutdown())).await;
    assert!(!dir.path().join("2/snapshots/7").exists(), "a shutdown only flushes");

    // The stores are still open, as in a program that exits without dropping them.
    for (from, to) in [("1", "left-1"), ("2", "left-2")] {
        assert!(Command::new("cp").args(["-R", from, to]).current_dir(&dir).status().unwrap().success());
    }
    let next = Build::default();
    let hosts = [start(1, "left-1", &next).await, start(2, "left-2", &next).await];
    hosts[0].0.get(7).unwrap().session().write(&3).await.unwrap();
    for (host, _) in hosts.iter().rev() {
        host.shutdown().await;
    }
    assert_eq!(next.applied(), 2, "each node applies only the new command");
}
