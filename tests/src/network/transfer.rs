//! Snapshot transfer between two nodes.

use std::io;
use std::sync::Arc;

use futures::{StreamExt, stream};
use openconsensus::{
    AnyError, AsyncRuntime, InstallSnapshot, InstallSnapshotResponse, NetworkError, SnapshotStream,
    TypeConfig, snapshot_stream,
};
use tokio::sync::{mpsc, oneshot};

use super::{Hub, LinkId, MemNetworkNode};

/// The item of a snapshot stream, without the error.
type Chunk = bytes::Bytes;

/// A chunk, or the end-of-stream marker. A stream that closes without the marker was interrupted.
enum Frame {
    Chunk(Chunk),
    End,
}

/// Sends a snapshot and awaits the response. Aborts if either direction is cut or either node disconnects.
pub(super) async fn run<C: TypeConfig>(
    hub: Arc<Hub<C>>,
    link: LinkId<C>,
    request: InstallSnapshot<C>,
    data: SnapshotStream,
) -> Result<InstallSnapshotResponse, NetworkError> {
    let connection = Connection::open(hub.clone(), link)?;
    {
        let traffic = &mut hub.lock().traffic;
        traffic.snapshots_started += 1;
        let in_flight = traffic.snapshots_started - traffic.snapshots_answered - traffic.snapshots_broken;
        traffic.snapshots_at_once = traffic.snapshots_at_once.max(in_flight);
    }
    hub.runtime.note(format_args!("{} -> {}: snapshot {} begins", link.0, link.1, request.meta.last));
    let result = tokio::select! {
        biased;
        () = connection.broken() => Err(aborted("the connection broke")),
        result = transfer(&hub, link, request, data) => result,
    };
    hub.runtime.note(format_args!("{} -> {}: snapshot ends: {result:?}", link.0, link.1));
    let mut state = hub.lock();
    match result {
        Ok(_) => state.traffic.snapshots_answered += 1,
        Err(_) => state.traffic.snapshots_broken += 1,
    }
    result
}

async fn transfer<C: TypeConfig>(
    hub: &Hub<C>,
    link: LinkId<C>,
    request: InstallSnapshot<C>,
    data: SnapshotStream,
) -> Result<InstallSnapshotResponse, NetworkError> {
    let (frames, arriving) = mpsc::channel(1);
    let (response_tx, response_rx) = oneshot::channel();
    let Some(receiver) = hub.lock().nodes.get(&link.1).map(|node| node.receiver.clone()) else {
        return Err(aborted("the receiver disconnected"));
    };
    // The receiver runs in its own task, as it would on another machine. It outlives the sender, and then
    // sees a broken stream.
    hub.runtime.spawn(async move {
        let response = receiver.receive_snapshot(request, stream_of(arriving)).await;
        // The sender may have given up.
        let _ = response_tx.send(response);
    });
    send_frames(hub, Some(link), data, frames).await?;
    match response_rx.await {
        Ok(Ok(response)) => Ok(response),
        Ok(Err(fatal)) => Err(aborted(&format!("the receiver has stopped: {fatal}"))),
        Err(_) => Err(aborted("the receiver did not respond")),
    }
}

impl<C: TypeConfig> MemNetworkNode<C> {
    /// Applies the faults of snapshot transfers to data that will travel in calls.
    pub(crate) fn with_snapshot_faults(&self, data: SnapshotStream) -> SnapshotStream {
        let hub = self.hub.clone();
        let (frames, arriving) = mpsc::channel(1);
        // After an error, the stream lacks its end marker.
        let sending = stream::once(async move { send_frames(&hub, None, data, frames).await });
        snapshot_stream(stream::select(stream_of(arriving), sending.filter_map(|_| async { None })))
    }
}

