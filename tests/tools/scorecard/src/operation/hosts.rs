//! What the operations for hosts presuppose: which groups share which hosts, and what the neighbours do.

use openconsensus::Config;

use super::Operation;
use crate::surroundings::{Costs, GIB, KIB, Load, MIB, Neighbours, SECOND, Sickness, Surroundings, Writers};

/// The commands that each neighbour has missed in [`Operation::HostReturns`].
pub(crate) const MISSED_COMMANDS: u64 = 32;
/// The time between two commands in [`Operation::FillDisk`], and in [`Operation::SlowHost`], which sends more
/// copies.
pub(crate) const FILL_PERIOD: u64 = 30;
pub(crate) const SLOW_HOST_PERIOD: u64 = 40;
/// The commands that each neighbour gets in [`Operation::SlowHost`].
pub(crate) const SLOW_HOST_COMMANDS: u64 = 32;
/// The timeout of each replacement in [`Operation::Drain`].
pub(crate) const DRAIN_TIMEOUT: u64 = 5 * SECOND;
/// The time to write a state of two gigabytes.
const LARGE_STATE: u64 = 4 * SECOND;

/// The commands that each neighbour gets in [`Operation::FillDisk`].
pub(crate) fn fill_commands(it: &Surroundings) -> u64 {
    2 * it.disk_bytes.unwrap_or(0) / (it.neighbours.groups * it.neighbours.command_bytes)
}

/// The commands after which a neighbour is due for a snapshot.
pub(crate) fn interval_commands(it: &Surroundings) -> u64 {
    Config::default().snapshot_after_bytes.unwrap_or(0) / it.neighbours.command_bytes
}

pub(super) fn surroundings(operation: Operation) -> Surroundings {
    let plain = Surroundings::default();
    let mut it = Surroundings {
        costs: Costs { disk_bytes_per_ms: Some(500_000), turn: 1, ..plain.costs },
        // The manual asks for it on a host.
        election_timeout: 500,
        wait_percentile: 99,
        groups: 4,
        history: 1,
        ..plain
    };
    let one = Neighbours { groups: 1, hosts: &[1, 2, 3], command_bytes: KIB, writers: Writers::None };
    let sparse = Load::Paced { period: 200 };
    match operation {
        Operation::HotGroup => {
            it.neighbours = Neighbours { command_bytes: 64 * KIB, writers: Writers::Hot, ..one };
            (it.groups, it.load, it.watch) = (10, Load::Paced { period: 10 }, 2 * SECOND);
        }
        Operation::HostReturns => {
            it.neighbours = Neighbours { groups: 60, hosts: &[4, 5, 1], command_bytes: MIB / 2, ..one };
            // The disk is slower than the link.
            it.costs.disk_bytes_per_ms = Some(100_000);
        }
        // Idle groups know nothing of their peers' health.
        Operation::HandOver => (it.groups, it.warm_up) = (40, 0),
        Operation::DatabaseHangs => {
            (it.groups, it.neighbours, it.warm_up) = (20, one, 0);
            it.sickness = Some((Sickness::HungDatabase, &[1]));
        }
        Operation::WrongAddress => {
            (it.neighbours, it.watch) = (Neighbours { writers: Writers::Steady, ..one }, 20 * SECOND);
        }
        Operation::FillDisk => {
            it.neighbours = Neighbours { groups: 16, command_bytes: MIB, ..one };
            (it.disk_bytes, it.load) = (Some(GIB), sparse);
        }
        Operation::NeededSnapshot => {
            it.neighbours = Neighbours { groups: 40, hosts: &[1, 4, 3], ..one };
            (it.costs.stream, it.load, it.warm_up) = (SECOND / 2, sparse, 0);
        }
        Operation::Drain => (it.groups, it.load) = (12, sparse),
        Operation::RemoveAfterCrash => it.load = sparse,
        Operation::LongBuilds => {
            it.neighbours = Neighbours { groups: 16, hosts: &[1], command_bytes: 4 * MIB, ..one };
            (it.is_in_memory, it.costs.neighbour_state, it.load) = (true, LARGE_STATE, sparse);
        }
        Operation::LongInstalls => {
            it.neighbours = Neighbours { groups: 16, hosts: &[1, 2, 4], ..one };
            (it.costs.neighbour_state, it.load) = (LARGE_STATE, sparse);
        }
        Operation::SlowHost => {
            it.neighbours = Neighbours { groups: 16, hosts: &[1, 2, 3, 4, 5], command_bytes: MIB, ..one };
            it.sickness = Some((Sickness::ThinDisk, &[4]));
            it.load = sparse;
        }
        Operation::SlowReceivers => {
            it.neighbours = Neighbours { groups: 24, hosts: &[1, 2, 6, 4, 5], ..one };
            it.sickness = Some((Sickness::ThinDownlink, &[4, 5]));
            (it.costs.stream, it.load) = (SECOND / 2, sparse);
        }
        Operation::HandOverToBusy => {
            it.neighbours = Neighbours { groups: 10, hosts: &[2, 1, 3], command_bytes: 10, ..one };
            it.sickness = Some((Sickness::BusyDatabase, &[3]));
            (it.groups, it.warm_up, it.watch) = (20, 0, 10 * SECOND);
        }
        _ => unreachable!("{operation:?} is not for hosts"),
    }
    it
}
