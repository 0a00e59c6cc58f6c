//! Passes the times of store calls to the window of writes, and to the engine's comparison with its peers.

use std::time::{Duration, Instant};

use crate::driver::stores::log::LogWriter;
use crate::driver::write::load_control::{Overload, RESOLUTION};
use crate::driver::write::window::{CommitLatency, Limit, Situation};
use crate::engine::{Engine, Period, Store};
use crate::types::TypeConfig;

use super::Replica;

impl<C: TypeConfig> Replica<C> {
    #[inline(never)]
    pub(super) fn write_limit(&self, now: Instant) -> Limit {
        if !self.engine.config().tuning.load_control {
            return Limit::NONE;
        }
        // Forwarded writes reach this log only later.
        let last =
            self.engine.last().index.max(self.pending.last_orphan()) + self.requests.forwarded_commands();
        self.window.limit(&Situation {
            now,
            applying: self.machine.applying(),
            unapplied: last.saturating_sub(self.engine.applied().index),
            commit: commit_latency(&self.engine, &self.log, now),
            backlog: self.overload.as_deref().and_then(Overload::backlog),
        })
    }

    /// Ends each visit. Returns when to call it again, because the window opens with time.
    #[inline]
    pub(super) fn update_window(&mut self, now: Instant) -> Option<Instant> {
        let is_light = !self.has_writes && !self.window.is_probing() && self.overload.is_none();
        if is_light { None } else { self.control_load(now) }
    }

    #[inline(never)]
    fn control_load(&mut self, now: Instant) -> Option<Instant> {
        if self.window.is_probing() {
            let ready = self.engine.committed().min(self.engine.stable());
            self.window
                .on_progress(now, self.engine.term(), ready, || commit_latency(&self.engine, &self.log, now));
        }
        if !self.has_writes && self.overload.is_none() {
            return None;
        }
        self.overload = self.shared.writes.update(now, self.write_limit(now)).map(Box::new);
        self.window.call.is_needed |= self.overload.as_deref().is_some_and(Overload::is_lasting);
        self.overload.is_some().then(|| now + RESOLUTION)
    }

    /// The most entries for the call of `apply` that begins now.
    #[inline]
    pub(super) fn next_apply_size(&mut self, now: Instant) -> u64 {
        let needs_cost = std::mem::take(&mut self.window.call.is_needed) || self.engine.is_speed_wanted();
        if needs_cost && self.window.call.begin_measurement(now) {
            1
        } else {
            self.engine.config().tuning.apply_entries_max
        }
    }

    #[inline]
    pub(super) fn on_apply_call(&mut self, now: Instant, entries: u64, nanos: u64) {
        self.window.on_applied(entries, nanos as f64 / 1e9);
        self.applies.add(entries, nanos);
        if self.applies.has_ended(now) {
            let period = std::mem::replace(&mut self.applies, Period::new(now, self.engine.config()));
            self.engine.on_period(
                now,
                Store::Machine { fixed: self.window.call.fixed() },
                period,
                self.overload.is_some(),
            );
        }
    }

    #[inline]
    pub(super) fn on_log_calls(&mut self, now: Instant) {
        if self.log.period.has_ended(now) {
            let period = std::mem::replace(&mut self.log.period, Period::new(now, self.engine.config()));
            self.engine.on_period(now, Store::Log, period, self.overload.is_some());
        }
    }

    /// Fails the writes that wait for a hung state machine as `Unknown`, unless this node leads. Their
    /// callers can then retry on another node. Any hung call blocks them, not only one of `apply`.
    #[inline(always)]
    pub(super) fn limit_hung_writes(&mut self, now: Instant) {
        if self.engine.leading_term().is_none()
            && let Some(began) = self.machine.busy_since()
            && began != now
        {
            self.abandon_if_hung(now, began);
        }
    }

    #[inline(never)]
    fn abandon_if_hung(&mut self, now: Instant, began: Instant) {
        if began + self.stuck_write_timeout() <= now {
            self.shared.applying.abandon();
            self.machine.abandon_queued_writes();
        }
    }

    /// Fails the appended writes whose deadline has passed. A follower then also rejects its queue, if that
    /// has waited long. Otherwise the queued writes would time out in turn, one window after another.
    pub(super) fn expire_writes(&mut self, now: Instant) {
        if self.pending.expire(now, &mut ()) && self.engine.leading_term().is_none() {
            self.shared.writes.reject_if_stuck(now, self.stuck_write_timeout());
        }
    }

    fn stuck_write_timeout(&self) -> Duration {
        let tuning = &self.engine.config().tuning;
        Duration::from_millis(tuning.write_stall_timeout_ms + tuning.write_outcome_timeout_ms)
    }
}

fn commit_latency<C: TypeConfig>(engine: &Engine<C>, log: &LogWriter<C>, now: Instant) -> CommitLatency {
    let usual = engine.commit_latency(now);
    CommitLatency { usual, longest: usual.max(2.0 * log.latest_nanos as f64 / 1e9) }
}
