//! Tests of the handler of a `ByteNetwork` in virtual time, and of its wire format.

use std::assert_matches;
use std::sync::Mutex;
use std::task::Poll;

use futures::TryStreamExt;

use super::inbound::LANES_MAX;
use super::uploads::UPLOADS_MAX;
use super::*;
use crate::driver::fakes::FakeRuntime;
use crate::error::Fatal;
use crate::message::Body;
use crate::message::SnapshotMeta;
use crate::sync::lock;
use crate::testing::{Plain, U64};
use crate::types::{ClusterId, LogId};

/// `Plain`, with addresses and memberships.
struct Codec;

impl EntryCodec<U64> for Codec {
    const NAME: &'static str = "test/1";

    fn encode_command(command: &u64, out: &mut Vec<u8>) -> Result<(), CodecError> {
        Plain::encode_command(command, out)
    }

    fn decode_command(bytes: Bytes) -> Result<u64, CodecError> {
        Plain::decode_command(bytes)
    }

    fn encode_node_id(id: &u64, out: &mut Vec<u8>) -> Result<(), CodecError> {
        Plain::encode_node_id(id, out)
    }

    fn decode_node_id(bytes: Bytes) -> Result<u64, CodecError> {
        Plain::decode_node_id(bytes)
    }

    fn encode_node((): &(), _: &mut Vec<u8>) -> Result<(), CodecError> {
        Ok(())
    }

    fn decode_node(_: Bytes) -> Result<(), CodecError> {
        Ok(())
    }
}

/// Records the terms of the messages that it gets. In a snapshot of term 0, it reads nothing.
#[derive(Default)]
struct Node(Mutex<Vec<u64>>);

impl Receiver<U64> for Node {
    fn receive(&self, _: u64, messages: Vec<Message<U64>>) -> BoxFuture<'_, Result<(), Fatal>> {
        lock(&self.0).extend(messages.iter().map(|message| message.term));
        Box::pin(ready(Ok(())))
    }

    fn receive_snapshot(
        &self,
        InstallSnapshot { term, .. }: InstallSnapshot<U64>,
        data: SnapshotStream,
    ) -> BoxFuture<'_, Result<InstallSnapshotResponse, Fatal>> {
        Box::pin(async move {
            if term == 0 {
                std::future::pending::<()>().await;
            }
            data.try_collect::<Vec<_>>().await.map_err(|_| Fatal::Stopped)?;
            Ok(InstallSnapshotResponse { term, installed: None, received: None })
        })
    }

    fn report_unreachable(&self, _: u64) {}
}

/// Calls this network, or else a web server that knows nothing of Raft.
struct Direct(Option<ByteNetwork<U64, Codec>>);

impl ByteTransport<U64> for Direct {
    async fn call(&self, _: u64, (): &(), request: Vec<u8>) -> io::Result<Vec<u8>> {
        match &self.0 {
            Some(network) => network.handle(request).await,
            None => Ok(b"<html>It works!</html>".to_vec()),
        }
    }
}

/// Gives one response to all calls. Each call holds a reference to the list, and records how many there are.
struct Fixed(Response, Arc<Mutex<Vec<usize>>>);

impl ByteTransport<U64> for Fixed {
    async fn call(&self, _: u64, (): &(), _: Vec<u8>) -> io::Result<Vec<u8>> {
        let (counts, mut has_yielded) = (self.1.clone(), false);
        lock(&counts).push(Arc::strong_count(&counts));
        std::future::poll_fn(|cx| {
            if std::mem::replace(&mut has_yielded, true) {
                return Poll::Ready(Ok(self.0.encode()));
            }
            cx.waker().wake_by_ref();
            Poll::Pending
        })
        .await
    }

    fn call_bytes_max(&self) -> u64 {
        256
    }
}

/// Node 2, which node 1 calls.
struct Fixture {
    runtime: FakeRuntime,
    node: Arc<Node>,
    network: ByteNetwork<U64, Codec>,
}

