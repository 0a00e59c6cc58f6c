//! Encodes the queued messages of a lane, and packs them into requests within the size limit.

use std::collections::VecDeque;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::BufMut;
use futures::Stream;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use openconsensus::unstable::BatchWriter;
use openconsensus::wire::{Body, EncodedEntries};
use openconsensus::{EntryCodec, Message, TypeConfig};
use prost::encoding::{WireType, encode_key, encode_varint};
use tonic::client::Grpc;
use tonic::codec::EncodeBuf;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};

use crate::proto::{MessagesRequest, MessagesResponse, messages_request::Kind};
use crate::send::peer::{Lane, Link, Peer, PeerErrorKind};
use crate::wire::codec::{Encode, RequestCodec};
use crate::wire::compression;

/// Messages are dequeued and encoded about this many bytes at a time. That amortises the cost per request,
/// and leaves the backlog of a slow peer in the bounded queue.
const DEQUEUE_BYTES: u64 = 1 << 20;

/// An upper bound on the protobuf framing of a batch.
const REQUEST_OVERHEAD_BYTES: usize = 16;

/// The number of the field `batch` in a `MessagesRequest`.
const BATCH_FIELD: u32 = 3;

/// A message of this size gets a request of its own, so that neither side copies its entries once more.
pub(crate) const LARGE_BYTES: usize = 32 << 10;

/// Smaller requests gain too little from compression.
const COMPRESSED_BYTES_MIN: usize = 4 << 10;

/// A `MessagesRequest` on the wire.
pub(crate) enum Frame {
    Plain(MessagesRequest),
    Batch(Batch),
}

/// Encoded messages.
pub(crate) struct Batch {
    head: Vec<u8>,
    /// The entries of a large append, which ends the batch.
    records: Option<EncodedEntries>,
}

impl Batch {
    fn len(&self) -> usize {
        self.head.len() + self.records.as_ref().map_or(0, EncodedEntries::len_bytes)
    }

    fn put(&self, out: &mut impl BufMut) {
        out.put_slice(&self.head);
        self.records.iter().flat_map(EncodedEntries::parts).for_each(|part| out.put_slice(part));
    }

    /// The compressed request, if the batch is large and shrinks by at least an eighth.
    fn compressed(&self) -> Option<MessagesRequest> {
        let size = self.len();
        let mut bytes = (COMPRESSED_BYTES_MIN..=compression::BYTES_MAX)
            .contains(&size)
            .then(|| Vec::with_capacity(size))?;
        self.put(&mut bytes);
        let frame = compression::compress(&bytes).ok().filter(|frame| frame.len() <= size - size / 8)?;
        Some(MessagesRequest { kind: Some(Kind::CompressedBatch(frame)) })
    }
}

impl Encode for Frame {
    fn encode_into(&self, out: &mut EncodeBuf<'_>) {
        match self {
            Self::Plain(request) => request.encode_into(out),
            Self::Batch(batch) => {
                out.reserve(REQUEST_OVERHEAD_BYTES + batch.len());
                encode_key(BATCH_FIELD, WireType::LengthDelimited, out);
                encode_varint(batch.len() as u64, out);
                batch.put(out);
            }
        }
    }
}

/// The requests of a call. It hides the lifetime of the box, with which the compiler cannot prove that a call
/// is `Send`.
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

/// The request stream of one call. The connection polls it only when flow control permits, so messages stay
/// in the queue until they can be sent.
pub(crate) struct Frames<C: TypeConfig, K> {
    peer: Arc<Peer<C>>,
    lane: Lane,
    call: u64,
    /// The largest request that both sides accept, in bytes.
    limit: usize,
    compresses: bool,
    /// The unfinished batch, and its writer.
    open: Vec<u8>,
    writer: BatchWriter,
    ready: VecDeque<Batch>,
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
            open: Vec::new(),
            writer: BatchWriter::default(),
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
        let (start, mut writer) = (self.open.len(), self.writer);
        let reason = match writer.push_head::<C, K>(message, &mut self.open) {
            Ok(records) => {
                let end = self.open.len() + records.as_ref().map_or(0, EncodedEntries::len_bytes);
                let (size, limit) = (REQUEST_OVERHEAD_BYTES + end, self.limit);
                if size <= limit && end - start < LARGE_BYTES {
                    records.iter().flat_map(EncodedEntries::parts).for_each(|part| self.open.put_slice(part));
                    self.writer = writer;
                    return;
                }
                if 0 < start {
                    self.open.truncate(start);
                    self.finish_batch(None);
                    return self.pack(message);
                }
                if size <= limit {
                    return self.finish_batch(records);
                }
                format!(
                    "it needs a request of {size} bytes and message_bytes_max is {limit}; raise it on both sides"
                )
            }
            Err(error) => format!("it cannot be encoded: {error}"),
        };
        self.open.truncate(start);
        if let Some((first, second)) = split_append(message) {
            self.pack(&first);
            return self.pack(&second);
        }
        self.link().queue.count_dropped(1);
        let text = format!("a message to node {} was dropped: {reason}", self.peer.id);
        self.link().failed(PeerErrorKind::Unsendable, text);
    }

    fn finish_batch(&mut self, records: Option<EncodedEntries>) {
        if !self.open.is_empty() {
            // The next batch is probably as large.
            let next = Vec::with_capacity(self.open.len().min(LARGE_BYTES));
            self.ready.push_back(Batch { head: std::mem::replace(&mut self.open, next), records });
            self.writer = BatchWriter::default();
        }
    }
}

/// Splits an append of several entries. The leader sizes appends by the application's estimates, and would
/// retransmit one that is too large for ever. A follower commits no further than the entries of a message, so
/// both halves may carry the commit index.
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

impl<C: TypeConfig, K: EntryCodec<C>> Stream for Frames<C, K> {
    type Item = Frame;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Frame>> {
        loop {
            if let Some(batch) = self.ready.pop_front() {
                let compressed = if self.compresses { batch.compressed() } else { None };
                return Poll::Ready(Some(compressed.map_or(Frame::Batch(batch), Frame::Plain)));
            }
            let bytes_max = DEQUEUE_BYTES.min(self.limit as u64);
            match ready!(self.link().queue.poll_take(self.call, bytes_max, context)) {
                Some(messages) => {
                    messages.iter().for_each(|message| self.pack(message));
                    self.finish_batch(None);
                }
                None => return Poll::Ready(None),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on_stream;
    use openconsensus::unstable::BatchReader;
    use openconsensus::{Entry, LogId, Payload};
    use prost::Message as _;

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
            let Frame::Batch(batch) = frames.next().unwrap() else { panic!("every request is a batch") };
            let mut bytes = Vec::new();
            batch.put(&mut bytes);
            let request = MessagesRequest { kind: Some(Kind::Batch(bytes.clone().into())) };
            assert!(request.encoded_len() <= limit, "{} bytes in a request", request.encoded_len());
            for message in BatchReader::new(bytes.into()) {
                let message = message.unwrap().decode::<Underestimating, PostcardCodec>().unwrap();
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
