//! `Uploads`: the incoming snapshots. Each expires when its sender stops calling.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::{MaybeDone, RemoteHandle, join, maybe_done};

use crate::network::request_network::lanes::Executor;
use crate::runtime::BoxFuture;
use crate::sync::clock::{reached, within};
use crate::sync::lock;

use super::chunks::Chunks;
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

struct Upload {
    chunks: Chunks,
    contact: Instant,
    result: MaybeDone<oneshot::Receiver<io::Result<Vec<u8>>>>,
    /// Dropping it ends the upload's task.
    _task: RemoteHandle<((), ())>,
}

/// The longest that either side of an upload waits before it calls or responds.
pub(super) fn poll_interval(request_timeout: Duration) -> Duration {
    (request_timeout / 5).min(Duration::from_secs(1))
}

impl Uploads {
    pub(super) fn new(executor: Arc<dyn Executor>, timeout: Duration) -> Self {
        Self { executor, timeout, table: Arc::default() }
    }

    /// Spawns `install`, which reads `chunks` and returns the encoded response.
    pub(super) fn begin(
        &self,
        id: u128,
        chunks: Chunks,
        install: BoxFuture<'static, io::Result<Vec<u8>>>,
    ) -> Response {
        let mut table = lock(&self.table);
        let response = invitation(&chunks);
        if table.contains_key(&id) {
            return response;
        }
        if UPLOADS_MAX <= table.len() {
            return Response::Failed(format!("it already receives {UPLOADS_MAX} snapshots"));
        }
        let (finish, result) = oneshot::channel();
        let silence_max = self.timeout * SILENT_TIMEOUTS_MAX;
        let expiry = expire(self.executor.clone(), Arc::downgrade(&self.table), id, silence_max);
        let install = AssertUnwindSafe(install.map(|result| drop(finish.send(result))));
        let (task, _task) = join(install.catch_unwind().map(drop), expiry).remote_handle();
        table.insert(id, Upload { chunks, contact: self.executor.now(), result: maybe_done(result), _task });
        drop(table);
        self.executor.spawn_boxed(Box::pin(task));
        response
    }

    /// Passes a chunk to the install, and may wait briefly for that to read or to end.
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
        // Such calls never wait, because together they could hold all connections of a pool.
        let is_concurrent = piece.as_ref().is_some_and(Piece::is_concurrent);
        if self.result.poll_unpin(cx).is_ready() {
            return Poll::Ready(if is_concurrent { Response::Busy } else { self.take_result() });
        }
        if let Some(piece) = piece.filter(|piece| piece.is_last || !piece.data.is_empty())
            && !self.chunks.insert(piece)
        {
            return Poll::Ready(Response::Failed("a chunk is missing, repeated or early".into()));
        }
        if !is_concurrent {
            ready!(self.chunks.poll_room(cx));
        }
        Poll::Ready(invitation(&self.chunks))
    }

    fn take_result(&mut self) -> Response {
        match Pin::new(&mut self.result).take_output().and_then(Result::ok) {
            Some(Ok(response)) => Response::Done(response.into()),
            Some(Err(error)) => Response::Failed(error.to_string()),
            None => Response::Failed("the install has ended without a result".into()),
        }
    }
}

/// The response that asks for further chunks.
fn invitation(chunks: &Chunks) -> Response {
    Response::Window(chunks.window_end())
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
