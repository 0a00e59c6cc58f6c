//! The state machine passes the conformance suite, including its crash checks.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;
use std::{fs, io};

use futures::executor::block_on;
use openconsensus_snapshot_store::{SnapshotStateMachine, Types};
use openconsensus_tests::conformance::{Samples, StateMachineFactory, check_state_machine};
use tempfile::TempDir;

use crate::helpers::{Image, Map, address, image, open, restore, snapshot_file, write_image};

struct Machines {
    /// A new store, whose log stays empty throughout the suite.
    empty: Image,
}

struct Disk {
    dir: TempDir,
    /// The snapshot files at the previous call of `crashes`.
    recorded: RefCell<Option<Image>>,
}

impl Machines {
    fn disk_with(&self, snapshots: &Image) -> Disk {
        let dir = restore(&self.empty);
        write_image(snapshots, &dir.path().join("snapshots"));
        Disk { dir, recorded: RefCell::new(None) }
    }
}

impl Disk {
    fn snapshots(&self) -> Image {
        let detached = self.dir.path().join("detached");
        image(&if detached.exists() { detached } else { self.dir.path().join("snapshots") })
    }
}

impl Samples<Types<Map>> for Machines {
    fn command(&self, number: u64, bytes: usize) -> (String, String) {
        (format!("key {}", number % 13), format!("{number}{}", "x".repeat(bytes)))
    }

    fn node_id(&self, number: u64) -> u64 {
        number
    }

    fn node(&self, number: u64) -> String {
        address(number)
    }
}

impl StateMachineFactory<Types<Map>> for Machines {
    type Disk = Disk;
    type Machine = SnapshotStateMachine<Map>;

    fn disk(&self) -> Disk {
        self.disk_with(&Image::new())
    }

    async fn open(&self, disk: &Disk) -> io::Result<Self::Machine> {
        let (_log, machine) = open(disk.dir.path(), 1)?;
        let files = disk.snapshots();
        assert!(files.len() <= 1, "opening left these files: {:?}", files.keys());
        Ok(machine)
    }

    async fn contents(&self, machine: &mut Self::Machine) -> io::Result<Vec<u8>> {
        machine.reader().read(|map| format!("{:?}", BTreeMap::from_iter(&map.0)).into_bytes())
    }

    fn damage_snapshot(&self, disk: &Disk) -> bool {
        let path = snapshot_file(disk.dir.path());
        let mut bytes = fs::read(&path).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        fs::write(path, bytes).is_ok()
    }

    fn crashed(&self, disk: &Disk) -> Option<Disk> {
        Some(self.disk_with(&disk.snapshots()))
    }

    /// For each new snapshot: every stage of its temporary file, and its final name next to the previous snapshot.
    fn crashes(&self, disk: &Disk) -> Vec<Disk> {
        let now = disk.snapshots();
        let Some(before) = disk.recorded.replace(Some(now.clone())) else { return Vec::new() };
        let mut disks = vec![self.disk_with(&now)];
        for (name, bytes) in now.iter().filter(|(name, _)| !before.contains_key(*name)) {
            let temporary =
                [0, bytes.len() / 2, bytes.len()].map(|len| (Path::new("1-0.tmp"), &bytes[..len]));
            for (name, bytes) in temporary.into_iter().chain([(name.as_path(), &bytes[..])]) {
                let mut files = before.clone();
                files.insert(name.into(), bytes.into());
                disks.push(self.disk_with(&files));
            }
        }
        disks
    }

    /// Real files cannot count operations, so only one case fails: the directory is gone from the start.
    fn fail_after(&self, disk: &Disk, operations: u64) -> bool {
        let dir = disk.dir.path();
        0 < operations || fs::rename(dir.join("snapshots"), dir.join("detached")).is_ok()
    }
}

#[test]
fn the_state_machine_conforms() {
    let dir = tempfile::tempdir().unwrap();
    drop(open::<Map>(dir.path(), 1).unwrap());
    block_on(check_state_machine(&Machines { empty: image(dir.path()) })).assert_passed_except(&[]);
}
