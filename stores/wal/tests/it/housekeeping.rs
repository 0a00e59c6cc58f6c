//! Segment preallocation, recycling and removal under faults, and idle marks.

use std::io::ErrorKind;

use futures::executor::block_on;
use openconsensus::{Entry, LogId, RaftLogStorage};
use openconsensus_memstore::kv::Kv;
use openconsensus_tests::eventually_blocking;
use openconsensus_wal::disk::Disk;
use openconsensus_wal::inspect::verify;
use openconsensus_wal::{WalLog, WalOptions};

use crate::disk::{Operation, SimDisk, Survival};
use crate::helpers::{Opened, Raw, Setting, identity, open, options, wait_for_mark};
use crate::model::command;

const SEGMENT_BYTES: usize = 65_536;

fn append(log: &mut WalLog<Kv, Raw>, index: u64, value_bytes: usize) -> std::io::Result<()> {
    let log_id = LogId::new(1, index);
    block_on(log.append(vec![Entry::new(log_id, command(log_id, value_bytes))].into(), 0))
}

#[test]
fn only_large_writes_get_segments_without_written_zeros() {
    const SEGMENT_BYTES: usize = 512 << 10;
    let disk = SimDisk::default();
    let Opened { mut log, .. } = open(&disk, SEGMENT_BYTES).unwrap();
    let mut last = 0;
    let mut fill_segments = |count: usize, value_bytes| {
        let (files, allocations) = (disk.names().len(), disk.allocations());
        while disk.names().len() < files + count {
            last += 1;
            append(&mut log, last, value_bytes).unwrap();
        }
        disk.allocations() - allocations
    };
    assert_eq!(fill_segments(2, 30_000), 0);
    assert!(1 <= fill_segments(3, 200_000));
    fill_segments(2, 30_000);
    assert_eq!(fill_segments(2, 30_000), 0);
    let crashed = disk.point().survive(Survival::Nothing);
    assert_eq!(open(&crashed, SEGMENT_BYTES).unwrap().found.last(), LogId::new(1, last));
}

/// A transient failure to remove a segment must not resurface when the log later needs a new one.
#[test]
fn failed_segment_removal_is_retried() {
    for kind in [Operation::Remove, Operation::Rename, Operation::SyncDir] {
        for number in 1..6 {
            let disk = SimDisk::default();
            let Opened { mut log, .. } = open(&disk, SEGMENT_BYTES).unwrap();
            // Each entry takes more than a third of a segment.
            for index in 1..80 {
                if index == 9 {
                    disk.plan_kind(kind, number);
                }
                append(&mut log, index, 25_000)
                    .unwrap_or_else(|error| panic!("{kind:?} {number}, entry {index}: {error}"));
                if index.is_multiple_of(8) {
                    block_on(log.purge(LogId::new(1, index - 1))).unwrap();
                }
            }
            drop(log);
            disk.plan_kind(kind, usize::MAX);
            let segments = disk.names().len();
            assert!(segments < 10, "{kind:?} {number}: {segments} files are left");
            assert_eq!(open(&disk, SEGMENT_BYTES).unwrap().found.last(), LogId::new(1, 79));
        }
    }
}

/// On a full copy-on-write file system, even recycling a segment fails. The segment must then be deleted, or
/// a purge would free nothing.
#[test]
fn failed_recycling_deletes_the_segment() {
    for number in 1..4 {
        let disk = SimDisk::default();
        let options = WalOptions { segments_ready_max: 8, ..options(SEGMENT_BYTES) };
        let mut log: WalLog<Kv, Raw> = WalLog::open_on(disk.clone(), &identity(), &options).unwrap();
        for index in 1..6 {
            append(&mut log, index, 25_000).unwrap();
        }
        disk.plan_kind(Operation::Rename, number);
        block_on(log.purge(LogId::new(1, 2))).unwrap();
        eventually_blocking("the removal of the first segment", || {
            let names = disk.names();
            if names.contains(&"00000000000000000001.segment".into()) { Err(names) } else { Ok(()) }
        });
        drop(log);
        let names = disk.names();
        let temporary: Vec<_> = names.iter().filter(|name| name.ends_with(".new")).collect();
        // Only the empty file for the next segment may remain.
        assert!(temporary.iter().all(|name| disk.bytes(name).is_empty()), "{number}: {names:?}");
    }
}

