//! Records the trace of one value, and compares that of another with it.

use super::sinks::Sink;

/// The initial size of a [`Record`].
const FIRST_BYTES: usize = 512;
/// The room that it has after growing.
const SPARE_BYTES: usize = 4096;

/// A buffer that takes a scalar with plain stores. Without LTO, the copy of a slice calls `memcpy`, even for
/// one byte.
pub(super) struct Record {
    buffer: Vec<u8>,
    length: usize,
}

impl Record {
    pub(super) fn new() -> Self {
        Self { buffer: [0; FIRST_BYTES].to_vec(), length: 0 }
    }

    #[cold]
    fn grow(&mut self, tag: u8, bytes: &[u8]) {
        self.buffer.truncate(self.length);
        self.buffer.reserve(1 + bytes.len() + SPARE_BYTES);
        self.buffer.push(tag);
        self.buffer.extend_from_slice(bytes);
        self.buffer.resize(self.buffer.len() + SPARE_BYTES, 0);
    }
}

impl Sink for Record {
    #[inline(always)]
    fn write(&mut self, tag: u8, bytes: &[u8]) {
        let end = self.length + 1 + bytes.len();
        if let Some([first, rest @ ..]) = self.buffer.get_mut(self.length..end) {
            *first = tag;
            rest.copy_from_slice(bytes);
        } else {
            self.grow(tag, bytes);
        }
        self.length = end;
    }

    #[inline(always)]
    fn write_scalar<const N: usize>(&mut self, tag: u8, bytes: [u8; N]) {
        let end = self.length + 1 + N;
        if let Some([first, rest @ ..]) = self.buffer.get_mut(self.length..)
            && let Some(place) = rest.first_chunk_mut()
        {
            *first = tag;
            *place = bytes;
        } else {
            self.grow(tag, &bytes);
        }
        self.length = end;
    }
}

pub(super) struct Comparison<'a> {
    /// The part of the record that has not been compared yet.
    rest: &'a [u8],
    differs: bool,
}

impl<'a> Comparison<'a> {
    pub(super) fn with(record: &'a Record) -> Self {
        Self { rest: &record.buffer[..record.length], differs: false }
    }

    pub(super) fn is_equal(&self) -> bool {
        !self.differs && self.rest.is_empty()
    }
}

impl Sink for Comparison<'_> {
    #[inline(always)]
    fn write(&mut self, tag: u8, bytes: &[u8]) {
        match self.rest.split_at_checked(1 + bytes.len()) {
            Some(([first, next @ ..], rest)) if *first == tag && next == bytes => self.rest = rest,
            _ => self.differs = true,
        }
    }
}
