//! Runs the conformance suite for `Groups`, with crashes.

use std::io;

use futures::executor::block_on;
use openconsensus::PostcardCodec;
use openconsensus_memstore::kv::{Command, Kv};
use openconsensus_redb::kv::KvReader;
use openconsensus_redb::{GroupStateMachine, RedbGroups};
use openconsensus_tests::conformance::{GroupsFactory, KvSamples, Samples, check_groups};
use tempfile::TempDir;

use super::{open_on, options};
use crate::disk::{CrashPoint, Disk};

struct Hosts;

impl Samples<Kv> for Hosts {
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

fn image(point: &CrashPoint) -> (Disk, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    point.write_files(dir.path());
    (point.strict(), dir)
}

impl GroupsFactory<Kv> for Hosts {
    type Disk = (Disk, TempDir);
    type Groups = RedbGroups<Kv, PostcardCodec>;

    fn disk(&self) -> Self::Disk {
        (Disk::default(), tempfile::tempdir().unwrap())
    }

    async fn open(&self, (disk, dir): &Self::Disk) -> io::Result<RedbGroups<Kv, PostcardCodec>> {
        Ok(open_on(disk, dir, &options()))
    }

    async fn contents(&self, machine: &mut GroupStateMachine<Kv>) -> io::Result<Vec<u8>> {
        Ok(format!("{:?}", KvReader::from(machine.reader()).scan(.., usize::MAX)?).into_bytes())
    }

    /// Records of both versions.
    fn application_data(&self, group: u64, id: u64) -> Vec<u8> {
        if group == 0 { Vec::new() } else { format!("node {id} of {group}").into() }
    }

    fn crashed(&self, (disk, _): &Self::Disk) -> Option<Self::Disk> {
        Some(image(&disk.crash_point()))
    }

    fn crashes(&self, (disk, _): &Self::Disk) -> Vec<Self::Disk> {
        disk.record();
        disk.take_crash_points().iter().map(image).collect()
    }
}

#[test]
fn groups_conform() {
    block_on(check_groups(&Hosts)).assert_passed_except(&[]);
}
