//! A snapshot that arrives: one stream for the state machine, however often the connection breaks.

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

use crate::clock::reached;
use crate::entry::Term;
use crate::message::{InstallSnapshot, ReceivedSnapshot, SnapshotPart};
use crate::runtime::{SnapshotStream, snapshot_stream};
use crate::sync::{TaskGuard, Tasks, lock};
use crate::type_config::TypeConfig;

use super::integrity::{Checksum, checked};
use super::shared::Shared;

/// The transfer that brings a snapshot, from the moment in which it is to be installed until it is, or cannot be.
pub(crate) struct Incoming<C: TypeConfig> {
    term: Term,
    leader: C::NodeId,
    /// Which bytes came first. It names the transfer.
    first: SnapshotPart,
    state: Mutex<State>,
    installing: Tasks,
}

struct State {
    /// Brings what comes next. `None` after a break, until the leader has made another connection.
    data: Option<SnapshotStream>,
    /// Dropped when `data` is replaced.
    replaced: Option<oneshot::Sender<()>>,
    /// When the leader last began something.
    heard: Instant,
    reader: Option<Waker>,
    /// What the state machine has got.
    bytes: u64,
    checksum: Checksum,
    /// Other snapshots are installed first.
    waits: bool,
    /// The stream of the state machine has ended in an error.
    has_failed: bool,
}

impl<C: TypeConfig> Incoming<C> {
    /// Comes with a guard for as long as the snapshot is being installed.
    pub(crate) fn new(
        snapshot: &InstallSnapshot<C>,
        data: SnapshotStream,
        now: Instant,
    ) -> (Arc<Self>, TaskGuard) {
        let (installing, guard) = Tasks::new();
        let state = State {
            data: Some(data),
            replaced: None,
            heard: now,
            reader: None,
            bytes: 0,
            checksum: Checksum::new(),
            waits: false,
            has_failed: false,
        };
        let InstallSnapshot { term, leader, part: first, .. } = *snapshot;
        (Arc::new(Self { term, leader, first, state: Mutex::new(state), installing }), guard)
    }

    /// Whether `request` belongs to this transfer.
    pub(crate) fn is_meant(&self, request: &InstallSnapshot<C>) -> bool {
        let name = (request.term, request.leader, request.part.transfer);
        self.first.transfer != 0 && (self.term, self.leader, self.first.transfer) == name
    }

    /// The leader goes on with the transfer, or asks about it. Resolves with what to tell it, or with `None` when the installation is over: the
    /// engine knows what came of it.
    ///
    /// Whoever asks has given up what it sent before, so nothing more of that is taken: what is said here stays true until the
    /// next part comes. A part that does not begin there is late, and is not read.
    pub(crate) async fn receive(
        &self,
        now: Instant,
        part: SnapshotPart,
        data: SnapshotStream,
    ) -> Option<ReceivedSnapshot> {
        let replaced = {
            let mut state = lock(&self.state);
            state.heard = now;
            let fits = !part.is_question && part.start == state.bytes;
            if part.is_question || fits {
                (state.data, state.replaced) = (None, None);
            }
            if !fits {
                return Some(state.received());
            }
            let (sender, replaced) = oneshot::channel::<()>();
            (state.data, state.replaced) = (Some(data), Some(sender));
            state.reader.take().into_iter().for_each(Waker::wake);
            replaced
        };
        select_biased! {
            () = self.installing.ended().fuse() => None,
            // It was dropped.
            _ = replaced.fuse() => Some(lock(&self.state).received()),
        }
    }

    /// Whether other snapshots are installed first. The leader waits for those indefinitely, but not for a hung state machine.
    pub(crate) fn set_waiting(&self, waits: bool) {
        lock(&self.state).waits = waits;
    }

    /// How many bytes the state machine has read.
    pub(crate) fn bytes(&self) -> u64 {
        lock(&self.state).bytes
    }

    /// Whether the stream has ended in an error.
    pub(crate) fn has_failed(&self) -> bool {
        lock(&self.state).has_failed
    }

