//! `Chunks`: orders and buffers the chunks of an upload until its install reads them.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use futures::stream;

use crate::runtime::{SnapshotStream, snapshot_stream};
use crate::sync::lock;

use super::wire::{FIRST_CHUNK_BYTES, Piece};

/// How far a sender may be ahead of the install. This fills 1 Gbit/s at a round trip of 50 ms.
pub(super) const WINDOW_BYTES: u64 = 8 << 20;

/// Dropping it ends the install's stream with an error at the first missing chunk.
pub(super) struct Chunks {
    buffer: Arc<Mutex<Buffer>>,
}

#[derive(Default)]
struct Buffer {
    /// By offset. They do not overlap.
    unread: BTreeMap<u64, Piece>,
    read_bytes: u64,
    has_last: bool,
    has_ended: bool,
    is_abandoned: bool,
    install: Option<Waker>,
    handler: Option<Waker>,
}

impl Chunks {
    /// Also returns the stream for the install.
    pub(super) fn new() -> (Self, SnapshotStream) {
        let buffer = Arc::<Mutex<Buffer>>::default();
        let chunks = Self { buffer: buffer.clone() };
        (chunks, snapshot_stream(stream::poll_fn(move |cx| lock(&buffer).poll_read(cx))))
    }

    /// Returns `false` if `piece` overlaps another, follows the last, or begins outside the window.
    pub(super) fn insert(&self, piece: Piece) -> bool {
        let window_end = self.window_end();
        let mut buffer = lock(&self.buffer);
        if buffer.has_last || window_end <= piece.offset || piece.offset < buffer.end_before(end_of(&piece)) {
            return false;
        }
        buffer.has_last = piece.is_last;
        buffer.unread.insert(piece.offset, piece);
        wake(&mut buffer.install);
        true
    }

    /// Chunks must begin before this offset.
    pub(super) fn window_end(&self) -> u64 {
        match lock(&self.buffer).read_bytes {
            // The install may be queued, along with those of many other groups.
            0 => 2 * FIRST_CHUNK_BYTES as u64,
            read => read + WINDOW_BYTES,
        }
    }

    /// Ready once a further chunk fits into the window. Only one call waits at a time.
    pub(super) fn poll_room(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut buffer = lock(&self.buffer);
        buffer.handler = Some(cx.waker().clone());
        let next = if buffer.has_last { u64::MAX } else { buffer.end_before(u64::MAX) };
        drop(buffer);
        if next < self.window_end() { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl Drop for Chunks {
    fn drop(&mut self) {
        let mut buffer = lock(&self.buffer);
        buffer.is_abandoned = true;
        wake(&mut buffer.install);
    }
}

impl Buffer {
    /// The end of the last chunk that begins before `offset`.
    fn end_before(&self, offset: u64) -> u64 {
        self.unread.range(..offset).next_back().map_or(self.read_bytes, |(_, piece)| end_of(piece))
    }

    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<Option<io::Result<Bytes>>> {
        if self.has_ended {
            return Poll::Ready(None);
        }
        if let Some(piece) = self.unread.remove(&self.read_bytes) {
            self.read_bytes = end_of(&piece);
            self.has_ended = piece.is_last;
            wake(&mut self.handler);
            // Only the last chunk can be empty.
            return Poll::Ready((!piece.data.is_empty()).then_some(Ok(piece.data)));
        }
        if self.is_abandoned {
            self.has_ended = true;
            let error = io::Error::new(io::ErrorKind::ConnectionAborted, "the upload was abandoned");
            return Poll::Ready(Some(Err(error)));
        }
        self.install = Some(cx.waker().clone());
        Poll::Pending
    }
}

fn end_of(piece: &Piece) -> u64 {
    piece.offset + piece.data.len() as u64
}

fn wake(task: &mut Option<Waker>) {
    if let Some(task) = task.take() {
        task.wake();
    }
}
