//! The steps and timers of a leader that quiesces, is quiesced or wakes.

use std::time::Instant;

use crate::engine::Engine;
use crate::engine::features::quiesce::{Ack, Duty, QuiescedTick, Quiescence};
use crate::engine::protocol::boundary::Quiescing;
use crate::engine::timer::Timer;
use crate::types::{LogId, TypeConfig};

impl<C: TypeConfig> Engine<C> {
    fn may_quiesce(&self, now: Instant) -> bool {
        self.quiescence.is_quiet(now, self.config()) && self.has_quorum_contact(now) && self.is_idle(now)
    }

    /// Decides whether the next heartbeat round requests quiescence, and forgets acceptances that no longer
    /// hold.
    pub(in crate::engine) fn prepare_quiesce(&mut self, now: Instant) -> bool {
        let (offers, timeout_ms) = (self.may_quiesce(now), self.config().election_timeout_ms_max());
        if !offers {
            self.wake_leader(now);
        } else if let Some(Quiescing { quiescence, mut leader, .. }) = self.lend_presences() {
            quiescence.forget_acceptances(&mut leader, |_, peer| {
                !peer.liveness.has_responded_within(timeout_ms, now)
            });
        }
        offers
    }

    /// Records that `from` has accepted the quiesce request of `round`.
    pub(in crate::engine) fn note_acceptance(
        &mut self,
        now: Instant,
        from: C::NodeId,
        round: u64,
        last: LogId,
    ) {
        let Some(Quiescing { quiescence, mut leader, .. }) = self.lend_presences() else { return };
        match quiescence.on_ack(&mut leader, from, round, last.index) {
            Ack::Wake => self.wake_leader(now),
            Ack::TryToQuiesce if self.may_quiesce(now) => self.quiesce_if_accepted(now),
            Ack::TryToQuiesce | Ack::Ignore => {}
        }
    }

    /// A heartbeat response shows that its sender is awake, unless a response to a later round has overtaken
    /// it.
    pub(in crate::engine) fn note_awake(&mut self, now: Instant, from: C::NodeId, round: u64) {
        let Some(Quiescing { quiescence, mut leader, .. }) = self.lend_presences() else { return };
        if leader.peers.get(&from).is_some_and(|peer| peer.liveness.acked_round() == round) {
            quiescence.forget_acceptances(&mut leader, |id, _| id == from);
            if self.is_resting() {
                self.wake_leader(now);
            }
        }
    }

    pub(in crate::engine) fn quiesce_if_accepted(&mut self, now: Instant) {
        let Some(Quiescing { quiescence, mut leader, config, log }) = self.lend_presences() else { return };
        if quiescence.quiesce_if_accepted(&mut leader, now, config, log.last().index) {
            self.timers.stop(Timer::Tick);
        }
    }

    pub(super) fn wake_leader(&mut self, now: Instant) {
        let Some(Quiescing { quiescence, mut leader, .. }) = self.lend_presences() else { return };
        if quiescence.wake_leader(&mut leader, now) {
            self.timers.stop(Timer::Settle);
            self.timers.set(Timer::Tick, now);
        }
    }

    pub(in crate::engine) fn on_host_down(&mut self, host: C::NodeId) {
        if let Some(Quiescing { mut leader, .. }) = self.lend_presences() {
            Quiescence::on_host_down(&mut leader, host);
        }
    }

    pub(in crate::engine) fn on_host_up(&mut self, now: Instant, host: C::NodeId) {
        if self.absent_peers().into_iter().any(|id| C::host(id) == host) {
            self.wake_leader(now);
        }
    }

    /// Whether a leader without a tick has a timer for each of its duties.
    #[inline(never)]
    pub(in crate::engine) fn may_lack_tick(&self, now: Instant) -> bool {
        let covered = if self.timers.is_set(Timer::Settle) { Duty::Commit } else { Duty::Nothing };
        self.is_resting() && self.duty(now) <= covered
    }

    /// Sets the timer that a quiesced leader needs. Runs after every transition, so no handler can forget it.
    #[inline(always)]
    pub(in crate::engine) fn schedule_duties(&mut self, now: Instant) {
        if self.as_leader().is_some()
            && self.is_resting()
            && (!self.timers.is_set(Timer::Tick) || self.has_finished_work(now))
        {
            self.schedule(now);
        }
    }

    /// Whether the pending tick would find nothing to do. While a commit is delayed, more work is expected,
    /// so the tick stays.
    #[inline(always)]
    fn has_finished_work(&self, now: Instant) -> bool {
        self.log().committed() == self.log().last().index
            && !self.timers.is_set(Timer::Commit)
            && self.duty(now) < Duty::Work
    }

    #[inline(never)]
    fn schedule(&mut self, now: Instant) {
        let duty = self.duty(now);
        let Some(view) = self.view(now) else { return };
        let schedule = self.quiescence.schedule(view, duty, self.timers.deadline(Timer::Settle));
        let Some(Quiescing { mut leader, .. }) = self.lend_presences() else { return };
        leader.set_checkpoint(schedule.checkpoint);
        self.timers.set_or_stop(Timer::Tick, schedule.checkpoint.map(|_| now + self.tick_interval()));
        self.timers.set_or_stop(Timer::Settle, schedule.settle_at);
        if duty < Duty::Commit {
            self.release_memory();
        }
    }

    /// The tick of a quiesced leader. Wakes it, with the full tick due at once, if its work is overdue.
    pub(in crate::engine) fn tick_quiesced(&mut self, now: Instant) {
        if self.delay_fault(now).is_some() {
            return self.wake_leader(now);
        }
        let interval = self.tick_interval();
        match self.view(now).map(|view| QuiescedTick::of(view, interval)) {
            Some(QuiescedTick::Wake) => return self.wake_leader(now),
            Some(QuiescedTick::Wait) => self.timers.set(Timer::Tick, now + interval),
            Some(QuiescedTick::Proceed) | None => {}
        }
        self.probe_overdue_appends();
    }

    /// Whether writes have paused, and the followers have yet to acknowledge the commit index: the last
    /// `Commit` may be lost.
    pub(in crate::engine) fn must_confirm_commit(&self, now: Instant) -> bool {
        self.quiescence.confirms_at(self.config()) <= now && self.duty(now) == Duty::Commit
    }
}
