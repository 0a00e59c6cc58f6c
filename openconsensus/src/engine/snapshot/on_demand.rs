//! Log compaction for a state machine that makes its own state durable.
//!
//! A *flush* then takes the place of each automatic snapshot. The node builds a snapshot only for a peer or a
//! request, and removes it afterwards.

use std::time::Instant;

use crate::engine::progress::{DOUBLINGS_MAX, ProgressState};
use crate::engine::{Engine, Role, SnapshotId, WriteId, millis};
use crate::message::SnapshotMeta;
use crate::types::{Index, LogId, TypeConfig};

use super::{Backoff, Building, Snapshots};

/// An unused snapshot stays for this many election timeouts: twice the longest pause between two attempts to
/// send it.
const UNUSED_TIMEOUTS: u64 = 2 << DOUBLINGS_MAX;

/// The snapshot of a durable state. [`Snapshots::last`] is that of the latest flush if that is later.
#[derive(Clone, Debug)]
pub(super) struct OnDemand {
    /// The last entry of the stored snapshot. [`LogId::ZERO`] if the state machine may have an unreadable one,
    /// and `None` if it has none.
    stored: Option<LogId>,
    /// When it expires. One from before the start expires once the log is purged beyond it.
    expires: Option<Instant>,
    /// The application has asked for a snapshot, so none expires.
    is_kept: bool,
    /// The write that purges the log up to an installed snapshot. Until it is durable, recovery needs the
    /// snapshot to tell that the state is ahead of the log for a good reason.
    purge: Option<WriteId>,
    /// The driver has yet to remove the snapshot.
    is_removal_pending: bool,
    /// Of failed builds. They must not delay flushes, which a full disk needs most.
    backoff: Backoff,
}

impl OnDemand {
    /// Whether the stored snapshot has a time at which it expires.
    #[inline]
    pub(super) fn is_expiring(&self, purged: Index) -> bool {
        !self.is_kept && self.stored.is_some_and(|stored| self.expires.is_some() || stored.index < purged)
    }
}

impl<C: TypeConfig> Snapshots<C> {
    /// The last entry of the snapshot that the state machine can open, or [`LogId::ZERO`].
    pub(super) fn stored(&self) -> LogId {
        self.on_demand.as_ref().map_or(self.last, |on_demand| on_demand.stored.unwrap_or(LogId::ZERO))
    }

    /// The index that a snapshot for a peer would cover at least, if one can be sent or built now.
    pub(in crate::engine) fn sendable(&self, purged: Index, now: Instant) -> Option<Index> {
        let stored = self.stored().index;
        let may_build = self.on_demand.as_ref().is_some_and(|on_demand| on_demand.backoff.has_ended(now));
        [Some(stored), may_build.then_some(self.last.index)]
            .into_iter()
            .flatten()
            .find(|last| purged <= *last)
    }

    /// Whether the latest build on demand has failed, not long ago.
    pub(super) fn fails_on_demand(&self, now: Instant) -> bool {
        self.on_demand.as_ref().is_some_and(|on_demand| on_demand.backoff.is_recent(now))
    }
}

impl<C: TypeConfig> Engine<C> {
    /// Tells the engine that the state machine can make its state durable. The driver must then follow
    /// [`is_flush`](Self::is_flush), [`must_build_for_peer`](Self::must_build_for_peer) and
    /// [`take_snapshot_removal`](Self::take_snapshot_removal).
    pub(crate) fn build_snapshots_on_demand(&mut self) {
        self.snapshots.on_demand = Some(Box::new(OnDemand {
            stored: Some(self.snapshots.last),
            expires: None,
            is_kept: false,
            purge: None,
            is_removal_pending: false,
            backoff: Backoff::default(),
        }));
    }

    /// Keeps the current snapshot and each later one, until the node stops.
    pub(crate) fn keep_snapshot(&mut self) {
        self.snapshots.on_demand.iter_mut().for_each(|on_demand| on_demand.is_kept = true);
    }

    /// Whether the build `id` only has to make the state durable. It completes like any other.
    pub(crate) fn is_flush(&self, id: SnapshotId) -> bool {
        self.snapshots.building.as_ref().is_some_and(|building| building.id == id && building.is_flush)
    }

