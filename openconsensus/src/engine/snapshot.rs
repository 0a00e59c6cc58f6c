//! Snapshots of this node, and the log behind them: when one is built, what becomes of those that cannot be built, read or
//! sent, and what is purged.

pub(super) mod apply;

use std::time::Instant;

use anyerror::AnyError;

use crate::config::ValidConfig;
use crate::entry::{Index, LogId};
use crate::error::{Fatal, PurgeError, SnapshotError};
use crate::message::{InstallSnapshotResponse, SnapshotMeta};
use crate::type_config::TypeConfig;

use super::replication::progress::{Progress, ProgressState};
use super::snapshot::apply::Installing;
use super::timer::{Rng, Timer};
use super::{Engine, Reply, RequestId, Role, SnapshotEffect, SnapshotId, fingerprint, millis};

/// After a failed build the next one waits for so long, doubled with each further failure.
const RETRY_MS_MIN: u64 = 1000;
/// The longest wait is this power of two of the shortest.
const RETRY_DOUBLINGS_MAX: u32 = 6;

/// A purge that is held back for a peer goes on in steps of so many entries.
const PURGE_ENTRIES_MIN: Index = 1024;

/// What is known of snapshots here.
#[derive(Clone, Debug)]
pub(super) struct Snapshots<C: TypeConfig> {
    /// The last entry of the current snapshot; [`LogId::ZERO`] when there is none that can be read. Whatever relies on a
    /// snapshot, a purge above all, asks for this.
    pub(super) last: LogId,
    /// What the current snapshot covers. After a start only its last entry is known.
    pub(super) meta: Option<SnapshotMeta<C>>,
    /// When it was built or installed, or the node was started.
    pub(super) since: Instant,
    pub(super) building: Option<Building>,
    /// How many builds have failed, or had to be repeated, since a snapshot was last known to be good.
    failures: u32,
    /// No snapshot is built by itself before this time.
    not_before: Option<Instant>,
    /// Makes snapshots early, by another part on each node.
    seed: u64,
    /// Nothing is applied while the state is being replaced.
    pub(super) installing: Option<Box<Installing<C>>>,
}

fingerprint! { Snapshots<C> {
    value: last, building, failures, seed;
    past: since;
    deadline: not_before;
    parts: meta, installing
} }

#[derive(Clone, Debug, Hash)]
pub(super) struct Building {
    id: SnapshotId,
    pub(super) requests: Vec<RequestId>,
}

impl<C: TypeConfig> Snapshots<C> {
    pub(super) fn new(last: LogId, seed: u64, now: Instant) -> Self {
        Self {
            last,
            meta: None,
            since: now,
            building: None,
            failures: 0,
            not_before: None,
            seed,
            installing: None,
        }
    }

    /// The limit that counts for the next snapshot. It is a little lower than `limit`, so that nodes that apply the same entries do
    /// not build at the same time.
    fn early(&self, config: &ValidConfig, limit: u64) -> u64 {
        let percent =
            Rng::new(self.seed ^ self.last.index).between(0, config.tuning.snapshot_jitter_percent + 1);
        let early = u128::from(limit) * u128::from(percent) / 100;
        (limit - early as u64).max(1)
    }

    /// There is another current snapshot.
    pub(super) fn replace(&mut self, meta: SnapshotMeta<C>, now: Instant) {
        self.last = meta.last;
        self.meta = Some(meta);
        self.since = now;
        self.not_before = None;
    }

    /// The snapshot that failed is built again: the first time at once if `is_at_once`, then later and later.
    fn retry_later(&mut self, now: Instant, is_at_once: bool) {
        let doublings = self.failures.min(RETRY_DOUBLINGS_MAX);
        let wait = if is_at_once && self.failures == 0 { 0 } else { RETRY_MS_MIN << doublings };
        self.failures = doublings + 1;
        self.not_before = Some(now + millis(wait));
    }
}

impl<C: TypeConfig> Engine<C> {
    /// A cheap test for whether [`tend_snapshots`](Self::tend_snapshots) may have work. It errs towards `true`.
    pub(super) fn may_compact(&self) -> bool {
        let (config, bytes) = (&*self.config, self.log.sizes().all());
        let (snapshot, purged) = (self.snapshots.last.index, self.log.purged().index);
        let entries = self.log.applied().index.saturating_sub(snapshot);
        let lowest = |limit: u64| limit / 100 * (100 - config.tuning.snapshot_jitter_percent);
        snapshot < purged
            || config.snapshot_after_entries.is_some_and(|limit| lowest(limit) <= entries)
            || config.snapshot_after_bytes.is_some_and(|limit| lowest(limit) <= bytes)
            || config.tuning.snapshot_after_ms.is_some()
            || config.log_keep_entries < snapshot - purged
            || config.tuning.log_keep_bytes < bytes
    }

