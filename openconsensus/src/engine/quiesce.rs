//! Quiescence: an idle group sends no heartbeats, and relies on those between its hosts.
//!
//! An idle leader sends a quiesce request ([`Rest::Offered`]) instead of a heartbeat. A follower with the same log
//! accepts it and stops expecting heartbeats. The leader quiesces once each peer has accepted or is unresponsive. The
//! driver then monitors the hosts in [`Engine::relies_on`].
//!
//! Reads, and writes on the leader, leave the group quiesced as long as they complete on time. With leases, a lease
//! read wakes the node. So does any other request, and a change of its term or role. A node that wakes for a local
//! reason also wakes its peers, so that their election timers run together. A woken follower
//! keeps telling its leader until that responds.
//!
//! Quiescence affects only timers, so safety does not depend on it.

mod duty;
mod follower;
pub(super) mod host_heartbeats;
mod leader;

use std::time::Instant;

use crate::message::{Body, Message, Rest};
use crate::types::TypeConfig;

use super::progress::Presence;
use super::{Engine, Input, Role, fingerprint};

pub(super) use duty::Checkpoint;

/// The quiescence state of a node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Activity {
    /// The driver monitors the hosts of the peers.
    pub(super) is_watched: bool,
    is_quiesced: bool,
    /// The time of the last request, from a client or a peer.
    last: Instant,
    /// The time of the last local request.
    last_local: Instant,
    /// This follower has woken, and has not heard from its leader since.
    awaits_leader: bool,
    /// See [`Engine::quiescence_epoch`].
    epoch: u64,
}

fingerprint!(Activity { value: is_watched, is_quiesced, awaits_leader; past: last, last_local; nothing: epoch });

impl Activity {
    pub(super) fn new(is_watched: bool, now: Instant) -> Self {
        Self { is_watched, is_quiesced: false, last: now, last_local: now, awaits_leader: false, epoch: 0 }
    }

    fn set_quiesced(&mut self, is_quiesced: bool) {
        self.epoch += u64::from(self.is_quiesced != is_quiesced);
        self.is_quiesced = is_quiesced;
    }
}

/// Whether `input` requests work, as opposed to a response, a completion or a notification.
fn is_request<C: TypeConfig>(input: &Input<C>) -> bool {
    match input {
        Input::Receive { message: Message { body, .. }, .. } => !matches!(
            body,
            Body::HeartbeatResponse { .. }
                | Body::AppendResponse { .. }
                | Body::VoteResponse { .. }
                | Body::ReadResponse { .. }
                | Body::IdentityResponse { .. }
                | Body::Rest(Rest::Begun { .. } | Rest::Beat { .. })
        ),
        Input::Timeout
        | Input::TimeOfDay { .. }
        | Input::LeaderLives { .. }
        | Input::HostSilent { .. }
        | Input::HostDown { .. }
        | Input::HostUp { .. }
        | Input::ClockJumped
        | Input::Unreachable { .. }
        | Input::Persisted { .. }
        | Input::LogRead { .. }
        | Input::Applied { .. }
        | Input::SnapshotBuilt { .. }
        | Input::SnapshotBuildFailed { .. }
        | Input::SnapshotUnreadable { .. }
        | Input::SnapshotSent { .. }
        | Input::SnapshotDelayed { .. }
        | Input::SnapshotInstalled { .. } => false,
        _ => true,
    }
}

impl<C: TypeConfig> Engine<C> {
    /// Whether this node is quiesced: it relies on host heartbeats instead of the group's. A quiesced leader can still write.
    #[doc(alias = "quiesced")]
    pub fn is_resting(&self) -> bool {
        self.activity.is_quiesced
    }

    /// The peers whose hosts the driver must monitor: a follower's leader, or a leader's quiesced followers. Empty unless this node
    /// is quiesced. They count as alive until [`Input::HostSilent`] or [`Input::Wake`], or until a response is overdue.
    pub fn relies_on(&self) -> Vec<C::NodeId> {
        if self.is_resting() { self.quiesced_peers() } else { Vec::new() }
    }

    /// Like [`relies_on`](Self::relies_on), but a leader that is still awake also lists the followers that have quiesced. So two healthy
    /// nodes agree on whether they list each other, except while a message is in flight.
    pub fn quiesced_peers(&self) -> Vec<C::NodeId> {
        match self.role {
            Role::Follower(Some(contact)) if self.is_resting() => vec![contact.leader],
            _ => self.peers_with(|presence| matches!(presence, Presence::Accepted | Presence::Quiesced)),
        }
    }

