//! Snapshots whose connection breaks: both ends, and a line between them that a test cuts.

use std::collections::VecDeque;
use std::hash::Hasher;
use std::sync::Mutex;

use futures::channel::oneshot;
use futures::{StreamExt, select_biased, stream};

use super::*;
use crate::driver::Shared;
use crate::driver::fakes::resources;
use crate::driver::snapshot::{self, Transfer};
use crate::driver::state::event::Item;
use crate::driver::state::integrity::Checksum;
use crate::driver::state::task::spawn;
use crate::engine::{Input, SnapshotId};
use crate::message::{InstallSnapshotResponse, ReceivedSnapshot, SnapshotPart};
use crate::network::RaftNetwork;
use crate::runtime::{MaybeSend, SnapshotStream};
use crate::storage::Snapshot;
use crate::sync::lock;

const TIMEOUT: Duration = Duration::from_millis(1000);

/// What becomes of a call.
#[derive(Clone, Copy, Debug)]
enum Fate {
    /// It breaks when so many bytes have arrived; so many more have left and are lost.
    Breaks { after: usize, lost: usize },
    /// It falls silent when so many bytes have arrived.
    Silent { after: usize },
    /// Everything arrives, and the answer is lost.
    Unanswered,
    /// One bit of the first byte is turned round, and then it breaks.
    Damaged,
    /// Nobody is reached.
    Unreachable,
    /// The peer has other snapshots to install, and takes nothing of this one.
    Busy,
}

#[derive(Default)]
struct Line {
    fates: VecDeque<Fate>,
    /// Once there are no fates left: what happens to all others.
    always: Option<Fate>,
    /// What each call was about, and how many bytes have left in all.
    parts: Vec<SnapshotPart>,
    left: usize,
}

/// Leads from the node under test to the one that sends it a snapshot, and back.
#[derive(Clone)]
struct Network {
    receiver: Arc<Mutex<Raft<U64>>>,
    line: Arc<Mutex<Line>>,
}

impl RaftNetwork<U64> for Network {
    fn send(&self, _peer: u64, _node: Option<&()>, _messages: Vec<Message<U64>>) {}

    fn send_snapshot(
        &self,
        _peer: u64,
        _node: &(),
        request: InstallSnapshot<U64>,
        data: SnapshotStream,
    ) -> impl Future<Output = Result<InstallSnapshotResponse, NetworkError>> + MaybeSend + 'static {
        let Self { receiver, line } = self.clone();
        let fate = {
            let mut line = lock(&line);
            line.parts.push(request.part);
            line.fates.pop_front().or(line.always)
        };
        let receiver = lock(&receiver).clone();
        async move {
            let aborted = || Err(NetworkError::Aborted(AnyError::error("cut")));
            if let Some(Fate::Unreachable) = fate {
                return Err(NetworkError::Unreachable(AnyError::error("nobody there")));
            }
            if let Some(Fate::Busy) = fate {
                if !request.part.is_question {
                    std::future::pending::<()>().await;
                }
                let checksum = Checksum::new().finish();
                let received = Some(ReceivedSnapshot { bytes: 0, checksum, waits: true });
                return Ok(InstallSnapshotResponse { term: request.term, installed: None, received });
            }
            let (breaks, broken) = oneshot::channel();
            let data = over(line, fate, data, breaks);
            select_biased! {
                response = Box::pin(receiver.receive_snapshot(request, data)).fuse() => match fate {
                    Some(Fate::Unanswered) => aborted(),
                    _ => Ok(response.expect("the receiver runs")),
                },
                _ = broken.fuse() => aborted(),
            }
        }
    }
}

/// What arrives of `data`.
fn over(
    line: Arc<Mutex<Line>>,
    fate: Option<Fate>,
    data: SnapshotStream,
    breaks: oneshot::Sender<()>,
) -> SnapshotStream {
    let begin = (data, 0, Some(breaks));
    snapshot_stream(stream::unfold(begin, move |(mut data, mut passed, mut breaks)| {
        let line = line.clone();
        async move {
            let (after, lost) = match fate {
                Some(Fate::Breaks { after, lost }) => (after, lost),
                Some(Fate::Silent { after }) => (after, 0),
                Some(Fate::Damaged) => (1, 0),
                Some(Fate::Unanswered | Fate::Unreachable | Fate::Busy) | None => (usize::MAX, 0),
            };
            let end = after.saturating_add(lost);
            while passed < end {
                let chunk: Bytes = data.next().await?.expect("the snapshot can be read");
                lock(&line).left += chunk.len();
                let mut arriving = chunk.slice(..chunk.len().min(after.saturating_sub(passed)));
                passed += chunk.len();
                if let Some(Fate::Damaged) = fate {
                    arriving = Bytes::copy_from_slice(&[arriving[0] ^ 1]);
                }
                if !arriving.is_empty() {
                    return Some((Ok(arriving), (data, passed, breaks)));
                }
            }
            if let Some(Fate::Silent { .. }) = fate {
                std::future::pending::<()>().await;
            }
            drop(breaks.take()?);
            Some((Err(std::io::ErrorKind::ConnectionReset.into()), (data, passed, breaks)))
        }
    }))
}

