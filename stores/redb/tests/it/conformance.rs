//! Runs the conformance suites on a simulated disk that loses unsynced writes.

use std::cell::RefCell;
use std::io;
use std::marker::PhantomData;
use std::path::{Path, PathBuf};

use fastrand::Rng;
use futures::executor::block_on;
use openconsensus::{
    Entry, Groups, LogId, Observed, Payload, PostcardCodec, RaftLogStorage, RaftStateMachine, StateChange,
};
use openconsensus_memstore::kv::{Command, Kv};
use openconsensus_redb::kv::{KvApplication, KvReader};
use openconsensus_redb::{GroupStateMachine, Options, RedbGroups, RedbLog};
use openconsensus_tests::conformance::{
    KvSamples, LogStorageFactory, Samples, StateMachineFactory, check_log_storage, check_state_machine,
};
use tempfile::TempDir;

use crate::disk::{CrashPoint, Disk};
use crate::groups::{options, write};
use crate::helpers::{KvState, identity, put};

/// A store factory with seeded crashes and corruption.
struct Stores {
    random: RefCell<Rng>,
}

impl Stores {
    fn new() -> Self {
        Self { random: RefCell::new(Rng::with_seed(1)) }
    }

    /// Two outcomes of a crash at `point`: with none of the unsynced writes, and with a random subset.
    fn disks_of(&self, point: &CrashPoint) -> [Disk; 2] {
        [point.strict(), point.torn(&mut self.random.borrow_mut())]
    }
}

impl Samples<Kv> for Stores {
    fn command(&self, number: u64, bytes: usize) -> Command {
        KvSamples.command(number, bytes)
    }

    fn node_id(&self, number: u64) -> u64 {
        KvSamples.node_id(number)
    }

    fn node(&self, number: u64) -> String {
        KvSamples.node(number)
    }
}

impl LogStorageFactory<Kv> for Stores {
    type Disk = Disk;
    type Log = RedbLog<Kv>;

    fn disk(&self) -> Disk {
        Disk::default()
    }

    async fn open(&self, disk: &Disk) -> io::Result<RedbLog<Kv>> {
        let opened = RedbLog::open_on_with_codec(
            "disk",
            disk.clone(),
            &identity(),
            PostcardCodec,
            &Options::default(),
        );
        opened.map_err(io::Error::other)
    }

    fn crashed(&self, disk: &Disk) -> Option<Disk> {
        Some(disk.crash_point().strict())
    }

    fn loses_unsynced_data(&self) -> bool {
        true
    }

    fn crashes(&self, disk: &Disk) -> Vec<Disk> {
        disk.record();
        disk.take_crash_points().iter().flat_map(|point| self.disks_of(point)).collect()
    }

    fn fail_after(&self, disk: &Disk, operations: u64) -> bool {
        disk.fail_after(operations);
        true
    }

    fn damaged(&self, disk: &Disk, number: u64) -> Option<Disk> {
        let mut random = self.random.borrow_mut();
        Some(disk.changed(|bytes| {
            let offset = random.usize(0..bytes.len());
            match number % 3 {
                0 => bytes[offset] ^= 1 << random.u8(0..8),
                1 => bytes.iter_mut().skip(offset).take(512).for_each(|byte| *byte = 0),
                _ => bytes.iter_mut().skip(offset).take(64).for_each(|byte| *byte = random.u8(..)),
            }
        }))
    }
}

#[test]
fn log_conforms() {
    block_on(check_log_storage(&Stores::new())).assert_passed_except(&[]);
}

/// A factory of state machines that fsync every `sync_entries` entries.
struct StateMachines<M> {
    stores: Stores,
    sync_entries: u64,
    machine: PhantomData<M>,
}

trait Machine: RaftStateMachine<Kv> + Sized {
    async fn open(disk: &Disk, dir: &Path, options: Options) -> io::Result<Self>;
    fn snapshots(dir: &Path) -> PathBuf;
    fn reader(&self) -> KvReader;
}

impl Machine for KvState {
    async fn open(disk: &Disk, dir: &Path, options: Options) -> io::Result<Self> {
        Ok(Self::open_on_with_codec(
            "disk",
            disk.clone(),
            dir,
            &identity(),
            KvApplication,
            PostcardCodec,
            &options,
        )?)
    }

    fn snapshots(dir: &Path) -> PathBuf {
        dir.into()
    }

    fn reader(&self) -> KvReader {
        KvReader::new(self)
    }
}