impl Fixture {
    fn new() -> Self {
        Self::with(Direct(None))
    }

    fn with(transport: impl ByteTransport<U64>) -> Self {
        let (runtime, node) = (FakeRuntime::new(), Arc::<Node>::default());
        let network = ByteNetwork::new(runtime.clone(), transport, "test", 2, ());
        network.attach_receiver(node.clone());
        Self { runtime, node, network }
    }

    /// `None` if the handler waits. It is then cancelled.
    fn handle(&self, bytes: Vec<u8>) -> Option<io::Result<Response>> {
        let result = self.runtime.run_until(self.network.handle(bytes))?;
        Some(result.map(|response| Response::decode(response.into()).unwrap()))
    }

    fn call(&self, request: Request) -> Option<Response> {
        self.handle(request.encode(&header())).map(Result::unwrap)
    }

    #[track_caller]
    fn assert_fails(&self, request: Request, words: &str) {
        let response = self.call(request);
        assert_matches!(&response, Some(Response::Failed(why)) if why.contains(words));
    }

    fn advance(&self, seconds: u64) {
        self.runtime.advance(Duration::from_secs(seconds));
        self.runtime.run();
    }
}

fn id(id: u64) -> Bytes {
    id.to_le_bytes().to_vec().into()
}

fn header() -> Header {
    let (cluster, codec) = ("test".into(), Codec::NAME.into());
    Header {
        cluster,
        codec,
        schema: U64::SCHEMA.to_string().into(),
        from: id(1),
        node: Bytes::new(),
        to: id(2),
    }
}

/// A heartbeat whose term is `number`.
fn batch(lane: u64, number: u64, preceding: u64) -> Request {
    let body = Body::<U64>::Heartbeat { round: 1, commit: LogId::ZERO, matched: LogId::ZERO, epoch: 0 };
    let data = vec![Message::new(number, body)].to_bytes::<Codec>().unwrap().into();
    Request::Messages(Position { lane, number, preceding }, Piece { offset: 0, is_last: true, data })
}

/// The reply to a [`batch`], in term 7.
fn reply() -> Bytes {
    let body =
        Body::<U64>::HeartbeatResponse { round: 1, promise_ms: 0, election_timeout_ms: 0, log_time: None };
    vec![Message::new(7, body)].to_bytes::<Codec>().unwrap().into()
}

fn snapshot(term: u64) -> InstallSnapshot<U64> {
    let (recipient, part, applied) = Default::default();
    let meta = SnapshotMeta::<U64>::of(&applied, None);
    InstallSnapshot { recipient, term, leader: 1, meta, part }
}

fn begin(id: u128, term: u64) -> Request {
    Request::Begin(id, snapshot(term).to_bytes::<Codec>().unwrap().into())
}

fn chunk(id: u128, offset: u64, is_last: bool) -> Request {
    Request::Chunk(id, Piece { offset, is_last, data: "x".into() })
}

#[test]
fn bad_bytes_give_an_error() {
    let fixture = Fixture::new();
    for request in [Request::Schema, batch(1, 1, 0), begin(1, 1), chunk(1, 0, true), Request::Abort(1)] {
        let good = request.encode(&header());
        for at in 0..good.len() {
            let mut flipped = good.clone();
            flipped[at] ^= 0x81;
            for mut bad in [flipped, good[..at].to_vec()] {
                let error = fixture.handle(bad.clone()).unwrap().unwrap_err();
                assert_eq!(error.kind(), io::ErrorKind::InvalidData);
                // With a right checksum, a changed byte may give another valid request.
                if let Some((checksum, rest)) = bad.split_first_chunk_mut() {
                    *checksum = crc32fast::hash(rest).to_le_bytes();
                    let is_whole = bad.len() == good.len();
                    assert!(matches!(fixture.handle(bad), Some(Err(_))) || is_whole);
                }
            }
        }
    }
    let schema = fixture.runtime.run_until(fixture.network.peer_schema(1, &()));
    assert_matches!(schema, Some(Err(NetworkError::Aborted(_))));
}

