//! The steps and timers of a follower that quiesces, is quiesced or wakes.

use std::time::Instant;

use crate::engine::Engine;
use crate::engine::features::quiesce::Readiness;
use crate::engine::protocol::boundary::Notice;
use crate::engine::timer::Timer;
use crate::types::{LogId, TypeConfig};

impl<C: TypeConfig> Engine<C> {
    /// Whether this follower holds writes only until its leader responds to a wake-up. A write forwarded to a
    /// failed leader would have an unknown outcome. The hold lasts one round trip, or at most an election
    /// timeout, so a driver should not reject writes for it.
    pub fn is_waking(&self) -> bool {
        self.quiescence.awaits_leader() && self.followed().is_some()
    }

    /// Decides on a quiesce request of a leader whose log ends with `last`. Returns whether this node is now
    /// quiesced.
    pub(in crate::engine) fn accept_quiesce(&mut self, now: Instant, last: LogId) -> bool {
        let readiness = Readiness {
            is_idle: !self.has_local_work() && self.log().last() == last,
            is_disk_stalled: self.is_disk_stalled(now),
            probation_end: self.policy.probation_end(),
        };
        let was_quiesced = self.is_resting();
        let heartbeat_ms = self.config().heartbeat_interval_ms();
        let Some(wake_at) = self.quiescence.accept(now, heartbeat_ms, &readiness, &mut self.rng) else {
            self.wake(now, false);
            return false;
        };
        if !was_quiesced {
            // Spares a timer and a later message.
            self.policy.lift_report_rate_limit(now);
        }
        if readiness.is_idle {
            self.release_memory();
        }
        self.timers.set(Timer::Election, wake_at);
        true
    }

    /// The periodic work of a follower that gets no heartbeats.
    pub(in crate::engine) fn tick_follower(&mut self, now: Instant) {
        let Some(leader) = self.followed() else { return };
        if self.is_resting() {
            self.note_commit(now, self.known_commit());
            self.report_health(now, leader);
        } else if self.is_waking() {
            // A quiesced leader sends no heartbeats until it learns that this node expects them.
            self.send_notice(leader, Notice::Awake);
            self.timers.set(Timer::Tick, now + self.retry_after());
        }
    }

    pub(super) fn wake_follower(&mut self, now: Instant, is_local: bool) {
        let contact = self.leader_contact().unwrap_or(now);
        let since = self.oldest_pending_read().map_or(contact, |since| since.min(contact));
        let (quiescence, node) = self.lend_quiescence();
        let since = quiescence.wake_follower(now, node.config, since, is_local);
        self.restart_election_timer(since);
        if is_local {
            self.wake_others();
        }
        // The peer that has woken this node may be unable to reach the leader, and any wake-up may be lost.
        // If the leader itself has woken it, `end_waking` stops the timer at once.
        self.timers.set(Timer::Tick, if is_local { now + self.retry_after() } else { now });
    }

    /// Wakes all other members. The leader responds with a heartbeat.
    pub(in crate::engine) fn wake_others(&mut self) {
        let is_member = self.log().membership().is_member(self.id()) && !self.has_removal_notice();
        if self.is_on_host() && is_member {
            let mut members: Vec<_> = self.log().membership().nodes().keys().copied().collect();
            members.retain(|member| *member != self.id());
            members.into_iter().for_each(|peer| self.send_notice(peer, Notice::Awake));
        }
    }

    pub(in crate::engine) fn end_waking(&mut self, now: Instant) {
        if self.quiescence.end_waking(now) {
            self.timers.stop(Timer::Tick);
        }
    }

    /// Wakes a follower whose leader has not responded to a read in time.
    pub(in crate::engine) fn wake_for_late_read(&mut self, now: Instant) {
        if self.oldest_pending_read().is_some_and(|since| since + self.retry_after() <= now) {
            self.wake(now, true);
        }
    }
}
