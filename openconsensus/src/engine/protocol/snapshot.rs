//! Snapshots: builds, recovery from a failed build or transfer, and the purge of the entries that a snapshot
//! covers.

mod backoff;
pub(super) mod first;
mod install;
mod on_demand;

use std::time::{Duration, Instant};

use anyerror::AnyError;

use crate::config::ValidConfig;
use crate::engine::{Engine, Reply, RequestId, Role, SnapshotEffect, SnapshotId, fingerprint, millis};
use crate::error::{Fatal, PurgeError, SnapshotError};
use crate::message::{InstallSnapshotResponse, SnapshotMeta};
use crate::types::{Index, LogId, TypeConfig};

use super::progress::{Progress, ProgressState};
use backoff::Backoff;
use install::Installing;
use on_demand::OnDemand;

/// The node's current snapshot, and any build or installation in progress.
#[derive(Clone, Debug)]
pub(in crate::engine) struct Snapshots<C: TypeConfig> {
    /// The last entry of the current snapshot or of a later [flush](on_demand), or [`LogId::ZERO`] if there
    /// is no readable one. No purge may pass it.
    pub(in crate::engine) last: LogId,
    /// The metadata of the current snapshot. After a restart only `last` is known.
    pub(in crate::engine) meta: Option<Box<SnapshotMeta<C>>>,
    /// The size of the latest snapshot, or 0 if that is unknown.
    pub(in crate::engine) size_bytes: u64,
    /// When the current snapshot was built or installed, or else when the node started.
    pub(in crate::engine) since: Instant,
    pub(in crate::engine) building: Option<Box<Building>>,
    /// The time of the longest build or flush that has succeeded.
    longest_build: Duration,
    /// The time of the latest build that has succeeded.
    pub(in crate::engine) latest_build: Duration,
    /// The applied index at the start of the latest build, or 0 if that has failed. The thresholds count from
    /// here if the snapshot is of an earlier entry, or a state that rarely flushes would build without pause.
    pub(in crate::engine) requested: Index,
    /// Of automatic builds.
    backoff: Backoff,
    /// No entries are applied during an installation.
    pub(in crate::engine) installing: Option<Box<Installing<C>>>,
    /// Set if the state machine makes its own state durable.
    on_demand: Option<Box<OnDemand>>,
    /// An empty peer gets a [first] snapshot instead of the log.
    starts_empty_peers: bool,
}

fingerprint! { Snapshots<C> {
    value: last, size_bytes;
    past: since;
    part: backoff;
    parts: meta, building, installing;
    // Only the built-in driver sets the first two. `longest_build` only delays a fault, and the others an
    // automatic build.
    nothing: on_demand, starts_empty_peers, longest_build, requested, latest_build
} }

#[derive(Clone, Debug)]
pub(in crate::engine) struct Building {
    id: SnapshotId,
    since: Instant,
    pub(super) requests: Vec<RequestId>,
    /// It only makes the state durable. Its requests wait for the next build.
    is_flush: bool,
    /// One of the requests is the application's.
    is_kept: bool,
}

// Its age only causes a fault.
fingerprint!(Building { value: id, requests, is_flush, is_kept; nothing: since });

impl<C: TypeConfig> Snapshots<C> {
    pub(super) fn new(last: LogId, now: Instant) -> Self {
        Self {
            last,
            meta: None,
            size_bytes: 0,
            since: now,
            building: None,
            longest_build: Duration::ZERO,
            latest_build: Duration::ZERO,
            requested: 0,
            backoff: Backoff::default(),
            installing: None,
            on_demand: None,
            starts_empty_peers: false,
        }
    }

    /// Whether a build has failed, or the snapshot has proved unreadable, and none has been built or
    /// installed since.
    pub(in crate::engine) fn is_failing(&self, now: Instant) -> bool {
        self.backoff.not_before.is_some() || self.fails_on_demand(now)
    }

    /// Whether a build or flush has been running for so long that it may never end. The limit follows
    /// builds that are only slow.
    pub(in crate::engine) fn is_stalled(&self, now: Instant, config: &ValidConfig) -> bool {
        let timeout = millis(config.tuning.snapshot_install_timeout_ms).max(2 * self.longest_build);
        self.building.as_ref().is_some_and(|building| building.since + timeout <= now)
    }

