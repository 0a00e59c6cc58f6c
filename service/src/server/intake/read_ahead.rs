//! `ReadAhead`: takes the small frames of a request stream out of HTTP/2 as they arrive, and packs them.
//!
//! h2 charges each unread DATA frame of under 256 bytes to a budget of half the connection's window, and
//! closes a connection that exceeds it. That happens long before flow control would hold back a client that
//! pipelines small writes. hyper offers neither that budget, nor a way to read a frame without opening the
//! window. So the frames wait here. If they exceed the node's budget for that, only their stream ends, and
//! all its outcomes are known. Large frames stay in HTTP/2, where flow control limits them.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::{Body as HttpBody, Frame};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tonic::Status;
use tonic::body::Body;

/// h2 charges for the frames below this size.
pub(super) const SMALL_FRAME_BYTES: usize = 256;

/// The unit of packing, and of the budget.
pub(super) const CHUNK_BYTES: usize = 16 << 10;

/// Up to so many chunks, a stream neither waits nor needs the budget, which others may have taken.
const FREE_CHUNKS: usize = 2;

/// A request body that a task reads. It omits trailers, which gRPC requests do not have.
pub(super) struct ReadAhead {
    shared: Arc<Shared>,
    _task: JoinSet<()>,
}

#[derive(Default)]
struct Shared {
    queue: Mutex<Queue>,
    taken: Notify,
}

#[derive(Default)]
struct Queue {
    chunks: VecDeque<Chunk>,
    bytes: usize,
    frames: usize,
    end: Option<Result<(), Status>>,
    reader: Option<Waker>,
}

struct Chunk {
    data: Vec<u8>,
    frames: usize,
    _share: Option<OwnedSemaphorePermit>,
}

impl ReadAhead {
    /// `budget` has a permit for each chunk.
    pub(super) fn new(body: Body, budget: Arc<Semaphore>) -> Self {
        let (shared, mut task) = (Arc::<Shared>::default(), JoinSet::new());
        task.spawn(shared.clone().fill(body, budget));
        Self { shared, _task: task }
    }
}

impl Shared {
    async fn fill(self: Arc<Self>, mut body: Body, budget: Arc<Semaphore>) {
        let end = loop {
            while self.lock().can_rely_on_flow_control() {
                self.taken.notified().await;
            }
            let data = match body.frame().await {
                Some(Ok(frame)) => frame.into_data().unwrap_or_default(),
                Some(Err(status)) => break Err(status),
                None => break Ok(()),
            };
            if let Err(status) = self.lock().push(&data, &budget) {
                break Err(status);
            }
        };
        let is_cut = end.is_err();
        self.lock().end_with(end);
        // Unread frames would close the connection before the queue is served.
        while is_cut && let Some(Ok(_discarded)) = body.frame().await {}
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Queue {
    /// Whether there is a backlog, and its frames were so large that h2 tolerates a window full of them.
    fn can_rely_on_flow_control(&self) -> bool {
        FREE_CHUNKS <= self.chunks.len() && self.frames * SMALL_FRAME_BYTES <= self.bytes
    }

    fn push(&mut self, data: &[u8], budget: &Arc<Semaphore>) -> Result<(), Status> {
        if self.chunks.back().is_none_or(|last| CHUNK_BYTES < last.data.len() + data.len()) {
            let overrun = |_| {
                Status::aborted(
                    "too many requests were waiting; those without a response had no effect: send fewer at a time",
                )
            };
            let needed = u32::try_from(data.len().div_ceil(CHUNK_BYTES)).unwrap_or(u32::MAX);
            let is_free = self.chunks.len() < FREE_CHUNKS;
            let share = (!is_free).then(|| budget.clone().try_acquire_many_owned(needed).map_err(overrun));
            let data = Vec::with_capacity(if is_free { 0 } else { CHUNK_BYTES });
            self.chunks.push_back(Chunk { data, frames: 0, _share: share.transpose()? });
        }
        let last = self.chunks.back_mut().expect("a chunk has room");
        last.data.extend_from_slice(data);
        last.frames += 1;
        (self.bytes, self.frames) = (self.bytes + data.len(), self.frames + 1);
        self.wake();
        Ok(())
    }

    fn end_with(&mut self, end: Result<(), Status>) {
        self.end = Some(end);
        self.wake();
    }

    fn wake(&mut self) {
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }
}

impl HttpBody for ReadAhead {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let mut queue = self.shared.lock();
        if let Some(Chunk { data, frames, .. }) = queue.chunks.pop_front() {
            (queue.bytes, queue.frames) = (queue.bytes - data.len(), queue.frames - frames);
            self.shared.taken.notify_one();
            return Poll::Ready(Some(Ok(Frame::data(data.into()))));
        }
        if let Some(end) = &mut queue.end {
            return Poll::Ready(std::mem::replace(end, Ok(())).err().map(Err));
        }
        queue.reader = Some(context.waker().clone());
        Poll::Pending
    }
}
