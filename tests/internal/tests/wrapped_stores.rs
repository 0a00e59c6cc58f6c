//! The suites pass each supplied store inside `Observed`, and tell of a wrapper that hides methods.

#[path = "cluster/embedded/short_wrapper.rs"]
mod short_wrapper;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use futures::executor::block_on;
use openconsensus::{
    ApplyBatch, LogId, MessagePackCodec, Observed, RaftStateMachine, Receiver, Stamp, StateChange,
    TokioRuntime,
};
use openconsensus_fjall::{self as fjall, BoxError};
use openconsensus_memstore::kv::{Command, Kv, Response};
use openconsensus_memstore::{KvDisk, MemLog, MemStateMachine};
use openconsensus_redb::kv::{KvApplication, KvReader};
use openconsensus_redb::{self as redb, Identity};
use openconsensus_snapshot_store as snapshot_store;
use openconsensus_tests::conformance::{
    LogStorageFactory, NetworkFactory, NetworkLimits, Samples, Started, StateMachineFactory, check_cluster,
    check_state_machine,
};
use openconsensus_tests::{MemNetwork, MemNetworkNode, put};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use short_wrapper::Short;

/// A state machine, with a log and a network in memory.
struct Parts<D, M> {
    disk: fn() -> D,
    open: fn(&D) -> io::Result<M>,
    contents: fn(&M) -> String,
    network: MemNetwork<Kv>,
}

fn parts<D, M>(disk: fn() -> D, open: fn(&D) -> io::Result<M>, contents: fn(&M) -> String) -> Parts<D, M> {
    Parts { disk, open, contents, network: MemNetwork::new(1) }
}

impl<D, M> Samples<Kv> for Parts<D, M> {
    fn command(&self, number: u64, bytes: usize) -> Command {
        put(format!("key-{}", number % 20), number.to_string() + &".".repeat(bytes))
    }

    fn node_id(&self, number: u64) -> u64 {
        number
    }

    fn node(&self, number: u64) -> String {
        format!("node-{number}")
    }
}

impl<D, M: RaftStateMachine<Kv>> StateMachineFactory<Kv> for Parts<D, M> {
    type Disk = D;
    type Machine = M;

    fn disk(&self) -> D {
        (self.disk)()
    }

    async fn open(&self, disk: &D) -> io::Result<M> {
        (self.open)(disk)
    }

    async fn contents(&self, machine: &mut M) -> io::Result<Vec<u8>> {
        Ok((self.contents)(machine).into())
    }
}

impl<D, M> LogStorageFactory<Kv> for Parts<D, M> {
    type Disk = MemLog<Kv>;
    type Log = MemLog<Kv>;

    fn disk(&self) -> MemLog<Kv> {
        MemLog::new()
    }

    async fn open(&self, disk: &MemLog<Kv>) -> io::Result<MemLog<Kv>> {
        Ok(disk.clone())
    }
}

impl<D, M> NetworkFactory<Kv> for Parts<D, M> {
    type Runtime = TokioRuntime;
    type Network = MemNetworkNode<Kv>;
    type Endpoint = u64;

    fn runtime(&self) -> TokioRuntime {
        TokioRuntime
    }

    async fn start(
        &self,
        id: u64,
        _: Option<&String>,
        receiver: Arc<dyn Receiver<Kv>>,
    ) -> Started<Kv, Self::Network, u64> {
        self.network.connect_receiver(id, receiver);
        Started { network: self.network.node(id), node: self.node(id), endpoint: id }
    }

    async fn stop(&self, id: u64) {
        self.network.disconnect(id);
    }

    fn limits(&self) -> NetworkLimits {
        NetworkLimits { passes_bulk: false, has_addresses: false, ..NetworkLimits::default() }
    }
}

