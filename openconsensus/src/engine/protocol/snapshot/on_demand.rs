//! Log compaction for a state machine that makes its own state durable.
//!
//! A *flush* then takes the place of each automatic snapshot. The node builds a snapshot only for a peer or a
//! request, and removes it afterwards.

use std::time::Instant;

use crate::engine::protocol::progress::{DOUBLINGS_MAX, Progress, ProgressState};
use crate::engine::{Engine, SnapshotEffect, SnapshotId, WriteId, millis};
use crate::message::SnapshotMeta;
use crate::types::{Index, LogId, TypeConfig};

use super::{Backoff, Building, Snapshots};

/// An unused snapshot stays for this many election timeouts: twice the longest pause between two attempts to
/// send it.
const UNUSED_TIMEOUTS: u64 = 2 << DOUBLINGS_MAX;

/// The snapshot of a durable state. [`Snapshots::last`] is that of the latest flush if that is later.
#[derive(Clone, Debug)]
pub(super) struct OnDemand {
    /// The last entry of the stored snapshot. [`LogId::ZERO`] if there was no readable one, which still gets
    /// a removal, and `None` after a removal.
    stored: Option<LogId>,
    /// When it expires. One from before the start expires once the log is purged beyond it.
    expires: Option<Instant>,
    /// After a failed transfer: until when it stays for that peer, as long as the log continues it.
    awaits_peer_until: Option<Instant>,
    /// The application has got a snapshot that it asked for, so none expires.
    is_kept: bool,
    /// The next request for a snapshot is the application's.
    keeps_next: bool,
    /// The entry that a flush must cover before the removal, because the log may be purged up to the
    /// snapshot.
    unflushed: Option<Index>,
    /// The write that purges the log up to an installed snapshot. Until it is durable, recovery needs the
    /// snapshot to tell that the state is ahead of the log for a good reason.
    purge: Option<WriteId>,
    /// The id of the latest removal.
    removal: Option<SnapshotId>,
    /// Of failed builds. They must not delay flushes, which a full disk needs most.
    backoff: Backoff,
}

impl OnDemand {
    /// Whether the stored snapshot has a time at which it expires.
    #[inline]
    fn is_expiring(&self, purged: Index) -> bool {
        !self.is_kept && self.stored.is_some_and(|stored| self.expires.is_some() || stored.index < purged)
    }
}

impl<C: TypeConfig> Snapshots<C> {
    pub(in crate::engine) fn is_on_demand(&self) -> bool {
        self.on_demand.is_some()
    }

    pub(in crate::engine) fn is_expiring(&self, purged: Index) -> bool {
        self.on_demand.as_ref().is_some_and(|on_demand| on_demand.is_expiring(purged))
    }

    /// The last entry of the snapshot that the state machine can open, or [`LogId::ZERO`].
    pub(in crate::engine::protocol) fn stored(&self) -> LogId {
        self.on_demand.as_ref().map_or(self.last, |on_demand| on_demand.stored.unwrap_or(LogId::ZERO))
    }

    /// The index that a snapshot for a peer would cover at least, if one can be sent or built now.
    pub(in crate::engine) fn sendable(
        &self,
        purged: Index,
        is_for_witness: bool,
        now: Instant,
    ) -> Option<Index> {
        let stored = self.stored().index;
        let needs_no_build = is_for_witness && self.meta.is_some();
        let may_build = self.on_demand.as_ref().is_some_and(|it| needs_no_build || it.backoff.has_ended(now));
        [Some(stored), may_build.then_some(self.last.index)]
            .into_iter()
            .flatten()
            .find(|last| purged <= *last)
    }

    /// Whether no snapshot continues the log, and builds keep failing. A long build does not count: a
    /// successor's would take as long.
    pub(in crate::engine) fn cannot_build(&self, purged: Index, now: Instant) -> bool {
        let backoff = self.on_demand.as_ref().map_or(&self.backoff, |on_demand| &on_demand.backoff);
        self.stored().index < purged && 1 < backoff.failures && !backoff.has_ended(now)
    }

