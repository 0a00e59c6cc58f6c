//! The receiving side of a snapshot transfer. The state machine reads one continuous stream, however often
//! the leader reconnects.

use std::future::poll_fn;
use std::hash::Hasher;
use std::io;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::channel::oneshot;
use futures::stream::try_unfold;
use futures::{FutureExt, StreamExt, TryStreamExt, select_biased};

use crate::message::{InstallSnapshot, ReceivedSnapshot, SnapshotPart};
use crate::runtime::{SnapshotStream, snapshot_stream};
use crate::sync::clock::reached;
use crate::sync::{TaskGuard, Tasks, lock};
use crate::types::{Term, TypeConfig};

use super::Shared;
use super::integrity::{Checksum, checked};

/// An incoming transfer. It exists from the engine's decision to install the snapshot until the install
/// succeeds or fails.
pub(crate) struct Incoming<C: TypeConfig> {
    term: Term,
    leader: C::NodeId,
    /// The first part, which carries the transfer id. Id 0 means that the transfer cannot be resumed.
    first: SnapshotPart,
    state: Mutex<State>,
    installing: Tasks,
}

struct State {
    /// The stream of the current part. `None` from a disconnect until the leader resumes.
    data: Option<SnapshotStream>,
    /// Dropped when `data` is replaced, which completes the call that delivered it.
    replaced: Option<oneshot::Sender<()>>,
    /// When the leader last started a part or probed the offset.
    last_contact: Instant,
    /// When the state machine last got data, or the end of it. Before that, when its turn to install came.
    last_read: Instant,
    reader: Option<Waker>,
    /// The bytes passed to the state machine so far.
    bytes: u64,
    checksum: Checksum,
    /// The install is queued until other snapshots have been installed.
    is_queued: bool,
    /// The state machine's stream has ended with an error.
    has_failed: bool,
}

impl<C: TypeConfig> Incoming<C> {
    /// Also returns a guard, which the installer holds until the install has ended.
    pub(crate) fn new(
        snapshot: &InstallSnapshot<C>,
        data: SnapshotStream,
        now: Instant,
    ) -> (Arc<Self>, TaskGuard) {
        let (installing, guard) = Tasks::new();
        let state = State {
            data: Some(data),
            replaced: None,
            last_contact: now,
            last_read: now,
            reader: None,
            bytes: 0,
            checksum: Checksum::new(),
            is_queued: false,
            has_failed: false,
        };
        let InstallSnapshot { term, leader, part: first, .. } = *snapshot;
        (Arc::new(Self { term, leader, first, state: Mutex::new(state), installing }), guard)
    }

    /// Whether `request` belongs to this transfer.
    pub(crate) fn matches(&self, request: &InstallSnapshot<C>) -> bool {
        let id = (request.term, request.leader, request.part.transfer);
        self.first.transfer != 0 && (self.term, self.leader, self.first.transfer) == id
    }

    /// Handles a resumed part or an offset probe. Resolves with the progress to report to the leader, or with
    /// `None` once the install has ended, in which case the engine has the result.
    ///
    /// A probe means that the leader has abandoned the previous part, so its stream is dropped. The reported
    /// offset therefore stays valid until the next part arrives. A part that starts at any other offset is
    /// stale and is not read.
    pub(crate) async fn receive(
        &self,
        now: Instant,
        part: SnapshotPart,
        data: SnapshotStream,
    ) -> Option<ReceivedSnapshot> {
        let replaced = {
            let mut state = lock(&self.state);
            state.last_contact = now;
            let is_next = !part.is_offset_probe && part.start == state.bytes;
            if part.is_offset_probe || is_next {
                (state.data, state.replaced) = (None, None);
            }
            if !is_next {
                return Some(state.received());
            }
            let (sender, replaced) = oneshot::channel::<()>();
            (state.data, state.replaced) = (Some(data), Some(sender));
            state.reader.take().into_iter().for_each(Waker::wake);
            replaced
        };
        select_biased! {
            () = self.installing.ended().fuse() => None,
            // A later part or probe has replaced this one.
            _ = replaced.fuse() => Some(lock(&self.state).received()),
        }
    }

