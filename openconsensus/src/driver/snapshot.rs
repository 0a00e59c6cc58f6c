//! The task that sends a snapshot to a peer.

pub(super) mod build;
pub(crate) mod first_flush;
pub(super) mod outgoing;
pub(super) mod source;

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::channel::oneshot;
use futures::{FutureExt, select_biased, stream};
use tracing::Instrument;

use crate::driver::shared::Shared;
use crate::driver::shared::event::Event;
use crate::driver::shared::throttle::Priority;
use crate::engine::{Input, SnapshotId};
use crate::error::Fatal;
use crate::message::{InstallSnapshot, InstallSnapshotResponse, SnapshotPart};
use crate::network::panics::Contained;
use crate::network::{NetworkError, RaftNetwork};
use crate::runtime::{SnapshotStream, snapshot_stream};
use crate::storage::Snapshot;
use crate::storage::witness::without_state;
use crate::sync::clock::reached;
use crate::types::{LogId, Recipient, Term, TypeConfig};

use outgoing::Outgoing;
use source::Source;

/// The engine's request to send a snapshot to a peer.
pub(crate) struct Transfer<C: TypeConfig> {
    pub(super) id: SnapshotId,
    pub(super) peer: C::NodeId,
    pub(super) node: C::Node,
    pub(super) priority: Priority,
    pub(super) term: Term,
    pub(super) recipient: Recipient,
    pub(super) source: Source<C>,
    /// Resolves when the transfer is cancelled.
    pub(super) cancel: oneshot::Receiver<()>,
}

/// Waits for a permit, sends the current snapshot, and reports the result to the engine on every path.
pub(super) async fn send<C, N>(
    transfer: Transfer<C>,
    network: Arc<N>,
    shared: Arc<Shared<C>>,
) -> Result<(), Fatal>
where
    C: TypeConfig,
    N: RaftNetwork<C>,
{
    let Transfer { id, peer, node, priority, term, recipient, source, cancel } = transfer;
    let tuning = shared.config().tuning;
    let sending = async {
        let Some((permit, opened)) = source.open(id, C::host(peer), priority, &shared).await else {
            return Input::SnapshotSent { id, response: None };
        };
        let Snapshot { meta, data } = match opened {
            Ok(snapshot) if recipient.store.is_witness() => without_state(snapshot.meta),
            Ok(snapshot) => snapshot,
            Err(error) => return unreadable(id, None, &error.to_string(), &shared),
        };
        let last = meta.last;
        let part = SnapshotPart { transfer: id.0, ..SnapshotPart::default() };
        let outgoing = Outgoing::new(data, meta.size_bytes, shared.clone());
        let request = InstallSnapshot { recipient, term, leader: shared.id, meta, part };
        let sending =
            Sending { peer, node, request, outgoing: outgoing.clone(), network, shared: shared.clone() };
        let span = tracing::info_span!("raft.snapshot.send", node = %shared.id, %peer, %last);
        let progress = || outgoing.progress().last;
        let (sending, hung_ms) = (sending.run().instrument(span), tuning.snapshot_progress_timeout_ms);
        let response = permit.keep_for(sending, &*shared.clock, &tuning, hung_ms, progress).await;
        match outgoing.progress().failure {
            Some(error) => unreadable(id, Some(last), &error, &shared),
            None => Input::SnapshotSent { id, response },
        }
    };
    // A bare receiver counts as terminated once its sender is dropped, so `select_biased!` would never poll
    // it.
    let mut cancel = cancel.fuse();
    let input = select_biased! {
        _ = cancel => Input::SnapshotSent { id, response: None },
        input = pin!(sending.fuse()) => input,
    };
    // A closed inbox means that the node is stopping.
    let _ = shared.inbox.push(Event::input(input));
    Ok(())
}

/// Logs that the current snapshot is unreadable, and returns the input that makes the engine build another.
fn unreadable<C: TypeConfig>(
    id: SnapshotId,
    last: Option<LogId>,
    error: &str,
    shared: &Shared<C>,
) -> Input<C> {
    let at = last.map(|last| last.to_string());
    tracing::error!(
        name: "raft.snapshot.damaged", node = %shared.id, last = at, error,
        "the current snapshot is unreadable; a new one will be built"
    );
    Input::SnapshotUnreadable { id, last }
}

/// A transfer in progress. It consists of one or more parts, each of which is one call of `send_snapshot`.
struct Sending<C: TypeConfig, N> {
    peer: C::NodeId,
    node: C::Node,
    request: InstallSnapshot<C>,
    outgoing: Arc<Outgoing<C>>,
    network: Arc<N>,
    shared: Arc<Shared<C>>,
}

/// Why a part ended without a final response.
enum PartError {
    /// The peer may still be waiting for the remainder. Holds the time of the last contact.
    Resumable(Instant, String),
    Permanent(String),
}

impl<C: TypeConfig, N: RaftNetwork<C>> Sending<C, N> {
    /// Returns the peer's final response, or `None` if the transfer failed.
    async fn run(mut self) -> Option<InstallSnapshotResponse> {
        let (node, peer, last) = (self.shared.id, self.peer, self.request.meta.last);
        tracing::info!(name: "raft.snapshot.send", %node, %peer, %last, "sending a snapshot");
        match self.send_all().await {
            Ok(response) => {
                tracing::info!(name: "raft.snapshot.sent", %node, %peer, %last, installed = ?response.installed, "snapshot sent");
                Some(response)
            }
            Err(error) => {
                tracing::warn!(name: "raft.snapshot.failed", %node, %peer, %last, error, "snapshot not sent");
                None
            }
        }
    }