    /// Whether a build is running, for which a peer that needs a snapshot would wait.
    pub(in crate::engine) fn builds_missing_snapshot(&self, purged: Index) -> bool {
        self.building.as_ref().is_some_and(|building| !building.is_flush) && self.stored().index < purged
    }

    /// Whether the latest build on demand has failed, not long ago.
    pub(super) fn fails_on_demand(&self, now: Instant) -> bool {
        self.on_demand.as_ref().is_some_and(|on_demand| on_demand.backoff.is_recent(now))
    }
}

impl<C: TypeConfig> Engine<C> {
    /// Tells the engine that the state machine can make its state durable. The driver must then follow
    /// [`is_flush`](Self::is_flush), [`must_build_for_peer`](Self::must_build_for_peer) and
    /// [`deletes_stored_snapshot`](Self::deletes_stored_snapshot).
    pub(crate) fn build_snapshots_on_demand(&mut self) {
        self.snapshots.on_demand = Some(Box::new(OnDemand {
            stored: Some(self.snapshots.last),
            expires: None,
            awaits_peer_until: None,
            is_kept: false,
            keeps_next: false,
            unflushed: Some(self.snapshots.last.index),
            purge: None,
            removal: None,
            backoff: Backoff::default(),
        }));
    }

    /// Keeps the snapshot of the next request, if that succeeds, and each later one, until the node stops.
    pub(crate) fn keep_snapshot(&mut self) {
        self.snapshots.on_demand.iter_mut().for_each(|on_demand| on_demand.keeps_next = true);
    }

    /// Whether the request that has just arrived is one whose snapshot is kept.
    pub(super) fn take_keeps_next(&mut self) -> bool {
        self.snapshots.on_demand.as_mut().is_some_and(|on_demand| std::mem::take(&mut on_demand.keeps_next))
    }

    /// Whether the build `id` only has to make the state durable. It completes like any other.
    pub(crate) fn is_flush(&self, id: SnapshotId) -> bool {
        self.snapshots.building.as_ref().is_some_and(|building| building.id == id && building.is_flush)
    }

    /// Whether it builds a snapshot, and not only flushes its state.
    #[inline]
    pub(crate) fn is_building(&self) -> bool {
        self.snapshots.building.as_ref().is_some_and(|building| !building.is_flush)
    }

    /// Whether a transfer must first request a snapshot, because none continues the log.
    pub(crate) fn must_build_for_peer(&self) -> bool {
        self.snapshots.on_demand.is_some() && self.snapshots.stored().index < self.log.purged().index
    }

    /// The metadata that a witness can get without a build, if the state is durable.
    pub(crate) fn meta_for_witness(&self) -> Option<SnapshotMeta<C>> {
        self.snapshots.on_demand.as_ref().and(self.snapshots.meta.as_deref().cloned())
    }

    /// Whether the effect that discards `id` stands for the removal of the current snapshot.
    pub(crate) fn deletes_stored_snapshot(&self, id: SnapshotId) -> bool {
        self.snapshots.on_demand.as_ref().is_some_and(|on_demand| on_demand.removal == Some(id))
    }

    /// Whether a snapshot that will expire needs a flush first. That comes at once, while the disk still has
    /// space.
    pub(in crate::engine) fn needs_flush_for_removal(&self) -> bool {
        let purged = self.log.purged().index;
        self.snapshots.on_demand.as_ref().is_some_and(|it| it.is_expiring(purged) && it.unflushed.is_some())
    }