    /// The end of the pause after a failed automatic build.
    pub(in crate::engine) fn retry_at(&self) -> Option<Instant> {
        self.backoff.not_before
    }

    /// Makes `meta` the current snapshot.
    pub(super) fn replace(&mut self, meta: SnapshotMeta<C>, now: Instant) {
        self.last = meta.last;
        self.size_bytes =
            meta.size_bytes.unwrap_or(if self.on_demand.is_some() { self.size_bytes } else { 0 });
        self.meta = Some(Box::new(meta));
        self.since = now;
        self.backoff.not_before = None;
    }
}

impl<C: TypeConfig> Engine<C> {
    /// Supplies the size of the recovered snapshot. Without it, the first snapshot after a restart would not
    /// be proportional.
    pub(crate) fn restore_snapshot_size(&mut self, bytes: Option<u64>) {
        self.snapshots.size_bytes = bytes.unwrap_or(0);
    }

    /// Starts an automatic snapshot or flush. Panics if a build or installation is in progress.
    pub(in crate::engine) fn start_build(&mut self, now: Instant) {
        let is_idle = self.snapshots.building.is_none() && self.snapshots.installing.is_none();
        assert!(is_idle, "cannot start a build during another, or during an installation");
        self.build_snapshot(now, Vec::new(), false);
    }

    fn build_snapshot(&mut self, now: Instant, requests: Vec<RequestId>, is_kept: bool) {
        let is_flush = requests.is_empty() && self.snapshots.on_demand.is_some();
        self.begin_build(now, requests, is_flush, is_kept);
    }

    fn begin_build(&mut self, now: Instant, requests: Vec<RequestId>, is_flush: bool, is_kept: bool) {
        let id = SnapshotId(self.next_id());
        self.snapshots.building = Some(Box::new(Building { id, since: now, requests, is_flush, is_kept }));
        self.snapshots.requested = self.log.applied().index;
        self.effects.snapshots.push(SnapshotEffect::Build { id });
    }

    pub(super) fn on_build_snapshot(&mut self, now: Instant, request: RequestId) {
        let is_kept = self.take_keeps_next();
        if self.snapshots.installing.is_some() {
            return self.reply(request, Reply::SnapshotFailed(SnapshotError::Installing));
        }
        if self.log.dispatched() == 0 || self.has_only_log() {
            return self.reply(request, Reply::SnapshotFailed(SnapshotError::Empty));
        }
        if let Some(building) = &mut self.snapshots.building {
            building.is_kept |= is_kept;
            return building.requests.push(request);
        }
        let is_current = self.snapshots.stored().index == self.log.dispatched();
        match &self.snapshots.meta {
            Some(meta) if is_current => {
                let meta = SnapshotMeta::clone(meta);
                self.on_stored(now, meta.last, is_kept);
                self.reply(request, Reply::SnapshotBuilt(meta));
            }
            Some(_) | None => self.build_snapshot(now, vec![request], is_kept),
        }
    }

    /// Whether `meta` describes a state that the state machine has had, as far as the log still tells.
    pub(crate) fn has_reached(&self, meta: &SnapshotMeta<C>) -> bool {
        // A build may see the new state before the end of an installation is reported.
        if let Some(installing) = &self.snapshots.installing
            && installing.snapshot.meta.applied_state() == meta.applied_state()
        {
            return true;
        }
        meta.last.index <= self.log.dispatched()
            && meta.membership.log_id.index <= meta.last.index
            && !self.log.contradicts_committed(meta.last)
            && self.log.memberships().iter().all(|known| meta.agrees_with(known))
    }

