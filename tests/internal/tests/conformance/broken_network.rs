//! Networks that each violate one sentence of the contract. The intended check must catch each of them.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use openconsensus::wire::Body;
use openconsensus::{
    AnyError, BoxFuture, CommandGuard, Fatal, InstallSnapshot, InstallSnapshotResponse, LogId, Message,
    NetworkError, RaftNetwork, Receiver, SnapshotStream, TokioRuntime, snapshot_stream,
};
use openconsensus_memstore::kv::{Command, Kv};
use openconsensus_tests::conformance::{
    KvSamples, NetworkFactory, NetworkLimits, Report, Samples, Started, check_network,
};
use openconsensus_tests::{MemNetwork, MemNetworkNode};

use crate::memstore::kv_samples;
use crate::planted::{self, carry};

/// The bug of a network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// Whichever bug is [planted].
    Planted,
    /// No bug: the receiver reads a snapshot directly from its source.
    Unbuffered,
    /// The messages of one `send` arrive in reverse order.
    Reverses,
    /// Every tenth message is lost on a healthy link.
    Loses,
    /// Every message arrives twice.
    Repeats,
    /// Large messages are lost.
    LosesLarge,
    /// Messages above 5 MiB are lost, although the network advertises 64 MiB.
    OverstatesLimit,
    /// The messages of one `send` are lost if together they exceed 5 MiB.
    LosesLargeBatches,
    /// Messages from node 0 are dropped, as if they had no sender.
    ZeroIsNoSender,
    /// Every message is attributed to its receiver.
    SenderIsReceiver,
    /// An empty chunk ends a snapshot stream.
    EmptyChunkEnds,
    /// The commit index of a heartbeat is lost.
    DropsCommitIndex,
    /// Every message is attributed to node 1.
    WrongSender,
    /// `send` blocks until its messages have arrived.
    Blocks,
    /// Unreachable peers are not reported.
    NoUnreachableReport,
    /// A peer that was unreachable once is never tried again.
    NeverReconnects,
    /// An interrupted snapshot stream ends without an error.
    CleanEnd,
    /// A snapshot is buffered completely before it is sent.
    Buffers,
    /// A snapshot is reported as installed, whatever the peer responds.
    ForgesResponse,
    /// A snapshot to a stopped peer fails with `Aborted` instead of `Unreachable`.
    NotUnreachable,
}

thread_local! {
    /// The snapshot that [`Fault::Unbuffered`] is sending.
    static SOURCE: Cell<Option<SnapshotStream>> = const { Cell::new(None) };
}

/// Creates nodes on one in-memory network, with a fault on the sending or receiving side.
struct Nodes {
    fault: Fault,
    network: MemNetwork<Kv>,
}

kv_samples!(Nodes);

impl NetworkFactory<Kv> for Nodes {
    type Runtime = TokioRuntime;
    type Network = Sending;
    type Endpoint = u64;

    fn runtime(&self) -> TokioRuntime {
        TokioRuntime
    }

    async fn start(
        &self,
        id: u64,
        _place: Option<&String>,
        receiver: Arc<dyn Receiver<Kv>>,
    ) -> Started<Kv, Sending, u64> {
        planted::new_part();
        let shared = Arc::new(Shared::default());
        let receiving = Receiving { fault: self.fault, id, receiver, shared: shared.clone() };
        self.network.connect_receiver(id, Arc::new(receiving));
        let network = Sending {
            fault: self.fault,
            inner: self.network.node(id),
            network: self.network.clone(),
            shared,
        };
        Started { network, node: self.node(id), endpoint: id }
    }

    async fn stop(&self, id: u64) {
        self.network.disconnect(id);
    }

    fn limits(&self) -> NetworkLimits {
        NetworkLimits {
            passes_bulk: false,
            has_addresses: false,
            patience: match self.fault {
                Fault::Planted => Duration::from_millis(20),
                Fault::SenderIsReceiver => NetworkLimits::default().patience,
                _ => Duration::from_millis(1500),
            },
            ..NetworkLimits::default()
        }
    }
}

/// The state that both sides of a node share.
#[derive(Default)]
struct Shared {
    unreachable: Mutex<BTreeSet<u64>>,
    sent: AtomicU64,
}

/// The sending side of a node.
struct Sending {
    fault: Fault,
    inner: MemNetworkNode<Kv>,
    network: MemNetwork<Kv>,
    shared: Arc<Shared>,
}

