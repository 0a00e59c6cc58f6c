//! Sends snapshots to peers, and watches over those that are being built.

pub(super) mod outgoing;

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyerror::AnyError;
use futures::channel::oneshot;
use futures::{FutureExt, select_biased, stream};
use tracing::Instrument;

use crate::clock::reached;
use crate::driver::state::event::Item;
use crate::driver::state::shared::Shared;
use crate::driver::state::throttle::Turn;
use crate::engine::{Input, SnapshotId};
use crate::entry::{LogId, Term};
use crate::error::Fatal;
use crate::identity::Recipient;
use crate::message::{InstallSnapshot, InstallSnapshotResponse, SnapshotMeta, SnapshotPart};
use crate::network::{NetworkError, RaftNetwork};
use crate::runtime::{BoxFuture, snapshot_stream};
use crate::storage::{AppliedState, Snapshot};
use crate::type_config::TypeConfig;

use outgoing::Outgoing;

/// A peer needs a snapshot.
pub(crate) struct Transfer<C: TypeConfig> {
    pub(super) id: SnapshotId,
    pub(super) peer: C::NodeId,
    pub(super) node: C::Node,
    pub(super) term: Term,
    pub(super) recipient: Recipient,
    /// Resolves when the transfer is given up.
    pub(super) cancel: oneshot::Receiver<()>,
}