    pub(super) fn on_snapshot_built(&mut self, now: Instant, id: SnapshotId, meta: &SnapshotMeta<C>) {
        if let Some(building) = self.snapshots.building.as_ref().filter(|building| building.id == id) {
            self.snapshots.longest_build = self.snapshots.longest_build.max(now - building.since);
        }
        if let Some(flush) = self.snapshots.building.take_if(|it| it.id == id && it.is_flush) {
            return self.on_flushed(now, *flush, meta);
        }
        let purged = self.log.purged();
        if self.snapshots.stored().index.max(meta.last.index) < purged.index {
            let error =
                format!("it ends with {}, but the log is purged up to {purged}; flush the state", meta.last);
            return self.on_snapshot_build_failed(now, id, &AnyError::error(error));
        }
        let Some(building) = self.snapshots.building.take_if(|building| building.id == id) else { return };
        self.counters.snapshots_built += 1;
        self.snapshots.latest_build = now - building.since;
        if meta.last.index <= self.log.dispatched() {
            self.on_stored(now, meta.last, building.is_kept);
        }
        // A later one may have been installed meanwhile. One that is being installed becomes current
        // afterwards.
        if self.snapshots.last.index <= meta.last.index && meta.last.index <= self.log.dispatched() {
            // The replacement for a corrupt snapshot may be corrupt too, so the back-off resets only once a
            // peer has installed the replacement.
            if self.snapshots.last != LogId::ZERO {
                self.snapshots.backoff.failures = 0;
            }
            self.snapshots.replace(meta.clone(), now);
        } else if meta.last.index < self.snapshots.requested {
            // The state has no later view than the current snapshot, which is as good as a new one.
            (self.snapshots.since, self.snapshots.backoff.not_before) = (now, None);
        }
        // The build may be of an earlier view, such as the last flush. Another would then be no better.
        self.settle_first_snapshots(self.snapshots.requested);
        for request in building.requests {
            self.reply(request, Reply::SnapshotBuilt(meta.clone()));
        }
    }

    /// Schedules a retry after a failed build, say on a full disk. The previous snapshot stays current.
    pub(super) fn on_snapshot_build_failed(&mut self, now: Instant, id: SnapshotId, error: &AnyError) {
        let Some(building) = self.snapshots.building.take_if(|building| building.id == id) else { return };
        self.counters.snapshots_failed += 1;
        self.snapshots.requested = 0;
        self.backoff_of(&building).extend(now, false);
        if !building.is_flush {
            self.settle_first_snapshots(Index::MAX);
        }
        for request in building.requests {
            self.reply(request, Reply::SnapshotFailed(SnapshotError::Failed(error.clone())));
        }
    }

    /// Handles a transfer that failed because the snapshot is unreadable here. The node then counts as having
    /// no snapshot, so it purges nothing more and builds a new one.
    pub(super) fn on_snapshot_unreadable(&mut self, now: Instant, id: SnapshotId, last: Option<LogId>) {
        // It may have been replaced since.
        let is_current = last.is_none_or(|last| last == self.snapshots.stored());
        if is_current && self.snapshots.last != LogId::ZERO {
            self.counters.snapshots_damaged += 1;
            self.snapshots.last = LogId::ZERO;
            self.snapshots.meta = None;
            self.snapshots.size_bytes = 0;
            self.snapshots.requested = 0;
            self.snapshots.backoff.extend(now, true);
            self.on_stored_unreadable(now);
        }
        self.on_snapshot_sent(now, id, None);
    }

    pub(super) fn on_snapshot_delayed(&mut self, id: SnapshotId, since: Option<Instant>) {
        let Role::Leader(leader) = &mut self.role else { return };
        leader
            .peers
            .values_mut()
            .filter(|peer| peer.is_sent(id))
            .for_each(|peer| peer.snapshot_delayed_since = since);
    }

