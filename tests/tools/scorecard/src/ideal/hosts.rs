//! The ideals of the operations for hosts: the most that a group should suffer from the others.

use super::{FEW, LOG_ENTRIES, STEP, snapshot_time, write_time};
use crate::figures::{Figure, Figures};
use crate::operation::Operation;
use crate::operation::hosts::{
    DRAIN_TIMEOUT, FILL_PERIOD, MISSED_COMMANDS, SLOW_HOST_COMMANDS, SLOW_HOST_PERIOD, fill_commands,
    interval_commands,
};
use crate::surroundings::{KIB, MIB, SECOND, Surroundings, THIN_DOWNLINK_BYTES_PER_MS};

/// What the neighbours may add to a write, at 1 Gbit/s.
const INTERFERENCE: u64 = 50;
/// The share of the link that the only hot group must get.
const LINK_PERCENT: u64 = 90;
/// The entries get this fraction (1/10) of their disk.
const DISK_DIVISOR: u64 = 10;
/// The default of `snapshots_max`.
const SNAPSHOTS_MAX: u64 = 8;
/// The default of `tail_bytes_max`, which a host may cache for all its lagging peers, and as much again for
/// the writes in flight.
const MEMORY_BYTES: u64 = 2 * 32 * MIB;

/// Unless the operation needs it, there is no change of leader, failure, snapshot or fault.
pub(super) fn ideal(operation: Operation, it: &Surroundings) -> Figures {
    let (neighbours, election_max) = (it.neighbours, 2 * it.election_timeout);
    // That of any planned operation. It is far less than the stall timeout.
    let pause = 2 * it.election_timeout + FEW * write_time(it);
    let mut ideal = Figures::default();
    ideal[Figure::Gap] = pause;
    ideal[Figure::Wait] = write_time(it) + INTERFERENCE;
    ideal[Figure::Log] = LOG_ENTRIES;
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
        Operation::HandOver | Operation::HandOverToBusy | Operation::DatabaseHangs => {
            (ideal[Figure::Leaders], ideal[Figure::Wait]) = (it.groups, pause);
        }
        Operation::WrongAddress => {}
        Operation::FillDisk => {
            work = neighbours.groups * fill_commands(it) * FILL_PERIOD;
            // The writes go on while the host notices the excess and compacts.
            let excess = it.election_timeout / FILL_PERIOD * neighbours.command_bytes;
            ideal[Figure::Log] = (it.disk_bytes.unwrap_or(0) / DISK_DIVISOR + excess) / KIB;
        }
        Operation::NeededSnapshot => {
            // The leader notices the crash, the snapshots in progress end, and those that it needs run
            // together.
            let gap = pause + election_max + 2 * snapshot_time(it);
            (ideal[Figure::Gap], ideal[Figure::Wait], work) = (gap, gap, gap - pause);
            (ideal[Figure::Builds], ideal[Figure::Snapshots]) = (it.groups, it.groups);
        }
        Operation::Drain => {
            (ideal[Figure::Leaders], ideal[Figure::Wait], work) = (it.groups, pause, DRAIN_TIMEOUT);
        }
        // The manual gives a change this long to be rejected.
        Operation::RemoveAfterCrash => work = 2 * election_max,
        Operation::LongBuilds => {
            let writing = interval_commands(it) * neighbours.command_bytes
                / it.costs.disk_bytes_per_ms.unwrap_or(u64::MAX);
            (ideal[Figure::Builds], work) =
                (SNAPSHOTS_MAX, neighbours.groups * (writing + it.costs.neighbour_state));
        }
        Operation::LongInstalls => {
            (ideal[Figure::Builds], ideal[Figure::Snapshots]) = (SNAPSHOTS_MAX, SNAPSHOTS_MAX);
            work = neighbours.groups * it.costs.neighbour_state;
        }
        Operation::SlowHost => {
            (ideal[Figure::Log], work) =
                (MEMORY_BYTES / KIB, neighbours.groups * SLOW_HOST_COMMANDS * SLOW_HOST_PERIOD);
        }
        Operation::SlowReceivers => {
            // The transfers in progress, half of them to each slow host, end first. Its own may then run one
            // at a time.
            let slow = SNAPSHOTS_MAX / 2 * it.costs.stream_bytes() / THIN_DOWNLINK_BYTES_PER_MS;
            work = slow + it.groups * snapshot_time(it);
            (ideal[Figure::Builds], ideal[Figure::Snapshots]) = (it.groups, it.groups);
        }
        _ => unreachable!("{operation:?} is not for hosts"),
    }
    // Half as much again for imperfect pipelining.
    ideal[Figure::Time] = 3 * work / 2 + pause + STEP;
    ideal
}
