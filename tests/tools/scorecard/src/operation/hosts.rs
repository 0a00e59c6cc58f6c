//! What the operations for hosts presuppose: which groups share which hosts, and what the neighbours do.

use super::Operation;
use crate::surroundings::{Costs, KIB, Load, MIB, Neighbours, SECOND, Sickness, Surroundings, Writers};

/// The commands that each neighbour has missed in [`Operation::HostReturns`].
pub(crate) const MISSED_COMMANDS: u64 = 32;
/// The commands that each neighbour gets in [`Operation::FillDisk`], and the time between two of them.
pub(crate) const FILL_COMMANDS: u64 = 128;
pub(crate) const FILL_PERIOD: u64 = 30;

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
            (it.disk_bytes, it.load) = (Some(1024 * MIB), Load::Paced { period: 200 });
        }
        Operation::NeededSnapshot => {
            it.neighbours = Neighbours { groups: 40, hosts: &[1, 4, 3], ..one };
            (it.costs.stream, it.load, it.warm_up) = (SECOND / 2, Load::Paced { period: 200 }, 0);
        }
        _ => unreachable!("{operation:?} is not for hosts"),
    }
    it
}
