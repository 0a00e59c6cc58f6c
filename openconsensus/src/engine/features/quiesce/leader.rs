//! When a leader quiesces and wakes, and what it knows of its peers meanwhile.

use std::time::Instant;

use crate::config::ValidConfig;
use crate::engine::millis;
use crate::engine::protocol::leader::presence::Presences;
use crate::engine::protocol::progress::Progress;
use crate::engine::protocol::progress::quiescence::Presence;
use crate::types::{Index, Membership, TypeConfig};

use super::Quiescence;
use super::duty::may_quiesce_without;

/// What follows from a peer's acceptance of a quiesce request.
#[must_use]
pub(in crate::engine) enum Ack {
    Ignore,
    /// An absent peer has returned.
    Wake,
    /// The leader may have been waiting for this one.
    TryToQuiesce,
}

impl Quiescence {
    /// Whether an idle leader may send quiesce requests instead of heartbeats. With leases it stays awake for
    /// an election timeout after the last request, which keeps its lease valid.
    pub(in crate::engine) fn is_quiet(&self, now: Instant, config: &ValidConfig) -> bool {
        let keeps_lease_ms = config.lease_clock_drift_ppm_max.map_or(0, |_| config.election_timeout_ms);
        self.is_on_host && self.last + millis(keeps_lease_ms) <= now
    }

    pub(in crate::engine) fn forget_acceptances<C: TypeConfig>(
        &mut self,
        leader: &mut Presences<'_, C>,
        is_void: impl Fn(C::NodeId, &Progress) -> bool,
    ) {
        for (id, mut peer) in leader.peers_mut() {
            if peer.quiescence.presence == Presence::Accepted && is_void(id, &peer) {
                peer.set_presence(Presence::Awake);
                self.epoch += 1;
            }
        }
    }

    /// Call it after the acceptance has been counted as a heartbeat response.
    pub(in crate::engine) fn on_ack<C: TypeConfig>(
        &mut self,
        leader: &mut Presences<'_, C>,
        from: C::NodeId,
        round: u64,
        last: Index,
    ) -> Ack {
        // Not only the latest round counts: a round trip may take longer than the heartbeat interval.
        let is_current = leader.woken_in < round;
        let sender =
            leader.peers_mut().find(|(id, peer)| *id == from && peer.liveness.acked_round() == round);
        let Some((_, mut peer)) = sender else { return Ack::Ignore };
        peer.note_commit_acked(last);
        match peer.quiescence.presence {
            Presence::Absent | Presence::HostDown => Ack::Wake,
            Presence::Awake if is_current => {
                peer.set_presence(Presence::Accepted);
                self.epoch += 1;
                Ack::TryToQuiesce
            }
            Presence::Accepted => Ack::TryToQuiesce,
            Presence::Awake | Presence::Quiesced => Ack::Ignore,
        }
    }

    /// Quiesces if every peer has accepted with the `last` entry or is unresponsive. Returns whether it has.
    #[must_use]
    pub(in crate::engine) fn quiesce_if_accepted<C: TypeConfig>(
        &mut self,
        leader: &mut Presences<'_, C>,
        now: Instant,
        config: &ValidConfig,
        last: Index,
    ) -> bool {
        let has_accepted = |peer: &Progress| {
            peer.quiescence.presence == Presence::Accepted && peer.quiescence.commit_acked == last
        };
        let quiesces = leader
            .peers
            .values()
            .all(|peer| has_accepted(peer) || may_quiesce_without(config, leader.since, now, peer));
        if quiesces {
            for (_, mut peer) in leader.peers_mut() {
                peer.set_presence(if has_accepted(&peer) { Presence::Quiesced } else { Presence::Absent });
            }
            self.set_quiesced(true);
        }
        quiesces
    }

    /// Ends quiescence, or the attempt to reach it. Returns whether the leader was quiesced.
    #[must_use]
    pub(in crate::engine) fn wake_leader<C: TypeConfig>(
        &mut self,
        leader: &mut Presences<'_, C>,
        now: Instant,
    ) -> bool {
        if !self.is_on_host {
            return false;
        }
        self.forget_acceptances(leader, |_, _| true);
        leader.void_quiesce_requests();
        if !self.is_quiesced {
            return false;
        }
        for (_, mut peer) in leader.peers_mut() {
            if peer.quiescence.presence == Presence::Quiesced {
                peer.set_host_alive_until(now);
            }
            peer.set_presence(Presence::Awake);
        }
        self.set_quiesced(false);
        true
    }

    /// Marks the peers on `host` as absent. Returns whether the leader must wake, since it has no quorum
    /// without them.
    #[must_use]
    pub(in crate::engine) fn lose_host<C: TypeConfig>(
        &mut self,
        leader: &mut Presences<'_, C>,
        membership: &Membership<C>,
        host: C::NodeId,
        heard_at: Instant,
    ) -> bool {
        self.forget_acceptances(leader, |id, _| C::host(id) == host);
        for (id, mut peer) in leader.peers_mut() {
            if C::host(id) == host && peer.quiescence.presence == Presence::Quiesced {
                peer.set_presence(Presence::Absent);
                peer.set_host_alive_until(heard_at);
                self.epoch += 1;
            }
        }
        let is_present = |id| leader.peers.get(&id).is_none_or(|peer| !peer.quiescence.is_absent());
        !membership.is_quorum(is_present)
    }

    pub(in crate::engine) fn on_host_down<C: TypeConfig>(leader: &mut Presences<'_, C>, host: C::NodeId) {
        for (id, mut peer) in leader.peers_mut() {
            if C::host(id) == host && peer.quiescence.presence == Presence::Absent {
                peer.set_presence(Presence::HostDown);
            }
        }
    }
}
