//! Encodes the queued messages of a lane, and packs them into requests within the size limit.

mod batch;

use std::collections::VecDeque;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::Stream;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use openconsensus::{Body, EntryCodec, Message, TypeConfig};
use prost::Message as _;
use tonic::client::Grpc;
use tonic::codec::EncodeBuf;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};

use self::batch::{BatchEncoder, EncodedBatch, Rejected};
use crate::proto::{self, MessagesRequest, MessagesResponse, RaftMessage, messages_request::Kind};
use crate::send::peer::{Lane, Link, Peer, PeerErrorKind};
use crate::wire::codec::{Encode, RequestCodec};
use crate::wire::compression;

/// Messages are dequeued and encoded about this many bytes at a time. That amortises the cost per request, and leaves
/// the backlog of a slow peer in the bounded queue.
const DEQUEUE_BYTES: u64 = 1 << 20;

/// Upper bounds on the protobuf framing of a request, and of each message in it.
const REQUEST_OVERHEAD_BYTES: usize = 16;
const MESSAGE_OVERHEAD_BYTES: usize = 6;

/// Smaller requests gain too little from compression.
const COMPRESSED_BYTES_MIN: usize = 4 << 10;

/// A `MessagesRequest` on the wire.
pub(crate) enum Frame {
    Plain(MessagesRequest),
    Encoded(EncodedBatch),
}

impl Frame {
    /// The compressed form, if this request is large and shrinks by at least an eighth.
    fn compressed(&self) -> Option<Self> {
        let size = match self {
            Self::Plain(request) => request.encoded_len(),
            Self::Encoded(batch) => batch.request_bytes(),
        };
        let mut bytes = (COMPRESSED_BYTES_MIN..=compression::BYTES_MAX)
            .contains(&size)
            .then(|| Vec::with_capacity(size))?;
        match self {
            Self::Plain(request) => request.encode_raw(&mut bytes),
            Self::Encoded(batch) => batch.put_request(&mut bytes),
        }
        let frame = compression::compress(&bytes).ok().filter(|frame| frame.len() <= size - size / 8)?;
        Some(Self::Plain(request(vec![RaftMessage::of_compressed(frame)])))
    }
}

impl Encode for Frame {
    fn encode_into(&self, out: &mut EncodeBuf<'_>) {
        match self {
            Self::Plain(request) => request.encode_into(out),
            Self::Encoded(batch) => {
                out.reserve(batch.request_bytes());
                batch.put_request(out);
            }
        }
    }
}

/// The requests of a call. It hides the lifetime of the box, with which the compiler cannot prove that a call is `Send`.
pub(crate) struct Requests(pub(crate) BoxStream<'static, Frame>);

impl Stream for Requests {
    type Item = Frame;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Frame>> {
        self.0.as_mut().poll_next(context)
    }
}

/// Opens a `Messages` call. Unlike the generated client, it accepts encoded batches.
pub(crate) fn call(
    channel: Channel,
    response_bytes_max: usize,
    request: Request<Requests>,
) -> BoxFuture<'static, Result<Response<Streaming<MessagesResponse>>, Status>> {
    Box::pin(async move {
        let mut client = Grpc::new(channel).max_decoding_message_size(response_bytes_max);
        client
            .ready()
            .await
            .map_err(|error| Status::unknown(format!("the connection is not ready: {error}")))?;
        let path = PathAndQuery::from_static("/openconsensus.v1.Raft/Messages");
        client.streaming(request, path, RequestCodec::default()).await
    })
}

/// The request stream of one call. The connection polls it only when flow control permits, so messages stay in the
/// queue until they can be sent.
pub(crate) struct Frames<C: TypeConfig, K> {
    peer: Arc<Peer<C>>,
    lane: Lane,
    call: u64,
    /// The largest request that both sides accept, in bytes.
    limit: usize,
    compresses: bool,
    batch: BatchEncoder,
    ready: VecDeque<Frame>,
    codec: PhantomData<fn() -> K>,
}

impl<C: TypeConfig, K> Unpin for Frames<C, K> {}

impl<C: TypeConfig, K: EntryCodec<C>> Frames<C, K> {
    pub(crate) fn new(peer: Arc<Peer<C>>, lane: Lane, call: u64, limit: usize) -> Self {
        Self {
            peer,
            lane,
            call,
            limit,
            compresses: false,
            batch: BatchEncoder::default(),
            ready: VecDeque::new(),
            codec: PhantomData,
        }
    }

    pub(crate) fn compressing(self, compresses: bool) -> Self {
        Self { compresses, ..self }
    }

    fn link(&self) -> &Link<C> {
        self.peer.link(self.lane)
    }

    /// Packs a message into a request, or drops it if it cannot be sent.
    fn pack(&mut self, message: &Message<C>) {
        let Err(rejected) = self.batch.push::<C, K>(message, self.limit) else { return };
        self.finish_batch();
        match rejected {
            Rejected::Full => self.pack(message),
            Rejected::Unsuitable => self.pack_alone(message),
        }
    }

    fn pack_alone(&mut self, message: &Message<C>) {
        match encode_within::<C, K>(message, self.limit) {
            Ok(message) => self.ready.push_back(Frame::Plain(request(vec![message]))),
            Err(reason) => {
                if let Some((first, second)) = split_append(message) {
                    self.pack(&first);
                    return self.pack(&second);
                }
                self.link().queue.count_dropped(1);
                let text = format!("a message to node {} was dropped: {reason}", self.peer.id);
                self.link().failed(PeerErrorKind::Unsendable, text);
            }
        }
    }

