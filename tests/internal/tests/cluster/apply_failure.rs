//! A command that fails in `apply`. The error names its entry, and the guide's procedure gets past it. The
//! durable stores use real files and threads, so these tests run on the real clock.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

use openconsensus::{
    AppliedState, ApplyBatch, BoxFuture, Config, Host, Index, PostcardCodec, Raft, RaftLogStorage,
    RaftStateMachine, Sessions, Snapshot, SnapshotMeta, Stamp, TokioRuntime, Tuning,
};
use openconsensus_fjall as fjall;
use openconsensus_memstore::kv::{Command, Kv, Response};
use openconsensus_memstore::{MemLog, MemStateMachine};
use openconsensus_redb::{self as redb, BoxError, Identity, RedbGroups, StoresBuilder};
use openconsensus_snapshot_store as snapshot_store;
use openconsensus_tests::{ClusterOptions, MemNetwork, eventually, put};
use serde::{Deserialize, Serialize};

const FAULTS: [&str; 2] = ["panic", "error"];

/// A program that fails on the keys in [`FAULTS`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Program {
    /// The correction: the command of this entry has no effect.
    skipped: Option<Index>,
}

impl Program {
    fn execute(self, stamp: Stamp, command: &Command) -> io::Result<Response> {
        match command {
            _ if self.skipped == Some(stamp.log_id.index) => Ok(Response::Previous(None)),
            Command::Put { key, .. } if key == "panic" => panic!("a bad command"),
            Command::Put { key, .. } if key == "error" => Err(io::Error::other("a bad command")),
            _ => Ok(Response::Previous(None)),
        }
    }

    fn execute_all(self, batch: &ApplyBatch<Kv>) -> io::Result<Vec<Response>> {
        batch.commands().map(|(stamp, command)| self.execute(stamp, command)).collect()
    }
}

const ROWS: redb::redb::TableDefinition<'static, &str, ()> = redb::redb::TableDefinition::new("rows");

impl redb::Application<Kv> for Program {
    fn tables(&self) -> Vec<redb::StateTable> {
        vec![redb::StateTable::new(ROWS)]
    }

    fn apply(
        &self,
        tables: &redb::Transaction<'_>,
        batch: &ApplyBatch<Kv>,
    ) -> Result<Vec<Response>, BoxError> {
        let (mut rows, mut responses) = (tables.open_table(ROWS)?, Vec::new());
        for (stamp, command) in batch.commands() {
            responses.push(self.execute(stamp, command)?);
            if let Command::Put { key, .. } = command
                && self.skipped != Some(stamp.log_id.index)
            {
                rows.insert(key.as_str(), ())?;
            }
        }
        Ok(responses)
    }
}

impl fjall::Application<Kv> for Program {
    fn tables(&self) -> Vec<fjall::Table> {
        vec![fjall::Table::new("rows")]
    }

    fn apply(
        &self,
        _: &mut fjall::Transaction<'_>,
        batch: &ApplyBatch<Kv>,
    ) -> Result<Vec<Response>, BoxError> {
        Ok(self.execute_all(batch)?)
    }
}

impl snapshot_store::State for Program {
    type Command = Command;
    type Response = Response;

    fn apply(&mut self, command: &Command, stamp: Stamp) -> Response {
        self.execute(stamp, command).unwrap()
    }
}

/// A custom state machine, which restarts empty.
struct Custom {
    inner: MemStateMachine,
    /// Takes all commands from the iterator before it applies the first.
    collects: bool,
    /// Whether its `Drop` ran during a panic.
    was_unwound: Arc<Mutex<bool>>,
}

impl Custom {
    fn new(collects: bool) -> Self {
        Self { inner: MemStateMachine::default(), collects, was_unwound: Arc::default() }
    }
}

impl Drop for Custom {
    fn drop(&mut self) {
        *self.was_unwound.lock().unwrap() = std::thread::panicking();
    }
}

impl RaftStateMachine<Kv> for Custom {
    async fn applied_state(&mut self) -> io::Result<AppliedState<Kv>> {
        self.inner.applied_state().await
    }

