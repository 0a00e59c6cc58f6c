//! `WriteBuffer`: gathers the bytes of one vectored write.

use std::io::IoSlice;
use std::ops::Range;

use bytes::Bytes;

/// Ranges of at least this size are written without a copy. For smaller ones, a copy is cheaper than another
/// iovec.
const SHARED_BYTES_MIN: usize = 4 << 10;
/// The capacity retained between writes.
const KEPT_BYTES_MAX: usize = 1 << 20;

/// The contents of one write.
#[derive(Default)]
pub(crate) struct WriteBuffer {
    copied: Vec<u8>,
    parts: Vec<Part>,
    bytes: u64,
    /// Trailing zeros, which `bytes` does not count.
    trailing_zeros: Vec<u8>,
}

enum Part {
    Copied(Range<usize>),
    Shared(Bytes),
}

impl WriteBuffer {
    /// The buffered length, without trailing zeros.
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

    /// Ends the write with `bytes` zeros, to extend the file past its frames.
    pub(crate) fn pad_with_zeros(&mut self, bytes: u64) {
        self.trailing_zeros.resize(bytes as usize, 0);
    }

    pub(crate) fn slices(&self) -> Vec<IoSlice<'_>> {
        let slices = self.parts.iter().map(|part| match part {
            Part::Copied(range) => IoSlice::new(&self.copied[range.clone()]),
            Part::Shared(bytes) => IoSlice::new(bytes),
        });
        let trailing_zeros = (!self.trailing_zeros.is_empty()).then(|| IoSlice::new(&self.trailing_zeros));
        slices.chain(trailing_zeros).collect()
    }

    pub(crate) fn clear(&mut self) {
        self.copied.clear();
        self.copied.shrink_to(KEPT_BYTES_MAX);
        self.parts.clear();
        self.trailing_zeros.clear();
        self.bytes = 0;
    }
}