    /// Sends parts, each from the peer's current offset, for as long as the peer makes progress or is
    /// installing.
    async fn send_all(&mut self) -> Result<InstallSnapshotResponse, String> {
        let clock = self.shared.clock.clone();
        // The peer's highest offset so far, and when it was first reported.
        let mut furthest = (0, clock.now());
        loop {
            let (since, reason) = match self.send_part().await {
                Ok(response) => return Ok(response),
                Err(PartError::Permanent(reason)) => return Err(reason),
                Err(PartError::Resumable(since, reason)) => (since, reason),
            };
            tracing::info!(
                name: "raft.snapshot.broken", node = %self.shared.id, peer = %self.peer, reason,
                "snapshot transfer interrupted; it will resume if the peer is still waiting"
            );
            let response = self.probe_offset(since + self.progress_timeout()).await.ok_or(reason)?;
            let Some(received) = response.received else { return Ok(response) };
            let now = clock.now();
            if received.waits {
                self.outgoing.peer_waits(now);
            }
            if received.waits || furthest.0 < received.bytes {
                furthest = (received.bytes, now);
            } else if furthest.1 + self.progress_timeout() <= now && !self.outgoing.progress().reached_end {
                return Err(format!("the peer made no progress beyond {} bytes", received.bytes));
            }
            self.outgoing.resume_at(&received)?;
            self.request.part.start = received.bytes;
        }
    }

    async fn send_part(&self) -> Result<InstallSnapshotResponse, PartError> {
        let began = self.shared.clock.now();
        let sending = self.call(self.request.clone(), self.outgoing.part());
        let result = select_biased! {
            result = pin!(sending.fuse()) => result,
            error = pin!(self.timed_out(began).fuse()) => return Err(error),
        };
        let now = self.shared.clock.now();
        match result {
            Ok(response) if response.received.is_none() => Ok(response),
            Ok(_) => Err(PartError::Resumable(now, "the peer replaced this part with another".into())),
            Err(error @ NetworkError::Refused(_)) => Err(PartError::Permanent(error.to_string())),
            Err(error) if self.outgoing.has_begun() && self.outgoing.progress().failure.is_none() => {
                Err(PartError::Resumable(now, error.to_string()))
            }
            Err(error) => Err(PartError::Permanent(error.to_string())),
        }
    }

    /// Resolves when the network has stopped consuming data, so that the connection may be dead, or when the
    /// response is overdue after the last byte. Also if the rest of the data would be of no use.
    async fn timed_out(&self, began: Instant) -> PartError {
        let clock = &*self.shared.clock;
        loop {
            let progress = self.outgoing.progress();
            let (last, purged) =
                (self.request.meta.last.index, self.shared.watch.latest().metrics.purged.index);
            if last < purged && !progress.reached_end {
                return PartError::Permanent(format!(
                    "the log after it is purged up to entry {purged}, so the peer needs a newer one; \
                     raise log_hold_bytes_max or log_hold_entries_max if this repeats"
                ));
            }
            let last_progress = progress.last.max(began);
            let install_ms = self.shared.config().tuning.snapshot_install_timeout_ms;
            let deadline = if progress.reached_end {
                last_progress + Duration::from_millis(install_ms)
            } else {
                // The peer waits one progress timeout in total, so leave half of it for reconnecting.
                last_progress + self.progress_timeout() / 2
            };
            if clock.now() < deadline {
                reached(clock, deadline).await;
            } else if progress.reached_end {
                // The transfer continues if the peer is still installing. It would reject another snapshot
                // until it is done, and by then the leader would have purged the entries after this one.
                return PartError::Resumable(
                    clock.now(),
                    "no response within snapshot_install_timeout_ms".into(),
                );
            } else {
                return PartError::Resumable(
                    last_progress,
                    "no data was sent for half of snapshot_progress_timeout_ms".into(),
                );
            }
        }
    }

    /// Probes the peer's offset until it responds. Returns `None` at `deadline`, or if the peer rejects the
    /// probe.
    async fn probe_offset(&self, deadline: Instant) -> Option<InstallSnapshotResponse> {
        let clock = &*self.shared.clock;
        let mut request = self.request.clone();
        request.part.is_offset_probe = true;
        loop {
            let now = clock.now();
            reached(clock, deadline.min(now + self.progress_timeout() / 20)).await;
            if deadline <= clock.now() {
                return None;
            }
            let empty = snapshot_stream(stream::empty());
            let probing = self.call(request.clone(), empty);
            select_biased! {
                result = pin!(probing.fuse()) => match result {
                    Ok(response) => return Some(response),
                    Err(NetworkError::Refused(_)) => return None,
                    Err(NetworkError::Unreachable(_) | NetworkError::Aborted(_)) => {}
                },
                // This connection may be dead too, so retry.
                () = pin!(reached(clock, deadline.min(now + self.progress_timeout() / 4)).fuse()) => {}
            }
        }
    }

    fn call(
        &self,
        request: InstallSnapshot<C>,
        data: SnapshotStream,
    ) -> Contained<'static, C::NodeId, InstallSnapshotResponse> {
        let host = C::host(self.peer);
        Contained::begin(host, || Box::pin(self.network.send_snapshot(host, &self.node, request, data)))
    }

    fn progress_timeout(&self) -> Duration {
        Duration::from_millis(self.shared.config().tuning.snapshot_progress_timeout_ms)
    }
}