#[test]
fn a_misconfigured_caller_is_told_what_differs() {
    let fixture = Fixture::new();
    for (header, words) in [
        (Header { cluster: "staging".into(), ..header() }, "staging"),
        (Header { codec: "other/1".into(), ..header() }, "other/1"),
        (Header { schema: "orders/7-8".into(), ..header() }, "orders"),
        (Header { to: id(3), ..header() }, "not node 3"),
    ] {
        let response = fixture.handle(batch(1, 1, 0).encode(&header)).unwrap().unwrap();
        assert_matches!(&response, Response::Refused(why) if why.contains(words), "{words}: {response:?}");
    }
    assert!(lock(&fixture.node.0).is_empty());
}

#[test]
fn peers_exchange_schemas() {
    let Fixture { runtime, network, .. } = Fixture::new();
    let caller = ByteNetwork::<U64, Codec>::new(runtime.clone(), Direct(Some(network)), "test", 1, ());
    assert_eq!(runtime.run_until(caller.peer_schema(2, &())), Some(Ok(U64::SCHEMA)));
}

#[test]
fn a_batch_waits_for_earlier_ones_that_are_in_flight() {
    let fixture = Fixture::new();
    let mut early = fixture.network.handle(batch(1, 2, 1).encode(&header()));
    assert!(fixture.runtime.run_until(&mut early).is_none());
    fixture.call(batch(1, 1, 0));
    assert!(fixture.runtime.run_until(early).is_some());
    // The sender has given up batch 3.
    fixture.call(batch(1, 4, 0));
    assert_eq!(*lock(&fixture.node.0), [1, 2, 4]);
}

#[test]
fn small_messages_overtake_a_late_batch_unless_some_of_its_pieces_have_arrived() {
    for has_pieces in [false, true] {
        let runtime = FakeRuntime::new();
        let inbound = Inbound::<U64>::new(Arc::new(runtime.clone()), Duration::from_secs(5));
        let wait = Duration::from_millis(50);
        let accept = |number, is_last| {
            let position = Position { lane: 1, number, preceding: number };
            Box::pin(inbound.accept(
                1,
                (),
                position,
                Piece { offset: 0, is_last, data: "x".into() },
                Some(wait),
            ))
        };
        if has_pieces {
            assert_eq!(runtime.run_until(accept(0, false)), Some(Ok(None)));
        }
        let mut later = accept(1, true);
        assert_eq!(runtime.run_until(&mut later), None);
        runtime.advance(wait);
        assert_eq!(runtime.run_until(later), (!has_pieces).then(|| Ok(Some("x".into()))));
    }
}

#[test]
fn incoming_lanes_are_bounded_and_expire() {
    let fixture = Fixture::new();
    for lane in 1..=LANES_MAX as u64 {
        assert_eq!(fixture.call(batch(lane, 1, 0)), Some(Response::Ready));
    }
    for _ in 0..2 {
        fixture.assert_fails(batch(0, 1, 0), "already receives");
        fixture.advance(60);
    }
    assert_eq!(fixture.call(batch(0, 1, 0)), Some(Response::Ready));
}

#[test]
fn abandoned_uploads_are_bounded_and_expire() {
    let fixture = Fixture::new();
    for id in 1..=UPLOADS_MAX as u128 {
        assert_matches!(fixture.call(begin(id, 1)), Some(Response::Window(_)));
    }
    fixture.advance(14);
    fixture.assert_fails(begin(0, 1), "already receives");
    assert_matches!(fixture.call(chunk(1, 0, false)), Some(Response::Window(_)));
    fixture.advance(1);
    assert_eq!(fixture.runtime.tasks(), 1);
    fixture.assert_fails(chunk(2, 0, true), "expired");
    assert_matches!(fixture.call(chunk(1, 1, true)), Some(Response::Done(_)));
    assert_matches!(fixture.call(begin(0, 1)), Some(Response::Window(_)));
    drop(fixture.network);
    fixture.runtime.run();
    assert_eq!(fixture.runtime.tasks(), 0);
}

