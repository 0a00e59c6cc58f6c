//! The suites, on a disk that loses power.

use openconsensus::{Observed, Receiver, StateChange, TokioRuntime};
use openconsensus_tests::conformance::{
    NetworkFactory, NetworkLimits, OnDisk, OpenLog, OpenStateMachine, Samples, Started, check_cluster,
    check_state_machine,
};
use openconsensus_tests::disk::Disk;
use openconsensus_tests::{MemNetwork, MemNetworkNode};
use openconsensus_wal::{WalLog, WalOptions};

use crate::*;

openconsensus_tests::intercept_io!();

struct Parts(MemNetwork<Types>);

fn parts() -> Parts {
    Parts(MemNetwork::new(1))
}

/// Its families fill their memtables at different times. The disk reads a whole file at each fsync.
fn small() -> (App, WalOptions) {
    let wal = WalOptions {
        segment_bytes: 64 << 10,
        group_bytes_max: 4 << 10,
        frame_bytes_max: 1 << 10,
        ..WalOptions::default()
    };
    (App::with(|options| options.set_write_buffer_size(256 << 10)), wal)
}

impl Samples<Types> for Parts {
    fn command(&self, number: u64, bytes: usize) -> Command {
        put(number % 20, &(number.to_string() + &".".repeat(bytes)))
    }

    fn node_id(&self, number: u64) -> u64 {
        number
    }

    fn node(&self, number: u64) -> String {
        format!("node-{number}")
    }
}

impl OpenStateMachine<Types> for Parts {
    /// The wrapper forwards every call, so one run checks both.
    type Machine = Observed<Machine, fn(StateChange<'_, Types>)>;

    async fn open(&self, disk: &Disk) -> io::Result<Self::Machine> {
        Ok(Observed::new(small().0.open(disk.path())?, |_| ()))
    }

    async fn contents(&self, machine: &mut Self::Machine) -> io::Result<Vec<u8>> {
        contents(&machine.inner().reader()).map(Vec::from)
    }
}

impl OpenLog<Types> for Parts {
    type Log = WalLog<Types, MessagePackCodec>;

    async fn open(&self, disk: &Disk) -> io::Result<Self::Log> {
        Ok(WalLog::open_checked(disk.path().join("log"), &identity(1), &small().1, |_| Ok(()))?)
    }
}

impl NetworkFactory<Types> for Parts {
    type Runtime = TokioRuntime;
    type Network = MemNetworkNode<Types>;
    type Endpoint = u64;

    fn runtime(&self) -> TokioRuntime {
        TokioRuntime
    }

    async fn start(
        &self,
        id: u64,
        _: Option<&String>,
        receiver: Arc<dyn Receiver<Types>>,
    ) -> Started<Types, Self::Network, u64> {
        self.0.connect_receiver(id, receiver);
        Started { network: self.0.node(id), node: self.node(id), endpoint: id }
    }

    async fn stop(&self, id: u64) {
        self.0.disconnect(id);
    }

    fn limits(&self) -> NetworkLimits {
        NetworkLimits { passes_bulk: false, has_addresses: false, ..NetworkLimits::default() }
    }
}

#[tokio::test]
#[ignore = "needs minutes"]
async fn state_machine_conforms() {
    assert!(Disk::loses_unsynced_data());
    let report = check_state_machine(&OnDisk(parts())).await;
    println!("{report}");
    report.assert_passed_except(&[]);
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_conforms() {
    check_cluster(&OnDisk(parts()), &OnDisk(parts()), &parts()).await.assert_passed_except(&[]);
}

#[test]
fn a_crash_during_the_first_open_or_an_import_can_be_followed_by_another() {
    let (app, wal) = small();
    let existing = temp();
    rocksdb::DB::open_default(&existing).unwrap().put("a", "1").unwrap();
    for expected in ["", "a=1 "] {
        let check = |disk: &Disk| {
            if !expected.is_empty() && !first_database(disk.path()).exists() {
                openconsensus_rocksdb::import_database(&existing, disk.path(), &app).unwrap();
            }
            let opened = openconsensus_rocksdb::open_with(
                disk.path(),
                &identity(1),
                app.clone(),
                MessagePackCodec,
                &wal,
            );
            let (_, machine) = opened.unwrap_or_else(|error| panic!("{disk:?}: {error}"));
            assert_eq!(contents(&machine.reader()).unwrap(), expected, "{disk:?}");
        };
        let disk = Disk::new();
        disk.crashes();
        check(&disk);
        disk.crashes().into_iter().for_each(|image| check(&image));
    }
}

#[test]
fn a_flush_is_durable_though_another_was_in_flight() {
    let slow = App::with(|options| options.set_ratelimiter(4000, 100_000, 10));
    // Whether RocksDB returns too early depends on the order of a hash map.
    for _ in 0..4 {
        let disk = Disk::new();
        let mut machine = slow.open(disk.path()).unwrap();
        apply(&mut machine, [put("a", "1")]).unwrap();
        futures::FutureExt::now_or_never(machine.make_durable().unwrap());
        eventually_blocking("the first flush to begin", || {
            files(first_database(disk.path()), ".sst").pop().ok_or("no table".to_owned())
        });
        // This changes only the applied state, so the families' memtables get different ids.
        apply(&mut machine, [Command::List]).unwrap();
        flush(&mut machine).unwrap();
        let image = disk.crashed();
        let mut recovered = App::default().open(image.path()).unwrap();
        assert_eq!(block_on(recovered.applied_state()).unwrap().last_applied.index, 2);
    }
}