    /// Builds a snapshot when it is time, and purges what is no longer needed.
    pub(super) fn tend_snapshots(&mut self, now: Instant) {
        if !self.may_compact() {
            return self.timers.stop(Timer::Snapshot);
        }
        let due = self.snapshot_due(now);
        if due.is_some_and(|due| due <= now) {
            self.build_snapshot(Vec::new());
            self.timers.stop(Timer::Snapshot);
        } else {
            self.timers.set_or_stop(Timer::Snapshot, due);
        }
        self.purge(now);
    }

    /// When the next snapshot is to be built by itself, as far as is known now.
    fn snapshot_due(&self, now: Instant) -> Option<Instant> {
        let Snapshots { last, since, building, not_before, installing, .. } = &self.snapshots;
        let (last, applied) = (last.index, self.log.applied().index);
        if building.is_some() || installing.is_some() || applied <= last {
            return None;
        }
        let early = |limit| self.snapshots.early(&self.config, limit);
        // A log that is purged without a snapshot behind it could not help a peer that is new.
        let is_missing = last < self.log.purged().index;
        let has_grown = |limit| early(limit) <= applied - last;
        let has_grown_in_bytes = |limit| early(limit) <= self.log.sizes().between(last, applied);
        let due = if is_missing
            || self.config.snapshot_after_entries.is_some_and(has_grown)
            || self.config.snapshot_after_bytes.is_some_and(has_grown_in_bytes)
        {
            now
        } else {
            *since + millis(early(self.config.tuning.snapshot_after_ms?))
        };
        Some(not_before.map_or(due, |not_before| due.max(not_before)))
    }

    fn build_snapshot(&mut self, requests: Vec<RequestId>) {
        let id = SnapshotId(self.number());
        self.snapshots.building = Some(Building { id, requests });
        self.effects.snapshots.push(SnapshotEffect::Build { id });
    }

    pub(super) fn on_build_snapshot(&mut self, request: RequestId) {
        if self.snapshots.installing.is_some() {
            return self.reply(request, Reply::SnapshotFailed(SnapshotError::Installing));
        }
        if self.log.dispatched() == 0 {
            return self.reply(request, Reply::SnapshotFailed(SnapshotError::Empty));
        }
        if let Some(building) = &mut self.snapshots.building {
            return building.requests.push(request);
        }
        let is_current = self.snapshots.last.index == self.log.dispatched();
        match &self.snapshots.meta {
            Some(meta) if is_current => {
                let meta = meta.clone();
                self.reply(request, Reply::SnapshotBuilt(meta));
            }
            Some(_) | None => self.build_snapshot(vec![request]),
        }
    }

    pub(super) fn on_snapshot_built(&mut self, now: Instant, id: SnapshotId, meta: &SnapshotMeta<C>) {
        let Some(building) = self.snapshots.building.take_if(|building| building.id == id) else { return };
        self.counters.snapshots_built += 1;
        // A later one may have been installed meanwhile.
        if self.snapshots.last.index <= meta.last.index {
            // A snapshot that replaces a damaged one may be damaged too: it is good when it has been sent.
            if self.snapshots.last != LogId::ZERO {
                self.snapshots.failures = 0;
            }
            self.snapshots.replace(meta.clone(), now);
        }
        for request in building.requests {
            self.reply(request, Reply::SnapshotBuilt(meta.clone()));
        }
    }

    /// A snapshot could not be built, because the disk is full, say: everything is as before, and it is tried again.
    pub(super) fn on_snapshot_build_failed(&mut self, now: Instant, id: SnapshotId, error: &AnyError) {
        let Some(building) = self.snapshots.building.take_if(|building| building.id == id) else { return };
        self.counters.snapshots_failed += 1;
        self.snapshots.retry_later(now, false);
        for request in building.requests {
            self.reply(request, Reply::SnapshotFailed(SnapshotError::Failed(error.clone())));
        }
    }

    /// The current snapshot could not be sent because it cannot be read here. It is as good as none, so that nothing is purged
    /// behind it, and another one takes its place.
    pub(super) fn on_snapshot_unreadable(&mut self, now: Instant, id: SnapshotId, last: Option<LogId>) {
        // It may have been replaced since.
        let is_current = last.is_none_or(|last| last == self.snapshots.last);
        if is_current && self.snapshots.last != LogId::ZERO {
            self.counters.snapshots_damaged += 1;
            self.snapshots.last = LogId::ZERO;
            self.snapshots.meta = None;
            self.snapshots.retry_later(now, true);
        }
        self.on_snapshot_sent(now, id, None);
    }