    fn finish_batch(&mut self) {
        self.ready.extend(self.batch.finish().map(Frame::Encoded));
    }
}

/// Splits an append of several entries. The leader sizes appends by the application's estimates, and would retransmit one that is too
/// large for ever. A follower commits no further than the entries of a message, so both halves may carry the commit index.
fn split_append<C: TypeConfig>(message: &Message<C>) -> Option<(Message<C>, Message<C>)> {
    let Body::Append { prev, entries, commit } = &message.body else { return None };
    let range = entries.range();
    let middle = range.start.midpoint(range.end);
    let (first, second) = (entries.slice(range.start..middle), entries.slice(middle..range.end));
    let second_prev = first.last()?;
    let append =
        |prev, entries| Message { body: Body::Append { prev, entries, commit: *commit }, ..*message };
    Some((append(*prev, first), append(second_prev, second)))
}

/// Encodes a message. Fails if it does not fit into a request of `limit` bytes.
fn encode_within<C: TypeConfig, K: EntryCodec<C>>(
    message: &Message<C>,
    limit: usize,
) -> Result<RaftMessage, String> {
    let message =
        RaftMessage::new::<C, K>(message).map_err(|error| format!("it cannot be encoded: {error}"))?;
    let bytes = MESSAGE_OVERHEAD_BYTES + message.encoded_len();
    let size = REQUEST_OVERHEAD_BYTES + bytes;
    if limit < size {
        return Err(format!(
            "it needs a request of {size} bytes and message_bytes_max is {limit}; raise it on both sides"
        ));
    }
    Ok(message)
}

fn request(messages: Vec<RaftMessage>) -> MessagesRequest {
    MessagesRequest { kind: Some(Kind::Batch(proto::Batch { messages })) }
}

impl<C: TypeConfig, K: EntryCodec<C>> Stream for Frames<C, K> {
    type Item = Frame;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Frame>> {
        loop {
            if let Some(request) = self.ready.pop_front() {
                let compressed = if self.compresses { request.compressed() } else { None };
                return Poll::Ready(Some(compressed.unwrap_or(request)));
            }
            let bytes_max = DEQUEUE_BYTES.min(self.limit as u64);
            match ready!(self.link().queue.poll_take(self.call, bytes_max, context)) {
                Some(messages) => {
                    messages.iter().for_each(|message| self.pack(message));
                    self.finish_batch();
                }
                None => return Poll::Ready(None),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on_stream;
    use openconsensus::{Entry, LogId, Payload};

    use super::*;
    use crate::config::GrpcConfig;
    use openconsensus::PostcardCodec;

    /// Underestimates the size of its commands.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
    struct Underestimating;

    impl TypeConfig for Underestimating {
        type Command = String;
        type Response = ();
        type NodeId = u64;
        type Node = String;

        fn command_bytes(_command: &String) -> u64 {
            0
        }
    }

    fn append(index: u64, bytes: usize) -> Message<Underestimating> {
        let log_id = LogId::new(1, index);
        let entries = vec![Entry::new(log_id, Payload::Command("x".repeat(bytes)))].into();
        Message::new(1, Body::Append { prev: LogId::new(1, index - 1), entries, commit: 0 })
    }

    #[test]
    fn requests_respect_limit_and_oversized_message_is_dropped() {
        check_limit(1024);
    }

    #[test]
    fn large_and_small_messages_keep_their_order() {
        check_limit(64 << 10);
    }

    fn check_limit(limit: usize) {
        let config = GrpcConfig::new("c");
        let peer = Arc::new(Peer::<Underestimating>::new(2, &config));
        let link = peer.link(Lane::Bulk);
        let call = link.queue.begin_call();
        let frames = Frames::<Underestimating, PostcardCodec>::new(peer.clone(), Lane::Bulk, call, limit);

        let size = |i: usize| limit / 1024 * if i == 100 { 5000 } else { i * 37 % 980 };
        let sizes: Vec<usize> = (0..200).map(size).collect();
        for (index, bytes) in sizes.iter().enumerate() {
            link.queue.push([append(index as u64 + 1, *bytes)]);
        }
        let mut received = Vec::new();
        let mut frames = block_on_stream(frames);
        while received.len() < sizes.len() - 1 {
            let request = match frames.next().unwrap() {
                Frame::Plain(request) => request,
                Frame::Encoded(batch) => {
                    let mut bytes = Vec::new();
                    batch.put_request(&mut bytes);
                    MessagesRequest::decode(&bytes[..]).unwrap()
                }
            };
            assert!(request.encoded_len() <= limit, "{} bytes in a request", request.encoded_len());
            let Some(Kind::Batch(batch)) = request.kind else { panic!("every request is a batch") };
            for message in batch.messages {
                let message: Message<Underestimating> = message.into_message::<_, PostcardCodec>().unwrap();
                let Body::Append { prev, .. } = message.body else { panic!("only appends were sent") };
                received.push(prev.index);
            }
        }
        let expected: Vec<u64> = (0..200).filter(|index| *index != 100).collect();
        assert_eq!(received, expected);
        let error = peer.status().last_error.unwrap();
        assert_eq!(error.kind, PeerErrorKind::Unsendable);
        assert!(error.text.contains(&format!("message_bytes_max is {limit}")), "{error}");
        assert_eq!(peer.status().dropped_messages, 1);
    }
}
