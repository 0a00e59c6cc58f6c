//! Decides whether the bytes after the last valid frame are unused space, a torn write, or corruption.
//!
//! The writer starts a write only after the previous fsync has returned, and acknowledges it only after its
//! own. So a crash can tear only the last write, and dropping that write loses nothing that was acknowledged.
//! Any other invalid frame is corruption, and must not be dropped. Two checks detect it:
//!
//! 1. Each frame header records `synced`, the last frame that was durable when it was written. The frames of
//!    a torn write name the write before it, which replay has reached. A header with a higher `synced` proves
//!    that replay stopped at a durable frame.
//! 2. In a zero-filled segment, the unwritten parts of a torn frame read as zeros. If the invalid frame has
//!    an intact header, and none of its sectors starts or ends with a zero, all of it was written, so it was
//!    corrupted afterwards.
//!
//! Corruption of the last write that passes both checks is indistinguishable from a torn write. Marks narrow
//! that window: an idle or closed log appends a frame that puts the last write under check 1. `FORMAT.md`
//! lists the remaining cases.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use openconsensus_store_common::{About, OpenError};

use crate::disk::{Disk, DiskFile};
use crate::format::SEGMENT_HEADER_BYTES;
use crate::frame::{ALIGN, FRAME_HEADER_BYTES, FrameHeader, SegmentId};
use crate::scan::{BLOCK_BYTES, open_file};
use crate::segment::{BlockReader, Segment};

/// The unit of the crash model of [`Disk`]: a crash keeps all, none or one contiguous piece of each written
/// sector.
const SECTOR_BYTES: u64 = 512;

/// What follows the last valid frame.
#[derive(Debug, Default)]
pub(crate) struct Tail {
    /// The highest sequence number of any intact frame header in the tail, or 0.
    pub(crate) max_sequence: u64,
    /// The nonzero ranges in zero-filled segments, which recovery must zero again.
    pub(crate) remains: Vec<(Arc<Segment>, Range<u64>)>,
    pub(crate) read_bytes: u64,
    pub(crate) summed_bytes: u64,
}

/// Examines `active` from offset `end`, and all `spares`. `last` is the sequence number of the last valid
/// frame.
///
/// The spares are included because the frames of a later segment may survive the loss of its first frame.
///
/// # Errors
///
/// [`OpenError::Damaged`] if the tail cannot be the result of a torn write.
pub(crate) fn check_tail<D: Disk>(
    disk: &D,
    last: u64,
    (active, end): (&Arc<Segment>, u64),
    spares: &[Arc<Segment>],
) -> Result<Tail, OpenError> {
    let mut tail = Tail::default();
    let spare_starts = spares.iter().map(|spare| (spare, SEGMENT_HEADER_BYTES as u64));
    for (segment, from) in std::iter::once((active, end)).chain(spare_starts) {
        let path = disk.path(&segment.name());
        let file = open_file(disk, segment)?;
        let found = tail.scan_segment(segment, &file, from, last).map_err(|error| About(&path).io(error))?;
        let Some(Corruption { offset, proof }) = found else { continue };
        let active = disk.path(&active.name());
        return Err(match proof {
            Some(header) => About(&active).damaged(format!(
                "the frame at offset {end} (or the first of the next segment) cannot be read, but frame {} at offset \
                 {offset} of {} proves that it was fsynced",
                header.sequence,
                path.display()
            )),
            None => About(&path).damaged(format!(
                "the frame at offset {offset} is complete but has a wrong checksum; a torn write would have left \
                 part of it unwritten"
            )),
        });
    }
    Ok(tail)
}

/// Evidence that the log is corrupt rather than torn.
struct Corruption {
    offset: u64,
    /// The header at `offset` that fails check 1. If `None`, the frame at `offset` fails check 2.
    proof: Option<FrameHeader>,
}

impl Tail {
    fn scan_segment(
        &mut self,
        segment: &Arc<Segment>,
        file: &dyn DiskFile,
        from: u64,
        last: u64,
    ) -> io::Result<Option<Corruption>> {
        let mut reader = BlockReader::new(file, BLOCK_BYTES)?;
        let mut next = from;
        while let Some((offset, header)) = reader.find_header(next, segment.id)? {
            if last < header.synced {
                return Ok(Some(Corruption { offset, proof: Some(header) }));
            }
            self.max_sequence = self.max_sequence.max(header.sequence);
            next = offset + ALIGN;
        }
        self.read_bytes += reader.read_bytes;
        self.summed_bytes += reader.summed_bytes;
        let used = from..reader.used_end;
        if segment.is_blank && !used.is_empty() {
            if !may_be_torn(&mut reader, from, segment.id)? {
                return Ok(Some(Corruption { offset: from, proof: None }));
            }
            self.remains.push((segment.clone(), used));
        }
        Ok(None)
    }
}

/// Whether part of the frame at `offset` may be unwritten. The segment was zero-filled, and a crash keeps at
/// most one contiguous piece of a sector. So a sector that was not fully written starts or ends with a zero.
fn may_be_torn(reader: &mut BlockReader<'_>, offset: u64, id: SegmentId) -> io::Result<bool> {
    let Some(header) = reader.header(offset, id)? else { return Ok(true) };
    let end = offset + FRAME_HEADER_BYTES as u64 + u64::from(header.body_bytes);
    let mut at = offset;
    while at < end {
        let next = (at + 1).next_multiple_of(SECTOR_BYTES).min(end);
        let part = reader.at(at, (next - at) as usize)?;
        if part.first() == Some(&0) || part.last() == Some(&0) {
            return Ok(true);
        }
        at = next;
    }
    Ok(false)
}