    pub(super) fn on_snapshot_sent(
        &mut self,
        now: Instant,
        id: SnapshotId,
        response: Option<InstallSnapshotResponse>,
    ) {
        let purged = self.log.purged().index;
        let last = self.log.last().index;
        let retry_ms = self.config.election_timeout_ms;
        let Role::Leader(leader) = &mut self.role else { return };
        let is_sent = |progress: &Progress| matches!(progress.state(), ProgressState::Snapshot { id: of, .. } if *of == id);
        let Some((peer, progress)) = leader.peers.iter_mut().find(|(_, progress)| is_sent(progress)) else {
            return;
        };
        let peer = *peer;
        match response.filter(|response| response.is_possible(self.term)) {
            Some(response) if self.term < response.term => {
                progress.probe();
                if self.log.membership().is_member(peer) {
                    self.become_follower(now, response.term);
                }
            }
            Some(InstallSnapshotResponse { installed: Some(installed), .. }) if installed <= last => {
                self.counters.snapshots_sent += 1;
                self.snapshots.failures = 0;
                let has_all = matches!(progress.state(), ProgressState::Snapshot { pending, .. } if *pending <= installed);
                progress.on_matched(installed, purged);
                if matches!(progress.state(), ProgressState::Snapshot { .. }) {
                    // It has less than the log still holds: the next one will do.
                    progress.probe();
                    if !has_all {
                        // It needed nothing of this one, and waits for its disk: the same again would not help it.
                        progress.not_before = Some(now + millis(retry_ms));
                    }
                }
            }
            Some(_) | None => {
                self.counters.snapshots_unsent += 1;
                progress.snapshot_failed(now, retry_ms);
            }
        }
    }

    /// Purges what lies behind the snapshot, less what is kept for peers.
    pub(super) fn purge(&mut self, now: Instant) {
        if self.snapshots.installing.is_some() {
            return;
        }
        let snapshot = self.snapshots.last.index;
        let purged = self.log.purged().index;
        let kept = snapshot.saturating_sub(self.config.log_keep_entries);
        let wanted = kept.max(self.log.sizes().start_of(self.config.tuning.log_keep_bytes, snapshot));
        if wanted <= purged {
            return;
        }
        let bound = snapshot.saturating_sub(self.config.tuning.log_hold_entries_max);
        let timeout_ms = 2 * self.config.election_timeout_ms_max();
        let needed = self.needed_by_peers(|progress| progress.has_heard_within(timeout_ms, now));
        let upto = wanted.min(needed.max(bound)).min(self.log.applied().index);
        // Every purge is a write: not one for each entry that a peer comes on.
        let is_worth_it = upto == wanted || upto == bound || purged + PURGE_ENTRIES_MIN <= upto;
        if upto <= purged || !is_worth_it {
            return;
        }
        if let Some(upto) = self.log.log_id_at(upto) {
            self.purge_to(upto);
        }
    }

    fn purge_to(&mut self, upto: LogId) {
        self.log.purge(upto);
        self.writes.stage_purge(upto);
    }

    /// The index behind which peers need entries: those that are being sent a snapshot, and those for which `is_kept` is true.
    fn needed_by_peers(&self, is_kept: impl Fn(&Progress) -> bool) -> Index {
        let Role::Leader(leader) = &self.role else { return Index::MAX };
        let needed = |progress: &Progress| match progress.state() {
            ProgressState::Snapshot { pending, .. } => *pending,
            // While it is probed, nothing may be known of what it has: it may need anything that is still there.
            ProgressState::Replicate | ProgressState::Probe if is_kept(progress) => progress.matched(),
            ProgressState::Replicate | ProgressState::Probe => Index::MAX,
        };
        leader.peers.values().map(needed).min().unwrap_or(Index::MAX)
    }

    pub(super) fn on_purge_log(&mut self, request: RequestId, upto: Index) {
        match self.purge_by_hand(upto) {
            Ok(upto) => {
                let until = self.writes.of_all(&self.log);
                let failure = Reply::PurgeFailed(PurgeError::Fatal(Fatal::Stopped));
                self.reply_after(until, request, Reply::LogPurged { upto }, failure);
            }
            Err(error) => self.reply(request, Reply::PurgeFailed(error)),
        }
    }

    /// Purges up to `upto`, whatever is kept for peers that are late. Returns how far the log is purged then.
    fn purge_by_hand(&mut self, upto: Index) -> Result<LogId, PurgeError> {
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
        let needed = self.needed_by_peers(|_| false);
        if needed < upto {
            return Err(PurgeError::Sending { upto, snapshot: needed });
        }
        let upto =
            self.log.log_id_at(upto).expect("what a snapshot contains and is not purged is in the log");
        self.purge_to(upto);
        Ok(upto)
    }
}