    async fn apply(&mut self, batch: ApplyBatch<Kv>) -> io::Result<Vec<Response>> {
        if self.collects {
            for (stamp, command) in batch.commands().collect::<Vec<_>>() {
                Program::default().execute(stamp, command)?;
            }
        }
        Program::default().execute_all(&batch)?;
        self.inner.apply(batch).await
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<Kv>>> {
        self.inner.build_snapshot()
    }

    async fn current_snapshot(&mut self) -> io::Result<Option<Snapshot<Kv>>> {
        self.inner.current_snapshot().await
    }

    async fn install_snapshot(&mut self, snapshot: Snapshot<Kv>) -> io::Result<()> {
        self.inner.install_snapshot(snapshot).await
    }

    async fn sessions(&mut self) -> io::Result<Option<Sessions<Kv>>> {
        Ok(None)
    }
}

fn config() -> Config {
    Config { forward_writes: true, election_timeout_ms: 300, ..ClusterOptions::config() }
}

async fn start(
    config: Config,
    (log, machine): (impl RaftLogStorage<Kv>, impl RaftStateMachine<Kv>),
) -> Raft<Kv> {
    let raft = Raft::start(1, config, TokioRuntime, MemNetwork::new(1).node(1), log, machine).await.unwrap();
    raft.skip_start_wait();
    raft
}

/// Bootstraps a single node, and writes the key `fault` between two others in one batch. Returns the index of
/// its entry.
async fn write_bad_command(raft: &Raft<Kv>, fault: &str) -> Index {
    raft.initialize(BTreeMap::from([(1, "1".to_owned())])).await.unwrap();
    raft.write(put("acknowledged", "")).await.unwrap();
    let index = raft.read().await.unwrap() + 2;
    raft.write_many(vec![put("before", ""), put(fault, ""), put("after", "")]).await.unwrap_err();
    index
}

/// Waits until the node has stopped and closed its stores, and returns its error.
async fn failure(raft: &Raft<Kv>) -> String {
    let fatal = eventually("the node to stop", || raft.metrics().latest().fatal.clone().ok_or(())).await;
    raft.shutdown().await;
    fatal.to_string()
}

async fn assert_names(raft: &Raft<Kv>, index: Index) {
    let error = failure(raft).await;
    assert!(
        error.contains(&format!("applying entry {index} (")) && error.contains("a bad command"),
        "{error}"
    );
}

/// The error must name the entry when it is first applied, and when a restart replays it.
async fn check_store<L: RaftLogStorage<Kv>, M: RaftStateMachine<Kv>>(
    open: impl Fn(&Path, &Identity) -> (L, M),
) {
    for fault in FAULTS {
        let dir = tempfile::tempdir().unwrap();
        let open = || open(dir.path(), &Identity::new("test", 1));
        let raft = start(config(), open()).await;
        let index = write_bad_command(&raft, fault).await;
        assert_names(&raft, index).await;
        assert_names(&start(config(), open()).await, index).await;
    }
}

fn open_redb(dir: &Path, identity: &Identity, program: Program) -> redb::Stores<Kv, Program, PostcardCodec> {
    StoresBuilder::with_codec(dir, identity, PostcardCodec).open(program).unwrap()
}

#[tokio::test]
async fn redb_names_the_entry() {
    check_store(|dir, identity| open_redb(dir, identity, Program::default())).await;
}

#[tokio::test]
async fn fjall_names_the_entry() {
    check_store(|dir, identity| fjall::open::<Kv, _>(dir, identity, Program::default()).unwrap()).await;
}

#[tokio::test]
async fn snapshot_store_names_the_entry() {
    let (codec, options) = (openconsensus::MessagePackCodec, snapshot_store::Options::default());
    check_store(|dir, identity| {
        snapshot_store::open_with::<Program, Kv, _>(dir, identity, codec, &options).unwrap()
    })
    .await;
}

#[tokio::test]
async fn host_names_the_entry_of_each_group() {
    let dir = tempfile::tempdir().unwrap();
    let start = async || {
        let (identity, options) = (Identity::new("test", 1), Default::default());
        let groups =
            RedbGroups::open_with(&dir, &identity, Program::default(), PostcardCodec, &options).unwrap();
        let host =
            Host::start(1, config(), TokioRuntime, MemNetwork::<Kv>::new(1).node(1), groups).await.unwrap();
        host.skip_start_wait();
        host
    };
    let (host, mut indexes) = (start().await, Vec::new());
    for (group, fault) in (1..).zip(FAULTS) {
        let raft = host.open(group, 1).await.unwrap();
        let index = write_bad_command(&raft, fault).await;
        assert_names(&raft, index).await;
        indexes.push((group, index));
    }
    host.shutdown().await;
    drop(host);
    let host = start().await;
    for (group, index) in indexes {
        assert_names(&host.get(group).unwrap(), index).await;
    }
}

#[tokio::test(start_paused = true)]
async fn custom_state_machine_names_the_entry_and_is_dropped_by_the_panic() {
    for fault in FAULTS {
        let machine = Custom::new(false);
        let was_unwound = machine.was_unwound.clone();
        let raft = start(config(), (MemLog::new(), machine)).await;
        let index = write_bad_command(&raft, fault).await;
        assert_names(&raft, index).await;
        assert_eq!(*was_unwound.lock().unwrap(), fault == "panic");
    }
}

/// Naming the last command that the state machine took would make the operator skip an innocent write.
#[tokio::test(start_paused = true)]
async fn batch_that_hides_the_entry_is_replayed_one_entry_at_a_time() {
    for fault in FAULTS {
        let log = MemLog::new();
        let raft = start(config(), (log.clone(), Custom::new(true))).await;
        let index = write_bad_command(&raft, fault).await;
        let error = failure(&raft).await;
        let range = format!("applying entries {} to {} (", index - 1, index + 1);
        assert!(error.contains(&range) && error.contains("`apply_entries_max` = 1"), "{error}");
        let config = Config { tuning: Tuning { apply_entries_max: 1, ..config().tuning }, ..config() };
        let error = failure(&start(config, (log, Custom::new(true))).await).await;
        assert!(error.ends_with(&format!("applying entry {index}")), "{error}");
    }
}

/// Follows "When apply fails" in the guide, on three nodes.
#[tokio::test]
async fn corrected_program_gets_past_the_entry_and_keeps_all_other_writes() {
    let root = tempfile::tempdir().unwrap();
    let start_all = async |config: Config, program: Program| {
        let (network, mut nodes) = (MemNetwork::new(1), Vec::new());
        for id in 1..=3 {
            let (log, machine) =
                open_redb(&root.path().join(id.to_string()), &Identity::new("test", id), program);
            let reader = machine.reader();
            let raft =
                Raft::start(id, config.clone(), TokioRuntime, network.node(id), log, machine).await.unwrap();
            network.connect(raft.clone());
            nodes.push((raft, reader));
        }
        nodes
    };
    // The long election timeout keeps node 1 the leader.
    let nodes = start_all(ClusterOptions::config(), Program::default()).await;
    let first = &nodes[0].0;
    first.initialize((1..=3).map(|id| (id, id.to_string())).collect()).await.unwrap();
    first.session().write(&put("acknowledged", "")).await.unwrap();
    first.write_many(vec![put("before", ""), put("panic", ""), put("after", "")]).await.unwrap_err();
    let error = failure(first).await;
    let index = error.split("applying entry ").nth(1).and_then(|rest| rest.split(' ').next()?.parse().ok());
    assert!(index.is_some(), "{error}");
    for (raft, _reader) in nodes {
        raft.shutdown().await;
    }

    let nodes = start_all(config(), Program { skipped: index }).await;
    nodes[0].0.session().write(&put("later", "")).await.unwrap();
    for (raft, reader) in &nodes {
        eventually("all writes", || {
            let rows = reader.view().unwrap().open_table(ROWS).unwrap();
            let keys = ["acknowledged", "before", "panic", "after", "later"];
            let found = keys.map(|key| rows.get_owned(key).unwrap().is_some());
            if found == [true, true, false, true, true] { Ok(()) } else { Err((raft.id(), found)) }
        })
        .await;
    }
    for (raft, _reader) in nodes {
        raft.shutdown().await;
    }
}
