//! `Recorder`: a `Receiver` that records what the network delivers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};
use std::time::Duration;

use futures::StreamExt;
use futures::future::poll_fn;
use openconsensus::wire::Body;
use openconsensus::{
    BoxFuture, Fatal, InstallSnapshot, InstallSnapshotResponse, Message, Receiver, SnapshotStream, TypeConfig,
};

use crate::conformance::silence::Silence;

/// Takes the place of a node. Clones share their state.
pub(super) struct Recorder<C: TypeConfig> {
    state: Arc<Mutex<Received<C>>>,
}

impl<C: TypeConfig> Clone for Recorder<C> {
    fn clone(&self) -> Self {
        Self { state: self.state.clone() }
    }
}

/// Everything received so far.
pub(super) struct Received<C: TypeConfig> {
    /// The heartbeat rounds from each sender, in order of arrival.
    pub(super) heartbeats: BTreeMap<C::NodeId, Vec<u64>>,
    /// The first index of each append from each sender, in order of arrival.
    pub(super) appends: BTreeMap<C::NodeId, Vec<u64>>,
    /// Every message.
    pub(super) messages: Vec<Message<C>>,
    /// The peers that were reported as unreachable.
    pub(super) unreachable: Vec<C::NodeId>,
    /// The header of the latest snapshot transfer.
    pub(super) last_request: Option<InstallSnapshot<C>>,
    /// The snapshot bytes read.
    pub(super) snapshot_bytes: u64,
    /// The number of snapshot transfers that have started.
    pub(super) snapshots_begun: usize,
    /// The snapshot transfers that have ended.
    pub(super) snapshots: Vec<FinishedTransfer<C>>,
    /// `None` in the checks that allow no loss, so that no call times out early on a busy machine.
    pub(super) election_timeout: Option<Duration>,
    pub(super) silence: Silence,
    /// While `false`, the delivery of appends blocks.
    accepts_bulk: bool,
    /// While `false`, snapshot data is not read.
    accepts_snapshots: bool,
    /// If set, the response to every snapshot, which is then not read.
    snapshot_response: Option<Result<InstallSnapshotResponse, Fatal>>,
    waiting: Vec<Waker>,
}

/// A finished transfer: its request, and its bytes or error.
type FinishedTransfer<C> = (InstallSnapshot<C>, Result<Vec<u8>, String>);

impl<C: TypeConfig> Recorder<C> {
    /// A recorder that accepts everything.
    pub(super) fn new() -> Self {
        let received = Received {
            heartbeats: BTreeMap::new(),
            appends: BTreeMap::new(),
            messages: Vec::new(),
            unreachable: Vec::new(),
            last_request: None,
            snapshot_bytes: 0,
            snapshots_begun: 0,
            snapshots: Vec::new(),
            election_timeout: None,
            silence: Silence::default(),
            accepts_bulk: true,
            accepts_snapshots: true,
            snapshot_response: None,
            waiting: Vec::new(),
        };
        Self { state: Arc::new(Mutex::new(received)) }
    }

    pub(super) fn received(&self) -> MutexGuard<'_, Received<C>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Blocks the delivery of appends until [`release`](Self::release).
    pub(super) fn stall_bulk(&self) {
        self.received().accepts_bulk = false;
    }

    /// Stops reading snapshots until [`release`](Self::release).
    pub(super) fn stall_snapshots(&self) {
        self.received().accepts_snapshots = false;
    }

    /// Responds to all later snapshots with `response`, without reading them.
    pub(super) fn respond_with(&self, response: Result<InstallSnapshotResponse, Fatal>) {
        self.received().snapshot_response = Some(response);
    }

    /// Resumes the delivery of appends and snapshots.
    pub(super) fn release(&self) {
        let mut received = self.received();
        (received.accepts_bulk, received.accepts_snapshots) = (true, true);
        received.waiting.drain(..).for_each(Waker::wake);
    }

    async fn until(&self, is_open: impl Fn(&Received<C>) -> bool) {
        poll_fn(|context| {
            let mut received = self.received();
            if is_open(&received) {
                return Poll::Ready(());
            }
            received.waiting.push(context.waker().clone());
            Poll::Pending
        })
        .await;
    }
}

impl<C: TypeConfig> Receiver<C> for Recorder<C> {
    fn receive(&self, from: C::NodeId, messages: Vec<Message<C>>) -> BoxFuture<'_, Result<(), Fatal>> {
        if let Some(unanswered) = self.received().silence.swallow() {
            return unanswered;
        }
        Box::pin(async move {
            for message in messages {
                if message.is_bulk() {
                    self.until(|received| received.accepts_bulk).await;
                }
                let mut received = self.received();
                match &message.body {
                    Body::Heartbeat { round, .. } => {
                        received.heartbeats.entry(from).or_default().push(*round);
                    }
                    Body::Append { prev, .. } => {
                        received.appends.entry(from).or_default().push(prev.index + 1);
                    }
                    _ => {}
                }
                received.messages.push(message);
            }
            Ok(())
        })
    }

    fn receive_snapshot(
        &self,
        request: InstallSnapshot<C>,
        mut data: SnapshotStream,
    ) -> BoxFuture<'_, Result<InstallSnapshotResponse, Fatal>> {
        Box::pin(async move {
            self.received().last_request = Some(request.clone());
            let snapshot_response = self.received().snapshot_response.clone();
            if let Some(snapshot_response) = snapshot_response {
                return snapshot_response;
            }
            // The network may drop this future, and the guard then records the transfer as failed.
            let installed = InstallSnapshotResponse {
                term: request.term,
                installed: Some(request.meta.last.index),
                received: None,
            };
            self.received().snapshots_begun += 1;
            let mut guard = TransferGuard { recorder: self.clone(), ended: None, announced: Some(request) };
            let mut bytes = Vec::new();
            let result = loop {
                self.until(|received| received.accepts_snapshots).await;
                match data.next().await {
                    Some(Ok(chunk)) => {
                        bytes.extend_from_slice(&chunk);
                        self.received().snapshot_bytes += chunk.len() as u64;
                    }
                    Some(Err(error)) => break Err(error.to_string()),
                    None => break Ok(bytes),
                }
            };
            let is_whole = result.is_ok();
            guard.ended = Some(result);
            Ok(InstallSnapshotResponse { installed: installed.installed.filter(|_| is_whole), ..installed })
        })
    }

    fn report_unreachable(&self, peer: C::NodeId) {
        self.received().unreachable.push(peer);
    }

    fn election_timeout(&self) -> Option<Duration> {
        self.received().election_timeout
    }
}

/// Records how a transfer ended when it is dropped, even if the transfer's future was cancelled.
struct TransferGuard<C: TypeConfig> {
    recorder: Recorder<C>,
    ended: Option<Result<Vec<u8>, String>>,
    announced: Option<InstallSnapshot<C>>,
}

impl<C: TypeConfig> Drop for TransferGuard<C> {
    fn drop(&mut self) {
        let ended = self.ended.take().unwrap_or_else(|| Err("the receiver was dropped".into()));
        if let Some(announced) = self.announced.take() {
            self.recorder.received().snapshots.push((announced, ended));
        }
    }
}