/// If the writer panics, the lock must be held until the housekeeping thread exits. Otherwise that thread
/// could change the files of another process that opens the log.
#[test]
fn lock_is_held_until_all_threads_exit() {
    let disk = SimDisk::default();
    let options = WalOptions {
        segments_ready_min: 64,
        segments_ready_max: 64,
        housekeeping_aside: true,
        ..options(SEGMENT_BYTES)
    };
    let mut log: WalLog<Kv, Raw> = WalLog::open_on(disk.clone(), &identity(), &options).unwrap();
    disk.hold_syncs(true);
    assert!(disk.wait_for_held_sync(|| false), "preallocation is in progress");
    disk.panic_at_next_write();
    append(&mut log, 1, 10).unwrap_err();
    for _ in 0..10_000 {
        assert_eq!(disk.lock().unwrap_err().kind(), ErrorKind::ResourceBusy);
        std::thread::yield_now();
    }
    disk.hold_syncs(false);
    eventually_blocking("the directory's lock", || disk.lock().map(drop).map_err(drop));
}

#[test]
fn full_disk_closes_the_log_cleanly() {
    let disk = SimDisk::default();
    let Opened { mut log, .. } = open(&disk, SEGMENT_BYTES).unwrap();
    append(&mut log, 1, 25_000).unwrap();
    disk.leave_space(0);
    let mut last = 1;
    let error = loop {
        match append(&mut log, last + 1, 25_000) {
            Ok(()) => last += 1,
            Err(error) => break error,
        }
    };
    assert_eq!(error.kind(), ErrorKind::StorageFull, "{error}");
    assert!(1 < last, "writes continued in the spare segment");
    let verified = verify(&SimDisk::with(disk.all_bytes())).unwrap().unwrap();
    assert!(verified.is_closed && !verified.is_torn, "{verified:?}");
    drop(log);
    // The log reopens on the full disk, with the same entries.
    let opened = open(&disk, SEGMENT_BYTES).unwrap();
    assert_eq!((opened.found.last(), opened.torn_tail), (LogId::new(1, last), None));
}

/// Repeated marks would keep the disk of an idle node from sleeping.
#[test]
fn idle_log_is_marked_only_once() {
    let setting = Setting { segment_bytes: SEGMENT_BYTES, housekeeping_aside: true };
    let idle = || {
        let disk = SimDisk::default();
        let mut opened = open(&disk, setting).unwrap();
        append(&mut opened.log, 1, 10).unwrap();
        wait_for_mark(&disk);
        (disk, opened)
    };
    let (disk, _opened) = idle();
    let marked = disk.bytes("00000000000000000001.segment");
    // Use a second log as the clock: while it waits for its mark, the first could have written another.
    idle();
    assert!(disk.bytes("00000000000000000001.segment") == marked, "the idle log was written again");
}

#[test]
fn free_space_follows_allocation_and_removal() {
    const SEGMENT: u64 = SEGMENT_BYTES as u64;
    let disk = SimDisk::default();
    disk.leave_space(20 * SEGMENT);
    let Opened { mut log, .. } = open(&disk, SEGMENT_BYTES).unwrap();
    let gauge = log.free_space().unwrap();
    assert_eq!(gauge.bytes(), 18 * SEGMENT);
    let wait_for = |segments: u64| {
        let check = || Some(gauge.bytes()).filter(|bytes| *bytes != segments * SEGMENT).map_or(Ok(()), Err);
        eventually_blocking("the gauge to change", check);
    };
    (1..=10).for_each(|index| append(&mut log, index, 40_000).unwrap());
    wait_for(9);
    block_on(log.purge(LogId::new(1, 10))).unwrap();
    wait_for(18);
}
