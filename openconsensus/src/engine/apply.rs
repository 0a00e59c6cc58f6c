//! Passes committed entries to the state machine, with backpressure.

use std::time::Instant;

use crate::engine::effects::WriteId;
use crate::engine::{Apply, Dirty, Engine, Reply, RequestId, Role, SnapshotEffect, SnapshotId, fingerprint};
use crate::entry::LogId;
use crate::leadership::LeadershipEvent;
use crate::message::{InstallSnapshot, InstallSnapshotResponse};
use crate::type_config::TypeConfig;

/// A snapshot that is being installed, or is waiting for a log write first.
#[derive(Clone, Debug)]
pub(in crate::engine) struct Installing<C: TypeConfig> {
    id: SnapshotId,
    pub(in crate::engine) request: RequestId,
    snapshot: InstallSnapshot<C>,
    /// The write that must be durable before the installation starts, or `None` once it has started. Entries that
    /// conflict with the snapshot must be gone before it becomes current, or a crash would bring them back.
    after: Option<WriteId>,
}

fingerprint! { Installing<C> {
    value: id, request;
    part: snapshot;
    write: after
} }

impl<C: TypeConfig> Engine<C> {
    /// The next committed and locally durable entries to apply, up to the limits on unapplied entries. Called once per
    /// collection of effects.
    pub(in crate::engine) fn apply(&mut self) -> Option<Apply<C>> {
        if self.snapshots.installing.is_some() {
            return None;
        }
        let start = self.log.dispatched() + 1;
        let ready = self.log.committed().min(self.log.stable());
        if ready < start {
            return None;
        }
        let applied = self.log.applied().index;
        let bytes_end = self.log.sizes().end_of(applied, self.config.tuning.apply_bytes_max);
        // Four batches in the queue keep the state machine busy. More would only use memory.
        let limit_end = bytes_end.min(applied.saturating_add(4 * self.config.tuning.apply_entries_max));
        // An entry larger than the limit is applied on its own.
        let mut end = ready.min(limit_end.max(applied + 1)) + 1;
        if end <= start {
            return None;
        }
        let mut entries = self.log.recent_range(start..end);
        if let Some(first) = entries.first()
            && start < first.index
        {
            // The entries that are not in memory come first. The driver reads them in batches.
            entries = crate::Entries::empty();
            end = first.index;
        }
        self.log.dispatched_to(end - 1);
        Some(Apply { range: start..end, entries })
    }

    pub(in crate::engine) fn on_applied(&mut self, last: LogId) {
        let before = self.log.applied().index;
        self.log.applied_to(last);
        if self.log.dispatched() < self.log.committed().min(self.log.stable()) || self.may_compact() {
            self.dirty = Dirty::All;
        }
        if let Role::Leader(leader) = &self.role
            && before < leader.term_start
            && leader.term_start <= last.index
        {
            self.effects.leadership.push(LeadershipEvent::Ready { term: self.term });
            self.dirty = Dirty::All;
        }
    }

    pub(in crate::engine) fn install_rejection(&self) -> Reply<C> {
        Reply::InstallFinished(InstallSnapshotResponse { term: self.term, installed: None, received: None })
    }

