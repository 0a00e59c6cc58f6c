//! Resumable snapshot transfers: a sender, a receiver, and a link between them that injects faults.

use std::collections::VecDeque;
use std::hash::Hasher;
use std::sync::Mutex;

use futures::channel::oneshot;
use futures::{StreamExt, select_biased, stream};

use super::*;
use crate::codec::CommandGuard;
use crate::driver::Shared;
use crate::driver::fakes::resources;
use crate::driver::shared::event::Event;
use crate::driver::shared::integrity::Checksum;
use crate::driver::shared::task::spawn;
use crate::driver::shared::throttle::Priority;
use crate::driver::snapshot::source::Source;
use crate::driver::snapshot::{self, Transfer};
use crate::engine::{Input, SnapshotId};
use crate::message::{InstallSnapshotResponse, ReceivedSnapshot, SnapshotPart};
use crate::network::RaftNetwork;
use crate::runtime::{MaybeSend, SnapshotStream};
use crate::storage::Snapshot;
use crate::sync::lock;

const TIMEOUT: Duration = Duration::from_millis(1000);

/// A fault of one `send_snapshot` call.
#[derive(Clone, Copy, Debug)]
enum LinkFault {
    /// The connection breaks after `after` bytes have arrived. Another `lost` bytes were sent but never
    /// arrive.
    Disconnect { after: usize, lost: usize },
    /// The connection stalls after `after` bytes have arrived.
    Stall { after: usize },
    /// All data arrives, but the response is lost.
    LostResponse,
    /// A bit of the first byte is flipped, and then the connection breaks.
    BitFlip,
    /// The connection cannot be established.
    Unreachable,
    /// The peer is installing other snapshots, and reads none of this one.
    Busy,
    /// The network panics.
    Panic,
}

#[derive(Default)]
struct Link {
    faults: VecDeque<LinkFault>,
    /// The fault of all calls once `faults` is empty.
    always: Option<LinkFault>,
    /// The part of each call so far, and the total bytes sent.
    parts: Vec<SnapshotPart>,
    sent_bytes: usize,
}

/// Connects the sender to the receiver under test.
#[derive(Clone)]
struct Network {
    receiver: Arc<Mutex<Raft<U64>>>,
    link: Arc<Mutex<Link>>,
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
        let Self { receiver, link } = self.clone();
        let fault = {
            let mut link = lock(&link);
            link.parts.push(request.part);
            link.faults.pop_front().or(link.always)
        };
        let receiver = lock(&receiver).clone();
        async move {
            let aborted = || Err(NetworkError::Aborted(AnyError::error("cut")));
            assert!(!matches!(fault, Some(LinkFault::Panic)), "a bug in send_snapshot");
            if let Some(LinkFault::Unreachable) = fault {
                return Err(NetworkError::Unreachable(AnyError::error("no route to host")));
            }
            if let Some(LinkFault::Busy) = fault {
                if !request.part.is_offset_probe {
                    std::future::pending::<()>().await;
                }
                let checksum = Checksum::new().finish();
                let received = Some(ReceivedSnapshot { bytes: 0, checksum, waits: true });
                return Ok(InstallSnapshotResponse { term: request.term, installed: None, received });
            }
            let (breaks, broken) = oneshot::channel();
            let data = transmit(link, fault, data, breaks);
            select_biased! {
                response = Box::pin(receiver.receive_snapshot(request, data)).fuse() => match fault {
                    Some(LinkFault::LostResponse) => aborted(),
                    _ => Ok(response.expect("the receiver is running")),
                },
                _ = broken.fuse() => aborted(),
            }
        }
    }

    fn command_guard(&self) -> Option<CommandGuard<U64>> {
        None
    }
}

/// The stream that the receiver sees of `data`.
fn transmit(
    link: Arc<Mutex<Link>>,
    fault: Option<LinkFault>,
    data: SnapshotStream,
    breaks: oneshot::Sender<()>,
) -> SnapshotStream {
    let begin = (data, 0, Some(breaks));
    snapshot_stream(stream::unfold(begin, move |(mut data, mut passed, mut breaks)| {
        let link = link.clone();
        async move {
            let (after, lost) = match fault {
                Some(LinkFault::Disconnect { after, lost }) => (after, lost),
                Some(LinkFault::Stall { after }) => (after, 0),
                Some(LinkFault::BitFlip) => (1, 0),
                Some(
                    LinkFault::LostResponse | LinkFault::Unreachable | LinkFault::Busy | LinkFault::Panic,
                )
                | None => (usize::MAX, 0),
            };
            let end = after.saturating_add(lost);
            while passed < end {
                let chunk: Bytes = data.next().await?.expect("the snapshot can be read");
                lock(&link).sent_bytes += chunk.len();
                let mut arriving = chunk.slice(..chunk.len().min(after.saturating_sub(passed)));
                passed += chunk.len();
                if let Some(LinkFault::BitFlip) = fault {
                    arriving = Bytes::copy_from_slice(&[arriving[0] ^ 1]);
                }
                if !arriving.is_empty() {
                    return Some((Ok(arriving), (data, passed, breaks)));
                }
            }
            if let Some(LinkFault::Stall { .. }) = fault {
                std::future::pending::<()>().await;
            }
            drop(breaks.take()?);
            Some((Err(std::io::ErrorKind::ConnectionReset.into()), (data, passed, breaks)))
        }
    }))
}