impl RaftNetwork<Kv> for Sending {
    fn send(&self, peer: u64, node: Option<&String>, mut messages: Vec<Message<Kv>>) {
        match self.fault {
            Fault::Planted => {
                let damage = |message: Message<Kv>| {
                    if planted::may_affect(&message.body) {
                        carry("message", message).ok()
                    } else {
                        Some(message)
                    }
                };
                messages = messages.into_iter().filter_map(damage).collect();
            }
            Fault::Reverses => messages.reverse(),
            Fault::Loses => messages.retain(|_| self.shared.sent.fetch_add(1, Ordering::Relaxed) % 10 != 9),
            Fault::Repeats => {
                messages = messages.iter().flat_map(|message| [message.clone(), message.clone()]).collect()
            }
            Fault::LosesLarge => messages.retain(|message| message.size_bytes() < 1 << 20),
            Fault::OverstatesLimit => messages.retain(|message| message.size_bytes() < 5 << 20),
            Fault::LosesLargeBatches if 5 << 20 < messages.iter().map(Message::size_bytes).sum::<u64>() => {
                return;
            }
            Fault::DropsCommitIndex => messages.iter_mut().for_each(|message| {
                if let Body::Heartbeat { commit, .. } = &mut message.body {
                    *commit = LogId::ZERO;
                }
            }),
            Fault::NeverReconnects if self.shared.unreachable.lock().unwrap().contains(&peer) => return,
            _ => {}
        }
        let before = self.network.traffic().delivered;
        let count = messages.len() as u64;
        self.inner.send(peer, node, messages);
        if self.fault == Fault::Blocks {
            // The wait is bounded, so that the test terminates.
            let deadline = std::time::Instant::now() + Duration::from_millis(60);
            while self.network.traffic().delivered < before + count && std::time::Instant::now() < deadline {
                std::thread::yield_now();
            }
        }
    }

    fn message_bytes_max(&self) -> Option<u64> {
        (self.fault == Fault::OverstatesLimit).then_some(64 << 20)
    }

    fn send_snapshot(
        &self,
        peer: u64,
        node: &String,
        request: InstallSnapshot<Kv>,
        data: SnapshotStream,
    ) -> impl Future<Output = Result<InstallSnapshotResponse, NetworkError>> + 'static {
        let (fault, term, last) = (self.fault, request.term, request.meta.last.index);
        let data = match fault {
            Fault::Buffers => {
                let collected = async move {
                    let chunks: Result<Vec<Bytes>, io::Error> = data.try_collect().await;
                    stream::iter(match chunks {
                        Ok(chunks) => chunks.into_iter().map(Ok).collect(),
                        Err(error) => vec![Err(error)],
                    })
                };
                snapshot_stream(stream::once(collected).flatten())
            }
            Fault::EmptyChunkEnds => {
                snapshot_stream(data.try_take_while(|chunk| std::future::ready(Ok(!chunk.is_empty()))))
            }
            Fault::Unbuffered => {
                SOURCE.set(Some(data));
                snapshot_stream(stream::empty())
            }
            _ => data,
        };
        let sending = self.inner.send_snapshot(peer, node, request, data);
        async move {
            match sending.await {
                Ok(_) if fault == Fault::ForgesResponse => {
                    Ok(InstallSnapshotResponse { term, installed: Some(last), received: None })
                }
                Err(NetworkError::Unreachable(_)) if fault == Fault::NotUnreachable => {
                    Err(NetworkError::Aborted(AnyError::error("peer is down")))
                }
                result => result.map(|response| carry("snapshot_response", response).unwrap()),
            }
        }
    }

    fn command_guard(&self) -> Option<CommandGuard<Kv>> {
        None
    }
}

/// The receiving side of a node.
struct Receiving {
    fault: Fault,
    id: u64,
    receiver: Arc<dyn Receiver<Kv>>,
    shared: Arc<Shared>,
}

impl Receiver<Kv> for Receiving {
    fn receive(&self, from: u64, messages: Vec<Message<Kv>>) -> BoxFuture<'_, Result<(), Fatal>> {
        let from = match self.fault {
            Fault::WrongSender => 1,
            Fault::SenderIsReceiver => self.id,
            Fault::ZeroIsNoSender if from == 0 => return Box::pin(async { Ok(()) }),
            _ => carry("sender", from).unwrap(),
        };
        self.receiver.receive(from, messages)
    }

    fn receive_snapshot(
        &self,
        request: InstallSnapshot<Kv>,
        data: SnapshotStream,
    ) -> BoxFuture<'_, Result<InstallSnapshotResponse, Fatal>> {
        let data = match self.fault {
            Fault::Unbuffered => SOURCE.take().unwrap_or(data),
            Fault::CleanEnd => snapshot_stream(data.take_while(|chunk| std::future::ready(chunk.is_ok()))),
            _ => data,
        };
        self.receiver.receive_snapshot(carry("snapshot_request", request).unwrap(), data)
    }

    fn report_unreachable(&self, peer: u64) {
        self.shared.unreachable.lock().unwrap().insert(peer);
        if self.fault != Fault::NoUnreachableReport {
            self.receiver.report_unreachable(peer);
        }
    }
}

