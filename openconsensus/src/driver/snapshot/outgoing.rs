//! The data of an outgoing snapshot. It is read once, and a suffix is buffered so that the transfer can
//! resume.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::hash::Hasher;
use std::io;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{empty, try_unfold};

use crate::config::{PIECE_BYTES_MAX, RESUME_BUFFER_BYTES_MAX};
use crate::driver::shared::Shared;
use crate::driver::shared::integrity::{Checksum, checked};
use crate::driver::shared::task::guarded;
use crate::message::ReceivedSnapshot;
use crate::runtime::{SnapshotStream, snapshot_stream};
use crate::sync::clock::reached;
use crate::sync::lock;
use crate::types::TypeConfig;

/// The snapshot that one transfer sends.
///
/// It is not reopened after a disconnect. The current snapshot may have changed by then, and reading up to
/// the resume offset would take longer than the peer waits.
pub(super) struct Outgoing<C: TypeConfig> {
    shared: Arc<Shared<C>>,
    source: Mutex<Source>,
}

struct Source {
    data: SnapshotStream,
    /// Whether `data` has ended.
    has_ended: bool,
    /// The unsent remainder of the latest chunk.
    unsent: Bytes,
    /// The most recently sent pieces, and their total size.
    retained: VecDeque<Bytes>,
    retained_bytes: usize,
    /// The index in `retained` of the next piece that the current part sends.
    cursor: usize,
    /// The offset of the first retained piece, and the checksum of all bytes before it.
    start: u64,
    checksum: Checksum,
    /// The number of parts started. Only the latest may read.
    parts: u64,
    progress: Progress,
}

/// How far the network has consumed the snapshot.
#[derive(Clone, Debug)]
pub(super) struct Progress {
    /// When the network last took a piece or first reached the end. Initially the start of the transfer.
    pub(super) last: Instant,
    /// Whether the network has reached the end.
    pub(super) reached_end: bool,
    /// The error that made the snapshot unreadable, if any.
    pub(super) failure: Option<String>,
}

impl<C: TypeConfig> Outgoing<C> {
    pub(super) fn new(data: SnapshotStream, size_bytes: Option<u64>, shared: Arc<Shared<C>>) -> Arc<Self> {
        let progress = Progress { last: shared.clock.now(), reached_end: false, failure: None };
        let source = Mutex::new(Source {
            data: checked(data, size_bytes),
            has_ended: false,
            unsent: Bytes::new(),
            retained: VecDeque::new(),
            retained_bytes: 0,
            cursor: 0,
            start: 0,
            checksum: Checksum::new(),
            parts: 0,
            progress,
        });
        Arc::new(Self { shared, source })
    }

    pub(super) fn progress(&self) -> Progress {
        lock(&self.source).progress.clone()
    }

    /// Records that the peer has queued the install, which counts as progress.
    pub(super) fn peer_waits(&self, now: Instant) {
        lock(&self.source).progress.last = now;
    }

    /// Whether the network has taken any data.
    pub(super) fn has_begun(&self) -> bool {
        let source = lock(&self.source);
        source.start != 0 || !source.retained.is_empty()
    }

    /// Starts the next part and returns its data. Further reads from the previous part fail.
    pub(super) fn part(self: &Arc<Self>) -> SnapshotStream {
        let number = {
            let mut source = lock(&self.source);
            source.parts += 1;
            source.parts
        };
        snapshot_stream(try_unfold(self.clone(), move |this| async move {
            let piece = poll_fn(|cx| this.poll_piece(number, cx)).await?;
            let clock = &this.shared.clock;
            let mut at = clock.now();
            if let Some(piece) = &piece {
                at = this.shared.throttle.reserve(at, piece.len(), &this.shared.config().tuning);
            }
            // `at` lies in the future if the throttle delays this piece. That delay must not count against
            // the peer.
            lock(&this.source).taken(at, piece.is_none());
            if clock.now() < at {
                reached(&**clock, at).await;
            }
            Ok(piece.map(|piece| (piece, this)))
        }))
    }

    /// The network polls the state machine's stream. A panic in that must stop the node, and not pass for the
    /// network's.
    fn poll_piece(&self, number: u64, cx: &mut Context<'_>) -> Poll<io::Result<Option<Bytes>>> {
        guarded(|| lock(&self.source).poll_piece(number, cx)).unwrap_or_else(|panic| {
            self.shared.stop((*panic).clone());
            Poll::Ready(Err(io::Error::other(panic)))
        })
    }

