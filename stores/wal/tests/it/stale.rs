//! A leftover frame of a torn write must never be replayed, even if a new frame ends exactly where it starts.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

use futures::executor::block_on;
use openconsensus::{Entries, Entry, Index, LogId, RaftLogReader, RaftLogStorage};
use openconsensus_memstore::kv::Kv;
use openconsensus_wal::inspect::{Item, walk};
use openconsensus_wal::{WalLog, WalOptions};

use crate::disk::SimDisk;
use crate::helpers::{Raw, identity, options};
use crate::model::command;

/// Large enough for each entry to get its own frame.
const ENTRY_BYTES: usize = 1200;

fn open(disk: &SimDisk, frame_bytes_max: u64) -> WalLog<Kv, Raw> {
    let options = WalOptions { frame_bytes_max, ..options(65_536) };
    WalLog::open_on(disk.clone(), &identity(), &options).unwrap()
}

fn entries(range: Range<Index>, more: usize) -> Entries<Kv> {
    let entries = range.map(|index| {
        let log_id = LogId::new(1, index);
        Entry::new(log_id, command(log_id, ENTRY_BYTES + more))
    });
    entries.collect::<Vec<_>>().into()
}

/// The file name and byte range of every frame, in order.
fn frames(disk: &SimDisk) -> Vec<(String, Range<usize>)> {
    let mut frames = Vec::new();
    let mut name = String::new();
    walk(disk, |item| {
        match item {
            Item::Segment { file, .. } => name = file.file_name().unwrap().to_str().unwrap().to_owned(),
            Item::Frame(frame) => {
                let start = frame.offset as usize;
                frames.push((name.clone(), start..start + frame.bytes as usize));
            }
            _ => {}
        }
        ControlFlow::Continue(())
    })
    .unwrap();
    frames
}

/// Marks the segments as recycled, so that recovery does not zero their tails.
fn as_recycled(mut files: BTreeMap<String, Vec<u8>>) -> BTreeMap<String, Vec<u8>> {
    for bytes in files.values_mut().filter(|bytes| 4096 < bytes.len()) {
        bytes[52] = 0;
        let sum = crc32fast::hash(&[&bytes[..12], &bytes[16..4096]].concat());
        bytes[12..16].copy_from_slice(&sum.to_le_bytes());
    }
    files
}

/// Tears the last write in `files`: its final frame survives, and the `lost` frames before it do not. After
/// recovery, appends two entries after index `last` in one frame, for a range of frame sizes. After a kill,
/// the log must end with exactly those entries.
fn check(files: BTreeMap<String, Vec<u8>>, lost: usize, last: Index) {
    check_files(as_recycled(files.clone()), lost, last, false);
    check_files(files, lost, last, true);
}

fn check_files(mut files: BTreeMap<String, Vec<u8>>, lost: usize, last: Index, is_blank: bool) {
    let all = frames(&SimDisk::with(files.clone()));
    let (stale_file, stale) = all.last().unwrap().clone();
    for (file, range) in &all[all.len() - 1 - lost..all.len() - 1] {
        files.get_mut(file).unwrap()[range.clone()].fill(0);
    }
    let mut is_adjacent = false;
    for more in (0..200).step_by(4) {
        let disk = SimDisk::with(files.clone());
        let mut log = open(&disk, 60_000);
        assert_eq!(log.opened_state().last.index, last, "the torn write must be dropped");
        let is_left = disk.bytes(&stale_file)[stale.clone()].iter().any(|byte| *byte != 0);
        assert_eq!(is_left, !is_blank, "only zero-filled segments are zeroed again");
        block_on(log.append(entries(last + 1..last + 3, more), 0)).unwrap();
        let killed = SimDisk::with(disk.all_bytes());
        let written = frames(&killed);
        is_adjacent |= written.contains(&(stale_file.clone(), stale.clone()))
            || written.iter().any(|(file, range)| *file == stale_file && range.end == stale.start);
        let mut log = open(&killed, 60_000);
        let state = block_on(log.load()).unwrap();
        assert_eq!(state.last, LogId::new(1, last + 2), "with {more} more bytes");
        let found = block_on(log.reader().read(last + 1..Index::MAX, u64::MAX)).unwrap();
        assert_eq!(found, entries(last + 1..last + 3, more));
    }
    assert!(is_adjacent, "no new frame ended at the stale one");
}

#[test]
fn stale_frame_after_a_torn_tail_is_never_replayed() {
    let disk = SimDisk::default();
    let mut log = open(&disk, 1024);
    block_on(log.append(entries(1..4, 0), 0)).unwrap();
    // One write of three frames, of which only the last reaches the disk.
    block_on(log.append(entries(4..7, 0), 0)).unwrap();
    check(disk.all_bytes(), 2, 3);
}

#[test]
fn stale_frame_in_a_spare_is_never_replayed() {
    let disk = SimDisk::default();
    let mut log = open(&disk, 1024);
    // Fill the first segment up to the space that is reserved for a mark.
    let mut last = 0;
    while frames(&disk).last().unwrap().1.end + ENTRY_BYTES < 65_536 - 4096 {
        last += 1;
        block_on(log.append(entries(last..last + 1, 0), 0)).unwrap();
    }
    // One write of four frames: the `Begin` frame and three entries.
    let (before, first) = (frames(&disk).len(), "00000000000000000001.segment");
    let unsealed = disk.bytes(first);
    block_on(log.append(entries(last + 1..last + 4, 0), 0)).unwrap();
    let files: Vec<_> = frames(&disk).split_off(before).into_iter().map(|(file, _)| file).collect();
    assert_eq!(files, ["00000000000000000002.segment"; 4]);
    // Only the last frame survives. The crash comes before the fsync, and so before the seal.
    let mut files = disk.all_bytes();
    files.insert(first.into(), unsealed);
    check(files, 3, last);
}
