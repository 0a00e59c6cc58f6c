//! Fits the log to its disk: its files may take a quarter of the *available* space, which is the free space
//! plus those files.
//!
//! The nodes keep their entries within a tenth of it. The rest of the quarter is for purged entries that
//! share a segment with live ones, and for the unwritten segments.

use std::io;

/// A segment takes at most this fraction (1/64), because up to four are spare or partly used.
const SEGMENT_DIVISOR: u64 = 64;
/// Smaller segments would be allocated too often.
const SEGMENT_BYTES_MIN: u64 = 1 << 20;
/// Beyond this fraction (1/6), the segments in use leave only what the spares and relocation itself need of
/// the quarter.
const TIGHT_DIVISOR: u64 = 6;
/// However small their disk, nodes compact no less than 16 segments of the smallest size. Their states need
/// as much again.
const DISK_SEGMENTS_MIN: u64 = 32;

/// The size of a new segment. A limit is a power of two, so that it seldom changes and old segments can be
/// recycled.
pub(crate) fn segment_bytes(configured: u64, available: u64) -> u64 {
    configured.min(1 << (available / SEGMENT_DIVISOR).max(SEGMENT_BYTES_MIN).ilog2())
}

/// Whether segments of `used` bytes come close to the log's share.
pub(crate) fn is_tight(used: u64, available: u64) -> bool {
    available / TIGHT_DIVISOR < used
}

/// Fails if a disk of this size would fill up under load even without any data.
pub(crate) fn check_disk(disk_bytes: u64, segment_bytes: u64) -> io::Result<()> {
    let needed = DISK_SEGMENTS_MIN * segment_bytes.min(SEGMENT_BYTES_MIN);
    if needed <= disk_bytes {
        return Ok(());
    }
    let (found, needed) = (disk_bytes >> 20, needed.div_ceil(1 << 20));
    let what = format!("the disk is too small: it has {found} MiB, and a new log needs one of {needed} MiB");
    Err(io::Error::new(io::ErrorKind::StorageFull, what))
}
