//! One factory runs the codec, log, state machine and transport through every suite.

use std::io;
use std::sync::Arc;

use openconsensus::{ByteNetwork, Receiver, TokioRuntime};
use openconsensus_tests::conformance::{
    LogStorageFactory, NetworkFactory, Samples, Started, StateMachineFactory, check_cluster, check_codec,
    check_log_storage, check_network, check_state_machine,
};
use openconsensus_tests::directory;
use sqlite_cluster::tcp::{Tcp, serve};
use sqlite_cluster::{App, Proto, Put, log::Log, state::State};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

const KEYS: u64 = 20;

struct Parts;

impl Samples<App> for Parts {
    fn command(&self, number: u64, bytes: usize) -> Put {
        Put { key: (number % KEYS).to_string(), value: number.to_string() + &".".repeat(bytes) }
    }

    fn node_id(&self, number: u64) -> u64 {
        number
    }

    fn node(&self, number: u64) -> String {
        format!("node-{number}.invalid:7000")
    }
}

/// The files as a killed process leaves them.
fn killed(disk: &TempDir) -> TempDir {
    let copy = TempDir::new().unwrap();
    directory::copy(disk.path(), copy.path(), &[]).unwrap();
    copy
}

impl LogStorageFactory<App> for Parts {
    type Disk = TempDir;
    type Log = Log;

    fn disk(&self) -> TempDir {
        TempDir::new().unwrap()
    }

    async fn open(&self, disk: &TempDir) -> io::Result<Log> {
        Log::open(disk.path())
    }

    fn crashed(&self, disk: &TempDir) -> Option<TempDir> {
        Some(killed(disk))
    }

    /// Flips a bit in one row.
    fn damaged(&self, disk: &TempDir, number: u64) -> Option<TempDir> {
        let (copy, table) = (killed(disk), if number.is_multiple_of(3) { "records" } else { "entries" });
        let db = rusqlite::Connection::open(copy.path().join("log.db")).unwrap();
        let query =
            format!("SELECT rowid, bytes FROM {table} LIMIT 1 OFFSET ? % (SELECT count(*) FROM {table})");
        let (row, mut bytes): (i64, Vec<u8>) = db.query_row(&query, [number], |row| row.try_into()).unwrap();
        let at = number as usize % bytes.len();
        bytes[at] ^= 1;
        db.execute(&format!("UPDATE {table} SET bytes = ? WHERE rowid = ?"), (bytes, row)).unwrap();
        Some(copy)
    }
}

impl StateMachineFactory<App> for Parts {
    type Disk = TempDir;
    type Machine = State;

    fn disk(&self) -> TempDir {
        TempDir::new().unwrap()
    }

    async fn open(&self, disk: &TempDir) -> io::Result<State> {
        State::open(disk.path())
    }

    async fn contents(&self, state: &mut State) -> io::Result<Vec<u8>> {
        let pairs = futures::future::try_join_all((0..KEYS).map(|key| state.get(key.to_string()))).await?;
        Ok(format!("{pairs:?}").into())
    }

    fn crashed(&self, disk: &TempDir) -> Option<TempDir> {
        Some(killed(disk))
    }
}

impl NetworkFactory<App> for Parts {
    type Runtime = TokioRuntime;
    type Network = ByteNetwork<App, Proto>;
    type Endpoint = JoinHandle<()>;

    fn runtime(&self) -> TokioRuntime {
        TokioRuntime
    }

    async fn start(
        &self,
        id: u64,
        address: Option<&String>,
        receiver: Arc<dyn Receiver<App>>,
    ) -> Started<App, Self::Network, JoinHandle<()>> {
        let free = || openconsensus_harness::free_addresses(1).unwrap()[0].to_string();
        let node = address.cloned().unwrap_or_else(free);
        let listener = TcpListener::bind(&node).await.unwrap();
        let network = ByteNetwork::new(TokioRuntime, Tcp::default(), "test", id, node.clone());
        network.attach_receiver(receiver);
        let endpoint = tokio::spawn(serve(listener, network.clone()));
        Started { network, node, endpoint }
    }

    fn abandons_calls(&self) -> bool {
        true
    }

    async fn stop(&self, endpoint: JoinHandle<()>) {
        endpoint.abort();
        let _cancelled = endpoint.await;
    }
}

#[test]
fn codec_conforms() {
    check_codec::<App, Proto>(&Parts, &[0, 1, u64::MAX]).assert_passed_except(&[]);
}

#[tokio::test]
async fn log_conforms() {
    check_log_storage(&Parts).await.assert_passed_except(&[
        "a_crash_in_the_middle_leaves_the_old_or_the_new",
        "a_write_that_fails_is_reported",
    ]);
}

#[tokio::test]
async fn state_machine_conforms() {
    check_state_machine(&Parts).await.assert_passed_except(&[
        "a_damaged_snapshot_is_an_error_and_is_replaced_by_the_next",
        "a_crash_at_any_point_leaves_the_state_of_one_moment",
        "a_call_that_fails_leaves_nothing_half_done",
    ]);
}

#[tokio::test(flavor = "multi_thread")]
async fn network_conforms() {
    check_network(&Parts).await.assert_passed_except(&[]);
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_conforms() {
    check_cluster(&Parts, &Parts, &Parts).await.assert_passed_except(&[]);
}
