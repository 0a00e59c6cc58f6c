//! Test nodes with a real network and server, and a recorder in place of Raft.

#![allow(dead_code, reason = "every test file uses its own part")]

pub(crate) mod probe;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use openconsensus::wire::Body;
use openconsensus::{
    BoxFuture, Entry, Fatal, InstallSnapshot, InstallSnapshotResponse, LogId, MembershipAt, Message, Payload,
    RaftNetwork, Receiver, SnapshotMeta, SnapshotStream, TypeConfig,
};
use openconsensus_harness::Shape;
use openconsensus_network_grpc::proto::{Hello, Lane, MessagesRequest, MessagesStart, messages_request};
use openconsensus_network_grpc::{
    EntryCodec, GrpcConfig, GrpcNetwork, GrpcServer, PostcardCodec, Services, Serving,
};
use tokio::sync::{Semaphore, watch};

/// Commands are bytes, and nodes are addresses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Blob;

impl TypeConfig for Blob {
    type Command = Bytes;
    type Response = ();
    type NodeId = u64;
    type Node = String;

    fn command_bytes(command: &Bytes) -> u64 {
        command.len() as u64
    }
}

/// A valid `Hello` from node 1 to node 2.
pub(crate) fn hello() -> Hello {
    let mut sender = Vec::new();
    <PostcardCodec as EntryCodec<Blob>>::encode_node_id(&1, &mut sender).unwrap();
    Hello {
        wire_version: openconsensus_network_grpc::WIRE_VERSION,
        cluster: "test".into(),
        codec: <PostcardCodec as EntryCodec<Blob>>::NAME.into(),
        sender_id: "1".into(),
        recipient_id: "2".into(),
        sender: sender.into(),
        sender_process: 7,
    }
}

pub(crate) fn start(hello: Hello) -> MessagesRequest {
    let start = MessagesStart { hello: Some(hello), lane: Lane::Bulk.into() };
    MessagesRequest { kind: Some(messages_request::Kind::Start(start)) }
}

/// The timeout for each awaited condition. It allows for a busy machine.
pub(crate) const DEADLINE: Duration = Duration::from_mins(1);

/// A short backoff, so that tests see many connection attempts.
pub(crate) fn config() -> GrpcConfig {
    GrpcConfig { backoff_ms_max: 200, ..GrpcConfig::new("test") }
}

/// Everything that a node has received.
#[derive(Debug)]
pub(crate) struct Received {
    /// By sender and lane: heartbeat rounds and identity request numbers, or the first index of each append.
    pub(crate) urgent: BTreeMap<u64, Vec<u64>>,
    pub(crate) bulk: BTreeMap<u64, Vec<u64>>,
    /// The total size of the received entries.
    pub(crate) bulk_bytes: u64,
    pub(crate) unreachable: Vec<u64>,
    /// The snapshot bytes received, including those of failed transfers.
    pub(crate) snapshot_bytes: u64,
    /// The result of each snapshot transfer: its bytes, or the error.
    pub(crate) snapshots: Vec<Result<Vec<u8>, String>>,
}

/// A `Receiver` that records what it receives.
#[derive(Clone)]
pub(crate) struct Recorder {
    received: Arc<watch::Sender<Received>>,
    /// Accepting an append consumes a permit.
    pub(crate) bulk_gate: Arc<Semaphore>,
    /// Reading a snapshot chunk consumes a permit.
    pub(crate) chunk_gate: Arc<Semaphore>,
    /// Whether to reject snapshots without reading them.
    pub(crate) reject_snapshots: Arc<Mutex<bool>>,
}

impl Default for Recorder {
    fn default() -> Self {
        let received = Received {
            urgent: BTreeMap::new(),
            bulk: BTreeMap::new(),
            bulk_bytes: 0,
            unreachable: Vec::new(),
            snapshot_bytes: 0,
            snapshots: Vec::new(),
        };
        Self {
            received: Arc::new(watch::Sender::new(received)),
            bulk_gate: Arc::new(Semaphore::new(Semaphore::MAX_PERMITS / 2)),
            chunk_gate: Arc::new(Semaphore::new(Semaphore::MAX_PERMITS / 2)),
            reject_snapshots: Arc::default(),
        }
    }
}

impl Recorder {
    /// A recorder that accepts no append or chunk until it is given permits.
    pub(crate) fn stalled() -> Self {
        Self {
            bulk_gate: Arc::new(Semaphore::new(0)),
            chunk_gate: Arc::new(Semaphore::new(0)),
            ..Self::default()
        }
    }

    pub(crate) fn received(&self) -> watch::Ref<'_, Received> {
        self.received.borrow()
    }

    /// Waits until the received messages satisfy a condition.
    pub(crate) async fn until(&self, what: &str, is_true: impl FnMut(&Received) -> bool) {
        let mut received = self.received.subscribe();
        let result = tokio::time::timeout(DEADLINE, received.wait_for(is_true)).await.map(|_| ());
        result.unwrap_or_else(|_| panic!("not in time: {what}"));
    }
}

impl Receiver<Blob> for Recorder {
    fn receive(&self, from: u64, messages: Vec<Message<Blob>>) -> BoxFuture<'_, Result<(), Fatal>> {
        Box::pin(self.record(from, messages))
    }

    fn receive_snapshot(
        &self,
        request: InstallSnapshot<Blob>,
        data: SnapshotStream,
    ) -> BoxFuture<'_, Result<InstallSnapshotResponse, Fatal>> {
        Box::pin(self.record_snapshot(request, data))
    }

    fn report_unreachable(&self, peer: u64) {
        self.received.send_modify(|received| received.unreachable.push(peer));
    }
}

