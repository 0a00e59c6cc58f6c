//! Runs the state machine conformance suite.

use std::io;

use futures::executor::block_on;
use openconsensus_memstore::kv::{Command, Kv};
use openconsensus_tests::conformance::{KvSamples, Samples, StateMachineFactory, check_state_machine};
use tempfile::TempDir;

use crate::helpers::{Machine, Pairs, contents, copy_of, directory, flip, names, open_as, options};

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

impl StateMachineFactory<Kv> for Machines {
    type Disk = TempDir;
    type Machine = Machine;

    fn disk(&self) -> TempDir {
        directory()
    }

    async fn open(&self, disk: &TempDir) -> io::Result<Machine> {
        Ok(open_as(disk.path(), Pairs, &options(WRITE_BUFFER_BYTES))?)
    }

    async fn contents(&self, machine: &mut Machine) -> io::Result<Vec<u8>> {
        let rows = contents(&*machine.reader().view()?)?.into_iter();
        Ok(rows
            .flat_map(|(key, value)| [format!("{key:?} {} ", value.len()).into_bytes(), value])
            .collect::<Vec<_>>()
            .concat())
    }

    fn damage_snapshot(&self, disk: &TempDir) -> bool {
        let snapshots = disk.path().join("snapshots");
        names(&snapshots).iter().for_each(|name| flip(&snapshots.join(name), |len| len / 2));
        true
    }

    fn crashed(&self, disk: &TempDir) -> Option<TempDir> {
        Some(copy_of(disk.path()))
    }
}

/// fjall has no pluggable disk to simulate. The modules `kill` and `failures` cover these two on real files.
const SKIPPED: [&str; 2] =
    ["a_crash_at_any_point_leaves_the_state_of_one_moment", "a_call_that_fails_leaves_nothing_half_done"];

#[test]
#[ignore = "needs a long run"]
fn the_state_machine_conforms() {
    block_on(check_state_machine(&Machines)).assert_passed_except(&SKIPPED);
}