    /// Records whether the install is queued. The leader waits indefinitely for a queued install, but not for
    /// a hung state machine.
    pub(crate) fn set_queued(&self, is_queued: bool) {
        lock(&self.state).is_queued = is_queued;
    }

    /// How many bytes the state machine has read.
    pub(crate) fn bytes(&self) -> u64 {
        lock(&self.state).bytes
    }

    /// Whether the install has had its turn, and the state machine has got no data for `timeout`.
    pub(crate) fn is_stalled(&self, now: Instant, timeout: Duration) -> bool {
        let state = lock(&self.state);
        !state.is_queued && state.last_read + timeout <= now
    }

    /// Whether the stream has ended in an error.
    pub(crate) fn has_failed(&self) -> bool {
        lock(&self.state).has_failed
    }

    /// The whole snapshot, for the state machine. The stream fails if its length differs from `size_bytes`,
    /// if `cancel` resolves, or if the state machine has waited `snapshot_progress_timeout_ms` without
    /// hearing from the leader.
    pub(crate) fn stream(
        self: &Arc<Self>,
        size_bytes: Option<u64>,
        shared: Arc<Shared<C>>,
        cancel: oneshot::Receiver<()>,
    ) -> SnapshotStream {
        let timeout = Duration::from_millis(shared.config().tuning.snapshot_progress_timeout_ms);
        lock(&self.state).last_read = shared.clock.now();
        let begin = (self.clone(), shared, cancel);
        let data = try_unfold(begin, move |(this, shared, mut cancel)| async move {
            let chunk = select_biased! {
                _ = (&mut cancel).fuse() => {
                    return Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the transfer was cancelled"));
                }
                chunk = poll_fn(|cx| lock(&this.state).poll_chunk(this.first, cx)).fuse() => chunk?,
                reason = this.timed_out(&shared, timeout).fuse() => {
                    return Err(io::Error::new(io::ErrorKind::TimedOut, reason));
                }
            };
            if let Some(chunk) = &chunk {
                let clock = &shared.clock;
                let now = clock.now();
                let at = shared.throttle.reserve(now, chunk.len(), &shared.config().tuning);
                if now < at {
                    reached(&**clock, at).await;
                }
            }
            lock(&this.state).last_read = shared.clock.now();
            Ok(chunk.map(|chunk| (chunk, (this, shared, cancel))))
        });
        let this = self.clone();
        let data = checked(snapshot_stream(data), size_bytes);
        snapshot_stream(data.inspect_err(move |_| lock(&this.state).has_failed = true))
    }

    /// Resolves with a reason once the leader has been silent for `timeout`, or the connection is broken and
    /// the term has changed. Time that the state machine spends on its own I/O does not count.
    async fn timed_out(&self, shared: &Shared<C>, timeout: Duration) -> String {
        let clock = &*shared.clock;
        let began = clock.now();
        loop {
            let (last_contact, is_broken) = {
                let state = lock(&self.state);
                (state.last_contact.max(began), state.data.is_none())
            };
            if is_broken && shared.watch.latest().metrics.term != self.term {
                return "the transfer was interrupted, and its leader was replaced".into();
            }
            let now = clock.now();
            if last_contact + timeout <= now {
                return format!("received no snapshot data for {} ms", timeout.as_millis());
            }
            reached(clock, (last_contact + timeout).min(now + timeout / 10)).await;
        }
    }
}

impl State {
    fn received(&self) -> ReceivedSnapshot {
        ReceivedSnapshot { bytes: self.bytes, checksum: self.checksum.finish(), waits: self.is_queued }
    }

