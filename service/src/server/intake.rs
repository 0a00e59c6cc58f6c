//! `Intake`: admission control that limits the total bytes of a node's pending requests.
//!
//! A request acquires its share of the budget before its body is read, and holds it until it is served. While
//! the budget is exhausted, the node reads neither that request nor the later ones of its stream.

mod read_ahead;

use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::TryFutureExt;
use futures::future::{BoxFuture, MapOk};
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Sleep;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::NamedService;
use tonic::{Extensions, Status};

use self::read_ahead::{CHUNK_BYTES, ReadAhead, SMALL_FRAME_BYTES};
use super::history::Pages;

/// A partly received request fails after stalling for this long, so that its share of the budget is released.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Requests up to this size never wait for larger ones: an eighth of the budget is reserved for them.
const SMALL_BYTES_MAX: usize = 64 << 10;

/// After so many small frames, a call is a stream that must be [read ahead](ReadAhead). Unary calls are
/// spared that task.
const SMALL_FRAMES_MAX: usize = 2;

/// The byte budget for pending requests. Clones share it.
#[derive(Clone, Debug)]
pub struct Intake {
    small: Arc<Semaphore>,
    large: Arc<Semaphore>,
    /// In chunks.
    read_ahead: Arc<Semaphore>,
    request_bytes_max: usize,
}

impl Intake {
    /// A budget of `bytes_max`, for requests of up to `request_bytes_max` each. Small requests that are
    /// pipelined behind them may take a quarter as much again.
    pub fn new(bytes_max: usize, request_bytes_max: usize) -> Self {
        let small = (bytes_max / 8).max(SMALL_BYTES_MAX);
        // The largest request must fit, and a semaphore has at most `MAX_PERMITS`.
        let large = (bytes_max - bytes_max / 8).clamp(request_bytes_max, Semaphore::MAX_PERMITS);
        Self {
            small: Arc::new(Semaphore::new(small)),
            large: Arc::new(Semaphore::new(large)),
            read_ahead: Arc::new(Semaphore::new(bytes_max / 4 / CHUNK_BYTES)),
            request_bytes_max,
        }
    }

    /// Wraps `service`, so that its requests wait for the budget.
    pub fn before<S>(self, service: S) -> Guarded<S> {
        Guarded { service, intake: self }
    }

    /// The semaphore for a request of `bytes`, and the number of permits that it needs.
    fn share(&self, bytes: usize) -> (Arc<Semaphore>, u32) {
        let semaphore = if bytes <= SMALL_BYTES_MAX { &self.small } else { &self.large };
        // The decoder rejects a larger request as soon as it reads the length.
        (semaphore.clone(), u32::try_from(bytes.min(self.request_bytes_max)).unwrap_or(u32::MAX))
    }

    fn try_acquire(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let (semaphore, bytes) = self.share(bytes);
        semaphore.try_acquire_many_owned(bytes).ok()
    }

    async fn acquire(&self, bytes: usize) -> OwnedSemaphorePermit {
        let (semaphore, bytes) = self.share(bytes);
        semaphore.acquire_many_owned(bytes).await.expect("the semaphore is never closed")
    }
}

/// The share of the server's intake budget that the requests of one call hold.
#[derive(Debug, Default)]
pub struct RequestPermits(Mutex<Vec<OwnedSemaphorePermit>>);

impl RequestPermits {
    /// The permits of the call that has these request extensions.
    pub fn of(request: &Extensions) -> Arc<Self> {
        request.get::<Arc<Self>>().cloned().unwrap_or_default()
    }

    /// Takes the permits of the messages received since the last `take`. Drop them once those messages are
    /// served.
    pub fn take(&self) -> Vec<OwnedSemaphorePermit> {
        std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn add(&self, permit: OwnedSemaphorePermit) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(permit);
    }
}

/// A service whose requests wait for the budget of an [`Intake`].
#[derive(Clone, Debug)]
pub struct Guarded<S> {
    service: S,
    intake: Intake,
}