    /// Removes the stored snapshot if it has expired. Otherwise returns when it will, unless it is in use.
    pub(in crate::engine) fn remove_expired_snapshot(&mut self, now: Instant) -> Option<Instant> {
        let on_demand = self.snapshots.on_demand.as_ref()?;
        let is_sent = |peer: &Progress| matches!(peer.state(), ProgressState::Snapshot { .. });
        let is_needed = on_demand.unflushed.is_some()
            || on_demand.purge.is_some_and(|write| !self.writes.is_done(write))
            || self.snapshots.building.is_some()
            || self.snapshots.installing.is_some()
            || self.as_leader().is_some_and(|leader| leader.peers.values().any(is_sent));
        if is_needed || !on_demand.is_expiring(self.log.purged().index) {
            return None;
        }
        let expires =
            on_demand.expires.max(on_demand.awaits_peer_until.filter(|_| !self.must_build_for_peer()));
        if Some(now) < expires {
            return expires;
        }
        if let Some(last) = on_demand.stored.filter(|last| *last != LogId::ZERO) {
            tracing::info!(name: "raft.snapshot.remove", node = %self.id, %last, "removing an unused snapshot");
        }
        let id = SnapshotId(self.next_id());
        let on_demand = self.snapshots.on_demand.as_mut()?;
        (on_demand.stored, on_demand.expires, on_demand.removal) = (None, None, Some(id));
        self.snapshots.meta.iter_mut().for_each(|meta| meta.size_bytes = None);
        self.effects.snapshots.push(SnapshotEffect::Discard { id });
        self.effects.state_changed = true;
        None
    }

    pub(super) fn on_flushed(&mut self, now: Instant, flush: Building, meta: &SnapshotMeta<C>) {
        if self.snapshots.last != LogId::ZERO {
            self.snapshots.backoff.reset();
        }
        if self.snapshots.last.index < meta.last.index && meta.last.index <= self.log.dispatched() {
            self.snapshots.replace(meta.clone(), now);
        }
        // The flush from the node's start may have taken the place of this one, which is then still due.
        self.snapshots.requested = self.snapshots.requested.min(meta.last.index);
        if let Some(on_demand) = &mut self.snapshots.on_demand {
            on_demand.unflushed.take_if(|unflushed| *unflushed <= meta.last.index);
        }
        if !flush.requests.is_empty() {
            self.build_snapshot(now, flush.requests, flush.is_kept);
        }
    }

    /// Records that the state machine has a snapshot that ends with `last`, which a caller is about to open.
    pub(super) fn on_stored(&mut self, now: Instant, last: LogId, is_kept: bool) {
        let expires = self.expiry(now);
        let Some(on_demand) = &mut self.snapshots.on_demand else { return };
        // The replacement for an unreadable snapshot may be unreadable too.
        let failures = if on_demand.stored == Some(LogId::ZERO) { on_demand.backoff.failures } else { 0 };
        on_demand.backoff = Backoff { failures, not_before: None };
        on_demand.stored = on_demand.stored.max(Some(last));
        on_demand.unflushed = on_demand.unflushed.max(Some(last.index));
        on_demand.expires = Some(expires);
        on_demand.is_kept |= is_kept;
    }

    /// The same for an installed snapshot, once the purge up to it is staged.
    pub(super) fn on_stored_by_install(&mut self, now: Instant, last: LogId) {
        self.on_stored(now, last, false);
        let write = self.writes.of_all(&self.log);
        self.snapshots.on_demand.iter_mut().for_each(|on_demand| on_demand.purge = Some(write));
    }

    /// Postpones the expiry of the stored snapshot, if the transfer that has ended could be repeated with it.
    pub(super) fn on_transfer_ended(&mut self, now: Instant, is_installed: bool) {
        let (expires, is_usable) = (self.expiry(now), !self.must_build_for_peer());
        let Some(on_demand) = &mut self.snapshots.on_demand else { return };
        if is_usable {
            on_demand.expires = on_demand.expires.map(|_| expires);
        }
        let patience = millis(self.config.tuning.snapshot_install_timeout_ms);
        on_demand.awaits_peer_until = (!is_installed).then(|| now + patience);
    }

    fn expiry(&self, now: Instant) -> Instant {
        now + millis(UNUSED_TIMEOUTS * self.config.election_timeout_ms)
    }

    pub(super) fn on_stored_unreadable(&mut self, now: Instant) {
        let Some(on_demand) = &mut self.snapshots.on_demand else { return };
        on_demand.stored = Some(LogId::ZERO);
        on_demand.backoff.extend(now, true);
    }

    /// The back-off that a failure of `building` extends.
    pub(super) fn backoff_of(&mut self, building: &Building) -> &mut Backoff {
        match &mut self.snapshots.on_demand {
            Some(on_demand) if !building.is_flush => &mut on_demand.backoff,
            Some(_) | None => &mut self.snapshots.backoff,
        }
    }
}