    fn poll_chunk(&mut self, first: SnapshotPart, cx: &mut Context<'_>) -> Poll<io::Result<Option<Bytes>>> {
        self.reader = Some(cx.waker().clone());
        let Some(data) = &mut self.data else { return Poll::Pending };
        let chunk = ready!(data.poll_next_unpin(cx)).transpose();
        match &chunk {
            Ok(Some(chunk)) => {
                self.bytes += chunk.len() as u64;
                self.checksum.write(chunk);
            }
            // A broken connection is not an error yet: the leader may resume.
            Err(error) if first.transfer != 0 && error.kind() != io::ErrorKind::InvalidData => {
                self.data = None;
                return Poll::Pending;
            }
            Ok(None) | Err(_) => {}
        }
        Poll::Ready(chunk)
    }
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on;
    use futures::stream;

    use super::*;
    use crate::config::{Config, Tuning};
    use crate::driver::fakes::{FakeRuntime, shared};
    use crate::message::SnapshotMeta;
    use crate::runtime::AsyncRuntime;
    use crate::testing::U64;
    use crate::types::{LogId, MembershipAt, Recipient};

    fn install_request(
        leader: u64,
        term: Term,
        part: SnapshotPart,
        size_bytes: Option<u64>,
    ) -> InstallSnapshot<U64> {
        let (last, membership) = (LogId::new(1, 9), MembershipAt::default());
        let meta = SnapshotMeta { last, time: Default::default(), membership, size_bytes };
        InstallSnapshot { recipient: Recipient::default(), term, leader, meta, part }
    }

    struct Fixture {
        incoming: Arc<Incoming<U64>>,
        stream: SnapshotStream,
        runtime: FakeRuntime,
        _installing: TaskGuard,
    }

    impl Fixture {
        /// Starts a transfer with this id. Dropping the returned sender cancels it.
        fn new(transfer: u64, data: SnapshotStream, size_bytes: Option<u64>) -> (Self, oneshot::Sender<()>) {
            let runtime = FakeRuntime::new();
            let tuning = Tuning { snapshot_progress_timeout_ms: 100, ..Tuning::default() };
            let (shared, _) = shared(&runtime, Config { tuning, ..Config::default() });
            let part = SnapshotPart { transfer, ..SnapshotPart::default() };
            let snapshot = install_request(2, 0, part, size_bytes);
            let (incoming, _installing) = Incoming::new(&snapshot, data, AsyncRuntime::now(&runtime));
            let (cancel, cancelled) = oneshot::channel();
            let stream = incoming.stream(size_bytes, shared, cancelled);
            (Self { incoming, stream, runtime, _installing }, cancel)
        }

        /// Polls the state machine's stream once.
        fn next(&mut self) -> Option<Option<Result<Bytes, io::ErrorKind>>> {
            let next = self.stream.next().now_or_never()?;
            Some(next.map(|chunk| chunk.map_err(|error| error.kind())))
        }

        /// Resumes at `start`, or probes the offset if that is `None`.
        fn receive(
            &self,
            start: Option<u64>,
            data: SnapshotStream,
        ) -> impl Future<Output = Option<u64>> + Unpin + use<> {
            let (incoming, now) = (self.incoming.clone(), AsyncRuntime::now(&self.runtime));
            let part =
                SnapshotPart { transfer: 7, start: start.unwrap_or(0), is_offset_probe: start.is_none() };
            Box::pin(async move { Some(incoming.receive(now, part, data).await?.bytes) })
        }
    }