#[test]
fn an_upload_allows_no_gap() {
    let fixture = Fixture::new();
    fixture.call(begin(2, 1));
    assert_eq!(fixture.call(chunk(2, 1, true)), None, "it is complete without its first byte");
}

#[test]
fn chunks_may_be_reordered_within_the_window() {
    let fixture = Fixture::new();
    let id = 7;
    let first = Some(Response::Window(32 << 10));
    assert_eq!(fixture.call(begin(id, 1)), first);
    for offset in [2, 1, 0] {
        assert_eq!(fixture.call(chunk(id, offset, false)), first);
    }
    fixture.runtime.run();
    assert_eq!(fixture.call(Request::Chunk(id, Piece::default())), Some(Response::Window(3 + (8 << 20))));
    assert_matches!(fixture.call(chunk(id, 3, true)), Some(Response::Done(_)));
    for repeated_or_early in [5, 32 << 10, u64::MAX] {
        fixture.call(begin(id, 0));
        assert_eq!(fixture.call(chunk(id, 5, false)), first);
        fixture.assert_fails(chunk(id, repeated_or_early, false), "repeated or early");
    }
}

#[test]
fn pieces_may_be_reordered_and_repeated_but_not_missing() {
    let (fixture, data) = (Fixture::new(), reply());
    let piece = |lane, offset: usize| {
        let (is_last, end) = if offset == 3 { (true, data.len()) } else { (false, offset + 1) };
        let piece = Piece { offset: offset as u64, is_last, data: data.slice(offset..end) };
        Request::Messages(Position { lane, number: 0, preceding: 0 }, piece)
    };
    for (lane, offset) in [(1, 0), (1, 2), (1, 1), (1, 2), (2, 0), (2, 2)] {
        assert_eq!(fixture.call(piece(lane, offset)), Some(Response::Stored));
    }
    assert_eq!(fixture.call(piece(1, 3)), Some(Response::Ready));
    fixture.assert_fails(piece(2, 3), "missing");
    assert_eq!(*lock(&fixture.node.0), [7]);
}

#[test]
fn only_a_callable_caller_gets_replies_in_the_response() {
    let fixture = Fixture::with(Fixed(Response::Ready, Arc::default()));
    assert_eq!(fixture.call(batch(3, 0, 0)), Some(Response::Ready));
    fixture.network.send(1, Some(&()), ByteForm::from_bytes::<Codec>(reply()).unwrap());
    fixture.runtime.run();
    let mut waiting = fixture.network.handle(batch(2, 0, 0).encode(&header()));
    assert!(fixture.runtime.run_until(&mut waiting).is_none());
    fixture.network.send(1, Some(&()), ByteForm::from_bytes::<Codec>(reply()).unwrap());
    let expected = Response::Replies(Header { from: id(2), to: id(1), ..header() }.into(), reply());
    assert_eq!(fixture.runtime.run_until(waiting).unwrap().unwrap(), expected.encode());
    fixture.advance(1);
    assert_eq!(fixture.call(batch(4, 0, 0)), Some(Response::Ready));
}

#[test]
fn a_caller_gets_no_replies_for_the_member_of_another_cluster_with_its_id() {
    let fixture = Fixture::with(Fixed(Response::Ready, Arc::default()));
    let mut replies: Vec<Message<U64>> = ByteForm::from_bytes::<Codec>(reply()).unwrap();
    replies.iter_mut().for_each(|reply| reply.recipient.cluster = ClusterId::new(7));
    fixture.network.send(1, Some(&()), replies.clone());
    fixture.runtime.run();
    let mut waiting = fixture.network.handle(batch(2, 0, 0).encode(&header()));
    assert!(fixture.runtime.run_until(&mut waiting).is_none());
    fixture.network.send(1, Some(&()), replies);
    fixture.advance(1);
    assert_eq!(fixture.runtime.run_until(waiting).unwrap().unwrap(), Response::Ready.encode());
}