/// A node that receives a snapshot, and the task that sends it.
struct Fixture {
    receiver: Node,
    sender: Arc<Shared<U64>>,
    network: Network,
    bytes: Vec<u8>,
    last: LogId,
    _cancel: oneshot::Sender<()>,
}

impl Fixture {
    fn new(faults: &[LinkFault], always: Option<LinkFault>) -> Self {
        Self::with(Tuning::default(), faults, always)
    }

    fn with(tuning: Tuning, faults: &[LinkFault], always: Option<LinkFault>) -> Self {
        let tuning = Tuning { snapshot_progress_timeout_ms: 1000, ..tuning };
        let receiver = Node::leader_of_three(Config { tuning, ..Config::default() });
        let (runtime, metrics) = (receiver.runtime.clone(), receiver.metrics());
        let config = Config { tuning, ..Config::default() }.validate().unwrap();
        let (sender, _guard) =
            Shared::new(2, &resources(&runtime), false, Default::default(), config, (*metrics).clone());
        let link = Link { faults: faults.iter().copied().collect(), always, ..Link::default() };
        let (raft, link) = (Arc::new(Mutex::new(receiver.raft.clone())), Arc::new(Mutex::new(link)));
        let network = Network { receiver: raft, link };
        let (_cancel, cancel) = oneshot::channel();
        let (id, term, recipient) = (SnapshotId(1), metrics.term + 1, recipient_of(&receiver.raft));
        let transfer = Transfer {
            id,
            peer: 1,
            node: (),
            priority: Priority::VOTER,
            term,
            recipient,
            source: Source::Current,
            cancel,
        };
        let task = snapshot::send(transfer, Arc::new(network.clone()), sender.clone());
        spawn(&runtime, &sender, task);
        runtime.run();

        let mut events = Vec::new();
        sender.inbox.take_now(&mut events);
        let Some(Event::OpenSnapshot(reader, _)) = events.pop() else {
            panic!("expected a request to open the snapshot")
        };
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

    /// The result that the sender has reported to its engine, if any: the installed index, or `None` for a
    /// failure.
    fn reported(&self) -> Option<Option<u64>> {
        let mut reported = Vec::new();
        self.sender.inbox.take_now(&mut reported);
        let Event::Input(input) = reported.pop()? else { panic!("expected an engine input") };
        let Input::SnapshotSent { response, .. } = *input else { panic!("{input:?}") };
        Some(response.and_then(|response| response.installed))
    }

    /// Advances time until the sender reports a result. Returns the installed index and the elapsed time.
    fn end(&self) -> (Option<u64>, Duration) {
        for step in 0..1000 {
            self.receiver.runtime.run();
            if let Some(installed) = self.reported() {
                return (installed, step * TIMEOUT / 100);
            }
            self.receiver.runtime.advance(TIMEOUT / 100);
        }
        panic!("the transfer did not end");
    }

    fn installed(&self) -> Vec<u8> {
        self.receiver.state_machine.with(|state| state.installed.clone())
    }

    /// Asserts that the snapshot was installed intact, and that the sender reports it.
    fn check_installed(&self) {
        assert_eq!(self.end().0, Some(self.last.index));
        assert!(self.installed() == self.bytes, "the installed data differs");
        assert_eq!(self.receiver.metrics().applied, self.last);
    }
}

/// If every disconnect restarted the transfer, a large snapshot would never arrive over an unreliable link.
#[test]
fn interrupted_transfer_resumes() {
    let breaks = |after| LinkFault::Disconnect { after, lost: 70_000 };
    let fixture = Fixture::new(
        &[breaks(400_000), LinkFault::Unreachable, breaks(0), LinkFault::Stall { after: 0 }],
        None,
    );
    fixture.check_installed();
    let link = lock(&fixture.network.link);
    assert!(
        link.sent_bytes < 1_400_000,
        "sent {} bytes for a snapshot of {}",
        link.sent_bytes,
        fixture.bytes.len()
    );
    assert!(link.parts.iter().any(|part| 300_000 < part.start), "{:?}", link.parts);
}

/// The receiver has installed the snapshot, but the leader does not know that.
#[test]
fn lost_response_does_not_repeat_transfer() {
    let fixture = Fixture::new(&[LinkFault::LostResponse, LinkFault::Unreachable], None);
    fixture.check_installed();
    let link = lock(&fixture.network.link);
    assert_eq!((link.sent_bytes, link.parts.len()), (fixture.bytes.len(), 3));
}

/// An install may take minutes, during which the connection can break repeatedly.
#[test]
fn slow_install_survives_disconnects() {
    let all = LinkFault::Disconnect { after: 1_000_000, lost: 0 };
    let fixture = Fixture::new(&[all], None);
    fixture.receiver.state_machine.with(|state| state.install_fault = Some(Fault::Hangs));
    for _ in 0..100 {
        fixture.receiver.runtime.run();
        fixture.receiver.runtime.advance(TIMEOUT / 10);
    }
    assert_eq!(fixture.reported(), None);
    fixture.receiver.state_machine.release();
    fixture.check_installed();
    assert_eq!(lock(&fixture.network.link).sent_bytes, fixture.bytes.len());
}

#[test]
fn unresumed_transfer_times_out_on_both_sides() {
    let fixture =
        Fixture::new(&[LinkFault::Disconnect { after: 400_000, lost: 0 }], Some(LinkFault::Unreachable));
    assert!(fixture.receiver.metrics().is_installing_snapshot);
    let (installed, took) = fixture.end();
    assert_eq!(installed, None);
    assert!(TIMEOUT <= took && took <= TIMEOUT * 11 / 10, "{took:?}");
    assert!(!fixture.receiver.metrics().is_installing_snapshot);
    assert_ne!(fixture.receiver.metrics().applied, fixture.last);
}

/// The restarted receiver knows nothing of the transfer.
#[test]
fn receiver_restart_fails_transfer() {
    let fixture = Fixture::new(&[LinkFault::Disconnect { after: 400_000, lost: 0 }], None);
    let restarted = Node::leader_of_three(Config::default());
    *lock(&fixture.network.receiver) = restarted.raft.clone();
    let mut reported = None;
    for _ in 0..20 {
        fixture.receiver.runtime.advance(TIMEOUT / 100);
        fixture.receiver.runtime.run();
        restarted.runtime.run();
        reported = reported.or(fixture.reported());
    }
    assert_eq!(reported, Some(None), "the failure is reported at once");
    assert_eq!(restarted.state_machine.with(|state| state.installed.len()), 0);
}

/// A transport verifies its checksum at the end of a call, which an interrupted call never reaches.
#[test]
fn resume_detects_corrupt_prefix() {
    let fixture = Fixture::new(&[LinkFault::BitFlip], None);
    assert_eq!(fixture.end().0, None);
    assert_ne!(fixture.receiver.metrics().applied, fixture.last);
}

/// Waiting for the progress timeout would block the new leader's entries from being applied.
#[test]
fn new_leader_aborts_interrupted_install() {
    let fixture =
        Fixture::new(&[LinkFault::Disconnect { after: 400_000, lost: 0 }], Some(LinkFault::Unreachable));
    let node = &fixture.receiver;
    node.deliver_heartbeat(node.metrics().term + 1);
    node.runtime.advance(TIMEOUT / 10);
    assert!(!node.metrics().is_installing_snapshot);
}

/// On a host with thousands of groups, an install may be queued for longer than the progress timeout.
#[test]
fn queued_install_does_not_time_out() {
    let fixture = Fixture::new(&[], Some(LinkFault::Busy));
    for _ in 0..100 {
        fixture.receiver.runtime.run();
        fixture.receiver.runtime.advance(TIMEOUT / 10);
    }
    assert_eq!(fixture.reported(), None);
    {
        // The peer reports once more that it is busy.
        let mut link = lock(&fixture.network.link);
        let busy = link.always.take();
        link.faults.extend(busy);
    }
    fixture.check_installed();
}

#[test]
fn transfer_respects_bandwidth_limit() {
    let tuning =
        Tuning { snapshots_max: 1, snapshot_bytes_per_second_max: Some(500_000), ..Tuning::default() };
    let fixture = Fixture::with(tuning, &[], None);
    // The sender sends no heartbeats.
    fixture.receiver.raft.pause_elections(true).unwrap();
    let (installed, took) = fixture.end();
    assert_eq!(installed, Some(fixture.last.index));
    assert!(Duration::from_millis(1900) < took && took < Duration::from_millis(2200), "{took:?}");
}

#[test]
fn network_panic_fails_one_part_or_probe() {
    let fixture = Fixture::new(&[LinkFault::Panic], None);
    assert_eq!((fixture.end().0, fixture.sender.fatal()), (None, None));
    Fixture::new(&[LinkFault::Disconnect { after: 1000, lost: 0 }, LinkFault::Panic], None).check_installed();
}
