//! What stands behind the end of a log: nothing, pieces of a write that was cut off, or proof that the log is damaged.
//!
//! Why these can be told apart is said in `FORMAT.md`, under "Recovery".

use std::io;
use std::ops::Range;
use std::sync::Arc;

use openconsensus_store_common::{About, OpenError};

use crate::disk::Disk;
use crate::format::HEADER_BYTES;
use crate::frame::{ALIGN, HEAD_BYTES, Head, SegmentId};
use crate::scan::BLOCK_BYTES;
use crate::segment::{Blocks, Segment};

/// A disk writes so many bytes as a whole, or loses them as one piece.
const SECTOR_BYTES: u64 = 512;

/// What was found behind the end.
#[derive(Debug, Default)]
pub(crate) struct Behind {
    /// The greatest number of a frame whose head can be read there.
    pub(crate) greatest: u64,
    /// Where there is something in segments that hold only zeros behind their frames.
    pub(crate) remains: Vec<(Arc<Segment>, Range<u64>)>,
    pub(crate) read_bytes: u64,
    pub(crate) summed_bytes: u64,
}

/// Looks behind frame number `last`, which ends at `end` of the segment `active`. Nothing counts in the `spares`.
///
/// # Errors
///
/// When it shows that there was more that was synced.
pub(crate) fn look_behind<D: Disk>(
    disk: &D,
    last: u64,
    (active, end): (&Arc<Segment>, u64),
    spares: &[Arc<Segment>],
) -> Result<Behind, OpenError> {
    let mut behind = Behind::default();
    let places = spares.iter().map(|spare| (spare, HEADER_BYTES as u64));
    for (segment, from) in std::iter::once((active, end)).chain(places) {
        let path = disk.path(&segment.name());
        let found = behind.look(segment, from, last).map_err(|error| About(&path).io(error))?;
        let Some(Damage { offset, proof }) = found else { continue };
        let active = disk.path(&active.name());
        return Err(match proof {
            Some(head) => About(&active).damaged(format!(
                "the frame at offset {end} cannot be read, or the first one of the next file, although frame {} at offset \
                 {offset} of {} shows that it was synced",
                head.sequence,
                path.display()
            )),
            None => About(&path).damaged(format!(
                "the frame at offset {offset} is complete and its checksum is wrong; of a torn write a part \
                 would be missing"
            )),
        });
    }
    Ok(behind)
}

/// Shows that the log had not ended where it seems to end.
struct Damage {
    offset: u64,
    /// A frame that was written when more had been synced than can be read. Otherwise the one at `offset` itself is damaged.
    proof: Option<Head>,
}

impl Behind {
    fn look(&mut self, segment: &Arc<Segment>, from: u64, last: u64) -> io::Result<Option<Damage>> {
        let mut blocks = Blocks::new(&*segment.file, BLOCK_BYTES)?;
        let mut next = from;
        while let Some((offset, head)) = blocks.find_head(next, segment.id)? {
            if last < head.synced {
                return Ok(Some(Damage { offset, proof: Some(head) }));
            }
            self.greatest = self.greatest.max(head.sequence);
            next = offset + ALIGN;
        }
        self.read_bytes += blocks.read_bytes;
        self.summed_bytes += blocks.summed_bytes;
        let used = from..blocks.used_end;
        if segment.is_blank && !used.is_empty() {
            if !may_be_torn(&mut blocks, from, segment.id)? {
                return Ok(Some(Damage { offset: from, proof: None }));
            }
            self.remains.push((segment.clone(), used));
        }
        Ok(None)
    }
}

/// Whether a part of the frame at `offset` may never have been written. Before the write there were only zeros, so a
/// sector that is missing, or missing at its front or end, still has zeros there.
fn may_be_torn(blocks: &mut Blocks<'_>, offset: u64, id: SegmentId) -> io::Result<bool> {
    let Some(head) = blocks.head(offset, id)? else { return Ok(true) };
    let end = offset + HEAD_BYTES as u64 + u64::from(head.body_bytes);
    let mut at = offset;
    while at < end {
        let next = (at + 1).next_multiple_of(SECTOR_BYTES).min(end);
        let part = blocks.at(at, (next - at) as usize)?;
        if part.first() == Some(&0) || part.last() == Some(&0) {
            return Ok(true);
        }
        at = next;
    }
    Ok(false)
}