impl<S: NamedService> NamedService for Guarded<S> {
    const NAME: &'static str = S::NAME;
}

impl<S: Service<http::Request<Body>, Response = http::Response<Body>>> Service<http::Request<Body>>
    for Guarded<S>
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = MapOk<S::Future, fn(S::Response) -> S::Response>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        let permits = Arc::<RequestPermits>::default();
        request.extensions_mut().insert(permits.clone());
        let intake = self.intake.clone();
        let request = request.map(|body| Body::new(LimitedBody::new(body, intake, permits)));
        self.service.call(request).map_ok(Pages::unpack)
    }
}

/// A request body that acquires budget for each message before yielding it.
struct LimitedBody {
    body: Body,
    intake: Intake,
    permits: Arc<RequestPermits>,
    framing: Framing,
    small_frames: usize,
    /// A received frame, which waits for the budget of the messages that start in it.
    waiting: Option<(Frame<Bytes>, BoxFuture<'static, OwnedSemaphorePermit>)>,
    /// The part of a frame that follows the end of a message.
    rest: Option<Bytes>,
    /// The stall timer of a partly received message.
    stall_timer: Option<Pin<Box<Sleep>>>,
}

impl LimitedBody {
    fn new(body: Body, intake: Intake, permits: Arc<RequestPermits>) -> Self {
        Self {
            body,
            intake,
            permits,
            framing: Framing::default(),
            small_frames: 0,
            waiting: None,
            rest: None,
            stall_timer: None,
        }
    }

