//! Recovery terminates in bounded time, and needs neither free space nor a background thread.

use futures::executor::block_on;
use openconsensus::{Entry, LogId, Payload, RaftLogStorage};
use openconsensus_memstore::kv::Command;

use crate::disk::SimDisk;
use crate::explore::{for_seeds, make_calls_and_keep};
use crate::helpers::{Setting, open};
use crate::model::command;
use crate::workload::Workload;

const SEGMENT_BYTES: usize = 65_536;

/// The last frame ends just before the end of its segment, and there is no spare. Recovery must not wait for
/// a new segment, because the housekeeping thread starts only afterwards.
#[test]
fn opens_with_a_nearly_full_last_segment() {
    let aside = Setting { segment_bytes: SEGMENT_BYTES, housekeeping_aside: true };
    for value_bytes in (60_900..SEGMENT_BYTES - 4096).step_by(8) {
        let disk = SimDisk::default();
        let mut opened = open(&disk, SEGMENT_BYTES).unwrap();
        let log_id = LogId::new(1, 1);
        let entry = Entry::new(log_id, command(log_id, value_bytes));
        block_on(opened.log.append(vec![entry].into(), 0)).unwrap();
        // Simulate a kill before the spare segment was allocated.
        let mut files = disk.all_bytes();
        files.retain(|name, bytes| {
            let frames = bytes.get(4096..).unwrap_or_default();
            name.ends_with("1.segment") || frames.iter().any(|byte| *byte != 0)
        });
        let killed = SimDisk::with(files);
        let again = open(&killed, aside).unwrap();
        assert_eq!(again.found.last(), log_id, "with a value of {value_bytes} bytes");
    }
}

/// Client values can imitate frame headers that claim huge bodies, and they persist in recycled segments.
/// Checksumming each claimed body would make recovery quadratic.
#[test]
fn fake_headers_in_values_do_not_slow_recovery() {
    let disk = SimDisk::default();
    let mut opened = open(&disk, 4 * SEGMENT_BYTES).unwrap();
    let name = |number| format!("{number:020}.segment");
    let raw_log_id = disk.bytes(&name(1))[16..24].to_vec();
    // The best imitation possible with knowledge of the log id: only the checksum is wrong.
    let mut header = vec![0; 4];
    header.extend([raw_log_id[0], raw_log_id[1], 3, 0]);
    for number in [1 << 40, 1, 0, 100_000_u64] {
        header.extend(number.to_le_bytes());
    }
    let log_id = LogId::new(1, 1);
    // A two-byte key aligns the fake headers.
    let payload = Payload::Command(Command::Put { key: "kk".into(), value: header.repeat(5000) });
    block_on(opened.log.append(vec![Entry::new(log_id, payload)].into(), 0)).unwrap();
    let mut files = disk.all_bytes();
    // Add a recycled copy of the segment under the next number.
    let mut segment = files[&name(1)].clone();
    segment[24] = 2;
    segment[52] = 0;
    let sum = crc32fast::hash(&[&segment[..12], &segment[16..4096]].concat());
    segment[12..16].copy_from_slice(&sum.to_le_bytes());
    files.insert(name(2), segment);
    files.retain(|file, _| [name(1), name(2)].contains(file));
    let again = open(&SimDisk::with(files), 4 * SEGMENT_BYTES).unwrap();
    let summed = again.log.report().summed_bytes;
    // The entry itself, plus 40 bytes per fake header.
    assert!(
        (400_000..500_000).contains(&summed),
        "{summed} bytes were checksummed for one entry of 200,000 bytes"
    );
}

/// A node that stopped on a full disk must be able to restart, any number of times.
#[test]
fn opens_on_a_full_disk() {
    for_seeds("opening::opens_on_a_full_disk", 0..8, |seed| {
        let setting = Setting { segment_bytes: SEGMENT_BYTES, housekeeping_aside: seed.is_multiple_of(2) };
        let disk = SimDisk::default();
        let mut workload = Workload::new(seed, setting);
        let opened = open(&disk, setting).map_err(|error| error.to_string())?;
        let (history, opened) = make_calls_and_keep(&disk, opened, &mut workload, 20)?;
        let killed = disk.all_bytes();
        drop(opened);
        for (how, files) in [("killed", killed), ("closed", disk.all_bytes())] {
            let full = SimDisk::with(files);
            full.leave_space(0);
            for start in 0..50 {
                let opened =
                    open(&full, setting).map_err(|error| format!("{how}, start {start}: {error}"))?;
                if let Some(difference) = history.last().differs(&opened.found) {
                    return Err(format!("{how}, start {start}: {difference}"));
                }
            }
        }
        Ok(())
    });
}
