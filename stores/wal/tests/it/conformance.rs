//! Runs the log conformance suite on the simulated disk, with crashes, I/O errors and corruption.

use std::cell::RefCell;
use std::io;

use fastrand::Rng;
use futures::executor::block_on;
use openconsensus::{Entry, LogId, Payload, RaftLogStorage};
use openconsensus_memstore::kv::{Command, Kv};
use openconsensus_tests::conformance::{KvSamples, LogStorageFactory, Samples, check_log_storage};
use openconsensus_wal::{HostLog, WalLog};

use crate::disk::{SimDisk, Survival};
use crate::helpers::{Raw, identity, options};

/// A log factory with seeded crashes and corruption.
struct Logs {
    random: RefCell<Rng>,
    /// Whether the log is a group in a `HostLog` that has another group.
    is_shared: bool,
}

impl Logs {
    fn new(is_shared: bool) -> Self {
        Self { random: RefCell::new(Rng::with_seed(1)), is_shared }
    }
}

impl Samples<Kv> for Logs {
    fn command(&self, number: u64, bytes: usize) -> Command {
        // The `Raw` codec supports only puts.
        match KvSamples.command(number, bytes) {
            put @ Command::Put { .. } => put,
            other => Command::Put { key: number.to_string(), value: format!("{other:?}").into_bytes() },
        }
    }

    fn node_id(&self, number: u64) -> u64 {
        KvSamples.node_id(number)
    }

    fn node(&self, number: u64) -> String {
        KvSamples.node(number)
    }
}

impl LogStorageFactory<Kv> for Logs {
    type Disk = SimDisk;
    type Log = WalLog<Kv, Raw>;

    fn disk(&self) -> SimDisk {
        SimDisk::default()
    }

    async fn open(&self, disk: &SimDisk) -> io::Result<Self::Log> {
        if self.is_shared {
            let host: HostLog<Kv, Raw> =
                HostLog::open_on(disk.clone(), &identity(), &options(64 << 10)).map_err(io::Error::from)?;
            let mut other = host.group(3).await?;
            let next = other.opened_state().last.index + 1;
            let entry = Entry::new(LogId::new(1, next), Payload::Blank);
            other.append(vec![entry].into(), 0).await?;
            return host.group(7).await;
        }
        WalLog::open_on(disk.clone(), &identity(), &options(64 << 10)).map_err(io::Error::from)
    }

    fn crashed(&self, disk: &SimDisk) -> Option<SimDisk> {
        Some(disk.point().survive(Survival::Nothing))
    }

    fn loses_unsynced_data(&self) -> bool {
        true
    }

    fn crashes(&self, disk: &SimDisk) -> Vec<SimDisk> {
        disk.record();
        let mut random = self.random.borrow_mut();
        let points = disk.take_points();
        let survivors = points.iter().flat_map(|point| {
            [Survival::Nothing, Survival::Sectors(random.u64(..))].map(|survival| point.survive(survival))
        });
        survivors.collect()
    }

    fn fail_after(&self, disk: &SimDisk, operations: u64) -> bool {
        disk.break_after(operations);
        true
    }

    fn damaged(&self, disk: &SimDisk, number: u64) -> Option<SimDisk> {
        let mut random = self.random.borrow_mut();
        let mut files = disk.all_bytes();
        // Skip temporary files.
        files.retain(|name, _| name.ends_with(".segment"));
        let chosen = random.usize(..files.len());
        let bytes = files.values_mut().nth(chosen)?;
        let used = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0) + 1;
        let offset = random.usize(..used);
        match number % 3 {
            0 => bytes[offset] ^= 1 << random.u8(0..8),
            1 => bytes.iter_mut().skip(offset).take(512).for_each(|byte| *byte = 0),
            _ => bytes.truncate(offset),
        }
        Some(SimDisk::with(files))
    }
}

#[test]
fn single_group_log_conforms() {
    block_on(check_log_storage(&Logs::new(false))).assert_passed_except(&[]);
}

#[test]
fn group_in_shared_log_conforms() {
    block_on(check_log_storage(&Logs::new(true))).assert_passed_except(&[]);
}
