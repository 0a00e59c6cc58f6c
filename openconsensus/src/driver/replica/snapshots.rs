//! Starts and cancels the building, sending and installing of snapshots, and limits the log that is retained
//! for them.

use std::time::{Duration, Instant};

use futures::channel::oneshot;

use crate::driver::round::Round;
use crate::driver::shared::event::Event;
use crate::driver::shared::incoming::Incoming;
use crate::driver::shared::throttle::Priority;
use crate::driver::snapshot::Transfer;
use crate::driver::snapshot::source::Source;
use crate::driver::stores::applier::Work;
use crate::driver::stores::log_check::LogCheck;
use crate::engine::{Input, Retained, SnapshotEffect, SnapshotId};
use crate::sync::lock;
use crate::types::TypeConfig;

use super::Replica;

impl<C: TypeConfig> Replica<C> {
    pub(super) fn execute_snapshot(&mut self, round: &Round<C>, effect: SnapshotEffect<C>) {
        let work = match effect {
            SnapshotEffect::Build { id } => {
                // The purge after this build needs a current limit, even if the node retains nothing now.
                self.limit_retained_log();
                let cancel = self.cancel(id);
                if self.engine.is_flush(id) {
                    Work::Flush { id, cancel }
                } else {
                    Work::BuildSnapshot { id, cancel }
                }
            }
            SnapshotEffect::Send { id, peer, term, recipient } => {
                let Some(node) = self.engine.address(peer).cloned() else {
                    // The peer has no known address, so it was never a member.
                    let input = Input::SnapshotSent { id, response: None };
                    let _ = self.shared.inbox.push(Event::input(input));
                    return;
                };
                let recipient =
                    self.hosted.as_ref().map_or(recipient, |(context, _)| context.recipient(recipient));
                let is_needed = self.shares.as_mut().map(|it| it.watch_need(round.now, &self.engine, peer));
                // An unknown size counts as small until the snapshot is open.
                let size_bytes = if recipient.store.is_witness() { 0 } else { self.engine.snapshot_bytes() };
                let priority =
                    Priority { is_needed, ..Priority::of(self.engine.membership(), peer, Some(size_bytes)) };
                let source = match self.engine.meta_for_witness().filter(|_| recipient.store.is_witness()) {
                    Some(meta) => Source::Meta(meta),
                    None if self.engine.must_build_for_peer() => Source::Build,
                    None => Source::Current,
                };
                let cancel = self.cancel(id);
                let transfer = Transfer { id, peer, node, priority, term, recipient, source, cancel };
                return round.environment.send_snapshot(transfer, &self.shared);
            }
            SnapshotEffect::Install { id, request, snapshot } => {
                let Some(data) = self.requests.take_stream(request) else {
                    panic!("the engine installs a snapshot for {request:?}, which has no data stream");
                };
                let hung_after = Duration::from_millis(self.engine.config().election_timeout_ms_max());
                if self.hosted.is_some()
                    && self.machine.busy_since().is_some_and(|since| since + hung_after <= round.now)
                {
                    // The state machine appears hung. Fail now and let the leader retry: waiting would hold a
                    // send permit that other groups on its host need.
                    let error = "the state machine has not returned from an earlier call";
                    tracing::warn!(name: "raft.snapshot.failed", node = %self.shared.id, last = %snapshot.meta.last, error, "snapshot not installed");
                    let _ = self
                        .shared
                        .inbox
                        .push(Event::input(Input::SnapshotInstalled { id, installed: false }));
                    return;
                }
                self.log.begin_install(LogCheck {
                    reader: self.catch_up.clone(),
                    snapshot: snapshot.meta.last.index,
                });
                let (incoming, installing) = Incoming::new(&snapshot, data, round.now);
                *lock(&self.shared.incoming) = Some(incoming.clone());
                Work::InstallSnapshot { id, snapshot, incoming, installing, cancel: self.cancel(id) }
            }
            SnapshotEffect::Discard { id } if self.engine.deletes_stored_snapshot(id) => Work::RemoveSnapshot,
            SnapshotEffect::Discard { id } => {
                self.cancels.retain(|(other, _)| *other != id);
                return;
            }
        };
        self.machine.push(work);
    }

    /// Updates the node's part of the retained log, and its limit.
    #[inline]
    pub(super) fn track_retained_log(&mut self, now: Instant) {
        let held = self.engine.retained_bytes(now);
        if held != Retained::default() || !self.retention.is_empty() || self.engine.uses_retention_limit() {
            self.retention.set(held);
            self.limit_retained_log();
        }
    }

    pub(super) fn limit_retained_log(&mut self) {
        self.retention.limit(&mut self.engine);
    }

    fn cancel(&mut self, id: SnapshotId) -> oneshot::Receiver<()> {
        self.cancels.retain(|(_, cancel)| !cancel.is_canceled());
        let (cancel, cancelled) = oneshot::channel();
        self.cancels.push((id, cancel));
        cancelled
    }
}
