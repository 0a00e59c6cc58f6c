//! How a leader quiesces and wakes, and what it knows of its peers meanwhile.

use std::time::Instant;

use crate::engine::progress::{Presence, Progress};
use crate::engine::timer::Timer;
use crate::engine::{Engine, Role, millis};
use crate::types::{LogId, TypeConfig};

impl<C: TypeConfig> Engine<C> {
    /// Whether this leader sends quiesce requests instead of heartbeats. With leases it stays awake for an election
    /// timeout after the last request, which keeps its lease valid.
    fn may_quiesce(&self, now: Instant) -> bool {
        let keeps_lease_ms =
            self.config.lease_clock_drift_ppm_max.map_or(0, |_| self.config.election_timeout_ms);
        self.activity.is_watched
            && self.activity.last + millis(keeps_lease_ms) <= now
            && self.has_quorum_contact(now)
            && self.is_idle(now)
    }

    /// Decides whether the next heartbeat round requests quiescence, and forgets acceptances that no longer hold.
    pub(in crate::engine) fn prepare_quiesce(&mut self, now: Instant) -> bool {
        let (offers, timeout_ms) = (self.may_quiesce(now), self.config.election_timeout_ms_max());
        if offers {
            self.forget_acceptances(|_, peer| !peer.has_responded_within(timeout_ms, now));
        } else {
            self.wake_leader(now);
        }
        offers
    }

    fn forget_acceptances(&mut self, is_void: impl Fn(C::NodeId, &Progress) -> bool) {
        let Role::Leader(leader) = &mut self.role else { return };
        for (id, peer) in leader.peers.iter_mut() {
            if peer.presence == Presence::Accepted && is_void(*id, peer) {
                peer.presence = Presence::Awake;
                self.activity.epoch += 1;
            }
        }
    }

    pub(super) fn on_quiesce_ack(&mut self, now: Instant, from: C::NodeId, round: u64, last: LogId) {
        let Some((leader, cx)) = self.leading() else { return };
        leader.on_heartbeat_response(&cx, from, round, 0, 0);
        // Not only the latest round counts: a round trip may take longer than the heartbeat interval.
        let is_current = leader.woken_in < round;
        let Some(peer) = leader.peers.get_mut(&from).filter(|peer| peer.acked_round == round) else { return };
        peer.commit_acked = peer.commit_acked.max(last.index);
        match peer.presence {
            Presence::Absent | Presence::HostDown => return self.wake_leader(now),
            Presence::Awake if is_current => {
                peer.presence = Presence::Accepted;
                self.activity.epoch += 1;
            }
            Presence::Accepted => {}
            Presence::Awake | Presence::Quiesced => return,
        }
        if self.may_quiesce(now) {
            self.quiesce_if_accepted(now);
        }
    }

    /// A heartbeat response shows that its sender is awake, unless a response to a later round has overtaken it.
    pub(in crate::engine) fn note_awake(&mut self, now: Instant, from: C::NodeId, round: u64) {
        let peer = self.as_leader().and_then(|leader| leader.peers.get(&from));
        if peer.is_some_and(|peer| peer.acked_round == round) {
            self.forget_acceptances(|id, _| id == from);
            if self.is_resting() {
                self.wake_leader(now);
            }
        }
    }

    /// Quiesces if every peer has accepted or is unresponsive.
    pub(in crate::engine) fn quiesce_if_accepted(&mut self, now: Instant) {
        let Some((leader, cx)) = self.leading() else { return };
        let last = cx.log.last().index;
        let has_accepted = |peer: &Progress| peer.presence == Presence::Accepted && peer.commit_acked == last;
        if leader
            .peers
            .values()
            .all(|peer| has_accepted(peer) || leader.may_quiesce_without(cx.config, now, peer))
        {
            for peer in leader.peers.values_mut() {
                peer.presence = if has_accepted(peer) { Presence::Quiesced } else { Presence::Absent };
            }
            self.activity.set_quiesced(true);
            self.timers.stop(Timer::Tick);
        }
    }

    pub(super) fn wake_leader(&mut self, now: Instant) {
        if !self.activity.is_watched {
            return;
        }
        self.forget_acceptances(|_, _| true);
        let Role::Leader(leader) = &mut self.role else { return };
        leader.woken_in = leader.round;
        if self.activity.is_quiesced {
            for peer in leader.peers.values_mut() {
                if std::mem::take(&mut peer.presence) == Presence::Quiesced {
                    peer.host_alive_until = Some(now);
                }
            }
            self.activity.set_quiesced(false);
            self.timers.stop(Timer::Settle);
            self.timers.set(Timer::Tick, now);
        }
    }

    /// Marks the peers on `host` as absent. The leader stays quiesced if it has a quorum without them.
    pub(super) fn lose_host(&mut self, now: Instant, host: C::NodeId, heard_at: Instant) {
        self.forget_acceptances(|id, _| C::host(id) == host);
        let Role::Leader(leader) = &mut self.role else { return };
        for (id, peer) in leader.peers.iter_mut() {
            if C::host(*id) == host && peer.presence == Presence::Quiesced {
                (peer.presence, peer.host_alive_until) = (Presence::Absent, Some(heard_at));
                self.activity.epoch += 1;
            }
        }
        let is_present = |id| leader.peers.get(&id).is_none_or(|peer| !peer.presence.is_absent());
        if !self.log.membership().is_quorum(is_present) {
            self.wake_leader(now);
        }
    }

    pub(in crate::engine) fn on_host_down(&mut self, host: C::NodeId) {
        let Role::Leader(leader) = &mut self.role else { return };
        for (id, peer) in leader.peers.iter_mut() {
            if C::host(*id) == host && peer.presence == Presence::Absent {
                peer.presence = Presence::HostDown;
            }
        }
    }

    pub(in crate::engine) fn on_host_up(&mut self, now: Instant, host: C::NodeId) {
        if self.absent_peers().into_iter().any(|id| C::host(id) == host) {
            self.wake_leader(now);
        }
    }
}
