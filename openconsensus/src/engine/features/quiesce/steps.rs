//! Connects [quiescence](crate::engine::features::quiesce) to Raft: shows it the node, and sets the timers
//! that it asks for.
//!
//! A quiesce request and its acceptance are a heartbeat and its response. They commit entries and confirm
//! reads, so their handlers are beside those of heartbeats.

mod follower;
mod leader;

use std::time::Instant;

use crate::engine::features::quiesce::{Duty, Wake};
use crate::engine::protocol::boundary::Quiescing;
use crate::engine::protocol::progress::quiescence::Presence;
use crate::engine::{Engine, Input};
use crate::monitoring::metrics::RoleName;
use crate::types::TypeConfig;

impl<C: TypeConfig> Engine<C> {
    /// Whether this node is quiesced: it relies on host heartbeats instead of the group's. A quiesced leader
    /// can still write.
    #[doc(alias = "quiesced")]
    pub fn is_resting(&self) -> bool {
        self.quiescence.is_quiesced()
    }

    /// The peers whose hosts the driver must monitor: a follower's leader, or a leader's quiesced followers.
    /// Empty unless this node is quiesced. They count as alive until [`Input::HostSilent`] or
    /// [`Input::Wake`], or until a response is overdue.
    pub fn relies_on(&self) -> Vec<C::NodeId> {
        if self.is_resting() { self.quiesced_peers() } else { Vec::new() }
    }

    /// Like [`relies_on`](Self::relies_on), but a leader that is still awake also lists the followers that
    /// have quiesced. So two healthy nodes agree on whether they list each other, except while a message is
    /// in flight.
    pub fn quiesced_peers(&self) -> Vec<C::NodeId> {
        match self.followed() {
            Some(leader) if self.is_resting() => vec![leader],
            _ => self.peers_with(|presence| matches!(presence, Presence::Accepted | Presence::Quiesced)),
        }
    }

    /// The unresponsive members without which this leader has quiesced. It probes them once per maximum
    /// election timeout, until they respond or the driver reports [`Input::HostDown`].
    pub fn absent_peers(&self) -> Vec<C::NodeId> {
        self.peers_with(Presence::is_absent)
    }

    /// A number that changes whenever [`is_resting`](Self::is_resting),
    /// [`quiesced_peers`](Self::quiesced_peers) or [`absent_peers`](Self::absent_peers) does, even if a later
    /// step reverts the change.
    pub fn quiescence_epoch(&self) -> u64 {
        self.quiescence.epoch()
    }

    fn peers_with(&self, predicate: impl Fn(Presence) -> bool) -> Vec<C::NodeId> {
        let peers = self.as_leader().into_iter().flat_map(|leader| leader.peers.iter());
        peers.filter(|(_, peer)| predicate(peer.quiescence.presence)).map(|(id, _)| *id).collect()
    }

    pub(in crate::engine) fn note_activity(&mut self, now: Instant, input: &Input<C>) {
        let (quiescence, node) = self.lend_quiescence();
        if let Some(Wake { is_local }) = quiescence.note_activity(node, now, input) {
            self.wake(now, is_local);
        }
    }

    /// Ends quiescence, or a leader's attempt to reach it.
    pub(in crate::engine) fn wake(&mut self, now: Instant, is_local: bool) {
        match self.role() {
            RoleName::Leader => self.wake_leader(now),
            RoleName::Follower if self.is_resting() => self.wake_follower(now, is_local),
            RoleName::Follower | RoleName::PreCandidate | RoleName::Candidate => {}
        }
    }

    pub(in crate::engine) fn on_host_silent(&mut self, now: Instant, host: C::NodeId, heard_at: Instant) {
        if let Some(Quiescing { quiescence, mut leader, log, .. }) = self.lend_presences() {
            if quiescence.lose_host(&mut leader, log.membership(), host, heard_at) {
                self.wake_leader(now);
            }
        } else {
            self.on_leader_host_heartbeat(heard_at);
            self.wake(now, true);
        }
    }

    /// Whether nothing is pending here, in the state machine or, on a leader, at a responsive peer.
    pub(crate) fn is_idle(&self, now: Instant) -> bool {
        self.log().applied() == self.log().last()
            && self.snapshots().building.is_none()
            && self.duty(now) < Duty::Work
    }

    /// Whether this node is quiesced and, if it leads, sends nothing more to responsive peers.
    pub(in crate::engine) fn is_settled(&self, now: Instant) -> bool {
        self.is_resting() && (self.as_leader().is_none() || self.duty(now) < Duty::Commit)
    }

    fn duty(&self, now: Instant) -> Duty {
        if self.has_local_work() {
            return Duty::Work;
        }
        self.view(now).map_or(Duty::Nothing, |view| Duty::of(view, self.policy.apply_delay()))
    }

    /// Whether the log is not entirely committed and durable, a request or installation is pending, a leader
    /// wants to transfer leadership, a follower has yet to ask for log time, or an operator has paused
    /// elections or heartbeats.
    fn has_local_work(&self) -> bool {
        self.log().committed() < self.log().last().index
            || !self.writes().is_done(self.writes().of_all(self.log()))
            || self.snapshots().installing.is_some()
            || self.has_requests()
            || self.is_joining()
            || self.clock.must_ask(self.term())
            || (self.is_witness() || self.has_diverged() || self.policy.has_reported_trouble())
                && self.as_leader().is_some()
            || self.elections_paused
            || self.heartbeats_paused
    }
}