    /// Makes the next part start at the peer's offset. Fails if those bytes are no longer retained, or if the
    /// peer's checksum differs.
    pub(super) fn resume_at(&self, received: &ReceivedSnapshot) -> Result<(), String> {
        lock(&self.source).resume_at(received)
    }
}

impl Source {
    fn poll_piece(&mut self, number: u64, cx: &mut Context<'_>) -> Poll<io::Result<Option<Bytes>>> {
        if number != self.parts {
            return Poll::Ready(Err(io::Error::other("this part of the transfer was abandoned")));
        }
        if let Some(piece) = self.retained.get(self.cursor) {
            self.cursor += 1;
            return Poll::Ready(Ok(Some(piece.clone())));
        }
        while self.unsent.is_empty() {
            if self.has_ended {
                return Poll::Ready(Ok(None));
            }
            match ready!(self.data.poll_next_unpin(cx)).transpose() {
                Ok(Some(chunk)) => self.unsent = chunk,
                // Close the snapshot now, so that a long install does not keep its disk space here.
                Ok(None) => (self.has_ended, self.data) = (true, snapshot_stream(empty())),
                Err(error) => {
                    self.progress.failure = Some(error.to_string());
                    return Poll::Ready(Err(error));
                }
            }
        }
        let piece = self.unsent.split_to(self.unsent.len().min(PIECE_BYTES_MAX));
        self.retain(piece.clone());
        Poll::Ready(Ok(Some(piece)))
    }

    fn retain(&mut self, piece: Bytes) {
        self.retained_bytes += piece.len();
        self.retained.push_back(piece);
        while RESUME_BUFFER_BYTES_MAX < self.retained_bytes {
            let first = self.retained.front().map_or(0, Bytes::len);
            self.discard(first);
        }
        self.cursor = self.retained.len();
    }

    /// Discards the first `bytes` of the oldest retained piece.
    fn discard(&mut self, bytes: usize) {
        let Some(first) = self.retained.front_mut() else { return };
        let discarded = first.split_to(bytes);
        if first.is_empty() {
            self.retained.pop_front();
        }
        self.retained_bytes -= discarded.len();
        self.start += discarded.len() as u64;
        self.checksum.write(&discarded);
    }

    fn taken(&mut self, at: Instant, is_end: bool) {
        // Reaching the end again after a resume is not progress.
        if !self.progress.reached_end {
            self.progress.last = at;
            self.progress.reached_end = is_end;
        }
    }

