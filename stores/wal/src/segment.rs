//! A segment, and a buffered reader for its frames.

use std::io;
use std::path::Path;
use std::sync::Arc;

use openconsensus_store_common::{invalid_data, watch};

use crate::disk::{Disk, DiskFile};
use crate::format::segment_name;
use crate::frame::{ALIGN, FRAME_HEADER_BYTES, FrameHeader, PAGE_BYTES, SegmentId};

/// The object-safe subset of [`Disk`] that an open log needs.
pub(crate) trait AnyDisk: Send + Sync {
    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    fn remove(&self, name: &str) -> io::Result<()>;
    fn sync_folder(&self) -> io::Result<()>;
    fn free_bytes(&self) -> Option<u64>;
    fn may_have_changed(&self) -> bool;
    /// Fails if `segment` has no file, or another one than `open`.
    fn check_segment(&self, segment: &Segment, open: Option<&dyn DiskFile>) -> io::Result<()>;
}

impl<D: Disk> AnyDisk for D {
    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(Disk::create(self, name)?))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(Disk::open(self, name)?))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        Disk::rename(self, from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        Disk::remove(self, name)
    }

    fn sync_folder(&self) -> io::Result<()> {
        Disk::sync_folder(self)
    }

    fn free_bytes(&self) -> Option<u64> {
        Disk::free_bytes(self)
    }

    fn may_have_changed(&self) -> bool {
        Disk::may_have_changed(self)
    }

    fn check_segment(&self, segment: &Segment, open: Option<&dyn DiskFile>) -> io::Result<()> {
        let name = segment.name();
        watch::check_id(Path::new(&name), self.file_id(&name), open.and_then(|file| file.file_id().ok()))
    }
}

/// A segment whose header is known to be valid.
#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) id: SegmentId,
    /// The preallocated length. An oversized entry extends the file beyond it.
    pub(crate) bytes: u64,
    /// Whether the file was zero-filled. If so, only a torn write leaves nonzero bytes after the last frame.
    pub(crate) is_blank: bool,
}

impl Segment {
    pub(crate) fn name(&self) -> String {
        segment_name(self.id.number)
    }
}

/// A segment that is or will be written, with its file.
#[derive(Clone)]
pub(crate) struct OpenSegment {
    pub(crate) segment: Arc<Segment>,
    pub(crate) file: Arc<dyn DiskFile>,
}

/// The initial block size of [`BlockReader::growing`].
const SMALL_BLOCK_BYTES: usize = 8 << 10;

/// A buffered reader for mostly sequential access.
pub(crate) struct BlockReader<'a> {
    file: &'a dyn DiskFile,
    len_bytes: u64,
    /// The current read size, which grows up to `block_bytes_max`.
    block_bytes: usize,
    block_bytes_max: usize,
    /// `buffer[..filled]` holds the file contents from `start` on.
    buffer: Vec<u8>,
    filled: usize,
    start: u64,
    /// The total bytes read.
    pub(crate) read_bytes: u64,
    /// The total bytes checksummed.
    pub(crate) summed_bytes: u64,
    /// [`find_header`](Self::find_header) has seen only zeros after this offset.
    pub(crate) used_end: u64,
}

impl<'a> BlockReader<'a> {
    pub(crate) fn new(file: &'a dyn DiskFile, block_bytes: usize) -> io::Result<Self> {
        Ok(Self { block_bytes, ..Self::growing(file, block_bytes, Vec::new())? })
    }

    /// A reader that reuses `buffer` and starts with small blocks. In a shared log, a group's entries may be
    /// followed by frames of other groups, so a large first read would be wasted.
    pub(crate) fn growing(
        file: &'a dyn DiskFile,
        block_bytes_max: usize,
        buffer: Vec<u8>,
    ) -> io::Result<Self> {
        let len_bytes = file.len_bytes()?;
        Ok(Self {
            file,
            len_bytes,
            block_bytes: SMALL_BLOCK_BYTES.min(block_bytes_max),
            block_bytes_max,
            buffer,
            filled: 0,
            start: 0,
            read_bytes: 0,
            summed_bytes: 0,
            used_end: 0,
        })
    }

    /// Returns the buffer for reuse.
    pub(crate) fn into_buffer(self) -> Vec<u8> {
        self.buffer
    }

    pub(crate) fn len_bytes(&self) -> u64 {
        self.len_bytes
    }

    /// Returns `count` bytes at `offset`, or fewer at the end of the file.
    pub(crate) fn at(&mut self, offset: u64, count: usize) -> io::Result<&[u8]> {
        let end = (offset + count as u64).min(self.len_bytes).max(offset);
        if offset < self.start || self.start + (self.filled as u64) < end {
            self.fill(offset, (end - offset) as usize)?;
        }
        // Clamp to the buffer, since `offset` may be past the end of the file.
        let from = (offset - self.start).min(self.filled as u64) as usize;
        let to = ((end - self.start).min(self.filled as u64) as usize).max(from);
        Ok(&self.buffer[from..to])
    }