    pub(super) fn on_snapshot_sent(
        &mut self,
        now: Instant,
        id: SnapshotId,
        response: Option<InstallSnapshotResponse>,
    ) {
        self.on_transfer_ended(now, response.is_some_and(|response| response.installed.is_some()));
        let purged = self.log.purged().index;
        let last = self.log.last().index;
        let retry_ms = self.config.election_timeout_ms;
        let Role::Leader(leader) = &mut self.role else { return };
        let Some((peer, progress)) = leader.peers.iter_mut().find(|(_, progress)| progress.is_sent(id))
        else {
            return;
        };
        let peer = *peer;
        match response.filter(|response| response.is_possible(self.term)) {
            Some(response) if self.term < response.term => {
                if self.log.membership().is_member(peer) {
                    progress.probe();
                    self.become_follower(now, response.term);
                } else {
                    // A removed node deposes no leader, and would reject the next attempt too.
                    progress.snapshot_failed(now, retry_ms);
                }
            }
            Some(InstallSnapshotResponse { installed: Some(installed), .. }) if installed <= last => {
                self.counters.snapshots_sent += 1;
                self.snapshots.backoff.failures = 0;
                let has_all = matches!(progress.state(), ProgressState::Snapshot { pending, .. } if *pending <= installed);
                progress.on_matched(installed, purged);
                if matches!(progress.state(), ProgressState::Snapshot { .. }) {
                    // The peer still needs purged entries, so it will get another snapshot.
                    progress.probe();
                    if has_all {
                        tracing::warn!(
                            name: "raft.snapshot.outdated", node = %self.id, %peer, installed, purged,
                            "the entries after the peer's new snapshot exceeded log_hold_bytes_max or log_hold_entries_max, \
                             so it needs another snapshot; raise the limit if this repeats"
                        );
                    } else {
                        // The peer has already committed this snapshot's entries, and is waiting for its
                        // disk. Resending at once would not help.
                        progress.not_before = Some(now + millis(retry_ms));
                    }
                }
            }
            Some(_) | None => {
                self.counters.snapshots_unsent += 1;
                // The driver ends a transfer once the log after it is purged, which is no fault of the peer
                // or its link.
                if matches!(progress.state(), ProgressState::Snapshot { pending, .. } if *pending < purged) {
                    progress.probe();
                } else {
                    progress.snapshot_failed(now, retry_ms);
                }
            }
        }
    }

    /// Purges the log up to and including `upto`. Panics unless the snapshot and the applied state cover that
    /// entry.
    pub(in crate::engine) fn purge_to(&mut self, upto: LogId) {
        let snapshot = self.snapshots.last;
        let applied = self.log.applied();
        assert!(
            self.log.contains(upto) && upto.index <= snapshot.index.min(applied.index),
            "cannot purge up to {upto}: the snapshot ends with {snapshot}, and {applied} is applied"
        );
        assert!(self.snapshots.installing.is_none(), "cannot purge up to {upto} during an installation");
        self.log.purge(upto);
        self.writes.stage_purge(upto);
    }

    /// The index after which the peers that are receiving a snapshot need entries.
    fn needed_by_transfers(&self) -> Index {
        let Role::Leader(leader) = &self.role else { return Index::MAX };
        let needed = |progress: &Progress| match progress.state() {
            ProgressState::Snapshot { pending, .. } => *pending,
            ProgressState::Replicate | ProgressState::Probe => Index::MAX,
        };
        leader.peers.values().map(needed).min().unwrap_or(Index::MAX)
    }

    pub(super) fn on_purge_log(&mut self, request: RequestId, upto: Index) {
        match self.purge_manually(upto) {
            Ok(upto) => {
                let until = self.writes.of_all(&self.log);
                let failure = Reply::PurgeFailed(PurgeError::Fatal(Fatal::Stopped));
                self.reply_after(until, request, Reply::LogPurged { upto }, failure);
            }
            Err(error) => self.reply(request, Reply::PurgeFailed(error)),
        }
    }

    /// Purges up to `upto` on an operator's request, even if lagging peers need the entries. Returns the last
    /// purged entry.
    fn purge_manually(&mut self, upto: Index) -> Result<LogId, PurgeError> {
        // A witness has no snapshot that could replace the entries for a lagging voter.
        let upto = if self.is_witness() { upto.min(self.unkept()) } else { upto };
        if upto <= self.log.purged().index {
            return Ok(self.log.purged());
        }
        if self.snapshots.installing.is_some() {
            return Err(PurgeError::Installing);
        }
        let snapshot = self.snapshots.last;
        if snapshot.index < upto || self.log.applied().index < upto {
            return Err(PurgeError::NotInSnapshot { upto, snapshot });
        }
        let needed = self.needed_by_transfers();
        if needed < upto {
            return Err(PurgeError::Sending { upto, snapshot: needed });
        }
        let upto = self.log.log_id_at(upto).expect("an unpurged entry of the snapshot is in the log");
        self.purge_to(upto);
        Ok(upto)
    }
}
