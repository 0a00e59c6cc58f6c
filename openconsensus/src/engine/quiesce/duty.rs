//! The remaining duties of an idle leader. One predicate decides both whether it may quiesce and which timer it needs
//! while quiesced.
//!
//! A quiesced leader handles no failure itself, except that it probes for lost appends. It wakes when its work is
//! overdue.

use std::time::Instant;

use crate::config::ValidConfig;
use crate::engine::leader::Leader;
use crate::engine::progress::{Presence, Progress};
use crate::engine::timer::Timer;
use crate::engine::{Engine, Role, fingerprint, millis};
use crate::message::Body;
use crate::types::{Index, TypeConfig};

/// The most urgent duty of a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Duty {
    Nothing,
    /// A member is unresponsive, and must be probed.
    Probe,
    /// A follower has not acknowledged the commit index.
    Commit,
    /// A write, apply, read, snapshot, transfer or membership change is pending, or a response is.
    Work,
}

/// What a quiesced leader had sent at one time. It must all be acknowledged within an election timeout.
#[derive(Clone, Copy, Debug)]
pub(in crate::engine) struct Checkpoint {
    at: Instant,
    last: Index,
    round: u64,
}

fingerprint!(Checkpoint { value: last, round; past: at });

impl<C: TypeConfig> Leader<C> {
    /// Whether there has been no evidence of `peer` for so long that the group may quiesce without it.
    pub(super) fn may_quiesce_without(&self, config: &ValidConfig, now: Instant, peer: &Progress) -> bool {
        peer.alive_at(now).unwrap_or(self.since) + millis(2 * config.election_timeout_ms_max()) <= now
    }

    fn duty_to(&self, peer: &Progress, config: &ValidConfig, now: Instant, last: Index) -> Duty {
        match peer.presence {
            _ if peer.removal_deadline.is_some() => Duty::Work,
            Presence::HostDown => Duty::Nothing,
            Presence::Absent => Duty::Probe,
            Presence::Awake | Presence::Accepted if self.may_quiesce_without(config, now, peer) => {
                Duty::Probe
            }
            Presence::Quiesced if peer.acked_round < self.round => Duty::Work,
            _ if peer.matched() < last || peer.wrong_store.is_some() => Duty::Work,
            _ if peer.commit_acked < last => Duty::Commit,
            _ => Duty::Nothing,
        }
    }
}

impl<C: TypeConfig> Engine<C> {
    fn duty(&self, now: Instant) -> Duty {
        if self.has_local_work() {
            return Duty::Work;
        }
        let Some(leader) = self.as_leader() else { return Duty::Nothing };
        let last = self.log.last().index;
        if leader.has_requests(self.log.membership()) || self.policy.apply_delay().backlog().is_some() {
            return Duty::Work;
        }
        let duty = leader.peers.values().map(|peer| leader.duty_to(peer, &self.config, now, last));
        duty.max().unwrap_or(Duty::Nothing)
    }

    /// Whether nothing is pending here, in the state machine or, on a leader, at a responsive peer.
    pub(crate) fn is_idle(&self, now: Instant) -> bool {
        self.log.applied() == self.log.last()
            && self.snapshots.building.is_none()
            && self.duty(now) < Duty::Work
    }

    /// Whether this node is quiesced and, if it leads, sends nothing more to responsive peers.
    pub(in crate::engine) fn is_settled(&self, now: Instant) -> bool {
        self.is_resting() && (self.as_leader().is_none() || self.duty(now) < Duty::Commit)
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

    /// Whether the pending tick would find nothing to do. While a commit is delayed, more work is expected, so the tick stays.
    #[inline(always)]
    fn has_finished_work(&self, now: Instant) -> bool {
        self.log.committed() == self.log.last().index
            && !self.timers.is_set(Timer::Commit)
            && self.duty(now) < Duty::Work
    }

    #[inline(never)]
    fn schedule(&mut self, now: Instant) {
        let duty = self.duty(now);
        let Role::Leader(leader) = &mut self.role else { return };
        let checkpoint = Checkpoint { at: now, last: self.log.last().index, round: leader.round };
        leader.checkpoint = (duty == Duty::Work).then_some(checkpoint);
        let probes = leader.peers.values().any(|peer| peer.presence == Presence::Absent);
        if duty == Duty::Work {
            self.timers.set(Timer::Tick, now + self.tick_interval());
        } else {
            self.timers.stop(Timer::Tick);
        }
        let period = millis(self.config.election_timeout_ms_max());
        let confirms_at = self.activity.last + 2 * period;
        // Also with work pending, so that steady writes do not starve the probes.
        if duty == Duty::Nothing {
            self.timers.stop(Timer::Settle);
        } else if !probes && now < confirms_at {
            self.timers.set(Timer::Settle, confirms_at);
        } else if !self.timers.is_set(Timer::Settle) {
            self.timers.set(Timer::Settle, now + period);
        }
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
        let Some((leader, mut cx)) = self.leading() else { return };
        let is_open = |checkpoint: &Checkpoint| {
            let lags = |peer: &Progress| {
                peer.matched() < checkpoint.last
                    || peer.acked_round < checkpoint.round
                    || peer.wrong_store.is_some()
            };
            leader.peers.values().any(|peer| peer.presence == Presence::Quiesced && lags(peer))
        };
        let open = leader.checkpoint.filter(is_open);
        let is_overdue = open.is_some_and(|open| open.at + millis(cx.config.election_timeout_ms) <= now);
        if is_overdue || leader.oldest_read(cx.config).is_some_and(|since| since + interval <= now) {
            return self.wake_leader(now);
        }
        leader.probe_overdue_appends(&mut cx);
        // Otherwise `schedule_duties` sets the next checkpoint.
        if open.is_some() {
            self.timers.set(Timer::Tick, now + interval);
        }
    }

    /// Probes absent members and, after a pause in writes, has the followers acknowledge the commit index: the last `Commit` may be lost.
    pub(in crate::engine) fn on_settle_timeout(&mut self, now: Instant) {
        let period = millis(self.config.election_timeout_ms_max());
        let confirms = self.activity.last + 2 * period <= now && self.duty(now) == Duty::Commit;
        let Some((leader, mut cx)) = self.leading() else { return };
        if confirms {
            return leader.send_heartbeats(&mut cx, now, true);
        }
        for (id, peer) in leader.peers.iter().filter(|(_, peer)| peer.presence == Presence::Absent) {
            let (commit, matched) = (cx.commit(), cx.log.log_id_at(peer.matched()).unwrap_or_default());
            cx.send(*id, Body::Heartbeat { round: leader.round, commit, matched });
        }
    }
}
