//! Sends the responses of a subscription in pieces, one at a time.
//!
//! A response that went through tonic's encoder would stay in its buffer and in those of HTTP/2, several per
//! stream, for as long as the client likes. So the stream frames its messages itself, and its body takes the
//! place of tonic's.

use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use http_body_util::StreamBody;
use hyper::body::Frame;
use prost::Message;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http;

use super::budget::{Budget, PIECE_BYTES, Reader};
use crate::server::outgoing::{Outgoing, ResponseStream, UNREAD_MAX};

/// The queue of a body. It never has more than one piece and the trailers.
pub(super) type Frames = mpsc::UnboundedSender<Result<Frame<Bytes>, Status>>;

/// The responses of a subscription, encoded.
#[derive(Debug)]
pub struct Pages(Body);

/// The extension that carries [`Pages`] past tonic's encoder.
#[derive(Clone)]
struct Attached(Arc<Mutex<Body>>);

impl Pages {
    pub(super) fn new() -> (Frames, Self) {
        let (frames, receiver) = mpsc::unbounded_channel();
        (frames, Self(Body::new(StreamBody::new(UnboundedReceiverStream::new(receiver)))))
    }

    /// The response of a call, whose service must be [managed](crate::NodeHandle::manage).
    pub fn into_response<T>(self) -> tonic::Response<ResponseStream<T>> {
        let (outgoing, unmanaged) = Outgoing::new(0);
        outgoing.end_with(Err(Status::internal("wrap this service with `NodeHandle::manage`")));
        let mut response = tonic::Response::new(unmanaged);
        response.extensions_mut().insert(Attached(Arc::new(self.0.into())));
        response
    }

    /// The gRPC messages and trailers.
    pub fn into_body(self) -> Body {
        self.0
    }

    /// Gives a response from [`into_response`](Self::into_response) its body.
    pub(crate) fn unpack(mut response: http::Response<Body>) -> http::Response<Body> {
        if let Some(Attached(body)) = response.extensions_mut().remove() {
            *response.body_mut() = std::mem::take(&mut *body.lock().unwrap_or_else(PoisonError::into_inner));
        }
        response
    }
}

/// The sending half of [`Pages`].
pub(super) struct Sender<'a> {
    budget: &'a Budget,
    frames: Frames,
    /// The piece in flight holds the only permit.
    turn: Arc<Semaphore>,
    unsent: Option<Unsent<'a>>,
}

enum Unsent<'a> {
    Small(Vec<u8>),
    Large(Reader<'a>),
}

/// HTTP/2 drops a piece when it has written it to the socket.
struct Piece {
    data: Vec<u8>,
    _turn: OwnedSemaphorePermit,
    _share: Option<OwnedSemaphorePermit>,
}

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl<'a> Sender<'a> {
    pub(super) fn new(budget: &'a Budget, frames: Frames) -> Self {
        Self { budget, frames, turn: Arc::new(Semaphore::new(1)), unsent: None }
    }

    /// Sets the next response. The previous one must be [flushed](Self::flush).
    pub(super) fn queue(&mut self, response: &impl Message) {
        let length = response.encoded_len();
        let mut data = Vec::with_capacity(5 + length);
        // The flag for compression.
        data.push(0);
        data.extend(u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes());
        response.encode(&mut data).expect("a vector grows");
        self.unsent = Some(if data.len() <= PIECE_BYTES {
            Unsent::Small(data)
        } else {
            Unsent::Large(self.budget.hold(data))
        });
    }

    /// Hands the queued response to HTTP/2. Cancel-safe.
    pub(super) async fn flush(&mut self) -> Result<(), Status> {
        let mut result = Ok(());
        while let Some(unsent) = &mut self.unsent {
            let Ok(Ok(turn)) = tokio::time::timeout(UNREAD_MAX, self.turn.clone().acquire_owned()).await
            else {
                result = result.and_then(|()| Err(give_up()));
                // A client that gets part of a response reports that, and not the status. The budget can
                // reclaim the rest.
                if matches!(unsent, Unsent::Large(reader) if reader.has_begun()) {
                    continue;
                }
                break;
            };
            let ((data, share), is_done) = match unsent {
                Unsent::Small(data) => ((std::mem::take(data), None), true),
                Unsent::Large(reader) => {
                    let dropped =
                        || Status::aborted("other streams needed the memory of an unread response: resume");
                    (reader.next_piece().ok_or_else(dropped)?, reader.is_done())
                }
            };
            self.unsent.take_if(|_| is_done);
            let piece = Frame::data(Bytes::from_owner(Piece { data, _turn: turn, _share: share }));
            self.frames.send(Ok(piece)).map_err(|_| Status::cancelled("the client has left"))?;
        }
        result
    }

    /// Ends the stream. Never waits.
    pub(super) fn end(self, result: Result<(), Status>) {
        let mut trailers = http::HeaderMap::new();
        let added = result.err().unwrap_or_else(|| Status::ok("")).add_header(&mut trailers);
        // The client may have left.
        let _ = self.frames.send(added.map(|()| Frame::trailers(trailers)));
    }
}

fn give_up() -> Status {
    let seconds = UNREAD_MAX.as_secs();
    tracing::info!("a client is given up: it has read nothing for {seconds} s");
    Status::aborted(format!("no change was read for {seconds} s: read the stream continuously"))
}