    /// Ends a frame where the current message ends. That message already holds its share, so it must not wait
    /// for that of the next.
    fn poll_piece(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Some(rest) = self.rest.take() {
            return Poll::Ready(Some(Ok(Frame::data(rest))));
        }
        Pin::new(&mut self.body).poll_frame(context).map_ok(|mut frame| {
            if frame.data_ref().is_some_and(|data| (1..SMALL_FRAME_BYTES).contains(&data.len())) {
                self.small_frames = self.small_frames.saturating_add(1);
                if self.small_frames == SMALL_FRAMES_MAX {
                    let body = std::mem::take(&mut self.body);
                    self.body = Body::new(ReadAhead::new(body, self.intake.read_ahead.clone()));
                }
            }
            if let Some(data) = frame.data_mut()
                && (1..data.len()).contains(&self.framing.remaining)
            {
                self.rest = Some(data.split_off(self.framing.remaining));
            }
            frame
        })
    }
}

impl HttpBody for LimitedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.waiting.is_none() {
            let frame = match self.poll_piece(context) {
                Poll::Ready(Some(Ok(frame))) => frame,
                Poll::Ready(end) => return Poll::Ready(end),
                Poll::Pending => {
                    if let Some(stall_timer) = &mut self.stall_timer {
                        ready!(stall_timer.as_mut().poll(context));
                        let text = format!("nothing of the request came for {} s", STALL_TIMEOUT.as_secs());
                        return Poll::Ready(Some(Err(Status::deadline_exceeded(text))));
                    }
                    return Poll::Pending;
                }
            };
            let announced = frame.data_ref().map_or(0, |data| self.framing.advance(data));
            self.stall_timer =
                self.framing.is_mid_message().then(|| Box::pin(tokio::time::sleep(STALL_TIMEOUT)));
            if announced == 0 {
                return Poll::Ready(Some(Ok(frame)));
            }
            if let Some(permit) = self.intake.try_acquire(announced) {
                self.permits.add(permit);
                return Poll::Ready(Some(Ok(frame)));
            }
            let intake = self.intake.clone();
            self.waiting = Some((frame, Box::pin(async move { intake.acquire(announced).await })));
        }
        let Some((_, acquiring)) = &mut self.waiting else { return Poll::Pending };
        let permit = ready!(acquiring.as_mut().poll(context));
        self.permits.add(permit);
        Poll::Ready(self.waiting.take().map(|(frame, _)| Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        self.waiting.is_none() && self.rest.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// The position in a stream of gRPC messages. Each has a header: a flag byte and a four-byte length.
#[derive(Debug, Default)]
struct Framing {
    /// The first `header_bytes` are valid.
    header: [u8; Self::HEADER_BYTES],
    header_bytes: usize,
    /// The bytes of the current message that have yet to arrive.
    remaining: usize,
}

impl Framing {
    const HEADER_BYTES: usize = 5;

    /// Consumes `data`. Returns the total length of the messages whose headers end in it.
    fn advance(&mut self, mut data: &[u8]) -> usize {
        let mut announced = 0;
        while !data.is_empty() {
            let message_part = self.remaining.min(data.len());
            self.remaining -= message_part;
            data = &data[message_part..];
            let header_part = data.len().min(Self::HEADER_BYTES - self.header_bytes);
            self.header[self.header_bytes..][..header_part].copy_from_slice(&data[..header_part]);
            self.header_bytes += header_part;
            data = &data[header_part..];
            if self.header_bytes == Self::HEADER_BYTES {
                let [_, length @ ..] = self.header;
                self.remaining = u32::from_be_bytes(length) as usize;
                self.header_bytes = 0;
                announced += self.remaining;
            }
        }
        announced
    }

    fn is_mid_message(&self) -> bool {
        0 < self.remaining || 0 < self.header_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn framing_is_independent_of_chunk_boundaries() {
        let lengths = [0, 1, 300, 5, 70_000];
        let mut sent = Vec::new();
        for length in lengths {
            sent.push(0);
            sent.extend_from_slice(&u32::to_be_bytes(length));
            sent.extend(std::iter::repeat_n(0xff, length as usize));
        }
        for piece in [1, 2, 5, 7, 1000, sent.len()] {
            let mut framing = Framing::default();
            let announced: usize = sent.chunks(piece).map(|data| framing.advance(data)).sum();
            assert_eq!(announced, lengths.iter().sum::<u32>() as usize, "in pieces of {piece}");
            assert!(!framing.is_mid_message());
            framing.advance(&sent[..6]);
            assert!(framing.is_mid_message());
        }
    }

    struct Frames(Vec<Bytes>);

    impl HttpBody for Frames {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
            Poll::Ready((!self.0.is_empty()).then(|| Ok(Frame::data(self.0.remove(0)))))
        }
    }

    #[tokio::test]
    async fn the_end_of_a_request_does_not_wait_for_the_share_of_the_next() {
        let length = 900 << 10;
        let request = [&[0][..], &u32::to_be_bytes(length), &vec![7; length as usize]].concat();
        let sent = Bytes::from(request.repeat(2));
        let (frames, permits) =
            (Frames(vec![sent.slice(..100), sent.slice(100..)]), Arc::<RequestPermits>::default());
        let mut body =
            LimitedBody::new(Body::new(frames), Intake::new(1 << 20, length as usize), permits.clone());
        let mut next = || {
            let frame = Pin::new(&mut body).poll_frame(&mut Context::from_waker(std::task::Waker::noop()));
            frame.map(|frame| frame.unwrap().unwrap().into_data().unwrap().len())
        };
        assert_eq!(
            [next(), next(), next()],
            [Poll::Ready(100), Poll::Ready(request.len() - 100), Poll::Pending]
        );
        drop(permits.take());
        assert_eq!(next(), Poll::Ready(request.len()));
    }

    #[tokio::test]
    async fn small_requests_do_not_wait_for_large_ones() {
        let intake = Intake::new(1 << 20, 900 << 10);
        let large = intake.acquire(900 << 10).await;
        let mut next = Box::pin(intake.acquire(900 << 10));
        assert!(futures::poll!(&mut next).is_pending());
        drop(intake.acquire(100).await);
        drop(large);
        drop(next.await);
    }
}