impl Recorder {
    async fn record(&self, from: u64, messages: Vec<Message<Blob>>) -> Result<(), Fatal> {
        for message in messages {
            if message.is_bulk() {
                self.bulk_gate.acquire().await.unwrap().forget();
            }
            self.received.send_modify(|received| match &message.body {
                Body::Append { entries, .. } => {
                    received.bulk.entry(from).or_default().push(entries.range().start);
                    received.bulk_bytes += entries.size_bytes();
                }
                Body::Heartbeat { round: number, .. }
                | Body::IdentityResponse { request_id: Some(number), .. } => {
                    received.urgent.entry(from).or_default().push(*number);
                }
                // A corrupt message may decode as any other.
                _ => {}
            });
        }
        Ok(())
    }

    async fn record_snapshot(
        &self,
        request: InstallSnapshot<Blob>,
        mut data: SnapshotStream,
    ) -> Result<InstallSnapshotResponse, Fatal> {
        if *self.reject_snapshots.lock().unwrap() {
            return Ok(InstallSnapshotResponse { term: 9, installed: None, received: None });
        }
        let received = self.received.clone();
        let gate = self.chunk_gate.clone();
        // Reads in a separate task, like the driver, so it must detect a failed transfer from the stream
        // alone.
        let task = tokio::spawn(async move {
            let mut bytes = Vec::new();
            let result = loop {
                gate.acquire().await.unwrap().forget();
                match data.next().await {
                    Some(Ok(chunk)) => {
                        bytes.extend_from_slice(&chunk);
                        received.send_modify(|received| received.snapshot_bytes += chunk.len() as u64);
                    }
                    Some(Err(error)) => break Err(error.to_string()),
                    None => break Ok(bytes),
                }
            };
            let installed = result.is_ok();
            received.send_modify(|received| received.snapshots.push(result));
            installed
        });
        let installed = task.await.unwrap().then_some(request.meta.last.index);
        Ok(InstallSnapshotResponse { term: request.term, installed, received: None })
    }
}

/// A node with a running server.
pub(crate) struct Node {
    pub(crate) id: u64,
    pub(crate) address: String,
    pub(crate) network: GrpcNetwork<Blob, PostcardCodec>,
    pub(crate) recorder: Recorder,
    pub(crate) serving: Serving,
}

impl Node {
    pub(crate) async fn start(id: u64) -> Self {
        Self::start_with(id, config(), Recorder::default(), "127.0.0.1:0").await
    }

    pub(crate) async fn start_with(id: u64, config: GrpcConfig, recorder: Recorder, listen: &str) -> Self {
        let server = GrpcServer::bind(listen).await.unwrap();
        let address = server.local_addr().to_string();
        let network = GrpcNetwork::<Blob, PostcardCodec>::new(config, id).unwrap();
        let serving = server.serve(network.service(recorder.clone()), Some(Services::default()));
        Self { id, address, network, recorder, serving }
    }

    pub(crate) fn send(&self, to: &Self, messages: Vec<Message<Blob>>) {
        self.network.send(to.id, Some(&to.address), messages);
    }

    /// Sends a heartbeat every few milliseconds, as a leader does, until the condition holds.
    pub(crate) async fn heartbeat_until(
        &self,
        to: u64,
        address: &String,
        what: &str,
        is_true: impl Fn() -> bool,
    ) {
        let deadline = tokio::time::Instant::now() + DEADLINE;
        let mut round = 0;
        while !is_true() {
            assert!(tokio::time::Instant::now() < deadline, "not in time: {what}");
            round += 1;
            self.network.send(to, Some(address), vec![heartbeat(round)]);
            tokio::time::sleep(Duration::from_millis(5)).await; // paces the heartbeats
        }
    }
}

/// Polls a condition that has no notification.
pub(crate) async fn eventually(what: &str, is_true: impl Fn() -> bool) {
    openconsensus_harness::eventually(what, || is_true().ok_or(())).await;
}

pub(crate) fn heartbeat(round: u64) -> Message<Blob> {
    Message::new(1, Body::Heartbeat { round, commit: LogId::ZERO, matched: LogId::ZERO, epoch: 0 })
}

/// An append of one entry with a command of `bytes`.
pub(crate) fn append(index: u64, bytes: usize) -> Message<Blob> {
    let command = Bytes::from(vec![index as u8; bytes]);
    let entries = vec![Entry::new(LogId::new(1, index), Payload::Command(command))].into();
    let prev = if index == 1 { LogId::ZERO } else { LogId::new(1, index - 1) };
    Message::new(1, Body::Append { prev, entries, commit: 0 })
}

pub(crate) fn install_snapshot(leader: u64, size_bytes: Option<u64>) -> InstallSnapshot<Blob> {
    let meta = SnapshotMeta {
        last: LogId::new(1, 50),
        time: Default::default(),
        membership: MembershipAt::default(),
        size_bytes,
    };
    InstallSnapshot {
        recipient: openconsensus::wire::Recipient::default(),
        term: 2,
        leader,
        meta,
        part: Default::default(),
    }
}

/// A local address with no listener, which no server on port 0 can get.
pub(crate) fn free_address() -> String {
    openconsensus_harness::free_addresses(1).unwrap()[0].to_string()
}

pub(crate) const TWO_MBIT: Shape =
    Shape { per_byte: Duration::from_micros(4), delay: Duration::ZERO, backpressure: false };
pub(crate) const TWO_MBIT_UNBUFFERED: Shape = Shape { backpressure: true, ..TWO_MBIT };
pub(crate) const RTT_300_MS: Shape =
    Shape { per_byte: Duration::ZERO, delay: Duration::from_millis(150), backpressure: false };