    fn chunks(texts: &[&'static str]) -> SnapshotStream {
        let chunks: Vec<_> = texts.iter().map(|text| Ok(Bytes::from_static(text.as_bytes()))).collect();
        snapshot_stream(stream::iter(chunks))
    }

    /// Yields `texts`, then a connection error.
    fn disconnecting(texts: &[&'static str]) -> SnapshotStream {
        snapshot_stream(chunks(texts).chain(stream::iter([Err(io::ErrorKind::ConnectionReset.into())])))
    }

    fn stalling(texts: &[&'static str]) -> SnapshotStream {
        snapshot_stream(chunks(texts).chain(stream::pending()))
    }

    #[test]
    fn stream_fails_unless_size_matches() {
        let cases: [(&[&str], _); 3] = [
            (&["ab", "c"], None),
            (&["ab"], Some(io::ErrorKind::UnexpectedEof)),
            (&["ab", "cd"], Some(io::ErrorKind::InvalidData)),
        ];
        for (texts, error) in cases {
            let (fixture, _cancel) = Fixture::new(7, chunks(texts), Some(3));
            let pieces: Vec<_> = block_on(fixture.stream.collect());
            let last = pieces.last().unwrap().as_ref();
            assert_eq!((pieces.len(), last.err().map(io::Error::kind)), (2, error));
            assert_eq!(fixture.incoming.has_failed(), error.is_some());
        }
    }

    #[test]
    fn stalled_or_cancelled_stream_fails() {
        let (mut fixture, _cancel) = Fixture::new(7, stalling(&[]), None);
        assert_eq!(fixture.next(), None);
        fixture.runtime.advance(Duration::from_millis(99));
        assert_eq!(fixture.next(), None);
        fixture.runtime.advance(Duration::from_millis(1));
        assert_eq!(fixture.next(), Some(Some(Err(io::ErrorKind::TimedOut))));
        assert!(fixture.incoming.has_failed());
        assert_eq!(fixture.next(), Some(None));

        let (mut fixture, cancel) = Fixture::new(7, stalling(&[]), None);
        assert_eq!(fixture.next(), None);
        drop(cancel);
        assert_eq!(fixture.next(), Some(Some(Err(io::ErrorKind::ConnectionAborted))));
    }

    /// A leader that cannot read its snapshot sends a new one, which must not be spliced onto the first.
    #[test]
    fn only_the_same_transfer_resumes() {
        let (fixture, _cancel) = Fixture::new(7, disconnecting(&["ab"]), None);
        for (leader, term, transfer, matches) in
            [(2, 0, 7, true), (2, 0, 8, false), (2, 1, 7, false), (3, 0, 7, false)]
        {
            let part = SnapshotPart { transfer, ..SnapshotPart::default() };
            assert_eq!(fixture.incoming.matches(&install_request(leader, term, part, None)), matches);
        }
        let (fixture, _cancel) = Fixture::new(0, disconnecting(&["ab"]), None);
        assert!(
            !fixture.incoming.matches(&install_request(2, 0, SnapshotPart::default(), None)),
            "id 0 is not resumable"
        );
    }

    #[test]
    fn resumed_stream_repeats_no_bytes() {
        let (mut fixture, _cancel) = Fixture::new(7, disconnecting(&["ab"]), Some(6));
        assert_eq!(fixture.next(), Some(Some(Ok("ab".into()))));
        assert_eq!(fixture.next(), None, "the stream waits for the leader to resume");
        assert_eq!(fixture.receive(None, chunks(&[])).now_or_never(), Some(Some(2)));
        let mut second = fixture.receive(Some(2), stalling(&["c", "d"]));
        assert_eq!((&mut second).now_or_never(), None);
        assert_eq!(fixture.next(), Some(Some(Ok("c".into()))));
        // A delayed duplicate of the second part.
        assert_eq!(fixture.receive(Some(2), chunks(&["cdef"])).now_or_never(), Some(Some(3)));
        assert_eq!(fixture.next(), Some(Some(Ok("d".into()))));
        // The leader abandons the second part, whose stream is still open, and probes.
        assert_eq!(fixture.receive(None, chunks(&[])).now_or_never(), Some(Some(4)));
        assert_eq!(second.now_or_never(), Some(Some(4)));
        assert_eq!(fixture.next(), None);
        let third = fixture.receive(Some(4), chunks(&["ef"]));
        assert_eq!(third.now_or_never(), None, "the response waits for the install");
    }
}
