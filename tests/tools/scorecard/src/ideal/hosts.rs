//! The ideals of the operations for hosts: the most that a group should suffer from the others.

use super::{FEW, LOG_ENTRIES, STEP, snapshot_time, write_time};
use crate::figures::{Figure, Figures};
use crate::operation::Operation;
use crate::operation::hosts::{FILL_COMMANDS, FILL_PERIOD, MISSED_COMMANDS};
use crate::surroundings::{KIB, SECOND, Surroundings};

/// What the neighbours may add to a write, at 1 Gbit/s.
const INTERFERENCE: u64 = 50;
/// The share of the link that the only hot group must get.
const LINK_PERCENT: u64 = 90;

/// Unless the operation needs it, there is no change of leader, failure, snapshot or fault.
pub(super) fn ideal(operation: Operation, it: &Surroundings) -> Figures {
    let (neighbours, election_max) = (it.neighbours, 2 * it.election_timeout);
    // That of any planned operation. It is far less than the stall timeout.
    let pause = 2 * it.election_timeout + FEW * write_time(it);
    let mut ideal = Figures::default();
    ideal[Figure::Gap] = pause;
    ideal[Figure::Wait] = write_time(it) + INTERFERENCE;
    ideal[Figure::Log] = it.disk_bytes.map_or(LOG_ENTRIES, |bytes| bytes / KIB);
    let mut work = 0;
    match operation {
        Operation::HotGroup => {
            let bytes_per_write = (neighbours.hosts.len() as u64 - 1) * neighbours.command_bytes;
            ideal[Figure::Throughput] =
                it.costs.uplink_bytes_per_ms * SECOND * LINK_PERCENT / 100 / bytes_per_write;
        }
        Operation::HostReturns => {
            let rate = it.costs.disk_bytes_per_ms.unwrap_or(u64::MAX).min(it.costs.uplink_bytes_per_ms);
            work = neighbours.groups * MISSED_COMMANDS * neighbours.command_bytes / rate;
        }
        Operation::HandOver | Operation::DatabaseHangs => {
            (ideal[Figure::Leaders], ideal[Figure::Wait]) = (it.groups, pause);
        }
        Operation::WrongAddress => {}
        Operation::FillDisk => work = neighbours.groups * FILL_COMMANDS * FILL_PERIOD,
        Operation::NeededSnapshot => {
            // The leader notices the crash, the snapshots in progress end, and those that it needs run together.
            let gap = pause + election_max + 2 * snapshot_time(it);
            (ideal[Figure::Gap], ideal[Figure::Wait], work) = (gap, gap, gap - pause);
            (ideal[Figure::Builds], ideal[Figure::Snapshots]) = (it.groups, it.groups);
        }
        _ => unreachable!("{operation:?} is not for hosts"),
    }
    // Half as much again for imperfect pipelining.
    ideal[Figure::Time] = 3 * work / 2 + pause + STEP;
    ideal
}
