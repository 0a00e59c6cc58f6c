//! Installation of a snapshot that the leader has sent.

use std::time::Instant;

use crate::engine::{Engine, Reply, RequestId, SnapshotEffect, SnapshotId, WriteId, fingerprint};
use crate::error::unverifiable_snapshot;
use crate::message::{InstallSnapshot, InstallSnapshotResponse};
use crate::types::TypeConfig;

/// A snapshot that is being installed, or is waiting for a log write first.
#[derive(Clone, Debug)]
pub(in crate::engine) struct Installing<C: TypeConfig> {
    id: SnapshotId,
    pub(in crate::engine) request: RequestId,
    pub(super) snapshot: InstallSnapshot<C>,
    /// The write that must be durable before the installation starts, or `None` once it has started. Entries
    /// that conflict with the snapshot must be gone before it becomes current, or a crash would bring them
    /// back.
    after: Option<WriteId>,
}

fingerprint! { Installing<C> {
    value: id, request;
    part: snapshot;
    write: after
} }

impl<C: TypeConfig> Engine<C> {
    pub(in crate::engine) fn install_rejection(&self) -> Reply<C> {
        Reply::InstallFinished(InstallSnapshotResponse { term: self.term, installed: None, received: None })
    }

    pub(in crate::engine::protocol) fn on_install_snapshot(
        &mut self,
        now: Instant,
        request: RequestId,
        snapshot: InstallSnapshot<C>,
    ) {
        let last = snapshot.meta.last;
        let checked = snapshot.check(self.term);
        if let Err(reason) = checked {
            self.reject_impossible(now, snapshot.leader, snapshot.recipient, reason, &snapshot);
        }
        // Reject a snapshot that no leader of this cluster could have, or that is addressed to another store.
        let is_misplaced = checked.is_err()
            || !self.accepts(now, snapshot.recipient, true)
            || self.ignores_removed_leader(snapshot.leader, snapshot.term)
            || self.log.contradicts_committed(last);
        if is_misplaced || snapshot.term < self.term || snapshot.leader == self.id || self.conflict.is_some()
        {
            self.counters.snapshots_refused += u64::from(is_misplaced);
            return self.reply(request, self.install_rejection());
        }
        if self.term < snapshot.term {
            self.become_follower(now, snapshot.term);
        }
        self.record_leader_contact(now, snapshot.leader);
        if last.index <= self.log.committed() {
            // This node has already committed all of it. Installing it would roll the state back.
            let installed = Some(self.log.committed().min(self.log.stable()));
            let response = InstallSnapshotResponse { term: self.term, installed, received: None };
            return self.reply(request, Reply::InstallFinished(response));
        }
        if let Some(named) = self.contradicted_at {
            // The snapshot hides the entries that differ, and would replace what may be the only copy of
            // acknowledged writes.
            self.stop_for_conflict(now, named, unverifiable_snapshot(snapshot.leader, named));
            return self.reply(request, self.install_rejection());
        }
        if self.has_verdict() {
            // That state may be the only good one, so only an operator gives it up.
            self.counters.snapshots_refused += 1;
            return self.reply(request, self.install_rejection());
        }
        if !snapshot.part.is_first() {
            // This continues or probes a transfer that this node no longer knows.
            return self.reply(request, self.install_rejection());
        }
        let (membership, is_current) = (&snapshot.meta.membership.membership, last.term == snapshot.term);
        if self.rejects_membership(now, snapshot.leader, snapshot.recipient, membership, is_current) {
            self.counters.snapshots_refused += 1;
            return self.reply(request, self.install_rejection());
        }
        if let Some(installing) = &self.snapshots.installing {
            // The sender has abandoned the previous snapshot. If that is being installed, cancel it and
            // reject this one: the leader will retry.
            let obsolete = installing.id;
            let is_begun = installing.after.is_none();
            if is_begun {
                self.effects.snapshots.push(SnapshotEffect::Discard { id: obsolete });
                return self.reply(request, self.install_rejection());
            }
            self.reject_pending_install();
        }
        self.prepare_install(request, snapshot);
    }

    /// Returns whether a snapshot of an earlier leader is being installed. No more of its data will come, so
    /// this cancels the transfer. The installation still finishes if it has all data.
    pub(in crate::engine::protocol) fn end_earlier_transfer(&mut self) -> bool {
        let Some(installing) = &self.snapshots.installing else { return false };
        let is_earlier = installing.snapshot.term < self.term;
        if is_earlier && installing.after.is_none() {
            self.effects.snapshots.push(SnapshotEffect::Discard { id: installing.id });
        }
        is_earlier
    }

    /// Ends any installation, unless it has all its data.
    pub(in crate::engine::protocol) fn cancel_install(&mut self) {
        match self.snapshots.installing.as_deref() {
            Some(&Installing { id, after: None, .. }) => {
                self.effects.snapshots.push(SnapshotEffect::Discard { id })
            }
            Some(_) | None => self.reject_pending_install(),
        }
    }

    /// Rejects the pending installation, if any.
    pub(in crate::engine::protocol) fn reject_pending_install(&mut self) {
        if let Some(installing) = self.snapshots.installing.take() {
            self.reply(installing.request, self.install_rejection());
        }
    }

    fn prepare_install(&mut self, request: RequestId, snapshot: InstallSnapshot<C>) {
        let last = snapshot.meta.last;
        if last.index <= self.log.last().index && !self.log.contains(last) {
            // The log has a different entry where the snapshot ends. That entry and all after it are stale
            // (Raft paper, section 7).
            self.truncate(last.index);
        }
        let after = Some(self.writes.of_all(&self.log));
        let id = SnapshotId(self.next_id());
        self.snapshots.installing = Some(Box::new(Installing { id, request, snapshot, after }));
        self.begin_install();
    }

    /// Starts the installation, once the durable log no longer contradicts the snapshot.
    pub(in crate::engine::protocol) fn begin_install(&mut self) {
        let Some(installing) = &mut self.snapshots.installing else { return };
        if installing.after.is_none_or(|write| !self.writes.is_done(write)) {
            return;
        }
        installing.after = None;
        let Installing { id, request, snapshot, .. } = Installing::clone(installing);
        self.effects.snapshots.push(SnapshotEffect::Install { id, request, snapshot });
    }

    pub(in crate::engine::protocol) fn on_snapshot_installed(
        &mut self,
        now: Instant,
        id: SnapshotId,
        installed: bool,
    ) {
        let Some(installing) = self.snapshots.installing.take_if(|installing| installing.id == id) else {
            return;
        };
        let meta = installing.snapshot.meta;
        let last = meta.last;
        if installed {
            self.counters.snapshots_installed += 1;
            self.log.install(meta.applied_state());
            if self.log.last() == last {
                self.follow_log_time(meta.time);
            }
            self.snapshots.replace(meta, now);
            self.writes.stage_purge(last);
            self.on_stored_by_install(now, last);
        } else {
            self.counters.snapshots_refused += 1;
        }
        let installed = installed.then_some(last.index);
        let response = InstallSnapshotResponse { term: self.term, installed, received: None };
        self.reply(installing.request, Reply::InstallFinished(response));
    }
}
