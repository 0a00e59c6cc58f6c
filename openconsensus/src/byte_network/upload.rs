//! Sends a snapshot as a sequence of calls. After a failure, the driver resumes it in a new upload.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt;
use futures::channel::oneshot;

use crate::byte_form::ByteForm;
use crate::clock::{Clock, within};
use crate::codec::EntryCodec;
use crate::message::{InstallSnapshot, InstallSnapshotResponse};
use crate::network::NetworkError;
use crate::runtime::SnapshotStream;
use crate::types::TypeConfig;

use super::client::{Client, aborted, error_of};
use super::uploads::poll_interval;
use super::wire::{Piece, Request, Response};

/// The size of the first chunk. It doubles while calls are quick, so that none times out on a thin link.
const FIRST_CHUNK_BYTES: usize = 16 << 10;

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
    let (id, target) = (clock.random_bits(), client.target(peer, node)?);
    let mut request = Request::Begin(id, snapshot.to_bytes::<K>().map_err(aborted)?.into());
    let (finish, finished) = oneshot::channel();
    let aborting = (client.clone(), target.clone());
    clock.spawn_boxed(Box::pin(async move {
        if finished.await.is_err() {
            // If this fails too, the upload expires.
            let _ = aborting.0.call_with_timeout(&aborting.1, Request::Abort(id)).await;
        }
    }));
    let mut source = Source { data, unsent: Bytes::new(), offset: 0, has_ended: false };
    let (mut chunk_bytes, mut sent_bytes) = (FIRST_CHUNK_BYTES, 0);
    loop {
        let began = clock.now();
        let response = client.call_with_timeout(&target, request).await?;
        if clock.now() < began + interval {
            chunk_bytes = chunk_bytes.max(2 * sent_bytes);
        }
        let piece = match response {
            Response::Ready if !source.has_ended => source
                .next(clock, chunk_bytes.min(target.piece_bytes_max), interval)
                .await
                .map_err(aborted)?,
            Response::Busy => Piece::default(),
            Response::Done(response) => {
                let _ = finish.send(());
                return ByteForm::<C>::from_bytes::<K>(response).map_err(aborted);
            }
            response => return Err(error_of(response)),
        };
        sent_bytes = piece.data.len();
        request = Request::Chunk(id, piece);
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
