//! `Intake`: how many bytes of requests a node takes from all of its clients together.
//!
//! A request gets its room before its bytes are read, and keeps it until it is answered. While there is no room, the node does
//! not read the request from its connection, nor anything behind it.

use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Sleep;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::NamedService;
use tonic::{Extensions, Status};

/// A request is given up when nothing more of it has arrived for so long, because others need its room.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Requests up to this size never wait for larger ones: an eighth of the room is only for them.
const SMALL_BYTES_MAX: usize = 64 << 10;

/// The room for requests that are not answered yet. Clones share it.
#[derive(Clone, Debug)]
pub struct Intake {
    small: Arc<Semaphore>,
    large: Arc<Semaphore>,
    request_bytes_max: usize,
}

impl Intake {
    /// Room for `bytes_max` of requests, each of which has `request_bytes_max` at most.
    pub fn new(bytes_max: usize, request_bytes_max: usize) -> Self {
        let small = (bytes_max / 8).max(SMALL_BYTES_MAX);
        // One request must always fit, and a semaphore counts no further.
        let large = (bytes_max - bytes_max / 8).clamp(request_bytes_max, Semaphore::MAX_PERMITS);
        Self {
            small: Arc::new(Semaphore::new(small)),
            large: Arc::new(Semaphore::new(large)),
            request_bytes_max,
        }
    }

    /// Lets the requests of `service` in as there is room.
    pub fn before<S>(self, service: S) -> Guarded<S> {
        Guarded { service, intake: self }
    }

    /// Where requests of `bytes` have their room, and how much they take of it.
    fn share(&self, bytes: usize) -> (Arc<Semaphore>, u32) {
        let room = if bytes <= SMALL_BYTES_MAX { &self.small } else { &self.large };
        // More is refused as soon as its length is read.
        (room.clone(), u32::try_from(bytes.min(self.request_bytes_max)).unwrap_or(u32::MAX))
    }

    fn room_at_once(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let (room, bytes) = self.share(bytes);
        room.try_acquire_many_owned(bytes).ok()
    }

    async fn room(&self, bytes: usize) -> OwnedSemaphorePermit {
        let (room, bytes) = self.share(bytes);
        room.acquire_many_owned(bytes).await.expect("the semaphore is never closed")
    }
}

/// The room that the requests of one call have.
#[derive(Debug, Default)]
pub struct Held(Mutex<Vec<OwnedSemaphorePermit>>);

impl Held {
    /// That of the call which a request belongs to.
    pub fn of(request: &Extensions) -> Arc<Self> {
        request.get::<Arc<Self>>().cloned().unwrap_or_default()
    }

    /// The room of what has arrived since the last time: to be dropped when it is answered.
    pub fn take(&self) -> Vec<OwnedSemaphorePermit> {
        std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn add(&self, room: OwnedSemaphorePermit) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(room);
    }
}

/// A service whose requests wait for room.
#[derive(Clone, Debug)]
pub struct Guarded<S> {
    service: S,
    intake: Intake,
}

impl<S: NamedService> NamedService for Guarded<S> {
    const NAME: &'static str = S::NAME;
}

impl<S: Service<http::Request<Body>>> Service<http::Request<Body>> for Guarded<S> {
    type Response = S::Response;
    type Error = S::Error;
    type Future = S::Future;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> S::Future {
        let held = Arc::<Held>::default();
        request.extensions_mut().insert(held.clone());
        let intake = self.intake.clone();
        self.service.call(request.map(|body| Body::new(Arriving::new(body, intake, held))))
    }
}

