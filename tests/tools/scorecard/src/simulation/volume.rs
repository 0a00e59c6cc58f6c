//! The disk that the logs of a host share: its bandwidth, its fsyncs and its space.

use openconsensus::FreeSpace;

use super::world::{US_PER_MS, costs, machine, now, sleep, surroundings, world};
use crate::surroundings::{Sickness, THIN_DISK_BYTES_PER_MS};

/// The free space of a disk that never fills.
const AMPLE_BYTES: u64 = 500 << 30;

#[derive(Default)]
pub(super) struct Volume {
    /// When the bytes of all earlier writes are written.
    written_at_us: u64,
    /// When the latest fsync began, or will begin.
    fsync_at_us: u64,
    /// It may exceed the disk's size, so that a cell shows by how much.
    used_bytes: u64,
    gauge: Option<FreeSpace>,
}

impl Volume {
    /// Writes are served in their order. One fsync runs at a time, for all that was written when it began.
    fn queue(&mut self, write_us: u64, fsync_us: u64) -> u64 {
        self.written_at_us = self.written_at_us.max(US_PER_MS * now()) + write_us;
        if self.fsync_at_us < self.written_at_us {
            self.fsync_at_us = self.written_at_us.max(self.fsync_at_us + fsync_us);
        }
        self.fsync_at_us + fsync_us
    }

    fn gauge(&mut self, disk_bytes: u64) -> &FreeSpace {
        self.gauge.get_or_insert_with(|| FreeSpace::new(disk_bytes))
    }
}

/// Waits until `bytes` are durable on the machine `id`.
pub(super) async fn write(id: u64, bytes: u64) {
    let costs = costs();
    let Some(rate) = costs.disk_bytes_per_ms else { return sleep(costs.fsync).await };
    let is_thin = machine(id, |machine| machine.sickness) == Some(Sickness::ThinDisk);
    let rate = if is_thin { THIN_DISK_BYTES_PER_MS } else { rate };
    let end_us =
        machine(id, |machine| machine.volume.queue(US_PER_MS * bytes / rate, US_PER_MS * costs.fsync));
    sleep((end_us / US_PER_MS).saturating_sub(now())).await;
}

pub(super) fn gauge(id: u64) -> FreeSpace {
    let Some(disk_bytes) = surroundings().disk_bytes else { return FreeSpace::new(AMPLE_BYTES) };
    machine(id, |machine| machine.volume.gauge(disk_bytes).clone())
}

/// Notes that a log of the machine `id` has grown or shrunk.
pub(super) fn account(id: u64, added: u64, freed: u64) {
    let Some(disk_bytes) = surroundings().disk_bytes else { return };
    let used_bytes = machine(id, |machine| {
        let used_bytes = machine.volume.used_bytes + added - freed;
        machine.volume.used_bytes = used_bytes;
        machine.volume.gauge(disk_bytes).set(disk_bytes.saturating_sub(used_bytes));
        used_bytes
    });
    world(|world| world.meter.on_disk_used(used_bytes));
}
