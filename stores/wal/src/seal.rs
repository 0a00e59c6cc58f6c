//! Seals: a full segment records that the log continues in the next one.
//!
//! Without a seal, a log that has lost its newest segments looks as if it had never started them. The seal is
//! in the older segment, so it survives whatever the newer files do not. It is written after the first write
//! to the next segment is durable, and before that write is acknowledged. It lies after the last frame, where
//! releases without seals read nothing.

use std::io::{self, IoSlice};
use std::path::Path;

use openconsensus_store_common::{About, LockGuard, OpenError};

use crate::disk::{Disk, DiskFile, Folder};
use crate::format::segment_name;
use crate::frame::SegmentId;
use crate::scan::{check_groups, open_file, scan_remaining};
use crate::segment::BlockReader;

const MAGIC: &[u8; 6] = b"OCSEAL";
const VERSION: u16 = 1;
const SEAL_BYTES: usize = 24;

/// Makes the log in `dir` open although it has lost its newest segments, and returns whether it had. Any
/// other log stays unchanged.
///
/// **The log then lacks votes and entries that its node has acknowledged.** Call this only on a copy, and
/// pass that only to [`recover_cluster`](openconsensus::recover_cluster).
///
/// # Errors
///
/// The log is open or unreadable, or what remains of it is corrupt.
pub fn accept_lost_segments(dir: impl AsRef<Path>) -> Result<bool, OpenError> {
    let (disk, about) = (Folder::new(dir.as_ref()), About(dir.as_ref()));
    let _lock = disk.lock().map(LockGuard).map_err(|error| about.io(error))?;
    let Some(scan) = scan_remaining(&disk, None)?.filter(|scan| scan.is_last_sealed()) else {
        return Ok(false);
    };
    check_groups(&disk, &scan)?;
    let file = open_file(&disk, scan.segments.last().expect("a log has a segment"))?;
    overwrite(&file, scan.end.offset, &[0; SEAL_BYTES]).map_err(|error| about.io(error))?;
    Ok(true)
}

/// Where the frames of a segment end, and whether a seal follows.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SegmentEnd {
    pub(crate) offset: u64,
    pub(crate) is_sealed: bool,
}

impl SegmentEnd {
    pub(crate) fn read(reader: &mut BlockReader<'_>, id: SegmentId, offset: u64) -> io::Result<Self> {
        Ok(Self { offset, is_sealed: reader.at(offset, SEAL_BYTES)? == encode(id) })
    }
}

/// Durably seals the segment `id`, whose frames end at `offset`. The first frame of the next segment must be
/// durable.
pub(crate) fn write(file: &dyn DiskFile, id: SegmentId, offset: u64) -> io::Result<()> {
    overwrite(file, offset, &encode(id))
}

/// The error for a log whose last segment in use, `id`, is sealed.
pub(crate) fn lost_successor(disk: &impl Disk, id: SegmentId, has_file: bool) -> OpenError {
    let what = if has_file { "the file has lost its frames" } else { "the file is missing" };
    About(&disk.path(&segment_name(id.number + 1)))
        .damaged(format!("{what}: segment {} shows that the log continued in it", id.number))
}

fn overwrite(file: &dyn DiskFile, offset: u64, bytes: &[u8]) -> io::Result<()> {
    file.write_at(offset, &[IoSlice::new(bytes)])?;
    file.sync_data()
}

/// A stale seal in a recycled file has another number, and a client would have to guess the log id.
fn encode(id: SegmentId) -> Vec<u8> {
    [&MAGIC[..], &VERSION.to_le_bytes(), &id.log.to_le_bytes(), &id.number.to_le_bytes()].concat()
}