    /// The unresponsive members without which this leader has quiesced. It probes them once per maximum election timeout, until they respond
    /// or the driver reports [`Input::HostDown`].
    pub fn absent_peers(&self) -> Vec<C::NodeId> {
        self.peers_with(Presence::is_absent)
    }

    /// A number that changes whenever [`is_resting`](Self::is_resting), [`quiesced_peers`](Self::quiesced_peers) or
    /// [`absent_peers`](Self::absent_peers) does, even if a later step reverts the change.
    pub fn quiescence_epoch(&self) -> u64 {
        self.activity.epoch
    }

    fn peers_with(&self, predicate: impl Fn(Presence) -> bool) -> Vec<C::NodeId> {
        let peers = self.as_leader().into_iter().flat_map(|leader| leader.peers.iter());
        peers.filter(|(_, peer)| predicate(peer.presence)).map(|(id, _)| *id).collect()
    }

    /// Records a request, and wakes the node unless it can serve the request while quiesced.
    pub(super) fn note_activity(&mut self, now: Instant, input: &Input<C>) {
        if !self.activity.is_watched || !is_request(input) {
            return;
        }
        let is_local = match input {
            // A removed node must not keep the group awake.
            Input::Receive { from, message }
                if !message.body.is_from_leader_or_candidate() && !self.log.membership().is_member(*from) =>
            {
                return;
            }
            Input::Receive { .. } => false,
            _ => true,
        };
        self.activity.last = now;
        if is_local {
            self.activity.last_local = now;
        }
        if !self.serves_quiesced(input) {
            self.wake(now, is_local);
        }
    }

    fn serves_quiesced(&self, input: &Input<C>) -> bool {
        // Only heartbeats renew a lease.
        let has_leases = self.config.lease_clock_drift_ppm_max.is_some();
        match (&self.role, input) {
            (Role::Leader(_), Input::Write { .. }) => true,
            (Role::Leader(_) | Role::Follower(Some(_)), Input::Read { .. }) => true,
            (Role::Leader(_) | Role::Follower(Some(_)), Input::ReadByLease { .. }) => !has_leases,
            (Role::Leader(_), Input::Receive { message, .. }) => match message.body {
                Body::ReadRequest { by_lease, .. } => message.term == self.term && !(by_lease && has_leases),
                _ => false,
            },
            (Role::Follower(Some(contact)), Input::Receive { from, message }) => {
                let is_routine = match &message.body {
                    // A membership may remove the leader while its host stays alive.
                    Body::Append { entries, .. } => !entries.has_memberships(),
                    body => matches!(body, Body::Commit { .. } | Body::Rest(Rest::Offered { .. })),
                };
                is_routine && contact.leader == *from && message.term == self.term
            }
            _ => false,
        }
    }

    /// Ends quiescence, or a leader's attempt to reach it.
    pub(super) fn wake(&mut self, now: Instant, is_local: bool) {
        match self.role {
            Role::Leader(_) => self.wake_leader(now),
            Role::Follower(_) if self.is_resting() => self.wake_follower(now, is_local),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => {}
        }
    }

    pub(super) fn on_host_silent(&mut self, now: Instant, host: C::NodeId, heard_at: Instant) {
        if self.as_leader().is_some() {
            return self.lose_host(now, host, heard_at);
        }
        self.on_leader_host_heartbeat(heard_at);
        self.wake(now, true);
    }

    pub(super) fn on_quiesce_message(&mut self, now: Instant, from: C::NodeId, message: Rest) {
        match message {
            Rest::Offered { round, last } => self.on_quiesce_request(now, from, round, last),
            Rest::Begun { round, last } => self.on_quiesce_ack(now, from, round, last),
            Rest::Over => {
                if let Some((leader, _)) = self.leading() {
                    leader.on_awake(from);
                }
            }
            Rest::Beat { .. } => {}
        }
    }

    /// Whether the log is not entirely committed and durable, a request or installation is pending, a leader wants to hand over,
    /// or an operator has paused elections or heartbeats.
    fn has_local_work(&self) -> bool {
        self.log.committed() < self.log.last().index
            || !self.writes.is_done(self.writes.of_all(&self.log))
            || self.snapshots.installing.is_some()
            || self.has_requests()
            || self.joining.is_some()
            || (self.is_witness() || self.policy.is_disk_full()) && self.as_leader().is_some()
            || self.elections_paused
            || self.heartbeats_paused
    }
}