pub(crate) async fn run_suite() -> Report {
    check_network(&Nodes { fault: Fault::Planted, network: MemNetwork::new(1) }).await
}

async fn assert_caught(fault: Fault, check: &str) -> String {
    openconsensus_tests::conformance::hide_check_names();
    let report = check_network(&Nodes { fault, network: MemNetwork::new(1) }).await;
    crate::assert_report_blames(&report, fault, check)
}

#[tokio::test(start_paused = true)]
#[ignore = "needs a long run"]
async fn catches_an_overstated_message_limit() {
    let text = assert_caught(Fault::OverstatesLimit, "large_messages_arrive").await;
    assert!(text.contains("`message_bytes_max`"), "{text}");
}

#[tokio::test(start_paused = true)]
#[ignore = "needs a long run"]
async fn catches_node_zero_taken_for_no_sender() {
    assert_caught(Fault::ZeroIsNoSender, "nodes_that_speak_at_once_are_told_apart").await;
}

#[tokio::test(start_paused = true)]
#[ignore = "needs a long run"]
async fn failure_mentions_empty_chunks() {
    let text = assert_caught(Fault::EmptyChunkEnds, "a_snapshot_arrives_whole").await;
    assert!(text.contains("empty chunk"), "{text}");
}

#[tokio::test(start_paused = true)]
#[ignore = "needs a long run"]
async fn failed_suite_does_not_wait_out_every_timeout() {
    let start = tokio::time::Instant::now();
    assert_caught(Fault::SenderIsReceiver, "every_message_arrives_as_it_was_sent").await;
    assert!(start.elapsed() < 2 * NetworkLimits::default().patience, "{:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
#[ignore = "needs a long run"]
async fn catches_reordered_duplicated_and_lost_messages() {
    assert_caught(Fault::Reverses, "messages_to_one_peer_keep_their_order").await;
    assert_caught(Fault::Repeats, "messages_to_one_peer_keep_their_order").await;
    assert_caught(Fault::Loses, "messages_to_one_peer_keep_their_order").await;
}

#[tokio::test(start_paused = true)]
#[ignore = "needs a long run"]
async fn catches_altered_messages() {
    assert_caught(Fault::LosesLarge, "large_messages_arrive").await;
    assert_caught(Fault::LosesLargeBatches, "a_lagging_peer_gets_megabytes_of_entries").await;
    assert_caught(Fault::DropsCommitIndex, "every_message_arrives_as_it_was_sent").await;
    assert_caught(Fault::WrongSender, "nodes_that_speak_at_once_are_told_apart").await;
}

/// Needs real time, because a blocked thread does not advance a paused clock.
#[tokio::test(flavor = "multi_thread")]
async fn catches_blocking_send() {
    assert_caught(Fault::Blocks, "sending_does_not_wait").await;
}

#[tokio::test(start_paused = true)]
async fn catches_mishandled_peer_failures() {
    assert_caught(Fault::NoUnreachableReport, "a_peer_that_is_down_is_reported").await;
    assert_caught(Fault::NeverReconnects, "a_peer_that_comes_back_is_reached_again").await;
}

#[tokio::test(start_paused = true)]
#[ignore = "needs a long run"]
async fn catches_mishandled_snapshots() {
    assert_caught(Fault::CleanEnd, "a_transfer_that_is_dropped_breaks_the_stream_of_the_receiver").await;
    assert_caught(Fault::Buffers, "a_receiver_that_takes_nothing_holds_the_sender_back").await;
    assert_caught(Fault::ForgesResponse, "a_refusal_arrives").await;
    assert_caught(Fault::NotUnreachable, "a_snapshot_to_a_peer_that_is_down_is_unreachable").await;
}

#[tokio::test(start_paused = true)]
async fn the_codec_can_compare_commands() {
    let nodes = Nodes { fault: Fault::Planted, network: MemNetwork::new(1) };
    let report =
        openconsensus_tests::conformance::by_codec::check_network::<Kv, openconsensus::PostcardCodec>(&nodes)
            .await;
    assert_eq!(report.passed(), run_suite().await.passed());
}

#[tokio::test(start_paused = true)]
async fn network_need_not_read_a_snapshot_ahead() {
    let report = check_network(&Nodes { fault: Fault::Unbuffered, network: MemNetwork::new(1) }).await;
    for check in [
        "a_receiver_that_takes_nothing_holds_the_sender_back",
        "messages_arrive_beside_a_snapshot_that_stalls",
    ] {
        assert!(report.passed().contains(&check), "{report}");
    }
}