    pub(in crate::engine) fn on_install_snapshot(
        &mut self,
        now: Instant,
        request: RequestId,
        snapshot: InstallSnapshot<C>,
    ) {
        let last = snapshot.meta.last;
        let is_possible = snapshot.is_possible(self.term);
        if !is_possible {
            self.reject_impossible(now, snapshot.leader, snapshot.recipient, &snapshot);
        }
        // Reject a snapshot that no leader of this cluster could have, or that is addressed to another store.
        let is_misplaced = !is_possible
            || !self.is_recipient(snapshot.recipient, true)
            || self.log.contradicts_committed(last);
        if is_misplaced || snapshot.term < self.term || snapshot.leader == self.id {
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
        if !snapshot.part.is_first() {
            // This continues or probes a transfer that this node no longer knows.
            return self.reply(request, self.install_rejection());
        }
        if let Some(installing) = &self.snapshots.installing {
            // The sender has abandoned the previous snapshot. If that is being installed, cancel it and reject this
            // one: the leader will retry.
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

    /// Rejects the pending installation, if any.
    pub(in crate::engine) fn reject_pending_install(&mut self) {
        if let Some(installing) = self.snapshots.installing.take() {
            self.reply(installing.request, self.install_rejection());
        }
    }

    fn prepare_install(&mut self, request: RequestId, snapshot: InstallSnapshot<C>) {
        let last = snapshot.meta.last;
        if last.index <= self.log.last().index && !self.log.contains(last) {
            // The log has a different entry where the snapshot ends. That entry and all after it are stale (Raft paper,
            // section 7).
            self.truncate(last.index);
        }
        let after = Some(self.writes.of_all(&self.log));
        let id = SnapshotId(self.next_id());
        self.snapshots.installing = Some(Box::new(Installing { id, request, snapshot, after }));
        self.begin_install();
    }

    /// Starts the installation, once the durable log no longer contradicts the snapshot.
    pub(in crate::engine) fn begin_install(&mut self) {
        let Some(installing) = &mut self.snapshots.installing else { return };
        if installing.after.is_none_or(|write| !self.writes.is_done(write)) {
            return;
        }
        installing.after = None;
        let Installing { id, request, snapshot, .. } = Installing::clone(installing);
        self.effects.snapshots.push(SnapshotEffect::Install { id, request, snapshot });
    }

    pub(in crate::engine) fn on_snapshot_installed(&mut self, now: Instant, id: SnapshotId, installed: bool) {
        let Some(installing) = self.snapshots.installing.take_if(|installing| installing.id == id) else {
            return;
        };
        let meta = installing.snapshot.meta;
        let last = meta.last;
        if installed {
            self.counters.snapshots_installed += 1;
            self.log.install(meta.applied_state());
            self.snapshots.replace(meta, now);
            self.writes.stage_purge(last);
        } else {
            self.counters.snapshots_refused += 1;
        }
        let installed = installed.then_some(last.index);
        let response = InstallSnapshotResponse { term: self.term, installed, received: None };
        self.reply(installing.request, Reply::InstallFinished(response));
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::config::{Config, Tuning};
    use crate::engine::{Input, Recovered, RequestId};
    use crate::metrics::RoleName;
    use crate::testing::U64;

    /// An elected single voter whose writes are all durable.
    fn leader(config: Config) -> (Engine<U64>, Instant) {
        let start = Instant::now();
        let mut engine = Engine::new(config.validate().unwrap(), Recovered::empty(1, 1), start).unwrap();
        engine.step(
            start,
            Input::Initialize {
                cluster: crate::ClusterId::NONE,
                request: RequestId(1),
                nodes: [(1, ())].into(),
            },
        );
        let mut now = start;
        while engine.metrics(now).role != RoleName::Leader {
            while let Some(write) = engine.take_effects(now).write {
                engine.step(now, Input::Persisted { write: write.id });
            }
            now = now.max(engine.next_deadline().unwrap());
            engine.step(now, Input::Timeout);
        }
        (engine, now)
    }

    /// Completes all writes, and returns the batches to apply.
    fn dispatched_batches(engine: &mut Engine<U64>, now: Instant) -> Vec<Apply<U64>> {
        let mut dispatched_batches = Vec::new();
        loop {
            let effects = engine.take_effects(now);
            dispatched_batches.extend(effects.apply);
            match effects.write {
                Some(write) => engine.step(now, Input::Persisted { write: write.id }),
                None => return dispatched_batches,
            }
        }
    }

    #[test]
    fn slow_state_machine_gets_at_most_apply_bytes_max() {
        let (mut engine, now) = leader(Config {
            tuning: Tuning { apply_bytes_max: 1024, ..Tuning::default() },
            ..Config::default()
        });
        for parts in dispatched_batches(&mut engine, now) {
            engine.step(now, Input::Applied { last: parts.entries.last().unwrap() });
        }
        for request in 2..102 {
            engine.step(now, Input::Write { request: RequestId(request), commands: vec![request].into() });
        }
        // The state machine applies nothing during many collections.
        let parts: Vec<_> = (0..50).flat_map(|_| dispatched_batches(&mut engine, now)).collect();
        let bytes: u64 = parts.iter().map(|part| part.entries.size_bytes()).sum();
        assert!(0 < bytes && bytes <= 1024, "{bytes} bytes are dispatched");
        // Applying the entries frees the same capacity again.
        engine.step(now, Input::Applied { last: parts.last().unwrap().entries.last().unwrap() });
        let parts = (0..50).flat_map(|_| dispatched_batches(&mut engine, now));
        let more: u64 = parts.map(|part| part.entries.size_bytes()).sum();
        assert!(0 < more && more <= 1024, "{more} bytes are dispatched");
        // No bytes are left unapplied at the end, even if `Applied` is repeated.
        loop {
            let remaining = dispatched_batches(&mut engine, now);
            engine.step(now, Input::Applied { last: engine.log.log_id_at(engine.log.dispatched()).unwrap() });
            if remaining.is_empty() {
                break;
            }
        }
        assert_eq!(engine.log.unapplied_bytes(), 0);
    }
}