    fn resume_at(&mut self, received: &ReceivedSnapshot) -> Result<(), String> {
        while self.start < received.bytes
            && let Some(first) = self.retained.front()
        {
            let to_discard = usize::try_from(received.bytes - self.start).unwrap_or(usize::MAX);
            self.discard(to_discard.min(first.len()));
        }
        if self.start != received.bytes {
            return Err(format!(
                "the peer has {} bytes, but the resume buffer starts at {}",
                received.bytes, self.start
            ));
        }
        if self.checksum.finish() != received.checksum {
            return Err(format!(
                "checksum mismatch in the {} bytes that the peer has received",
                received.bytes
            ));
        }
        self.cursor = 0;
        self.progress.reached_end &= self.retained.is_empty();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::executor::block_on;
    use futures::{FutureExt, stream};

    use super::*;
    use crate::config::Config;
    use crate::driver::fakes::{FakeRuntime, shared};
    use crate::runtime::AsyncRuntime;
    use crate::testing::U64;

    fn outgoing(
        chunks: Vec<io::Result<Bytes>>,
        size_bytes: Option<u64>,
    ) -> (Arc<Outgoing<U64>>, FakeRuntime) {
        let runtime = FakeRuntime::new();
        let (shared, _) = shared(&runtime, Config::default());
        (Outgoing::new(snapshot_stream(stream::iter(chunks)), size_bytes, shared), runtime)
    }

    fn received(bytes: &[u8]) -> ReceivedSnapshot {
        let mut checksum = Checksum::new();
        checksum.write(bytes);
        ReceivedSnapshot { bytes: bytes.len() as u64, checksum: checksum.finish(), waits: false }
    }

    fn taken(part: SnapshotStream) -> Vec<u8> {
        block_on(part.map(Result::unwrap).collect::<Vec<_>>()).concat()
    }

    #[test]
    fn panic_of_the_stream_stops_the_node() {
        let (shared, _) = shared(&FakeRuntime::new(), Config::default());
        let data = snapshot_stream(stream::poll_fn(|_| panic!("a bug in the stream")));
        block_on(Outgoing::new(data, None, shared.clone()).part().next()).unwrap().unwrap_err();
        assert_eq!(shared.reason(), crate::Fatal::Panicked("a bug in the stream".into()));
    }

    #[test]
    fn large_chunk_is_split_into_pieces() {
        let bytes: Vec<u8> = (0..3 * PIECE_BYTES_MAX + 1).map(|n| n as u8).collect();
        let (outgoing, _) = outgoing(vec![Ok(bytes.clone().into()), Ok(Bytes::new())], None);
        let pieces: Vec<_> = block_on(outgoing.part().map(Result::unwrap).collect());
        assert_eq!((pieces.len(), pieces.concat() == bytes), (4, true));
    }

    #[test]
    fn progress_tracks_pieces_and_end() {
        let (outgoing, runtime) = outgoing(vec![Ok(Bytes::from_static(b"a"))], Some(1));
        let (began, mut part) = (AsyncRuntime::now(&runtime), outgoing.part());
        for (ms, reached_end) in [(5, false), (10, true)] {
            runtime.advance(Duration::from_millis(5));
            assert_eq!(block_on(part.next()).is_none(), reached_end);
            let progress = outgoing.progress();
            assert_eq!(
                (progress.last - began, progress.reached_end),
                (Duration::from_millis(ms), reached_end)
            );
        }
        assert_eq!(outgoing.progress().failure, None);
    }

    /// The sender must be able to distinguish a local read error from a peer that rejects the snapshot.
    #[test]
    fn read_error_or_wrong_size_is_recorded() {
        let chunk = |text: &'static str| Ok(Bytes::from_static(text.as_bytes()));
        for (chunks, expected) in [
            (vec![chunk("ab"), Err(io::Error::other("bit rot"))], "bit rot"),
            (vec![chunk("ab")], "the snapshot is 1 bytes shorter than its declared size"),
            (vec![chunk("ab"), chunk("cd")], "the snapshot is longer than its declared size"),
        ] {
            let (outgoing, _) = outgoing(chunks, Some(3));
            let pieces: Vec<_> = block_on(outgoing.part().collect());
            assert!(pieces.len() == 2 && pieces[1].is_err(), "{pieces:?}");
            assert_eq!(outgoing.progress().failure.as_deref(), Some(expected));
            assert!(!outgoing.progress().reached_end);
        }
    }

    #[test]
    fn resumes_at_any_offset() {
        let bytes: Vec<u8> = (0..5 * PIECE_BYTES_MAX).map(|n| (n / 7) as u8).collect();
        let chunks = bytes.chunks(100_001).map(|chunk| Ok(Bytes::copy_from_slice(chunk))).collect();
        let (outgoing, _) = outgoing(chunks, Some(bytes.len() as u64));
        let mut first = outgoing.part();
        (0..4).for_each(|_| assert!(block_on(first.next()).unwrap().is_ok()));
        for offset in [0, 3, 70_000] {
            outgoing.resume_at(&received(&bytes[..offset])).unwrap();
            let mut part = outgoing.part();
            assert_eq!(block_on(part.next()).unwrap().unwrap()[..9], bytes[offset..offset + 9]);
        }
        assert!(block_on(first.next()).unwrap().is_err(), "the first part was abandoned");
        outgoing.resume_at(&received(&bytes[..80_000])).unwrap();
        assert!(taken(outgoing.part()) == bytes[80_000..]);
        // The peer received all data, but not the end of the stream.
        outgoing.resume_at(&received(&bytes)).unwrap();
        assert!(outgoing.progress().reached_end);
        assert_eq!(outgoing.part().next().now_or_never().map(|end| end.is_none()), Some(true));
    }

    #[test]
    fn resume_fails_on_old_offset_or_checksum_mismatch() {
        let bytes = vec![7; RESUME_BUFFER_BYTES_MAX + 100_000];
        let (outgoing, _) = outgoing(vec![Ok(bytes.clone().into())], None);
        assert!(taken(outgoing.part()) == bytes);
        let error = outgoing.resume_at(&received(&bytes[..100])).unwrap_err();
        assert!(error.contains("the peer has 100 bytes"), "{error}");
        let error = outgoing.resume_at(&received(&vec![8; RESUME_BUFFER_BYTES_MAX])).unwrap_err();
        assert!(error.contains("checksum mismatch"), "{error}");
    }
}
