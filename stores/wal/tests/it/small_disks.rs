//! The log fits its segments and their number to the disk, and refuses one that is too small.

use futures::executor::block_on;
use openconsensus::{Entry, Index, LogId, RaftLogStorage};
use openconsensus_memstore::kv::Kv;
use openconsensus_wal::{HostLog, WalLog, WalOptions};

use crate::disk::SimDisk;
use crate::helpers::{Raw, identity, open, options};
use crate::model::command;

const MIB: u64 = 1 << 20;

fn disk_with(free_bytes: u64) -> SimDisk {
    let disk = SimDisk::default();
    disk.leave_space(free_bytes);
    disk
}

fn append(log: &mut WalLog<Kv, Raw>, index: Index, bytes: u64) {
    let log_id = LogId::new(1, index);
    block_on(log.append(vec![Entry::new(log_id, command(log_id, bytes as usize))].into(), 0)).unwrap();
}

/// The sizes of the segments in MiB, oldest first.
fn segment_mibs(disk: &SimDisk) -> Vec<u64> {
    let names = disk.names().into_iter().filter(|name| name.ends_with(".segment"));
    names.map(|name| disk.bytes(&name).len() as u64 / MIB).collect()
}

/// Three groups are idle, and have `idle` entries each. A fourth compacts as a host makes it, once all
/// entries exceed a tenth of their space. Returns the most that the files took, and the bytes that were
/// written for each one appended.
///
/// The segments have the same proportion to the disk as the default ones to 256 MiB.
fn peak_and_amplification(disk: &SimDisk, share_of: u64, idle: u64) -> (u64, f64) {
    const SEGMENTS: u64 = 64;
    let entry_bytes = share_of / SEGMENTS / 20;
    let options = WalOptions { segments_ready_max: 2, ..options((share_of / SEGMENTS) as usize) };
    let log = HostLog::<Kv, Raw>::open_on(disk.clone(), &identity(), &options).unwrap();
    let mut groups = [1, 2, 3, 4].map(|number| block_on(log.group(number)).unwrap());
    let (busy, others) = groups.split_last_mut().unwrap();
    for group in others {
        (1..=idle).for_each(|index| append(group, index, entry_bytes));
    }
    let (mut purged, mut peak, last) = (0, 0, 20 * SEGMENTS);
    for index in 1..=last {
        append(busy, index, entry_bytes);
        let (live, used) = ((3 * idle + index - purged) * entry_bytes, disk.used_bytes());
        peak = peak.max(used);
        if (share_of.saturating_sub(used) + live) / 10 < live {
            purged = index - (index - purged) / 4;
            block_on(busy.purge(LogId::new(1, purged))).unwrap();
        }
    }
    drop((groups, log));
    let mut names = disk.names().into_iter().rev();
    let segments: u64 = names.find_map(|name| name.strip_suffix(".segment")?.parse().ok()).unwrap();
    (peak, (20 * segments) as f64 / (3 * idle + last) as f64)
}

#[test]
fn files_take_at_most_a_quarter_of_the_disk() {
    for idle in [1, 12, 24, 32] {
        let (peak, amplification) = peak_and_amplification(&disk_with(4 * MIB), 4 * MIB, idle);
        assert!(peak <= MIB, "{peak} bytes, with {idle} idle entries");
        assert!(amplification < 3.0, "{amplification}, with {idle} idle entries");
    }
}

#[test]
fn large_disk_causes_no_more_relocation_than_one_of_unknown_size() {
    let [large, unknown, small] = [disk_with(64 * MIB), SimDisk::default(), disk_with(4 * MIB)]
        .map(|disk| peak_and_amplification(&disk, 4 * MIB, 30).1);
    assert!(large < unknown + 0.2 && large + 0.2 < small, "{large}, {unknown}, {small}");
}

/// Such entries leave half of each segment unwritten, wherever they are.
#[test]
fn live_entries_are_not_relocated_because_they_fit_badly() {
    let disk = disk_with(2 * MIB);
    let mut log = open(&disk, 64 << 10).unwrap().log;
    (1..=16).for_each(|index| append(&mut log, index, 31_000));
    drop(log);
    assert!(disk.names().contains(&"00000000000000000001.segment".into()), "{:?}", disk.names());
}

#[test]
fn segments_shrink_on_a_small_disk() {
    for (free_mib, segment_mib) in [(48, 1), (200, 2), (1024, 4)] {
        let disk = disk_with(free_mib * MIB);
        let _opened = open(&disk, 4 << 20).unwrap();
        assert_eq!(segment_mibs(&disk), [segment_mib; 2]);
    }
}

#[test]
fn segments_follow_the_free_space_while_the_log_is_open() {
    let disk = disk_with(8 * MIB);
    let mut log = open(&disk, 2 << 20).unwrap().log;
    let mut last = 0;
    for (free_mib, segment_mib) in [(1024, 2), (8, 1)] {
        disk.leave_space(free_mib * MIB);
        for _ in 0..30 {
            last += 1;
            append(&mut log, last, MIB / 3);
            block_on(log.purge(LogId::new(1, last))).unwrap();
        }
        drop(log);
        assert!(segment_mibs(&disk).iter().all(|mib| *mib == segment_mib), "{:?}", segment_mibs(&disk));
        disk.leave_space(free_mib * MIB);
        log = open(&disk, 2 << 20).unwrap().log;
    }
}

#[test]
fn only_a_new_log_refuses_a_disk_that_is_too_small() {
    let disk = disk_with(4 * MIB);
    disk.set_size(20 * MIB);
    let error = open(&disk, 64 << 20).err().unwrap().to_string();
    assert!(
        error.ends_with("the disk is too small: it has 20 MiB, and a new log needs one of 32 MiB"),
        "{error}"
    );
    assert_eq!(disk.names(), [""; 0]);

    // Small segments show that the application has chosen small sizes.
    append(&mut open(&disk, 64 << 10).unwrap().log, 1, 10);
    disk.leave_space(0);
    assert_eq!(open(&disk, 64 << 20).unwrap().found.last().index, 1);

    let nearly_full = disk_with(4 * MIB);
    nearly_full.set_size(32 * MIB);
    append(&mut open(&nearly_full, 64 << 20).unwrap().log, 1, 10);
}