/// A node that is sent a snapshot, and the task that sends it.
struct World {
    receiver: Node,
    sender: Arc<Shared<U64>>,
    network: Network,
    bytes: Vec<u8>,
    last: LogId,
    _cancel: oneshot::Sender<()>,
}

impl World {
    fn new(fates: &[Fate], always: Option<Fate>) -> Self {
        Self::with(Tuning::default(), fates, always)
    }

    fn with(tuning: Tuning, fates: &[Fate], always: Option<Fate>) -> Self {
        let tuning = Tuning { snapshot_progress_timeout_ms: 1000, ..tuning };
        let receiver = Node::leader_of_three(Config { tuning, ..Config::default() });
        let (runtime, metrics) = (receiver.runtime.clone(), receiver.metrics());
        let config = Config { tuning, ..Config::default() }.validate().unwrap();
        let (sender, _guard) =
            Shared::new(2, &resources(&runtime), false, Default::default(), config, (*metrics).clone());
        let line = Line { fates: fates.iter().copied().collect(), always, ..Line::default() };
        let (raft, line) = (Arc::new(Mutex::new(receiver.raft.clone())), Arc::new(Mutex::new(line)));
        let network = Network { receiver: raft, line };
        let (_cancel, cancel) = oneshot::channel();
        let (id, term, recipient) = (SnapshotId(1), metrics.term + 1, meant(&receiver.raft));
        let transfer = Transfer { id, peer: 1, node: (), term, recipient, cancel };
        let task = snapshot::send(transfer, Arc::new(network.clone()), sender.clone());
        spawn(&runtime, &sender, task);
        runtime.run();

        let mut items = Vec::new();
        sender.inbox.take_now(&mut items);
        let Some(Item::OpenSnapshot(reader)) = items.pop() else { panic!("it opens the snapshot") };
        let bytes: Vec<u8> =
            (0..1_000_000_u32).map(|n| (n.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
        let chunks: Vec<_> = bytes.chunks(100_000).map(|chunk| Ok(Bytes::copy_from_slice(chunk))).collect();
        let (last, membership) = (LogId::new(term, 50), metrics.membership.clone());
        let meta = SnapshotMeta { last, time: Default::default(), membership, size_bytes: Some(1_000_000) };
        let snapshot = Snapshot { meta, data: snapshot_stream(stream::iter(chunks)) };
        assert!(reader.send(Ok(snapshot)).is_ok());
        runtime.run();
        Self { receiver, sender, network, bytes, last, _cancel }
    }

    /// What the engine of the sender has been told since: that this was installed.
    fn told(&self) -> Option<Option<u64>> {
        let mut told = Vec::new();
        self.sender.inbox.take_now(&mut told);
        let Item::Input(input) = told.pop()? else { panic!("something else") };
        let Input::SnapshotSent { response, .. } = *input else { panic!("{input:?}") };
        Some(response.and_then(|response| response.installed))
    }

    /// Lets time pass until the sender knows how it ended. Returns what was installed, and how long it took.
    fn end(&self) -> (Option<u64>, Duration) {
        for step in 0..1000 {
            self.receiver.runtime.run();
            if let Some(installed) = self.told() {
                return (installed, step * TIMEOUT / 100);
            }
            self.receiver.runtime.advance(TIMEOUT / 100);
        }
        panic!("the transfer has no end");
    }

    fn installed(&self) -> Vec<u8> {
        self.receiver.state_machine.with(|state| state.installed.clone())
    }

    /// The whole snapshot is there, and the sender knows it.
    fn check_whole(&self) {
        assert_eq!(self.end().0, Some(self.last.index));
        assert!(self.installed() == self.bytes, "other bytes have arrived");
        assert_eq!(self.receiver.metrics().applied, self.last);
    }
}

/// With a line that failed every few minutes, a large snapshot never arrived: each time it was begun again.
#[test]
fn a_transfer_that_breaks_goes_on_where_it_was() {
    let breaks = |after| Fate::Breaks { after, lost: 70_000 };
    let world = World::new(&[breaks(400_000), Fate::Unreachable, breaks(0), Fate::Silent { after: 0 }], None);
    world.check_whole();
    let line = lock(&world.network.line);
    assert!(line.left < 1_400_000, "{} bytes have left for a snapshot of {}", line.left, world.bytes.len());
    assert!(line.parts.iter().any(|part| 300_000 < part.start), "{:?}", line.parts);
}

/// The receiver has everything, and the leader does not know it.
#[test]
fn a_transfer_whose_answer_is_lost_is_not_repeated() {
    let world = World::new(&[Fate::Unanswered, Fate::Unreachable], None);
    world.check_whole();
    let line = lock(&world.network.line);
    assert_eq!((line.left, line.parts.len()), (world.bytes.len(), 3));
}

/// An installation may take minutes, and the connection breaks in each of them.
#[test]
fn a_peer_that_installs_is_waited_for_over_several_connections() {
    let all = Fate::Breaks { after: 1_000_000, lost: 0 };
    let world = World::new(&[all], None);
    world.receiver.state_machine.with(|state| state.install_fault = Some(Fault::Hangs));
    for _ in 0..100 {
        world.receiver.runtime.run();
        world.receiver.runtime.advance(TIMEOUT / 10);
    }
    assert_eq!(world.told(), None);
    world.receiver.state_machine.release();
    world.check_whole();
    assert_eq!(lock(&world.network.line).left, world.bytes.len());
}

#[test]
fn a_transfer_that_nobody_goes_on_with_ends_on_both_sides() {
    let world = World::new(&[Fate::Breaks { after: 400_000, lost: 0 }], Some(Fate::Unreachable));
    assert!(world.receiver.metrics().is_installing_snapshot);
    let (installed, took) = world.end();
    assert_eq!(installed, None);
    assert!(TIMEOUT <= took && took <= TIMEOUT * 11 / 10, "{took:?}");
    assert!(!world.receiver.metrics().is_installing_snapshot);
    assert_ne!(world.receiver.metrics().applied, world.last);
}

/// It does not know the transfer any more, and has nothing of it.
#[test]
fn a_receiver_that_was_restarted_is_told_nothing_more_of_the_transfer() {
    let world = World::new(&[Fate::Breaks { after: 400_000, lost: 0 }], None);
    let restarted = Node::leader_of_three(Config::default());
    *lock(&world.network.receiver) = restarted.raft.clone();
    let mut told = None;
    for _ in 0..20 {
        world.receiver.runtime.advance(TIMEOUT / 100);
        world.receiver.runtime.run();
        restarted.runtime.run();
        told = told.or(world.told());
    }
    assert_eq!(told, Some(None), "the engine is told at once, and begins another transfer when it is time");
    assert_eq!(restarted.state_machine.with(|state| state.installed.len()), 0);
}

/// The checksum of a network comes with the end of a call, and a call that breaks has none.
#[test]
fn bytes_that_were_damaged_before_a_break_are_noticed() {
    let world = World::new(&[Fate::Damaged], None);
    assert_eq!(world.end().0, None);
    assert_ne!(world.receiver.metrics().applied, world.last);
}

/// It would have applied nothing until the time was over.
#[test]
fn a_node_does_not_wait_for_the_rest_of_a_snapshot_whose_leader_was_replaced() {
    let world = World::new(&[Fate::Breaks { after: 400_000, lost: 0 }], Some(Fate::Unreachable));
    let node = &world.receiver;
    node.hear_leader(node.metrics().term + 1);
    node.runtime.advance(TIMEOUT / 10);
    assert!(!node.metrics().is_installing_snapshot);
}

/// With thousands of groups on a host, a snapshot may have to wait for longer than any transfer may stall.
#[test]
fn a_peer_that_has_other_snapshots_to_install_is_waited_for() {
    let world = World::new(&[], Some(Fate::Busy));
    for _ in 0..100 {
        world.receiver.runtime.run();
        world.receiver.runtime.advance(TIMEOUT / 10);
    }
    assert_eq!(world.told(), None);
    {
        // It says once more that it is busy.
        let mut line = lock(&world.network.line);
        let busy = line.always.take();
        line.fates.extend(busy);
    }
    world.check_whole();
}

#[test]
fn a_snapshot_travels_no_faster_than_the_limit() {
    let tuning =
        Tuning { snapshots_max: 1, snapshot_bytes_per_second_max: Some(500_000), ..Tuning::default() };
    let world = World::with(tuning, &[], None);
    // The sender sends no heartbeats.
    world.receiver.raft.pause_elections(true).unwrap();
    let (installed, took) = world.end();
    assert_eq!(installed, Some(world.last.index));
    assert!(Duration::from_millis(1900) < took && took < Duration::from_millis(2200), "{took:?}");
}
