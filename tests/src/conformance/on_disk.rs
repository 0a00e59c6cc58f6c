//! `OnDisk`: the factory for any store that opens in a directory.

use std::path::{Path, PathBuf};
use std::{fs, io};

use openconsensus::{RaftLogStorage, RaftStateMachine, TypeConfig};

use super::{LogStorageFactory, Samples, StateMachineFactory};
use crate::directory;
use crate::disk::{Disk, Notes};

/// Opens a log in a directory. [`OnDisk`] makes a [`LogStorageFactory`] of it.
pub trait OpenLog<C: TypeConfig>: Samples<C> {
    /// The log storage.
    type Log: RaftLogStorage<C>;

    /// Creates or reopens the log in [`Disk::path`]. In a cluster, the state machine has the same directory.
    fn open(&self, disk: &Disk) -> impl Future<Output = io::Result<Self::Log>>;

    /// Corrupts the closed log in `dir`, differently for each `number`. Only you know which bytes its
    /// checksums cover, so the default, `false`, skips this check.
    ///
    /// [`OnDisk`] calls it on a copy, which it returns from [`LogStorageFactory::damaged`].
    #[doc(alias = "corrupt", alias = "damaged")]
    fn damage(&self, _dir: &Path, _number: u64) -> bool {
        false
    }
}

/// Opens a state machine in a directory. [`OnDisk`] makes a [`StateMachineFactory`] of it.
pub trait OpenStateMachine<C: TypeConfig>: Samples<C> {
    /// The state machine.
    type Machine: RaftStateMachine<C>;

    /// Creates or reopens the state machine in [`Disk::path`]. In a cluster, the log has the same directory.
    fn open(&self, disk: &Disk) -> impl Future<Output = io::Result<Self::Machine>>;

    /// See [`StateMachineFactory::contents`].
    fn contents(&self, machine: &mut Self::Machine) -> impl Future<Output = io::Result<Vec<u8>>>;

    /// The file or directory of the snapshots, relative to the disk. The default is `snapshots`. The suite
    /// corrupts the largest of its most deeply nested files, and skips that check if there is none.
    fn snapshots(&self) -> PathBuf {
        "snapshots".into()
    }

    /// See [`StateMachineFactory::flush`].
    fn flush(&self, _machine: &mut Self::Machine) -> impl Future<Output = io::Result<()>> {
        std::future::ready(Ok(()))
    }

    /// See [`StateMachineFactory::detects_damage`].
    fn detects_damage(&self) -> bool {
        true
    }

    /// See [`StateMachineFactory::may_skip_indexes`].
    fn may_skip_indexes(&self) -> bool {
        true
    }
}

/// Runs an [`OpenLog`] or an [`OpenStateMachine`] on a [`Disk`], which supplies the faults: kills, power loss
/// before each fsync, lost directory entries, torn writes, failed and short I/O, a restart after a failed
/// fsync, and a corrupt snapshot.
///
/// The test program must contain [`intercept_io!`](crate::intercept_io). Otherwise, and on other systems than
/// Linux, the crashes are only kills, and the report says so.
/// [The tutorial](openconsensus::guide::own_state_machine#run-its-suite) has an example.
#[derive(Clone, Copy, Debug, Default)]
pub struct OnDisk<T>(pub T);

impl<C: TypeConfig, T: Samples<C>> Samples<C> for OnDisk<T> {
    fn command(&self, number: u64, bytes: usize) -> C::Command {
        self.0.command(number, bytes)
    }

    fn node_id(&self, number: u64) -> C::NodeId {
        self.0.node_id(number)
    }

    fn node(&self, number: u64) -> C::Node {
        self.0.node(number)
    }
}

/// The items that both kinds of factory have.
macro_rules! disk_items {
    () => {
        type Disk = Disk;

        fn disk(&self) -> Disk {
            Disk::new()
        }

        fn crashed(&self, disk: &Disk) -> Option<Disk> {
            Some(disk.crashed())
        }

        fn loses_unsynced_data(&self) -> bool {
            Disk::loses_unsynced_data()
        }

        fn crashes(&self, disk: &Disk) -> Vec<Disk> {
            disk.crashes()
        }

        fn fail_after(&self, disk: &Disk, operations: u64) -> bool {
            disk.fail_after(operations)
        }

        fn fail_once(&self, disk: &Disk, operations: u64) -> bool {
            disk.fail_once(operations)
        }

        fn wrap_supplied_disk(&self, disk: &Disk) -> Option<Disk> {
            Some(disk.clone())
        }

        fn supplied_disk(&self, disk: &Disk) -> Option<Disk> {
            Some(disk.clone())
        }
    };
}

impl<C: TypeConfig, T: OpenLog<C>> LogStorageFactory<C> for OnDisk<T> {
    type Log = T::Log;

    disk_items!();

    fn open(&self, disk: &Disk) -> impl Future<Output = io::Result<T::Log>> {
        let origin = disk.origin();
        Notes::current().lock().last_crash = origin;
        self.0.open(disk)
    }

    fn damaged(&self, disk: &Disk, number: u64) -> Option<Disk> {
        Some(disk.killed()).filter(|copy| self.0.damage(copy.path(), number))
    }
}

impl<C: TypeConfig, T: OpenStateMachine<C>> StateMachineFactory<C> for OnDisk<T> {
    type Machine = T::Machine;

    disk_items!();

    fn open(&self, disk: &Disk) -> impl Future<Output = io::Result<T::Machine>> {
        let origin = disk.origin();
        Notes::current().lock().last_crash = origin;
        self.0.open(disk)
    }

    fn contents(&self, machine: &mut T::Machine) -> impl Future<Output = io::Result<Vec<u8>>> {
        self.0.contents(machine)
    }

    fn flush(&self, machine: &mut T::Machine) -> impl Future<Output = io::Result<()>> {
        self.0.flush(machine)
    }

    fn detects_damage(&self) -> bool {
        self.0.detects_damage()
    }

    fn may_skip_indexes(&self) -> bool {
        self.0.may_skip_indexes()
    }

    fn damage_snapshot(&self, disk: &Disk) -> bool {
        self.0.detects_damage()
            && flip_bit(disk.path(), &self.0.snapshots()).expect("cannot corrupt the snapshot")
    }
}

/// Returns whether `below` has a file to corrupt.
fn flip_bit(root: &Path, below: &Path) -> io::Result<bool> {
    let files = directory::read(root, &[])?.into_iter();
    let files = files.filter(|(path, bytes)| path.starts_with(below) && !bytes.is_empty());
    // The files nearer the top hold metadata, which an open store need not read again.
    let Some((path, mut bytes)) = files.max_by_key(|(path, bytes)| (path.iter().count(), bytes.len())) else {
        return Ok(false);
    };
    let path = root.join(path);
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    let found = path.metadata()?;
    let may_be_linked = cfg_select! {
        unix => 1 < std::os::unix::fs::MetadataExt::nlink(&found),
        _ => true,
    };
    // A checkpoint shares its files with the live database, which must stay intact.
    if may_be_linked || found.permissions().readonly() {
        fs::remove_file(&path)?;
    }
    fs::write(path, bytes).map(|()| true)
}
