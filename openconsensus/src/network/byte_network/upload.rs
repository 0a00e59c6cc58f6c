//! Sends a snapshot in chunks, several at a time. If a chunk keeps failing, the driver resumes it in a new
//! upload.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::channel::oneshot;
use futures::future::RemoteHandle;
use futures::{FutureExt, TryStreamExt};

use crate::codec::EntryCodec;
use crate::codec::byte_form::ByteForm;
use crate::message::{InstallSnapshot, InstallSnapshotResponse};
use crate::network::NetworkError;
use crate::runtime::SnapshotStream;
use crate::sync::clock::{Clock, within};
use crate::types::TypeConfig;

use super::chunks::WINDOW_BYTES;
use super::client::{Client, PIECES_MAX, Target, aborted, error_of};
use super::uploads::poll_interval;
use super::wire::{FIRST_CHUNK_BYTES, Piece, Request, Response};

/// How long a chunk waits for more data.
const LINGER: Duration = Duration::from_millis(20);

pub(super) async fn send<C: TypeConfig, K: EntryCodec<C>>(
    client: Arc<Client<C, K>>,
    peer: C::NodeId,
    node: C::Node,
    snapshot: InstallSnapshot<C>,
    data: SnapshotStream,
) -> Result<InstallSnapshotResponse, NetworkError> {
    let (clock, interval) = (&*client.executor, poll_interval(client.timeout));
    let id = clock.random_bits();
    let target = client.target(peer, node)?;
    let begin = Request::Begin(id, snapshot.to_bytes::<K>().map_err(aborted)?.into());
    let (finish, finished) = oneshot::channel();
    let aborting = (client.clone(), target.clone());
    clock.spawn_boxed(Box::pin(async move {
        if finished.await.is_err() {
            // If this fails too, the upload expires.
            let _ = aborting.0.call_with_timeout(&aborting.1, Request::Abort(id)).await;
        }
    }));
    let mut source = Source { data, unsent: Bytes::new(), offset: 0, has_ended: false };
    let mut calls = Calls::new(client.clone(), target);
    calls.begin(begin);
    let mut is_concurrent = false;
    // A chunk that waits for all calls in flight.
    let mut held = None;
    loop {
        while calls.must_wait(is_concurrent, source.offset) {
            if let Some(response) = calls.complete_oldest().await? {
                let _ = finish.send(());
                return ByteForm::<C>::from_bytes::<K>(response).map_err(aborted);
            }
        }
        let piece = match held.take() {
            Some(piece) => piece,
            None if source.has_ended || calls.window_end <= source.offset => Piece::default(),
            None => source.next(clock, calls.chunk_bytes, interval).await.map_err(aborted)?,
        };
        is_concurrent = piece.is_concurrent();
        if is_concurrent || calls.in_flight.is_empty() {
            calls.begin(Request::Chunk(id, piece));
        } else {
            held = Some(piece);
        }
    }
}

/// The calls of one upload, and their flow control.
struct Calls<C: TypeConfig, K> {
    client: Arc<Client<C, K>>,
    target: Arc<Target<C>>,
    /// Oldest first.
    in_flight: VecDeque<Call>,
    in_flight_max: usize,
    chunk_bytes: usize,
    /// The peer takes chunks that begin before this offset.
    window_end: u64,
    /// The time of the fastest call.
    round_trip: Duration,
}

struct Call {
    /// The response and the time that it took. A task makes the call, so that it proceeds while the snapshot
    /// is read.
    outcome: RemoteHandle<(Result<Response, NetworkError>, Duration)>,
    bytes: usize,
    /// How many calls were in flight once it had begun.
    load: usize,
}

impl<C: TypeConfig, K: EntryCodec<C>> Calls<C, K> {
    fn new(client: Arc<Client<C, K>>, target: Target<C>) -> Self {
        Self {
            in_flight: VecDeque::new(),
            in_flight_max: 1,
            chunk_bytes: FIRST_CHUNK_BYTES.min(target.piece_bytes_max),
            window_end: 0,
            round_trip: poll_interval(client.timeout),
            client,
            target: target.into(),
        }
    }

    /// Whether a call must complete before the chunk at `offset` is sent.
    fn must_wait(&self, is_concurrent: bool, offset: u64) -> bool {
        let limit = if is_concurrent && offset < self.window_end { self.in_flight_max } else { 1 };
        limit <= self.in_flight.len()
    }

    fn begin(&mut self, request: Request) {
        let bytes = if let Request::Chunk(_, piece) = &request { piece.data.len() } else { 0 };
        let client = self.client.clone();
        let target = self.target.clone();
        let call = async move {
            let began = client.executor.now();
            let response = client.call_with_timeout(&target, request).await;
            (response, client.executor.now() - began)
        };
        let (task, outcome) = call.remote_handle();
        self.client.executor.spawn_boxed(Box::pin(task));
        self.in_flight.push_back(Call { outcome, bytes, load: self.in_flight.len() + 1 });
    }

    /// Returns the encoded `InstallSnapshotResponse` if the install has ended.
    async fn complete_oldest(&mut self) -> Result<Option<Bytes>, NetworkError> {
        let Call { outcome, bytes, load } = self.in_flight.pop_front().expect("a call is in flight");
        let (response, elapsed) = outcome.await;
        self.window_end = match response? {
            Response::Window(end) => end,
            Response::Busy => 0,
            Response::Done(response) => return Ok(Some(response)),
            response => return Err(error_of(response)),
        };
        self.round_trip = self.round_trip.min(elapsed);
        let bytes_max = self.target.piece_bytes_max.min(WINDOW_BYTES as usize / 2);
        if bytes == bytes_max {
            // As many calls as complete in two round trips. More would queue on the link or for a connection,
            // and delay the heartbeats.
            let calls = load as f64 * (2 * self.round_trip).div_duration_f64(elapsed);
            self.in_flight_max = (calls.ceil() as usize).clamp(1, PIECES_MAX);
        } else if elapsed < poll_interval(self.client.timeout) {
            self.chunk_bytes = self.chunk_bytes.max(2 * bytes).min(bytes_max);
        }
        Ok(None)
    }
}

/// Cuts a stream into pieces.
struct Source {
    data: SnapshotStream,
    unsent: Bytes,
    offset: u64,
    has_ended: bool,
}

impl Source {
    /// The next piece. It is empty if the stream yields nothing for `wait`, which keeps the upload alive.
    async fn next(&mut self, clock: &dyn Clock, bytes_max: usize, wait: Duration) -> io::Result<Piece> {
        let (mut data, mut deadline) = (Vec::new(), clock.now() + wait);
        while data.len() < bytes_max && !self.has_ended {
            if self.unsent.is_empty() {
                let left = deadline.saturating_duration_since(clock.now());
                match within(clock, left, self.data.try_next()).await.transpose()? {
                    Some(Some(chunk)) => self.unsent = chunk,
                    Some(None) => self.has_ended = true,
                    None => break,
                }
            }
            data.extend_from_slice(&self.unsent.split_to(self.unsent.len().min(bytes_max - data.len())));
            deadline = deadline.min(clock.now() + LINGER);
        }
        let offset = self.offset;
        self.offset += data.len() as u64;
        Ok(Piece { offset, is_last: self.has_ended, data: data.into() })
    }
}
