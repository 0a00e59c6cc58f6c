//! The state machine passes the conformance suite on the supplied disk.

use std::collections::BTreeMap;
use std::io;

use futures::executor::block_on;
use openconsensus_snapshot_store::{SnapshotStateMachine, Types};
use openconsensus_tests::conformance::{OnDisk, OpenStateMachine, Samples, check_state_machine};
use openconsensus_tests::disk::Disk;

use crate::helpers::{Map, address, open};

openconsensus_tests::intercept_io!();

struct Machines;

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

impl OpenStateMachine<Types<Map>> for Machines {
    type Machine = SnapshotStateMachine<Map>;

    async fn open(&self, disk: &Disk) -> io::Result<Self::Machine> {
        let (_log, machine) = open(disk.path(), 1)?;
        let files: Vec<_> = disk.path().join("snapshots").read_dir()?.collect();
        assert!(files.len() <= 1, "opening left these files: {files:?}");
        Ok(machine)
    }

    async fn contents(&self, machine: &mut Self::Machine) -> io::Result<Vec<u8>> {
        machine.reader().read(|map| format!("{:?}", BTreeMap::from_iter(&map.0)).into_bytes())
    }
}

#[test]
fn the_state_machine_conforms() {
    block_on(check_state_machine(&OnDisk(Machines))).assert_passed_except(&[]);
}