/// The bandwidth is that of `link`, or unlimited.
async fn send_frames<C: TypeConfig>(
    hub: &Hub<C>,
    link: Option<LinkId<C>>,
    mut data: SnapshotStream,
    frames: mpsc::Sender<Frame>,
) -> Result<(), NetworkError> {
    let mut offset = 0;
    while let Some(chunk) = data.next().await {
        let mut chunk = chunk.map_err(|error| NetworkError::Aborted(AnyError::new(&error)))?;
        while !chunk.is_empty() {
            let faults = hub.lock().snapshot_faults.clone();
            let part = chunk.split_to(chunk.len().min(faults.chunk_bytes.unwrap_or(usize::MAX).max(1)));
            let byte_time = link.map_or_default(|link| hub.lock().byte_time(link));
            let delay = faults.chunk_delay + byte_time.mul_f64(part.len() as f64);
            if !delay.is_zero() {
                hub.runtime.let_pass(delay).await;
            }
            if faults.break_after_bytes.is_some_and(|limit| limit <= offset) {
                return Err(aborted("the connection broke"));
            }
            if faults.stall_after_bytes.is_some_and(|limit| limit <= offset) {
                std::future::pending::<()>().await;
            }
            let part = match faults.flip_bit_at.and_then(|position| position.checked_sub(offset)) {
                Some(position) if position < part.len() as u64 => flip_bit(&part, position as usize),
                _ => part,
            };
            offset += part.len() as u64;
            hub.lock().traffic.snapshot_bytes += part.len() as u64;
            if frames.send(Frame::Chunk(part)).await.is_err() {
                // The receiver stopped reading. Its response gives the reason.
                return Ok(());
            }
        }
    }
    // As above, the receiver may have stopped reading.
    let _ = frames.send(Frame::End).await;
    Ok(())
}

fn flip_bit(bytes: &Chunk, position: usize) -> Chunk {
    let mut bytes = bytes.to_vec();
    bytes[position] ^= 1;
    bytes.into()
}

/// The receiver's stream. It ends with an error unless the end marker arrives.
fn stream_of(arriving: mpsc::Receiver<Frame>) -> SnapshotStream {
    let step = |arriving: Option<mpsc::Receiver<Frame>>| async {
        let mut arriving = arriving?;
        match arriving.recv().await {
            Some(Frame::Chunk(chunk)) => Some((Ok(chunk), Some(arriving))),
            Some(Frame::End) => None,
            None => Some((Err(io::ErrorKind::ConnectionReset.into()), None)),
        }
    };
    snapshot_stream(stream::unfold(Some(arriving), step))
}

fn aborted(why: &str) -> NetworkError {
    NetworkError::Aborted(AnyError::error(why))
}

/// A connection between two nodes, valid while they can reach each other.
struct Connection<C: TypeConfig> {
    hub: Arc<Hub<C>>,
    link: LinkId<C>,
    /// The connection numbers of both nodes when this was opened.
    ends: (u64, u64),
}

impl<C: TypeConfig> Connection<C> {
    fn open(hub: Arc<Hub<C>>, link: LinkId<C>) -> Result<Self, NetworkError> {
        let Some(ends) = ends(&hub, link) else {
            let error = format!("node {} cannot be reached from node {}", link.1, link.0);
            return Err(NetworkError::Unreachable(AnyError::error(error)));
        };
        Ok(Self { hub, link, ends })
    }

    /// Resolves when the connection breaks.
    async fn broken(&self) {
        let mut changes = self.hub.changes.subscribe();
        while ends(&self.hub, self.link) == Some(self.ends) {
            if changes.changed().await.is_err() {
                return;
            }
        }
    }
}

/// The connection numbers of both nodes, if each can reach the other.
fn ends<C: TypeConfig>(hub: &Hub<C>, (from, to): LinkId<C>) -> Option<(u64, u64)> {
    let state = hub.lock();
    if state.is_cut((from, to)) || state.is_cut((to, from)) {
        return None;
    }
    Some((state.nodes.get(&from)?.connection, state.nodes.get(&to)?.connection))
}