/// Sends the current snapshot when it is its turn, and tells the engine how it ended, whatever happens.
pub(super) async fn send<C, N>(
    transfer: Transfer<C>,
    network: Arc<N>,
    shared: Arc<Shared<C>>,
) -> Result<(), Fatal>
where
    C: TypeConfig,
    N: RaftNetwork<C>,
{
    let Transfer { id, peer, node, term, recipient, cancel } = transfer;
    let tuning = shared.config().tuning;
    let sending = async {
        let Some((turn, opened)) = open(C::host(peer), &shared).await else {
            return Input::SnapshotSent { id, response: None };
        };
        let Snapshot { meta, data } = match opened {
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
        let response = turn.hold_for(sending.run().instrument(span), &*shared.clock, &tuning, progress).await;
        match outgoing.progress().failure {
            Some(error) => unreadable(id, Some(last), &error, &shared),
            None => Input::SnapshotSent { id, response },
        }
    };
    // A receiver calls itself terminated when its sender is dropped, and would never be polled.
    let mut cancel = cancel.fuse();
    let input = select_biased! {
        _ = cancel => Input::SnapshotSent { id, response: None },
        input = pin!(sending.fuse()) => input,
    };
    // A closed inbox means that the node stops.
    let _ = shared.inbox.push(Item::input(input));
    Ok(())
}

/// Waits for a turn to send to `host`, and opens the current snapshot. Returns `None` if the node stops.
async fn open<C: TypeConfig>(
    host: C::NodeId,
    shared: &Shared<C>,
) -> Option<(Turn<C>, io::Result<Snapshot<C>>)> {
    let config = shared.config().clone();
    let turn = shared.traffic.sending.wait(host, config.tuning).await;
    let (reader, opened) = oneshot::channel();
    shared.inbox.push(Item::OpenSnapshot(reader)).ok()?;
    let mut opened = opened.fuse();
    let deadline = shared.clock.now() + Duration::from_millis(config.election_timeout_ms);
    select_biased! {
        opened = opened => return Some((turn, opened.ok()?)),
        () = pin!(reached(&*shared.clock, deadline).fuse()) => {}
    }
    // The state machine is busy or hung, so other groups go first.
    drop(turn);
    let opened = opened.await.ok()?;
    Some((shared.traffic.sending.wait(host, config.tuning).await, opened))
}

/// The current snapshot, which was to be sent, cannot be read.
fn unreadable<C: TypeConfig>(
    id: SnapshotId,
    last: Option<LogId>,
    error: &str,
    shared: &Shared<C>,
) -> Input<C> {
    let at = last.map(|last| last.to_string());
    tracing::error!(
        name: "raft.snapshot.damaged", node = %shared.id, last = at, error,
        "the current snapshot cannot be read; another one takes its place"
    );
    Input::SnapshotUnreadable { id, last }
}

/// A snapshot on its way to a peer.
struct Sending<C: TypeConfig, N> {
    peer: C::NodeId,
    node: C::Node,
    request: InstallSnapshot<C>,
    outgoing: Arc<Outgoing<C>>,
    network: Arc<N>,
    shared: Arc<Shared<C>>,
}

/// Why a part of a transfer has ended without an answer that counts.
enum Broken {
    /// The peer may wait for the rest. It was there at this time.
    At(Instant, String),
    ForGood(String),
}

impl<C: TypeConfig, N: RaftNetwork<C>> Sending<C, N> {
    /// Resolves with the answer, or with `None` when the transfer is given up.
    async fn run(mut self) -> Option<InstallSnapshotResponse> {
        let (node, peer, last) = (self.shared.id, self.peer, self.request.meta.last);
        tracing::info!(name: "raft.snapshot.send", %node, %peer, %last, "sending a snapshot");
        match self.send_all().await {
            Ok(response) => {
                tracing::info!(name: "raft.snapshot.sent", %node, %peer, %last, installed = ?response.installed, "snapshot answered");
                Some(response)
            }
            Err(error) => {
                tracing::warn!(name: "raft.snapshot.failed", %node, %peer, %last, error, "snapshot not sent");
                None
            }
        }
    }

    /// Sends one part after the other, each from where the peer is, as long as it gets on.
    async fn send_all(&mut self) -> Result<InstallSnapshotResponse, String> {
        let clock = self.shared.clock.clone();
        // How much the peer had when it last had more than before, and when that was.
        let mut furthest = (0, clock.now());
        loop {
            let (since, reason) = match self.send_part().await {
                Ok(response) => return Ok(response),
                Err(Broken::ForGood(reason)) => return Err(reason),
                Err(Broken::At(since, reason)) => (since, reason),
            };
            tracing::info!(
                name: "raft.snapshot.broken", node = %self.shared.id, peer = %self.peer, reason,
                "the transfer of a snapshot has broken off; the rest is sent if the peer still waits for it"
            );
            let response = self.ask(since + self.patience()).await.ok_or(reason)?;
            let Some(received) = response.received else { return Ok(response) };
            let now = clock.now();
            if received.waits {
                self.outgoing.peer_waits(now);
            }
            if received.waits || furthest.0 < received.bytes {
                furthest = (received.bytes, now);
            } else if furthest.1 + self.patience() <= now && !self.outgoing.progress().all_taken {
                return Err(format!("the peer has got no further than {} bytes", received.bytes));
            }
            self.outgoing.go_on_behind(&received)?;
            self.request.part.start = received.bytes;
        }
    }

    async fn send_part(&self) -> Result<InstallSnapshotResponse, Broken> {
        let began = self.shared.clock.now();
        let (host, data) = (C::host(self.peer), self.outgoing.part());
        let sending = self.network.send_snapshot(host, &self.node, self.request.clone(), data);
        let result = select_biased! {
            result = pin!(sending.fuse()) => result,
            broken = pin!(self.too_late(began).fuse()) => return Err(broken),
        };
        let now = self.shared.clock.now();
        match result {
            Ok(response) if response.received.is_none() => Ok(response),
            Ok(_) => Err(Broken::At(now, "the peer has taken another part in the place of this one".into())),
            Err(error @ NetworkError::Refused(_)) => Err(Broken::ForGood(error.to_string())),
            Err(error) if self.outgoing.has_begun() && self.outgoing.progress().failure.is_none() => {
                Err(Broken::At(now, error.to_string()))
            }
            Err(error) => Err(Broken::ForGood(error.to_string())),
        }
    }

    /// Resolves when the network has not taken a byte for so long that the connection may be dead, or the peer has not
    /// answered for too long after the last one.
    async fn too_late(&self, began: Instant) -> Broken {
        let clock = &*self.shared.clock;
        loop {
            let progress = self.outgoing.progress();
            let moved = progress.last.max(began);
            let install_ms = self.shared.config().tuning.snapshot_install_timeout_ms;
            let deadline = if progress.all_taken {
                progress.last + Duration::from_millis(install_ms)
            } else {
                // The other half is for finding the peer again: it waits no longer.
                moved + self.patience() / 2
            };
            if clock.now() < deadline {
                reached(clock, deadline).await;
            } else if progress.all_taken {
                return Broken::ForGood("not installed within snapshot_install_timeout_ms".into());
            } else {
                return Broken::At(
                    moved,
                    "no byte was taken for half of snapshot_progress_timeout_ms".into(),
                );
            }
        }
    }

    /// Asks the peer what it has, again and again until it answers. `None` when it has not until `deadline`, or refuses to.
    async fn ask(&self, deadline: Instant) -> Option<InstallSnapshotResponse> {
        let clock = &*self.shared.clock;
        let mut request = self.request.clone();
        request.part.is_question = true;
        loop {
            let now = clock.now();
            reached(clock, deadline.min(now + self.patience() / 20)).await;
            if deadline <= clock.now() {
                return None;
            }
            let nothing = snapshot_stream(stream::empty());
            let asking = self.network.send_snapshot(C::host(self.peer), &self.node, request.clone(), nothing);
            select_biased! {
                answer = pin!(asking.fuse()) => match answer {
                    Ok(response) => return Some(response),
                    Err(NetworkError::Refused(_)) => return None,
                    Err(NetworkError::Unreachable(_) | NetworkError::Aborted(_)) => {}
                },
                // This connection may be dead, too.
                () = pin!(reached(clock, deadline.min(now + self.patience() / 4)).fuse()) => {}
            }
        }
    }

    fn patience(&self) -> Duration {
        Duration::from_millis(self.shared.config().tuning.snapshot_progress_timeout_ms)
    }
}

/// Waits until a snapshot is built, or cannot be, and tells the engine. `applied` is the state that it was taken of.
pub(super) async fn build<C: TypeConfig>(
    id: SnapshotId,
    building: BoxFuture<'static, io::Result<SnapshotMeta<C>>>,
    applied: AppliedState<C>,
    cancel: oneshot::Receiver<()>,
    shared: Arc<Shared<C>>,
) -> Result<(), Fatal> {
    let mut cancel = cancel.fuse();
    let result = select_biased! {
        _ = cancel => return Ok(()),
        result = building.fuse() => result,
    };
    let meta = match result {
        Ok(meta) => meta,
        Err(error) => {
            tracing::error!(
                name: "raft.snapshot.not_built", node = %shared.id, last = %applied.last_applied, %error,
                "a snapshot could not be built; the one before it stays"
            );
            let error = AnyError::new(&error);
            let _ = shared.inbox.push(Item::input(Input::SnapshotBuildFailed { id, error }));
            return Ok(());
        }
    };
    if meta.last != applied.last_applied || meta.membership != applied.membership {
        return Err(Fatal::StateMachine(AnyError::error(format!(
            "build_snapshot returned a snapshot of entry {} with the membership of {}; it was asked for when {} was \
             the last applied one, with the membership of {}",
            meta.last, meta.membership.log_id, applied.last_applied, applied.membership.log_id
        ))));
    }
    tracing::info!(name: "raft.snapshot.built", node = %shared.id, last = %meta.last, "built a snapshot");
    let _ = shared.inbox.push(Item::input(Input::SnapshotBuilt { id, meta }));
    Ok(())
}