/// The wrapper forwards every call, so one run checks both.
type ObservedGroup = Observed<GroupStateMachine<Kv>, fn(StateChange<'_, Kv>)>;

/// Tests group 1, and checks that group 11 in the same database never changes.
impl Machine for ObservedGroup {
    async fn open(disk: &Disk, dir: &Path, state: Options) -> io::Result<Self> {
        let options = options().state(state).snapshot_threads(2);
        let groups =
            RedbGroups::open_on(dir, disk.clone(), &identity(), KvApplication, PostcardCodec, &options)?;
        let is_new = groups.load().await?.is_empty();
        if is_new {
            write(&mut groups.open(11, 1).await?, [put("neighbour", "intact")]).await?;
        }
        let (mut log, machine) = groups.open(1, 1).await?;
        if is_new {
            // The suite writes no log, but opening rejects a state that is ahead of its log.
            let blanks: Vec<_> =
                (1..2200).map(|index| Entry::new(LogId::new(1, index), Payload::Blank)).collect();
            log.append(blanks.into(), 0).await?;
        }
        let neighbour = KvReader::from(groups.reader(11).unwrap()).scan(.., usize::MAX)?;
        assert_eq!(neighbour, [("neighbour".into(), b"intact".into())]);
        Ok(Self::new(machine, |_| ()))
    }

    fn snapshots(dir: &Path) -> PathBuf {
        dir.join("snapshots/1")
    }

    fn reader(&self) -> KvReader {
        self.inner().reader().into()
    }
}

impl<M> Samples<Kv> for StateMachines<M> {
    fn command(&self, number: u64, bytes: usize) -> Command {
        self.stores.command(number, bytes)
    }

    fn node_id(&self, number: u64) -> u64 {
        self.stores.node_id(number)
    }

    fn node(&self, number: u64) -> String {
        self.stores.node(number)
    }
}

/// The disk of the database, and the snapshot directory.
type Storage = (Disk, TempDir);

fn storage_at(point: &CrashPoint, disk: Disk) -> Storage {
    let dir = TempDir::new().expect("a temporary directory can be created");
    point.write_files(dir.path());
    (disk, dir)
}

impl<M: Machine> StateMachineFactory<Kv> for StateMachines<M> {
    type Disk = Storage;
    type Machine = M;

    fn disk(&self) -> Storage {
        let (disk, dir) = (Disk::default(), TempDir::new().expect("a temporary directory can be created"));
        disk.watch(dir.path());
        (disk, dir)
    }

    async fn open(&self, (disk, dir): &Storage) -> io::Result<M> {
        // Disable the idle timer, so that fsyncs are deterministic.
        let options = Options {
            state_sync_entries_max: self.sync_entries,
            state_sync_idle_ms: 1 << 40,
            ..Options::default()
        };
        let machine = M::open(disk, dir.path(), options).await?;
        // Opening must remove the leftovers of a crash or failure.
        let files = std::fs::read_dir(M::snapshots(dir.path())).map_or(0, Iterator::count);
        if 1 < files {
            return Err(io::Error::other(format!("{files} files are in the snapshot directory")));
        }
        Ok(machine)
    }

    async fn contents(&self, machine: &mut M) -> io::Result<Vec<u8>> {
        let mut contents = Vec::new();
        for (key, value) in machine.reader().scan(.., usize::MAX)? {
            contents.extend(format!("{key} {} ", value.len()).into_bytes());
            contents.extend(value);
        }
        Ok(contents)
    }

    fn damage_snapshot(&self, (_, dir): &Storage) -> bool {
        let files = std::fs::read_dir(M::snapshots(dir.path())).expect("the directory exists");
        for file in files.map(|file| file.expect("the directory can be read").path()) {
            let mut bytes = std::fs::read(&file).expect("the snapshot can be read");
            let middle = bytes.len() / 2;
            bytes[middle] ^= 1;
            std::fs::write(&file, bytes).expect("the snapshot can be written");
        }
        true
    }

    fn crashed(&self, (disk, _): &Storage) -> Option<Storage> {
        let point = disk.crash_point();
        Some(storage_at(&point, point.strict()))
    }

    fn crashes(&self, (disk, _): &Storage) -> Vec<Storage> {
        disk.record();
        let points = disk.take_crash_points();
        let crashed =
            points.iter().flat_map(|point| self.stores.disks_of(point).map(|disk| storage_at(point, disk)));
        crashed.collect()
    }

    fn fail_after(&self, (disk, _): &Storage, operations: u64) -> bool {
        disk.fail_after(operations);
        true
    }
}

fn assert_conforms<M: Machine>(sync_entries: u64) {
    let machines = StateMachines::<M> { stores: Stores::new(), sync_entries, machine: PhantomData };
    block_on(check_state_machine(&machines)).assert_passed_except(&[]);
}

#[test]
#[ignore = "needs a long run"]
fn state_machine_conforms_with_an_fsync_per_batch() {
    assert_conforms::<KvState>(1);
}

#[test]
fn state_machine_conforms_with_periodic_fsyncs() {
    assert_conforms::<KvState>(20);
}

#[test]
#[ignore = "needs a long run"]
fn group_state_machine_conforms() {
    assert_conforms::<ObservedGroup>(20);
}
