//! Passes committed entries to the state machine, with backpressure.

use std::time::Instant;

use crate::engine::{Apply, Dirty, Engine, Role};
use crate::monitoring::leadership::LeadershipEvent;
use crate::types::{Index, LogId, TypeConfig};

impl<C: TypeConfig> Engine<C> {
    /// While `defers`, committed entries stay in the log, as if the state machine were busy. The driver must
    /// end that in time.
    #[inline]
    pub(crate) fn defer_applies(&mut self, defers: bool) {
        if std::mem::replace(&mut self.defers_applies, defers) && self.may_dispatch() {
            self.dirty = self.dirty.max(Dirty::Replication);
        }
    }

    /// Whether the committed entries that are not applied are so few that a larger batch would be cheaper:
    /// fewer than `entries` and `bytes`, and no membership.
    #[inline]
    pub(crate) fn has_small_backlog(&self, entries: u64, bytes: u64) -> bool {
        let (applied, committed) = (self.log.applied().index, self.log.committed());
        committed - applied < entries
            && (self.log.tail_bytes() < bytes || self.log.sizes().between(applied, committed) < bytes)
            && self.log.membership_at().log_id.index <= applied
    }

    /// Whether the state machine has been given all committed entries.
    #[inline]
    pub(crate) fn has_dispatched_all(&self) -> bool {
        self.log.committed() <= self.log.dispatched()
    }

    #[inline]
    pub(super) fn may_dispatch(&self) -> bool {
        !self.defers_applies && !self.has_dispatched_all()
    }

    /// Whether the state machine must wait for an installation, or for the term to become durable. If an
    /// entry's effect survived a crash without the term that committed it, this node could follow an earlier
    /// leader that lacks the entry (Raft paper, figure 8).
    #[inline]
    pub(super) fn withholds_entries(&self) -> bool {
        self.snapshots.installing.is_some() || !self.writes.is_done(self.writes.of_hard_state())
    }

    /// The last entry that the state machine may apply now.
    pub(crate) fn applicable(&self) -> Index {
        if self.withholds_entries() {
            self.log.dispatched()
        } else {
            self.log.committed().min(self.log.stable())
        }
    }

    /// The next committed and locally durable entries to apply, up to the limits on unapplied entries. Called
    /// once per collection of effects.
    pub(super) fn apply(&mut self) -> Option<Apply<C>> {
        if self.withholds_entries() {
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

    /// Call it whenever the commit, durable or applied index may have advanced.
    #[inline]
    pub(super) fn observe_apply(&mut self, now: Instant) {
        self.policy.observe_apply(now, &self.config, &self.log, self.withholds_entries());
    }

    /// Records whether a call of `current_snapshot` for a peer occupies the state machine. Call it at each
    /// change.
    pub(crate) fn on_snapshot_opening(&mut self, now: Instant, is_opening: bool) {
        self.policy.note_opening(now, is_opening);
        self.observe_apply(now);
    }

    pub(super) fn on_applied(&mut self, now: Instant, last: LogId) {
        let before = self.log.applied().index;
        self.log.applied_to(last);
        self.observe_apply(now);
        if self.log.dispatched() < self.log.committed().min(self.log.stable()) || self.may_compact() {
            self.dirty = Dirty::All;
        }
        if let Role::Leader(leader) = &self.role
            && before < leader.term_start()
            && leader.term_start() <= last.index
        {
            self.effects.leadership.push(LeadershipEvent::Ready { term: self.term });
            self.dirty = Dirty::All;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, Tuning};
    use crate::engine::{Input, Recovered, RequestId};
    use crate::message::{Body, Message};
    use crate::monitoring::metrics::RoleName;
    use crate::testing::U64;
    use crate::types::{Entry, Payload};

    /// An elected single voter whose writes are all durable.
    fn leader(config: Config) -> (Engine<U64>, Instant) {
        let start = Instant::now();
        let mut engine = Engine::new(config.validate().unwrap(), Recovered::fresh(1), start).unwrap();
        engine.set_start_wait(start, std::time::Duration::ZERO);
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
    fn entry_is_applied_only_once_the_term_that_committed_it_is_durable() {
        let (now, config) = (Instant::now(), Config::default().validate().unwrap());
        let mut engine = Engine::<U64>::new(config, Recovered::fresh(1), now).unwrap();
        let (old, new) = (LogId::new(2, 1), LogId::new(4, 2));
        let append = |prev, id: LogId, commit| {
            let entries = vec![Entry::new(id, Payload::Blank)].into();
            let mut message = Message::new(id.term, Body::Append { prev, entries, commit });
            message.recipient.store = Recovered::<U64>::fresh(1).hard_state.store;
            Input::Receive { from: 2, message }
        };
        engine.step(now, append(LogId::ZERO, old, 0));
        assert!(dispatched_batches(&mut engine, now).is_empty());

        engine.step(now, append(old, new, 2));
        let mut effects = engine.take_effects(now);
        assert!(effects.apply.is_none(), "after a crash, a leader of term 3 would contradict the state");
        engine.step(now, Input::Persisted { write: effects.write.take().unwrap().id });
        engine.collect_effects(now, &mut effects);
        assert_eq!(effects.apply.unwrap().range, 1..3);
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