    /// All bytes, for the state machine. Ends in an error also when they are more or fewer than were announced, when nothing has come from the
    /// leader for `snapshot_progress_timeout_ms` while the state machine waited for it, and when `cancel` resolves.
    pub(crate) fn stream(
        self: &Arc<Self>,
        size_bytes: Option<u64>,
        shared: Arc<Shared<C>>,
        cancel: oneshot::Receiver<()>,
    ) -> SnapshotStream {
        let timeout = Duration::from_millis(shared.config().tuning.snapshot_progress_timeout_ms);
        let begin = (self.clone(), shared, cancel);
        let data = try_unfold(begin, move |(this, shared, mut cancel)| async move {
            let chunk = select_biased! {
                _ = (&mut cancel).fuse() => {
                    return Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the transfer was given up"));
                }
                chunk = poll_fn(|cx| lock(&this.state).poll_chunk(this.first, cx)).fuse() => chunk?,
                reason = this.no_more(&shared, timeout).fuse() => {
                    return Err(io::Error::new(io::ErrorKind::TimedOut, reason));
                }
            };
            if let Some(chunk) = &chunk {
                let clock = &shared.clock;
                let now = clock.now();
                let at = shared.traffic.pass(now, chunk.len(), &shared.config().tuning);
                if now < at {
                    reached(&**clock, at).await;
                }
            }
            Ok(chunk.map(|chunk| (chunk, (this, shared, cancel))))
        });
        let this = self.clone();
        let data = checked(snapshot_stream(data), size_bytes);
        snapshot_stream(data.inspect_err(move |_| lock(&this.state).has_failed = true))
    }

    /// Resolves when the leader has done nothing for too long, or the connection has broken and another leader has come. Time that the
    /// state machine spends on its own disk does not count.
    async fn no_more(&self, shared: &Shared<C>, timeout: Duration) -> String {
        let clock = &*shared.clock;
        let began = clock.now();
        loop {
            let (heard, is_broken) = {
                let state = lock(&self.state);
                (state.heard.max(began), state.data.is_none())
            };
            if is_broken && shared.watch.latest().term != self.term {
                return "the transfer was interrupted, and its leader was replaced".into();
            }
            let now = clock.now();
            if heard + timeout <= now {
                return format!("no bytes of the snapshot came for {} ms", timeout.as_millis());
            }
            reached(clock, (heard + timeout).min(now + timeout / 10)).await;
        }
    }
}

