//! A snapshot that leaves: read once, however often its connection breaks.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::hash::Hasher;
use std::io;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::try_unfold;

use crate::clock::reached;
use crate::driver::state::integrity::{Checksum, checked};
use crate::driver::state::shared::Shared;
use crate::message::ReceivedSnapshot;
use crate::runtime::{SnapshotStream, snapshot_stream};
use crate::sync::lock;
use crate::type_config::TypeConfig;

/// A chunk that is larger than this is cut into pieces, so that its progress can be seen.
pub(crate) const PIECE_BYTES_MAX: usize = 64 << 10;

/// So many bytes are kept after they were taken. It is more than a connection holds: a peer that lacks more than these has to
/// be sent all of the snapshot again.
pub(crate) const KEPT_BYTES_MAX: usize = 24 << 20;

/// The snapshot that one transfer sends.
///
/// It is not opened again after a break. The current snapshot may be another one by then, and to read up to where the transfer
/// was would take longer than the peer waits.
pub(super) struct Outgoing<C: TypeConfig> {
    shared: Arc<Shared<C>>,
    source: Mutex<Source>,
}

struct Source {
    data: SnapshotStream,
    /// Whether all of it was read.
    is_read: bool,
    /// Of the latest chunk, and not taken yet.
    rest: Bytes,
    /// The last pieces that were taken, and how many bytes they have.
    kept: VecDeque<Bytes>,
    kept_bytes: usize,
    /// How many of them the present part of the transfer has taken again.
    repeated: usize,
    /// How many bytes come before the first piece that is kept, and their checksum.
    start: u64,
    checksum: Checksum,
    /// How many parts have begun. Only the latest may take anything.
    parts: u64,
    progress: Progress,
}

/// How far a network has come with taking a snapshot.
#[derive(Clone, Debug)]
pub(super) struct Progress {
    /// When a piece was last taken, or the end for the first time, or the transfer began.
    pub(super) last: Instant,
    /// Whether the end was taken.
    pub(super) all_taken: bool,
    /// Why the snapshot cannot be read, if it cannot.
    pub(super) failure: Option<String>,
}