    /// Whether a transfer must first request a snapshot, because none continues the log.
    pub(crate) fn must_build_for_peer(&self) -> bool {
        self.snapshots.on_demand.is_some() && self.snapshots.stored().index < self.log.purged().index
    }

    /// The metadata that a witness can get without a build, if the state is durable.
    pub(crate) fn meta_for_witness(&self) -> Option<SnapshotMeta<C>> {
        self.snapshots.on_demand.as_ref().and(self.snapshots.meta.as_deref().cloned())
    }

    /// Whether the driver must remove the current snapshot, before it executes further effects. Only the end
    /// of a flush makes this true.
    pub(crate) fn take_snapshot_removal(&mut self) -> bool {
        self.snapshots.on_demand.as_mut().is_some_and(|it| std::mem::take(&mut it.is_removal_pending))
    }

    /// When the stored snapshot may be removed, given the current state.
    pub(super) fn removal_due(&self, now: Instant) -> Option<Instant> {
        let on_demand = self.snapshots.on_demand.as_ref()?;
        let is_sending = match &self.role {
            Role::Leader(leader) => {
                leader.peers.values().any(|peer| matches!(peer.state(), ProgressState::Snapshot { .. }))
            }
            _ => false,
        };
        let is_needed = is_sending
            || self.snapshots.installing.is_some()
            || on_demand.purge.is_some_and(|write| !self.writes.is_done(write));
        (on_demand.is_expiring(self.log.purged().index) && !is_needed)
            .then(|| on_demand.expires.unwrap_or(now))
    }

    pub(super) fn on_flushed(&mut self, now: Instant, flush: Building, meta: &SnapshotMeta<C>) {
        if self.snapshots.last != LogId::ZERO {
            self.snapshots.backoff.reset();
        }
        if self.snapshots.last.index < meta.last.index && meta.last.index <= self.log.dispatched() {
            self.snapshots.replace(meta.clone(), now);
        }
        if !flush.requests.is_empty() {
            return self.build_snapshot(flush.requests);
        }
        // The log may be purged up to the snapshot, so the durable state must cover that first.
        if self.snapshots.stored().index <= meta.last.index
            && self.removal_due(now).is_some_and(|due| due <= now)
            && let Some(on_demand) = &mut self.snapshots.on_demand
        {
            (on_demand.stored, on_demand.expires, on_demand.is_removal_pending) = (None, None, true);
            self.snapshots.meta.iter_mut().for_each(|meta| meta.size_bytes = None);
        }
    }

    /// Records that the state machine has built a snapshot that ends with `last`.
    pub(super) fn on_stored(&mut self, now: Instant, last: LogId) {
        let Some(on_demand) = &mut self.snapshots.on_demand else { return };
        on_demand.stored = on_demand.stored.max(Some(last));
        on_demand.expires = Some(now);
        on_demand.backoff.reset();
        self.on_snapshot_used(now);
    }

    /// The same for an installed snapshot, once the purge up to it is staged.
    pub(super) fn on_stored_by_install(&mut self, now: Instant, last: LogId) {
        self.on_stored(now, last);
        let write = self.writes.of_all(&self.log);
        self.snapshots.on_demand.iter_mut().for_each(|on_demand| on_demand.purge = Some(write));
    }

    /// Postpones the expiry of the stored snapshot, so that a caller can open it, or a transfer be repeated.
    pub(super) fn on_snapshot_used(&mut self, now: Instant) {
        if let Some(expires) = self.snapshots.on_demand.as_mut().and_then(|it| it.expires.as_mut()) {
            *expires = now + millis(UNUSED_TIMEOUTS * self.config.election_timeout_ms);
        }
    }

    pub(super) fn on_stored_unreadable(&mut self) {
        self.snapshots.on_demand.iter_mut().for_each(|on_demand| on_demand.stored = Some(LogId::ZERO));
    }

    /// The back-off that a failure of `building` extends.
    pub(super) fn backoff_of(&mut self, building: &Building) -> &mut Backoff {
        match &mut self.snapshots.on_demand {
            Some(on_demand) if !building.is_flush => &mut on_demand.backoff,
            Some(_) | None => &mut self.snapshots.backoff,
        }
    }
}
