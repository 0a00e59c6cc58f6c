//! How a follower quiesces and wakes.

use std::time::Instant;

use crate::engine::timer::Timer;
use crate::engine::{Engine, Role, millis};
use crate::message::{Body, Rest};
use crate::types::{LogId, TypeConfig};

/// A quiesced follower wakes after one to two times this long. That is a backstop for drivers that monitor only whole hosts, and so miss
/// a failed leader on a live host until the next request.
const BACKSTOP_MS: u64 = 600_000;

impl<C: TypeConfig> Engine<C> {
    /// Whether this follower holds writes only until its leader responds to a wake-up. A write forwarded to a failed leader would have an
    /// unknown outcome. The hold lasts one round trip, or at most an election timeout, so a driver should not reject writes for it.
    pub fn is_waking(&self) -> bool {
        self.activity.awaits_leader && matches!(self.role, Role::Follower(Some(_)))
    }

    pub(super) fn on_quiesce_request(&mut self, now: Instant, from: C::NodeId, round: u64, last: LogId) {
        self.record_leader_contact(now, from);
        self.check_history(from, last);
        if self.log.lacks(last) {
            // A quiesce request names only an entry that this node has acknowledged, so it has lost data.
            self.wake(now, false);
            return self.disown_store(from, last);
        }
        self.adopt_commit(from, last);
        self.advance_probation(now, from, last.index);
        let probation_end = self.policy.probation_end();
        // The driver may still hold writes for which it woke this node.
        let is_quiet = self.activity.last_local + millis(self.config.heartbeat_interval_ms()) <= now;
        let is_idle = !self.has_local_work() && self.log.last() == last;
        let accepts = self.is_resting() || self.activity.is_watched && is_quiet && is_idle;
        if !accepts || self.is_disk_stalled(now) || probation_end.is_some_and(|end| end <= now) {
            self.wake(now, false);
            return self.respond_to_heartbeat(now, from, round);
        }
        if !self.is_resting() {
            // Spares a timer and a later message.
            self.policy.lift_report_rate_limit(now);
        }
        self.activity.set_quiesced(true);
        if is_idle {
            self.release_memory();
        }
        let backstop = now + millis(self.rng.between(BACKSTOP_MS, 2 * BACKSTOP_MS));
        self.timers.set(Timer::Election, probation_end.map_or(backstop, |end| end.min(backstop)));
        self.send(from, Body::Rest(Rest::Begun { round, last }));
        self.report_health(now, from);
    }

    /// The periodic work of a follower that gets no heartbeats.
    pub(in crate::engine) fn tick_follower(&mut self, now: Instant) {
        let Role::Follower(Some(contact)) = self.role else { return };
        if self.is_resting() {
            self.report_health(now, contact.leader);
        } else if self.is_waking() {
            // A quiesced leader sends no heartbeats until it learns that this node expects them.
            self.send(contact.leader, Body::Rest(Rest::Over));
            self.timers.set(Timer::Tick, now + self.retry_after());
        }
    }

    pub(super) fn wake_follower(&mut self, now: Instant, is_local: bool) {
        let contact = self.leader_contact().unwrap_or(now);
        let mut since = self.oldest_pending_read().map_or(contact, |since| since.min(contact));
        if !is_local {
            // The peer may be campaigning. If this node's timer expired at once, the two could split the votes.
            let head_start = self.config.heartbeat_interval_ms();
            let elapsed_max = millis(self.config.election_timeout_ms.saturating_sub(head_start));
            since += now.saturating_duration_since(since).saturating_sub(elapsed_max);
        }
        self.restart_election_timer(since);
        self.activity.set_quiesced(false);
        self.activity.awaits_leader = true;
        if is_local {
            self.wake_others();
        }
        // The peer that has woken this node may be unable to reach the leader, and any wake-up may be lost. If the leader itself has
        // woken it, `end_waking` stops the timer at once.
        self.timers.set(Timer::Tick, if is_local { now + self.retry_after() } else { now });
    }

    /// Wakes all other members. The leader responds with a heartbeat.
    pub(in crate::engine) fn wake_others(&mut self) {
        let is_member = self.log.membership().is_member(self.id) && !self.removal.is_notified();
        if self.activity.is_watched && is_member {
            let mut members: Vec<_> = self.log.membership().nodes().keys().copied().collect();
            members.retain(|member| *member != self.id);
            members.into_iter().for_each(|peer| self.send(peer, Body::Rest(Rest::Over)));
        }
    }

    /// Ends the hold on writes, because the leader has responded. The held writes count as a new local request.
    pub(in crate::engine) fn end_waking(&mut self, now: Instant) {
        if std::mem::take(&mut self.activity.awaits_leader) {
            self.activity.last_local = now;
            self.timers.stop(Timer::Tick);
        }
    }

    pub(in crate::engine) fn on_leader_host_heartbeat(&mut self, at: Instant) {
        if let Role::Follower(Some(contact)) = &mut self.role
            && self.activity.is_quiesced
        {
            contact.at = contact.at.max(at);
        }
    }

    /// Wakes a follower whose leader has not responded to a read in time.
    pub(in crate::engine) fn wake_for_late_read(&mut self, now: Instant) {
        if self.oldest_pending_read().is_some_and(|since| since + self.retry_after() <= now) {
            self.wake(now, true);
        }
    }
}
