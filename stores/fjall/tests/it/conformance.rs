//! Runs the state machine conformance suite on the supplied disk.

use std::io;

use futures::executor::block_on;
use openconsensus_memstore::kv::{Command, Kv};
use openconsensus_tests::conformance::{KvSamples, OnDisk, OpenStateMachine, Samples, check_state_machine};
use openconsensus_tests::disk::Disk;

use crate::helpers::{Machine, Pairs, contents, open_as, options};

openconsensus_tests::intercept_io!();

struct Machines;

/// Small enough for flushes and compactions between the snapshots.
const WRITE_BUFFER_BYTES: u64 = 20_000;

impl Samples<Kv> for Machines {
    fn command(&self, number: u64, bytes: usize) -> Command {
        KvSamples.command(number, bytes)
    }

    fn node_id(&self, number: u64) -> u64 {
        number
    }

    fn node(&self, number: u64) -> String {
        KvSamples.node(number)
    }
}

impl OpenStateMachine<Kv> for Machines {
    type Machine = Machine;

    async fn open(&self, disk: &Disk) -> io::Result<Machine> {
        Ok(open_as(disk.path(), Pairs, &options(WRITE_BUFFER_BYTES))?)
    }

    async fn contents(&self, machine: &mut Machine) -> io::Result<Vec<u8>> {
        let rows = contents(&*machine.reader().view()?)?.into_iter();
        Ok(rows
            .flat_map(|(key, value)| [format!("{key:?} {} ", value.len()).into_bytes(), value])
            .collect::<Vec<_>>()
            .concat())
    }
}

#[test]
#[ignore = "needs a long run"]
fn the_state_machine_conforms_on_the_supplied_disk() {
    block_on(check_state_machine(&OnDisk(Machines))).assert_passed_except(&[]);
}
