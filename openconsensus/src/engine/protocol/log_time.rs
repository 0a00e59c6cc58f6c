//! Connects the [clock](crate::engine::features::clock) to elections and heartbeats.

use std::time::Instant;

use crate::engine::Engine;
use crate::engine::timer::Timer;
use crate::types::{LogTime, Payload, TypeConfig};

impl<C: TypeConfig> Engine<C> {
    /// Starts log time on a node that has won the current term.
    pub(super) fn start_log_time(&mut self) {
        if self.clock.lead(self.id, self.term, self.log.last().term, self.log.membership()) {
            self.writes.stage_hard_state();
        }
        // No peer would respond.
        if self.is_sole_voter() {
            self.clock.await_round(0);
        }
    }

    #[inline]
    pub(super) fn on_time_of_day(&mut self, now: Instant, time: LogTime) {
        // A former sole voter now has other clocks to ask.
        if self.clock.is_unconfirmed && !self.is_sole_voter() {
            self.clock.compare_again();
        }
        if self.clock.set_wall(time) {
            self.on_clock_ahead(now);
        }
    }

    /// If the other clocks were corrected too, log time must jump before the next command. So a leader asks for them, and a quiesced
    /// follower wakes its leader. A sole voter cannot tell a correction from a wrong step, and keeps its log time.
    #[cold]
    fn on_clock_ahead(&mut self, now: Instant) {
        if self.is_resting() {
            self.mark_dirty();
            self.wake(now, true);
        }
        let Some(round) = self.as_leader().map(|leader| leader.round + 1) else { return };
        tracing::warn!(
            name: "raft.clock_ahead", node = %self.id, term = self.term,
            ahead_ms = self.clock.excess().unwrap_or_default().as_millis() as u64,
            "the wall clock is ahead of log time, which follows only the clocks of a majority"
        );
        if self.is_sole_voter() {
            self.clock.is_unconfirmed = true;
        } else {
            self.mark_dirty();
            self.clock.await_round(round);
            self.timers.set(Timer::Tick, now);
        }
    }

    /// Handles the wall clock in a response to the heartbeat `round`, on the leader.
    #[inline]
    pub(super) fn on_voter_clock(&mut self, from: C::NodeId, round: u64, wall: Option<LogTime>) {
        let Some(leader) = self.as_leader().filter(|leader| round <= leader.round) else { return };
        let requested = leader.rounds.sent_at(round);
        if self.log.membership().is_voter(from) {
            self.clock.on_peer_clock(from, round, wall, requested);
            if self.clock.needs_review(wall) {
                self.review_log_time();
            }
        }
    }

    #[cold]
    fn review_log_time(&mut self) {
        let forfeited_ms = self.clock.forfeited_ms();
        let has_granted = self.as_leader().is_none_or(|leader| leader.term_start() < self.log.last().index);
        let jump = self.clock.review(
            self.id,
            self.term,
            self.log.membership(),
            self.config.stall_timeout(),
            has_granted,
        );
        if self.clock.forfeited_ms() != forfeited_ms {
            self.clock.forfeit_round = self.as_leader().map_or(0, |leader| leader.round + 1);
            self.mark_dirty();
            self.writes.stage_hard_state();
        }
        let Some(jump) = jump else { return };
        tracing::warn!(
            name: "raft.log_time.jump", node = %self.id, term = self.term, jump_ms = jump.as_millis() as u64,
            "the clocks of a majority are ahead of log time, so it jumps; leases and sessions end that much sooner"
        );
        self.mark_dirty();
        // The followers learn log time from entries.
        if let Some((_, mut cx)) = self.leading() {
            cx.append_one(Payload::Blank);
        }
    }

    /// Stores the forfeit in a heartbeat of the current leader.
    #[inline]
    pub(super) fn adopt_forfeit(&mut self, forfeited_ms: u64) {
        if self.clock.set_forfeited_ms(forfeited_ms) {
            self.mark_dirty();
            self.writes.stage_hard_state();
        }
    }
}