    /// Moves the buffer to `offset`, and reads until it holds at least `min_bytes` bytes.
    fn fill(&mut self, offset: u64, min_bytes: usize) -> io::Result<()> {
        let buffered = self.start + self.filled as u64;
        if self.start <= offset && offset <= buffered {
            self.buffer.copy_within((offset - self.start) as usize..self.filled, 0);
            self.filled = (buffered - offset) as usize;
        } else {
            self.filled = 0;
        }
        self.start = offset;
        let remaining = self.len_bytes.saturating_sub(offset);
        let wanted = (min_bytes.max(self.block_bytes) as u64).min(remaining) as usize;
        if self.buffer.len() < wanted {
            // `resize` writes one byte at a time in debug builds, which would double the duration of the
            // tests.
            let mut larger = vec![0; wanted];
            larger[..self.filled].copy_from_slice(&self.buffer[..self.filled]);
            self.buffer = larger;
        }
        while self.filled < min_bytes {
            let at = offset + self.filled as u64;
            let read = match self.file.read_at(at, &mut self.buffer[self.filled..wanted]) {
                Ok(0) => return Err(invalid_data(format!("unexpected end of file at offset {at}"))),
                Ok(read) => read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            };
            self.filled += read;
            self.read_bytes += read as u64;
        }
        self.block_bytes = (4 * self.block_bytes).min(self.block_bytes_max);
        Ok(())
    }

    /// The frame header at `offset`, if it is intact and its body fits into the file. Does not verify the
    /// body.
    pub(crate) fn header(&mut self, offset: u64, id: SegmentId) -> io::Result<Option<FrameHeader>> {
        self.summed_bytes += FRAME_HEADER_BYTES as u64;
        let header = FrameHeader::decode(self.at(offset, FRAME_HEADER_BYTES)?, id);
        Ok(header.filter(|header| {
            offset + FRAME_HEADER_BYTES as u64 + u64::from(header.body_bytes) <= self.len_bytes
        }))
    }

    /// The frame at `offset`, if both its checksums are valid.
    pub(crate) fn frame(&mut self, offset: u64, id: SegmentId) -> io::Result<Option<(FrameHeader, &[u8])>> {
        let Some(header) = self.header(offset, id)? else { return Ok(None) };
        self.summed_bytes += u64::from(header.body_bytes);
        let body = self.at(offset + FRAME_HEADER_BYTES as u64, header.body_bytes as usize)?;
        Ok((crc32fast::hash(body) == header.body_crc).then_some((header, body)))
    }

    /// Finds the first intact frame header at or after `from`, and its offset. Reads no bodies, so the cost
    /// is linear in the file size whatever lengths the headers claim.
    pub(crate) fn find_header(&mut self, from: u64, id: SegmentId) -> io::Result<Option<(u64, FrameHeader)>> {
        let mut at = from;
        while at < self.len_bytes {
            let window = self.at(at, PAGE_BYTES as usize + FRAME_HEADER_BYTES)?;
            let (mut found, mut summed_bytes, mut used_end) = (None, 0, 0);
            if !is_zero(window) {
                used_end = at + window.len() as u64;
                let steps = (0..window.len().min(PAGE_BYTES as usize)).step_by(ALIGN as usize);
                for step in steps.filter(|step| FrameHeader::is_possible(&window[*step..], id)) {
                    summed_bytes += FRAME_HEADER_BYTES as u64;
                    if let Some(header) = FrameHeader::decode(&window[step..], id) {
                        found = Some((at + step as u64, header));
                        break;
                    }
                }
            }
            self.summed_bytes += summed_bytes;
            self.used_end = self.used_end.max(used_end);
            if found.is_some() {
                return Ok(found);
            }
            at += PAGE_BYTES;
        }
        Ok(None)
    }
}

static ZEROS: [u8; PAGE_BYTES as usize] = [0; PAGE_BYTES as usize];

/// Compares page-sized slices, which is fast even in debug builds.
pub(crate) fn is_zero(bytes: &[u8]) -> bool {
    bytes.chunks(ZEROS.len()).all(|chunk| *chunk == ZEROS[..chunk.len()])
}

#[cfg(test)]
mod tests {
    use std::io::IoSlice;

    use super::*;
    use crate::disk::Folder;

    #[test]
    fn reads_any_range_in_any_order() {
        let dir = tempfile::tempdir().unwrap();
        let file = AnyDisk::create(&Folder::new(dir.path()), "a").unwrap();
        let bytes: Vec<u8> = (0..1000_u32).map(|n| (n / 3) as u8).collect();
        file.write_at(0, &[IoSlice::new(&bytes)]).unwrap();
        for block in [1, 64, 5000] {
            let mut reader = BlockReader::new(&*file, block).unwrap();
            for (offset, count) in
                [(0, 10), (5, 100), (105, 0), (700, 20), (3, 900), (990, 100), (1000, 8), (0, 1)]
            {
                let end = (offset + count).min(1000);
                assert_eq!(reader.at(offset as u64, count).unwrap(), &bytes[offset..end], "{offset} {count}");
            }
            assert_eq!(reader.at(2000, 8).unwrap(), []);
        }
    }
}