/// The messages of a call as they come in.
struct Arriving {
    body: Body,
    intake: Intake,
    held: Arc<Held>,
    framing: Framing,
    /// Was read, and waits until there is room for the messages that begin in it.
    waiting: Option<(Frame<Bytes>, BoxFuture<'static, OwnedSemaphorePermit>)>,
    /// When to give up a message that has begun and not ended.
    silent: Option<Pin<Box<Sleep>>>,
}

impl Arriving {
    fn new(body: Body, intake: Intake, held: Arc<Held>) -> Self {
        Self { body, intake, held, framing: Framing::default(), waiting: None, silent: None }
    }
}

impl HttpBody for Arriving {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.waiting.is_none() {
            let frame = match Pin::new(&mut self.body).poll_frame(context) {
                Poll::Ready(Some(Ok(frame))) => frame,
                Poll::Ready(end) => return Poll::Ready(end),
                Poll::Pending => {
                    if let Some(silent) = &mut self.silent {
                        ready!(silent.as_mut().poll(context));
                        let text = format!("nothing of the request came for {} s", SILENCE_MAX.as_secs());
                        return Poll::Ready(Some(Err(Status::deadline_exceeded(text))));
                    }
                    return Poll::Pending;
                }
            };
            let begun = frame.data_ref().map_or(0, |data| self.framing.advance(data));
            self.silent = self.framing.is_within().then(|| Box::pin(tokio::time::sleep(SILENCE_MAX)));
            if begun == 0 {
                return Poll::Ready(Some(Ok(frame)));
            }
            if let Some(room) = self.intake.room_at_once(begun) {
                self.held.add(room);
                return Poll::Ready(Some(Ok(frame)));
            }
            let intake = self.intake.clone();
            self.waiting = Some((frame, Box::pin(async move { intake.room(begun).await })));
        }
        let Some((_, room)) = &mut self.waiting else { return Poll::Pending };
        let room = ready!(room.as_mut().poll(context));
        self.held.add(room);
        Poll::Ready(self.waiting.take().map(|(frame, _)| Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        self.waiting.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Where in the messages of a call the reader is: before each stand a flag and four bytes with its length.
#[derive(Debug, Default)]
struct Framing {
    /// The first `head_bytes` of them are known.
    head: [u8; Self::HEAD_BYTES],
    head_bytes: usize,
    /// Of the present message.
    left: usize,
}

impl Framing {
    const HEAD_BYTES: usize = 5;

    /// Reads on. Returns how long the messages are that begin here.
    fn advance(&mut self, mut data: &[u8]) -> usize {
        let mut begun = 0;
        while !data.is_empty() {
            let of_message = self.left.min(data.len());
            self.left -= of_message;
            data = &data[of_message..];
            let of_head = data.len().min(Self::HEAD_BYTES - self.head_bytes);
            self.head[self.head_bytes..][..of_head].copy_from_slice(&data[..of_head]);
            self.head_bytes += of_head;
            data = &data[of_head..];
            if self.head_bytes == Self::HEAD_BYTES {
                let [_, length @ ..] = self.head;
                self.left = u32::from_be_bytes(length) as usize;
                self.head_bytes = 0;
                begun += self.left;
            }
        }
        begun
    }

    fn is_within(&self) -> bool {
        0 < self.left || 0 < self.head_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_told_apart_wherever_they_are_cut() {
        let lengths = [0, 1, 300, 5, 70_000];
        let mut sent = Vec::new();
        for length in lengths {
            sent.push(0);
            sent.extend_from_slice(&u32::to_be_bytes(length));
            sent.extend(std::iter::repeat_n(0xff, length as usize));
        }
        for piece in [1, 2, 5, 7, 1000, sent.len()] {
            let mut framing = Framing::default();
            let begun: usize = sent.chunks(piece).map(|data| framing.advance(data)).sum();
            assert_eq!(begun, lengths.iter().sum::<u32>() as usize, "in pieces of {piece}");
            assert!(!framing.is_within());
            framing.advance(&sent[..6]);
            assert!(framing.is_within());
        }
    }

    #[tokio::test]
    async fn small_requests_do_not_wait_for_large_ones() {
        let intake = Intake::new(1 << 20, 900 << 10);
        let large = intake.room(900 << 10).await;
        let mut next = Box::pin(intake.room(900 << 10));
        assert!(futures::poll!(&mut next).is_pending());
        drop(intake.room(100).await);
        drop(large);
        drop(next.await);
    }
}
