//! The calls of a `ByteNetwork`. They contain random ids, so the test replays recorded requests.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use futures::{StreamExt, TryStreamExt, stream};
use openconsensus::wire::{AppendResult, Body};
use openconsensus::{
    BoxFuture, ByteNetwork, ByteTransport, Entry, Fatal, InstallSnapshot, InstallSnapshotResponse, LogId,
    Message, Payload, PostcardCodec, RaftNetwork, Receiver, SnapshotStream, TokioRuntime, snapshot_stream,
};
use openconsensus_memstore::kv::{Command, Kv};

use crate::messages::messages;
use crate::wire::snapshot_requests;
use crate::{golden, is_to_record, records};

type Network = ByteNetwork<Kv, PostcardCodec>;

const STATE: &[u8] = &[7; 600];

#[tokio::test(start_paused = true)]
async fn released_requests_are_delivered_and_get_the_same_responses() {
    const REQUESTS: &str = "messages-2/calls.hex";
    if is_to_record(REQUESTS) {
        record(REQUESTS).await;
    }
    let (network, mut received) = callee();
    let mut responses = Vec::new();
    for request in records(REQUESTS) {
        responses.push(network.handle(request).await.unwrap());
    }
    golden("messages-2/responses.hex", &responses);

    received.close();
    let mut expected = Vec::from_iter(messages().iter().map(|message| format!("1: {message:?}")));
    expected.push(format!("{:?}: {STATE:?}", snapshot_requests()[0]));
    assert_eq!(received.collect::<Vec<_>>().await, expected);
}

#[tokio::test(start_paused = true)]
async fn pieces_are_stored_and_the_last_gets_the_reply() {
    const REQUESTS: &str = "messages-2/piece-calls.hex";
    if is_to_record(REQUESTS) {
        let ((callee, mut received), (sender, mut requests)) = (callee(), unbounded());
        let caller = network(1, Tap(Some((callee, sender))));
        let commands = (1..=4).map(|index| {
            let command = Command::Put { key: "key".into(), value: STATE[..100].into() };
            Entry::new(LogId::new(1, index), Payload::Command(command))
        });
        let append = Body::Append { prev: LogId::ZERO, entries: Vec::from_iter(commands).into(), commit: 0 };
        caller.send(2, Some(&"node:2".to_owned()), vec![Message::new(1, append)]);
        received.next().await;
        requests.close();
        golden(REQUESTS, &requests.collect::<Vec<_>>().await);
    }
    let (network, mut received) = callee_that_has_called().await;
    let calls = stream::iter(records(REQUESTS)).then(|request| network.handle(request));
    let reply = async {
        received.next().await;
        let reply = Body::AppendResponse { result: AppendResult::Matched { matched: 4 } };
        network.send(1, Some(&"node:1".to_owned()), vec![Message::new(1, reply)]);
    };
    let (responses, ()) = tokio::join!(calls.try_collect::<Vec<_>>(), reply);
    golden("messages-2/piece-responses.hex", &responses.unwrap());
}

#[tokio::test(start_paused = true)]
async fn calls_before_0_2_are_rejected_with_the_remedy() {
    let (network, mut received) = callee();
    for request in records("messages-1/calls.hex") {
        let response = network.handle(request).await.unwrap();
        assert!(String::from_utf8_lossy(&response).contains("stop all nodes"), "{response:?}");
    }
    received.close();
    assert_eq!(received.next().await, None);
}

/// Node 1 asks for the schema, and sends each message and a snapshot.
async fn record(file: &str) {
    let ((callee, mut received), (sender, mut requests)) = (callee(), unbounded());
    let (caller, address) = (network(1, Tap(Some((callee, sender)))), "node:2".to_owned());
    caller.peer_schema(2, &address).await.unwrap();
    for message in messages() {
        caller.send(2, Some(&address), vec![message]);
        received.next().await;
    }
    let ([request, _], data) = (snapshot_requests(), stream::iter([Ok(Bytes::from(STATE))]));
    caller.send_snapshot(2, &address, request, snapshot_stream(data)).await.unwrap();
    requests.close();
    golden(file, &requests.collect::<Vec<_>>().await);
}

fn network(id: u64, transport: Tap) -> Network {
    ByteNetwork::new(TokioRuntime, transport, "golden", id, format!("node:{id}"))
}

/// Node 2, and the text of what it receives.
fn callee() -> (Network, UnboundedReceiver<String>) {
    attach(network(2, Tap(None)))
}

/// Responses carry replies only to a node that the callee can call.
async fn callee_that_has_called() -> (Network, UnboundedReceiver<String>) {
    let (peer, mut received) = attach(network(1, Tap(None)));
    let (sender, _requests) = unbounded();
    let callee = network(2, Tap(Some((peer, sender))));
    callee.send(1, Some(&"node:1".to_owned()), vec![Message::new(1, Body::TimeoutNow)]);
    received.next().await;
    attach(callee)
}

fn attach(network: Network) -> (Network, UnboundedReceiver<String>) {
    let (sender, received) = unbounded();
    network.attach_receiver(Arc::new(Inbox(sender)));
    (network, received)
}

/// Calls a network, and keeps a copy of each request.
struct Tap(Option<(Network, UnboundedSender<Vec<u8>>)>);

impl ByteTransport<Kv> for Tap {
    async fn call(&self, _: u64, _: &String, request: Vec<u8>) -> io::Result<Vec<u8>> {
        let (callee, requests) = self.0.as_ref().expect("this node makes no calls");
        requests.unbounded_send(request.clone()).unwrap();
        callee.handle(request).await
    }

    /// The snapshot and the largest message take several calls.
    fn call_bytes_max(&self) -> u64 {
        256
    }
}

struct Inbox(UnboundedSender<String>);

impl Receiver<Kv> for Inbox {
    fn receive(&self, from: u64, messages: Vec<Message<Kv>>) -> BoxFuture<'_, Result<(), Fatal>> {
        for message in messages {
            self.0.unbounded_send(format!("{from}: {message:?}")).unwrap();
        }
        Box::pin(async { Ok(()) })
    }

    fn receive_snapshot(
        &self,
        request: InstallSnapshot<Kv>,
        data: SnapshotStream,
    ) -> BoxFuture<'_, Result<InstallSnapshotResponse, Fatal>> {
        Box::pin(async move {
            let state = data.try_collect::<Vec<_>>().await.unwrap().concat();
            self.0.unbounded_send(format!("{request:?}: {state:?}")).unwrap();
            Ok(InstallSnapshotResponse { term: 5, installed: Some(8), received: None })
        })
    }

    fn report_unreachable(&self, _: u64) {}
}