type OnChange = Box<dyn FnMut(StateChange<'_, Kv>) + Send>;

/// The callback checks that a reader sees exactly the reported state.
fn observed<M: RaftStateMachine<Kv>>(
    machine: M,
    visible: impl Fn() -> LogId + Send + 'static,
) -> Observed<M, OnChange> {
    let on_change: OnChange = Box::new(move |change| match change {
        StateChange::Applied { batch, .. } => assert_eq!(visible(), batch.applied_state().last_applied),
        StateChange::Replaced { applied, .. } => assert_eq!(visible(), applied.last_applied),
        other => panic!("{other:?}"),
    });
    Observed::new(machine, on_change)
}

async fn check<D, M: RaftStateMachine<Kv>>(parts: Parts<D, M>) {
    let report = check_state_machine(&parts).await;
    report.assert_passed();
    check_cluster(&parts, &parts, &parts).await.assert_passed();
    let untested = report.untested().concat();
    assert!(!untested.contains("sessions") && !untested.contains("`make_durable`"), "{report}");
}

fn directory() -> TempDir {
    tempfile::tempdir().unwrap()
}

fn identity() -> Identity {
    Identity::new("test", 1)
}

fn text<K: AsRef<[u8]>, V: AsRef<[u8]>>(rows: impl IntoIterator<Item = (K, V)>) -> String {
    let lines = rows.into_iter().map(|(key, value)| [key.as_ref(), b"=", value.as_ref(), b"\n"].concat());
    String::from_utf8(Vec::from_iter(lines).concat()).unwrap()
}

#[test]
fn suite_tells_of_hidden_durability() {
    let open = |disk: &KvDisk| Ok(Short(MemStateMachine::persistent(disk)));
    let report = block_on(check_state_machine(&parts(KvDisk::new, open, |it| {
        text(it.0.reader().scan(.., usize::MAX))
    })));
    report.assert_passed();
    assert!(report.untested().concat().contains("`make_durable`"), "{report}");
}

#[tokio::test(start_paused = true)]
async fn observed_memstore_conforms() {
    let open = |disk: &KvDisk| {
        let machine = MemStateMachine::volatile(disk);
        let reader = machine.reader();
        Ok(observed(machine, move || reader.last_applied()))
    };
    check(parts(KvDisk::new, open, |it| text(it.inner().reader().scan(.., usize::MAX)))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn observed_redb_conforms() {
    let open = |dir: &TempDir| {
        let [state, snapshots] = ["state.redb", "snapshots"].map(|name| dir.path().join(name));
        let machine = redb::RedbStateMachine::open_with_codec(
            state,
            snapshots,
            &identity(),
            KvApplication,
            MessagePackCodec,
            &redb::Options::default(),
        )?;
        let reader = KvReader::new(&machine);
        Ok(observed(machine, move || reader.view().unwrap().last_applied().unwrap()))
    };
    check(parts(directory, open, |it| text(KvReader::new(it.inner()).scan(.., usize::MAX).unwrap()))).await;
}

struct OnFjall;

const ROWS: fjall::Table = fjall::Table::new("rows");

impl fjall::Application<Kv> for OnFjall {
    fn tables(&self) -> Vec<fjall::Table> {
        vec![ROWS]
    }

    fn apply(
        &self,
        tables: &mut fjall::Transaction<'_>,
        batch: &ApplyBatch<Kv>,
    ) -> Result<Vec<Response>, BoxError> {
        for (_, command) in batch.commands() {
            let Command::Put { key, value } = command else { unreachable!("the samples only put") };
            tables.insert(ROWS, key, value)?;
        }
        Ok(vec![Response::Previous(None); batch.commands_len()])
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn observed_fjall_conforms() {
    let open = |dir: &TempDir| {
        let [state, snapshots] = ["state.fjall", "snapshots"].map(|name| dir.path().join(name));
        let machine = fjall::FjallStateMachine::open(
            state,
            snapshots,
            &identity(),
            OnFjall,
            MessagePackCodec,
            &fjall::Options::default(),
        )?;
        let reader = machine.reader();
        Ok(observed(machine, move || reader.view().unwrap().last_applied()))
    };
    check(parts(directory, open, |it| {
        text(it.inner().reader().view().unwrap().iter(ROWS).unwrap().map(Result::unwrap))
    }))
    .await;
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Map(BTreeMap<String, String>);

impl snapshot_store::State for Map {
    type Command = Command;
    type Response = Response;

    fn apply(&mut self, command: &Command, _: Stamp) -> Response {
        let Command::Put { key, value } = command else { unreachable!("the samples only put") };
        self.0.insert(key.clone(), String::from_utf8_lossy(value).into());
        Response::Previous(None)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn observed_snapshot_store_conforms() {
    let open = |dir: &TempDir| {
        let mut options = snapshot_store::Options::default();
        options.wal.segment_bytes = 64 << 10;
        let (_, machine): (_, snapshot_store::SnapshotStateMachine<Map, Kv>) =
            snapshot_store::open_with(dir.path(), &identity(), MessagePackCodec, &options)?;
        let reader = machine.reader();
        Ok(observed(machine, move || reader.read_with_log_id(|_, last| last).unwrap()))
    };
    check(parts(directory, open, |it| it.inner().reader().read(|map| text(&map.0)).unwrap())).await;
}