impl<C: TypeConfig> Outgoing<C> {
    pub(super) fn new(data: SnapshotStream, size_bytes: Option<u64>, shared: Arc<Shared<C>>) -> Arc<Self> {
        let progress = Progress { last: shared.clock.now(), all_taken: false, failure: None };
        let source = Mutex::new(Source {
            data: checked(data, size_bytes),
            is_read: false,
            rest: Bytes::new(),
            kept: VecDeque::new(),
            kept_bytes: 0,
            repeated: 0,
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

    /// The peer installs other snapshots first, which counts as progress.
    pub(super) fn peer_waits(&self, now: Instant) {
        lock(&self.source).progress.last = now;
    }

    /// Whether a network has taken anything.
    pub(super) fn has_begun(&self) -> bool {
        let source = lock(&self.source);
        source.start != 0 || !source.kept.is_empty()
    }

    /// The bytes that the next part of the transfer brings, in small pieces. What the part before it still takes is an error.
    pub(super) fn part(self: &Arc<Self>) -> SnapshotStream {
        let number = {
            let mut source = lock(&self.source);
            source.parts += 1;
            source.parts
        };
        snapshot_stream(try_unfold(self.clone(), move |this| async move {
            let piece = poll_fn(|cx| lock(&this.source).poll_piece(number, cx)).await?;
            let clock = &this.shared.clock;
            let mut at = clock.now();
            if let Some(piece) = &piece {
                at = this.shared.traffic.pass(at, piece.len(), &this.shared.config().tuning);
            }
            // In the future, if it has to wait: that is not the fault of the peer.
            lock(&this.source).taken(at, piece.is_none());
            if clock.now() < at {
                reached(&**clock, at).await;
            }
            Ok(piece.map(|piece| (piece, this)))
        }))
    }

    /// The next part begins behind what the peer has. An error says why that cannot be.
    pub(super) fn go_on_behind(&self, received: &ReceivedSnapshot) -> Result<(), String> {
        lock(&self.source).go_on_behind(received)
    }
}

impl Source {
    fn poll_piece(&mut self, number: u64, cx: &mut Context<'_>) -> Poll<io::Result<Option<Bytes>>> {
        if number != self.parts {
            return Poll::Ready(Err(io::Error::other("this part of the transfer was given up")));
        }
        if let Some(piece) = self.kept.get(self.repeated) {
            self.repeated += 1;
            return Poll::Ready(Ok(Some(piece.clone())));
        }
        while self.rest.is_empty() {
            if self.is_read {
                return Poll::Ready(Ok(None));
            }
            match ready!(self.data.poll_next_unpin(cx)).transpose() {
                Ok(Some(chunk)) => self.rest = chunk,
                Ok(None) => self.is_read = true,
                Err(error) => {
                    self.progress.failure = Some(error.to_string());
                    return Poll::Ready(Err(error));
                }
            }
        }
        let piece = self.rest.split_to(self.rest.len().min(PIECE_BYTES_MAX));
        self.keep(piece.clone());
        Poll::Ready(Ok(Some(piece)))
    }

    fn keep(&mut self, piece: Bytes) {
        self.kept_bytes += piece.len();
        self.kept.push_back(piece);
        while KEPT_BYTES_MAX < self.kept_bytes {
            let first = self.kept.front().map_or(0, Bytes::len);
            self.forget(first);
        }
        self.repeated = self.kept.len();
    }

    /// Forgets so many bytes of the first piece that is kept.
    fn forget(&mut self, bytes: usize) {
        let Some(first) = self.kept.front_mut() else { return };
        let gone = first.split_to(bytes);
        if first.is_empty() {
            self.kept.pop_front();
        }
        self.kept_bytes -= gone.len();
        self.start += gone.len() as u64;
        self.checksum.write(&gone);
    }

    fn taken(&mut self, at: Instant, is_end: bool) {
        // Whoever asks for the end again has not moved: the peer is installing.
        if !self.progress.all_taken {
            self.progress.last = at;
            self.progress.all_taken = is_end;
        }
    }

    fn go_on_behind(&mut self, received: &ReceivedSnapshot) -> Result<(), String> {
        while self.start < received.bytes
            && let Some(first) = self.kept.front()
        {
            let behind = usize::try_from(received.bytes - self.start).unwrap_or(usize::MAX);
            self.forget(behind.min(first.len()));
        }
        if self.start != received.bytes {
            return Err(format!(
                "the peer has {} bytes, and those from {} on are left",
                received.bytes, self.start
            ));
        }
        if self.checksum.finish() != received.checksum {
            return Err(format!(
                "the {} bytes that the peer has are not those that were sent",
                received.bytes
            ));
        }
        self.repeated = 0;
        self.progress.all_taken &= self.kept.is_empty();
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
    fn a_large_chunk_leaves_in_pieces_and_whole() {
        let bytes: Vec<u8> = (0..3 * PIECE_BYTES_MAX + 1).map(|n| n as u8).collect();
        let (outgoing, _) = outgoing(vec![Ok(bytes.clone().into()), Ok(Bytes::new())], None);
        let pieces: Vec<_> = block_on(outgoing.part().map(Result::unwrap).collect());
        assert_eq!((pieces.len(), pieces.concat() == bytes), (4, true));
    }

    #[test]
    fn its_progress_shows_pieces_and_the_end() {
        let (outgoing, runtime) = outgoing(vec![Ok(Bytes::from_static(b"a"))], Some(1));
        let (began, mut part) = (AsyncRuntime::now(&runtime), outgoing.part());
        for (ms, all_taken) in [(5, false), (10, true)] {
            runtime.advance(Duration::from_millis(5));
            assert_eq!(block_on(part.next()).is_none(), all_taken);
            let progress = outgoing.progress();
            assert_eq!((progress.last - began, progress.all_taken), (Duration::from_millis(ms), all_taken));
        }
        assert_eq!(outgoing.progress().failure, None);
    }

    /// Whoever watches must be able to tell a snapshot that cannot be read here from a peer that does not want it.
    #[test]
    fn a_snapshot_that_cannot_be_read_or_has_another_size_says_so() {
        let chunk = |text: &'static str| Ok(Bytes::from_static(text.as_bytes()));
        for (chunks, expected) in [
            (vec![chunk("ab"), Err(io::Error::other("bit rot"))], "bit rot"),
            (vec![chunk("ab")], "the snapshot ends 1 bytes before its size says"),
            (vec![chunk("ab"), chunk("cd")], "the snapshot has more bytes than its size says"),
        ] {
            let (outgoing, _) = outgoing(chunks, Some(3));
            let pieces: Vec<_> = block_on(outgoing.part().collect());
            assert!(pieces.len() == 2 && pieces[1].is_err(), "{pieces:?}");
            assert_eq!(outgoing.progress().failure.as_deref(), Some(expected));
            assert!(!outgoing.progress().all_taken);
        }
    }

    #[test]
    fn the_next_part_begins_behind_what_the_peer_has_however_that_was_cut() {
        let bytes: Vec<u8> = (0..5 * PIECE_BYTES_MAX).map(|n| (n / 7) as u8).collect();
        let chunks = bytes.chunks(100_001).map(|chunk| Ok(Bytes::copy_from_slice(chunk))).collect();
        let (outgoing, _) = outgoing(chunks, Some(bytes.len() as u64));
        let mut first = outgoing.part();
        (0..4).for_each(|_| assert!(block_on(first.next()).unwrap().is_ok()));
        for behind in [0, 3, 70_000] {
            outgoing.go_on_behind(&received(&bytes[..behind])).unwrap();
            let mut part = outgoing.part();
            assert_eq!(block_on(part.next()).unwrap().unwrap()[..9], bytes[behind..behind + 9]);
        }
        assert!(block_on(first.next()).unwrap().is_err(), "it was given up");
        outgoing.go_on_behind(&received(&bytes[..80_000])).unwrap();
        assert!(taken(outgoing.part()) == bytes[80_000..]);
        // All was taken, and the end was lost.
        outgoing.go_on_behind(&received(&bytes)).unwrap();
        assert!(outgoing.progress().all_taken);
        assert_eq!(outgoing.part().next().now_or_never().map(|end| end.is_none()), Some(true));
    }

    #[test]
    fn a_peer_that_has_other_bytes_or_lacks_too_many_does_not_get_the_rest() {
        let bytes = vec![7; KEPT_BYTES_MAX + 100_000];
        let (outgoing, _) = outgoing(vec![Ok(bytes.clone().into())], None);
        assert!(taken(outgoing.part()) == bytes);
        let error = outgoing.go_on_behind(&received(&bytes[..100])).unwrap_err();
        assert!(error.contains("the peer has 100 bytes"), "{error}");
        let error = outgoing.go_on_behind(&received(&vec![8; KEPT_BYTES_MAX])).unwrap_err();
        assert!(error.contains("are not those that were sent"), "{error}");
    }
}
