//! Bytes that are written one behind the other, from wherever they are.

use std::io::IoSlice;
use std::ops::Range;

use bytes::Bytes;

/// At least so many bytes are written from where they are; fewer are copied, which is cheaper than one more part of a write.
const SHARED_BYTES_MIN: usize = 4 << 10;
/// How much memory is kept between writes.
const KEPT_BYTES_MAX: usize = 1 << 20;

/// What one write consists of.
#[derive(Default)]
pub(crate) struct Parts {
    copied: Vec<u8>,
    parts: Vec<Part>,
    bytes: u64,
    /// Zeros behind all that, which are not counted.
    room: Vec<u8>,
}

enum Part {
    Copied(Range<usize>),
    Shared(Bytes),
}

impl Parts {
    /// How many bytes there are.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn copy(&mut self, bytes: &[u8]) {
        let start = self.copied.len();
        self.copied.extend_from_slice(bytes);
        self.bytes += bytes.len() as u64;
        match self.parts.last_mut() {
            Some(Part::Copied(range)) => range.end = self.copied.len(),
            Some(Part::Shared(_)) | None => self.parts.push(Part::Copied(start..self.copied.len())),
        }
    }

    pub(crate) fn share(&mut self, buffer: &Bytes, range: Range<usize>) {
        if range.len() < SHARED_BYTES_MIN {
            self.copy(&buffer[range]);
        } else {
            self.bytes += range.len() as u64;
            self.parts.push(Part::Shared(buffer.slice(range)));
        }
    }

    /// Writes so many zeros behind the last part, so that the file is longer than what it holds.
    pub(crate) fn leave_room(&mut self, bytes: u64) {
        self.room.resize(bytes as usize, 0);
    }

    pub(crate) fn slices(&self) -> Vec<IoSlice<'_>> {
        let slices = self.parts.iter().map(|part| match part {
            Part::Copied(range) => IoSlice::new(&self.copied[range.clone()]),
            Part::Shared(bytes) => IoSlice::new(bytes),
        });
        let room = (!self.room.is_empty()).then(|| IoSlice::new(&self.room));
        slices.chain(room).collect()
    }

    pub(crate) fn clear(&mut self) {
        self.copied.clear();
        self.copied.shrink_to(KEPT_BYTES_MAX);
        self.parts.clear();
        self.room.clear();
        self.bytes = 0;
    }
}
