//! `Uploads`: the incoming snapshots. Each buffers one chunk, and expires when its sender stops calling.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures::channel::{mpsc, oneshot};
use futures::future::{RemoteHandle, join};
use futures::stream::try_unfold;
use futures::{FutureExt, StreamExt};

use crate::clock::{reached, within};
use crate::request_network::lanes::Executor;
use crate::runtime::{BoxFuture, SnapshotStream, snapshot_stream};
use crate::sync::lock;

use super::wire::{Piece, Response};

pub(super) const UPLOADS_MAX: usize = 256;

/// An upload expires after this many request timeouts without a call.
const SILENT_TIMEOUTS_MAX: u32 = 3;

type Table = Mutex<BTreeMap<u128, Upload>>;

pub(super) struct Uploads {
    executor: Arc<dyn Executor>,
    timeout: Duration,
    table: Arc<Table>,
}

/// Dropping it ends the install's stream with an error, unless that has the last chunk.
struct Upload {
    chunks: mpsc::Sender<Piece>,
    offset: u64,
    contact: Instant,
    result: oneshot::Receiver<io::Result<Vec<u8>>>,
    /// Dropping it ends the upload's task.
    _task: RemoteHandle<((), ())>,
}

/// The longest that either side of an upload waits before it calls or responds.
pub(super) fn poll_interval(request_timeout: Duration) -> Duration {
    (request_timeout / 5).min(Duration::from_secs(1))
}

/// The channel from the calls of an upload to its install.
pub(super) fn channel() -> (mpsc::Sender<Piece>, SnapshotStream) {
    let (sender, chunks) = mpsc::channel::<Piece>(0);
    let data = try_unfold(Some(chunks), |chunks| async {
        let Some(mut chunks) = chunks else { return Ok(None) };
        match chunks.next().await {
            Some(Piece { data, is_last: true, .. }) => Ok((!data.is_empty()).then_some((data, None))),
            Some(Piece { data, .. }) => Ok(Some((data, Some(chunks)))),
            None => Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the upload was abandoned")),
        }
    });
    (sender, snapshot_stream(data))
}

impl Uploads {
    pub(super) fn new(executor: Arc<dyn Executor>, timeout: Duration) -> Self {
        Self { executor, timeout, table: Arc::default() }
    }

    /// Spawns `install`, which reads `chunks` and returns the encoded response.
    pub(super) fn begin(
        &self,
        id: u128,
        chunks: mpsc::Sender<Piece>,
        install: BoxFuture<'static, io::Result<Vec<u8>>>,
    ) -> Response {
        let mut table = lock(&self.table);
        if table.contains_key(&id) {
            return Response::Ready;
        }
        if UPLOADS_MAX <= table.len() {
            return Response::Failed(format!("it already receives {UPLOADS_MAX} snapshots"));
        }
        let (finish, result) = oneshot::channel();
        let silence_max = self.timeout * SILENT_TIMEOUTS_MAX;
        let expiry = expire(self.executor.clone(), Arc::downgrade(&self.table), id, silence_max);
        let install = AssertUnwindSafe(install.map(|result| drop(finish.send(result))));
        let (task, _task) = join(install.catch_unwind().map(drop), expiry).remote_handle();
        table.insert(id, Upload { chunks, offset: 0, contact: self.executor.now(), result, _task });
        drop(table);
        self.executor.spawn_boxed(Box::pin(task));
        Response::Ready
    }

    /// Passes a chunk to the install, and waits briefly for that to take it or to end.
    pub(super) async fn accept(&self, id: u128, piece: Piece) -> Response {
        let mut piece = Some(piece);
        let response = poll_fn(|cx| {
            let mut table = lock(&self.table);
            let Some(upload) = table.get_mut(&id) else {
                return Poll::Ready(Response::Failed(
                    "the upload has expired, or the peer has restarted".into(),
                ));
            };
            upload.contact = self.executor.now();
            let response = upload.poll(piece.take(), cx);
            if matches!(response, Poll::Ready(Response::Done(_) | Response::Failed(_))) {
                table.remove(&id);
            }
            response
        });
        within(&*self.executor, poll_interval(self.timeout), response).await.unwrap_or(Response::Busy)
    }

    pub(super) fn abort(&self, id: u128) -> Response {
        lock(&self.table).remove(&id);
        Response::Ready
    }
}

impl Upload {
    fn poll(&mut self, piece: Option<Piece>, cx: &mut Context<'_>) -> Poll<Response> {
        if let Poll::Ready(result) = self.result.poll_unpin(cx) {
            return Poll::Ready(match result {
                Ok(Ok(response)) => Response::Done(response.into()),
                Ok(Err(error)) => Response::Failed(error.to_string()),
                Err(_) => Response::Failed("the install has ended without a result".into()),
            });
        }
        if let Some(piece) = piece.filter(|piece| piece.is_last || !piece.data.is_empty()) {
            let (bytes, is_last) = (piece.data.len() as u64, piece.is_last);
            // An install that has dropped its stream is about to respond.
            if piece.offset != self.offset || self.chunks.try_send(piece).is_err_and(|error| error.is_full())
            {
                return Poll::Ready(Response::Failed("a chunk is missing, repeated or early".into()));
            }
            self.offset += bytes;
            if is_last {
                self.chunks.disconnect();
            }
        }
        match self.chunks.poll_ready(cx) {
            Poll::Ready(Ok(())) => Poll::Ready(Response::Ready),
            Poll::Ready(Err(_)) | Poll::Pending => Poll::Pending,
        }
    }
}

/// Removes an upload once it has had no call for `silence_max`.
async fn expire(clock: Arc<dyn Executor>, table: Weak<Table>, id: u128, silence_max: Duration) {
    let deadline = || Some(lock(&*table.upgrade()?).get(&id)?.contact + silence_max);
    while let Some(deadline) = deadline().filter(|deadline| clock.now() < *deadline) {
        reached(&*clock, deadline).await;
    }
    if let Some(table) = table.upgrade() {
        lock(&table).remove(&id);
    }
}