#[test]
fn replies_in_a_response_are_checked_like_a_call() {
    for (header, words) in [
        (header(), None),
        (Header { cluster: "staging".into(), ..header() }, Some("staging")),
        (Header { codec: "other/1".into(), ..header() }, Some("other/1")),
        (Header { schema: "orders/7-8".into(), ..header() }, Some("orders")),
        (Header { to: id(3), ..header() }, Some("not node 3")),
        (Header { from: id(3), ..header() }, Some("from node 3")),
    ] {
        let fixture = Fixture::with(Fixed(Response::Replies(header.into(), reply()), Arc::default()));
        fixture.network.send(1, Some(&()), vec![Message::new(1, Body::TimeoutNow)]);
        fixture.runtime.run();
        let failure = format!("{:?}", fixture.network.failure(1));
        assert!(failure.contains(words.unwrap_or("None")), "{failure}");
        assert_eq!(lock(&fixture.node.0).is_empty(), words.is_some());
    }
}

#[test]
fn a_peer_before_0_2_is_told_to_upgrade() {
    let fixture = Fixture::new();
    let request = b"\xe6\x1d\xdc\x45\x01\x0e\x01c\x01k\x05s/1-2\x01f\x01n\x01t\x00";
    let response = fixture.handle(request.to_vec()).unwrap().unwrap();
    assert_matches!(&response, Response::Refused(why) if why.contains("stop all nodes"));
}

/// A changed encoding needs a new version of the byte form.
#[test]
fn the_wire_format_is_unchanged() {
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let (cluster, codec, schema) = ("c".into(), "k".into(), "s/1-2".into());
    let header = Header { cluster, codec, schema, from: "f".into(), node: "n".into(), to: "t".into() };
    let piece = Piece { offset: 300, is_last: true, data: "d".into() };
    for (request, golden) in [
        (Request::Schema, "4f9b8ae6020e0163016b05732f312d320166016e017400"),
        (
            Request::Messages(Position { lane: 5, number: 6, preceding: 7 }, piece.clone()),
            "a173790c020e0163016b05732f312d320166016e017401050607ac02010164",
        ),
        (Request::Begin(8, "i".into()), "685b3092020e0163016b05732f312d320166016e017402080169"),
        (Request::Chunk(8, piece), "8d29f256020e0163016b05732f312d320166016e01740308ac02010164"),
        (Request::Abort(8), "2174305e020e0163016b05732f312d320166016e01740408"),
    ] {
        let bytes = request.encode(&header);
        assert_eq!(hex(&bytes), golden);
        assert_eq!(Request::decode(bytes.into()).unwrap(), (header.clone(), request));
    }
    for (response, golden) in [
        (Response::Ready, "44ffa492010f0000"),
        (Response::Busy, "05cebf8b010f0100"),
        (Response::Done("d".into()), "958e61f3010f020164"),
        (Response::Refused("r".into()), "f3517706010f030172"),
        (Response::Failed("f".into()), "0b93e219010f040166"),
        (Response::Stored, "010bd3ef010f0500"),
        (Response::Window(300), "b74ad24a010f07ac02"),
        (Response::Replies(header.into(), "m".into()), "03d36470010f060163016b05732f312d320166016e0174016d"),
    ] {
        assert_eq!(hex(&response.encode()), golden);
        assert_eq!(Response::decode(response.encode().into()).unwrap(), response);
    }
}

#[test]
fn request_keeps_no_larger_buffer_in_memory() {
    let read_buffer = Bytes::from(vec![7; 8000]);
    let kept = without_slack(read_buffer.slice(..1000));
    assert!(read_buffer.is_unique());
    assert_eq!(kept, read_buffer[..1000]);

    for (length, is_copied) in [(1000, true), (7500, false)] {
        let mut request = vec![7; 8000];
        request.truncate(length);
        let address = request.as_ptr();
        let kept = without_slack(request.into());
        assert_eq!((kept.len(), kept.as_ptr() != address), (length, is_copied));
    }
}
