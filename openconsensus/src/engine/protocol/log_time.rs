//! Connects the [clock](crate::engine::features::clock) to the hard state, to heartbeats and to the log.

use std::time::Instant;

use crate::engine::{Engine, Reply, RequestId};
use crate::message::Body;
use crate::types::{LogTime, Payload, Term, TypeConfig};

impl<C: TypeConfig> Engine<C> {
    pub(super) fn on_time_of_day(&mut self, time: LogTime) {
        self.clock.set_wall(time);
        self.store_clock();
    }

    /// Stores the clock's offset and epoch, if they have changed.
    pub(super) fn store_clock(&mut self) {
        if !self.clock.update_stored() {
            return;
        }
        self.mark_dirty();
        self.writes.stage_hard_state();
        let (ahead_ms, _) = self.clock.stored();
        if self.as_leader().is_some() && 0 < ahead_ms {
            tracing::warn!(
                name: "raft.clock_ahead", node = %self.id, term = self.term, ahead_ms,
                "the wall clock is ahead of log time, which does not follow it; durations stay right"
            );
        }
    }

    /// Records the timestamp of the last entry that the current leader has sent.
    #[inline]
    pub(super) fn follow_log_time(&mut self, time: LogTime) {
        if self.clock.follow(self.term, time) {
            self.store_clock();
        }
    }

    /// Checks the estimate in a response to the heartbeat `round`, on the leader.
    #[inline]
    pub(super) fn check_estimate(&mut self, from: C::NodeId, round: u64, estimate: Option<LogTime>) {
        let Some(leader) = self.as_leader().filter(|leader| leader.peers.get(&from).is_some()) else {
            return;
        };
        if self.clock.must_correct(estimate, leader.rounds.sent_at(round)) {
            self.send(from, Body::LogTime { epoch: self.clock.epoch(), time: self.clock.time() });
        }
    }

    pub(super) fn on_log_time(&mut self, epoch: Term, time: LogTime) {
        self.clock.correct(self.term, epoch, time, self.log.last().term);
        self.store_clock();
    }

    /// Has the leader commit a new timestamp, for a read. An entry in flight will do, and the reader asks
    /// again if it does not.
    pub(super) fn request_timestamp(&mut self, now: Instant, is_local: bool) {
        let is_idle = self.log.committed() == self.log.last().index && !self.holds_writes();
        let can_commit = self.view(now).is_some_and(|view| view.zone_shortage().is_none());
        if let Some((leader, mut cx)) = self.leading() {
            let is_due = leader.stamped_at.is_none_or(|at| at + LogTime::TOLERANCE <= now);
            if is_idle && can_commit && is_due {
                leader.stamped_at = Some(now);
                cx.append_one(Payload::Blank);
            }
        } else if let Some(leader) = self.leader().filter(|_| is_local) {
            self.send(leader, Body::TimestampRequest);
        }
    }

    pub(super) fn on_advance_log_time(&mut self, request: RequestId, to: LogTime) {
        if self.as_leader().is_none() || self.holds_writes() {
            return self.reply(request, Reply::NotLeader { leader: self.next_leader_hint() });
        }
        let jump = to.since(self.clock.time());
        if !jump.is_zero() {
            tracing::warn!(
                name: "raft.log_time.jump", node = %self.id, term = self.term, jump_ms = jump.as_millis() as u64,
                "log time advances on request; leases and sessions end that much sooner"
            );
            self.clock.start_at(self.term, self.clock.epoch(), to);
            self.store_clock();
        }
        // The followers learn of the jump from this entry.
        if let Some((_, mut cx)) = self.leading() {
            let first = cx.append_one(Payload::Blank);
            cx.reply(request, Reply::Appended { first });
        }
    }
}