impl State {
    fn received(&self) -> ReceivedSnapshot {
        ReceivedSnapshot { bytes: self.bytes, checksum: self.checksum.finish(), waits: self.waits }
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
            // Only the connection has broken.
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
    use crate::entry::LogId;
    use crate::identity::Recipient;
    use crate::membership::MembershipAt;
    use crate::message::SnapshotMeta;
    use crate::runtime::AsyncRuntime;
    use crate::testing::U64;

    fn announced(
        leader: u64,
        term: Term,
        part: SnapshotPart,
        size_bytes: Option<u64>,
    ) -> InstallSnapshot<U64> {
        let (last, membership) = (LogId::new(1, 9), MembershipAt::default());
        let meta = SnapshotMeta { last, time: Default::default(), membership, size_bytes };
        InstallSnapshot { recipient: Recipient::default(), term, leader, meta, part }
    }

    struct World {
        incoming: Arc<Incoming<U64>>,
        stream: SnapshotStream,
        runtime: FakeRuntime,
        _installing: TaskGuard,
    }

    impl World {
        /// A snapshot that comes in a transfer of this name, and what gives it up.
        fn new(transfer: u64, data: SnapshotStream, size_bytes: Option<u64>) -> (Self, oneshot::Sender<()>) {
            let runtime = FakeRuntime::new();
            let tuning = Tuning { snapshot_progress_timeout_ms: 100, ..Tuning::default() };
            let (shared, _) = shared(&runtime, Config { tuning, ..Config::default() });
            let part = SnapshotPart { transfer, ..SnapshotPart::default() };
            let snapshot = announced(2, 0, part, size_bytes);
            let (incoming, _installing) = Incoming::new(&snapshot, data, AsyncRuntime::now(&runtime));
            let (cancel, cancelled) = oneshot::channel();
            let stream = incoming.stream(size_bytes, shared, cancelled);
            (Self { incoming, stream, runtime, _installing }, cancel)
        }

        /// What the state machine gets now.
        fn next(&mut self) -> Option<Option<Result<Bytes, io::ErrorKind>>> {
            let next = self.stream.next().now_or_never()?;
            Some(next.map(|chunk| chunk.map_err(|error| error.kind())))
        }

        /// The leader goes on at `start`, or asks.
        fn receive(
            &self,
            start: Option<u64>,
            data: SnapshotStream,
        ) -> impl Future<Output = Option<u64>> + Unpin + use<> {
            let (incoming, now) = (self.incoming.clone(), AsyncRuntime::now(&self.runtime));
            let part = SnapshotPart { transfer: 7, start: start.unwrap_or(0), is_question: start.is_none() };
            Box::pin(async move { Some(incoming.receive(now, part, data).await?.bytes) })
        }
    }

    fn chunks(texts: &[&'static str]) -> SnapshotStream {
        let chunks: Vec<_> = texts.iter().map(|text| Ok(Bytes::from_static(text.as_bytes()))).collect();
        snapshot_stream(stream::iter(chunks))
    }

    /// Brings this, and then the connection breaks, or falls silent.
    fn cut(texts: &[&'static str]) -> SnapshotStream {
        snapshot_stream(chunks(texts).chain(stream::iter([Err(io::ErrorKind::ConnectionReset.into())])))
    }

    fn silent(texts: &[&'static str]) -> SnapshotStream {
        snapshot_stream(chunks(texts).chain(stream::pending()))
    }

    #[test]
    fn a_stream_that_is_whole_passes_and_one_of_the_wrong_size_ends_in_an_error() {
        let cases: [(&[&str], _); 3] = [
            (&["ab", "c"], None),
            (&["ab"], Some(io::ErrorKind::UnexpectedEof)),
            (&["ab", "cd"], Some(io::ErrorKind::InvalidData)),
        ];
        for (texts, error) in cases {
            let (world, _cancel) = World::new(7, chunks(texts), Some(3));
            let pieces: Vec<_> = block_on(world.stream.collect());
            let last = pieces.last().unwrap().as_ref();
            assert_eq!((pieces.len(), last.err().map(io::Error::kind)), (2, error));
            assert_eq!(world.incoming.has_failed(), error.is_some());
        }
    }

    #[test]
    fn a_stream_that_stalls_or_is_given_up_ends_in_an_error() {
        let (mut world, _cancel) = World::new(7, silent(&[]), None);
        assert_eq!(world.next(), None);
        world.runtime.advance(Duration::from_millis(99));
        assert_eq!(world.next(), None);
        world.runtime.advance(Duration::from_millis(1));
        assert_eq!(world.next(), Some(Some(Err(io::ErrorKind::TimedOut))));
        assert!(world.incoming.has_failed());
        assert_eq!(world.next(), Some(None));

        let (mut world, cancel) = World::new(7, silent(&[]), None);
        assert_eq!(world.next(), None);
        drop(cancel);
        assert_eq!(world.next(), Some(Some(Err(io::ErrorKind::ConnectionAborted))));
    }

    /// A leader that could not read its snapshot any more sent another one. It was taken for the rest of the first, again and again.
    #[test]
    fn another_transfer_of_the_same_leader_is_not_the_rest_of_this_one() {
        let (world, _cancel) = World::new(7, cut(&["ab"]), None);
        for (leader, term, transfer, is_meant) in
            [(2, 0, 7, true), (2, 0, 8, false), (2, 1, 7, false), (3, 0, 7, false)]
        {
            let part = SnapshotPart { transfer, ..SnapshotPart::default() };
            assert_eq!(world.incoming.is_meant(&announced(leader, term, part, None)), is_meant);
        }
        let (world, _cancel) = World::new(0, cut(&["ab"]), None);
        assert!(!world.incoming.is_meant(&announced(2, 0, SnapshotPart::default(), None)), "it has no name");
    }

    #[test]
    fn a_stream_that_breaks_goes_on_with_the_next_part_and_no_byte_comes_twice() {
        let (mut world, _cancel) = World::new(7, cut(&["ab"]), Some(6));
        assert_eq!(world.next(), Some(Some(Ok("ab".into()))));
        assert_eq!(world.next(), None, "it waits for the rest");
        assert_eq!(world.receive(None, chunks(&[])).now_or_never(), Some(Some(2)));
        let mut second = world.receive(Some(2), silent(&["c", "d"]));
        assert_eq!((&mut second).now_or_never(), None);
        assert_eq!(world.next(), Some(Some(Ok("c".into()))));
        // A call that was made before, and comes late.
        assert_eq!(world.receive(Some(2), chunks(&["cdef"])).now_or_never(), Some(Some(3)));
        assert_eq!(world.next(), Some(Some(Ok("d".into()))));
        // The leader asks because it has given up the second part, which still brings something.
        assert_eq!(world.receive(None, chunks(&[])).now_or_never(), Some(Some(4)));
        assert_eq!(second.now_or_never(), Some(Some(4)));
        assert_eq!(world.next(), None);
        let third = world.receive(Some(4), chunks(&["ef"]));
        assert_eq!(third.now_or_never(), None, "it is answered when the snapshot is installed");
    }
}
