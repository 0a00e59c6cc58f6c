//! Quiescence: an idle group sends no heartbeats, and relies on those between its hosts.
//!
//! With thousands of groups on a host, their heartbeats alone would swamp it. So an idle leader sends a
//! quiesce request ([`Quiesce::Request`]) instead of a heartbeat. A follower with the same log accepts it and
//! stops expecting heartbeats. The leader quiesces once each peer has accepted or is unresponsive. The driver
//! then monitors the hosts in [`relies_on`](crate::engine::Engine::relies_on).
//!
//! Reads, and writes on the leader, leave the group quiesced as long as they complete on time. With leases, a
//! lease read wakes the node. So does any other request, and a change of its term or role. A node that wakes
//! for a local reason also wakes its peers, so that their election timers run together. A woken follower
//! keeps telling its leader until that responds.
//!
//! [`Quiescence`] decides when to quiesce and wake, and which timers a node needs meanwhile. Beyond its own
//! state it can change only the [presence](crate::engine::protocol::leader::presence) of peers, so safety
//! does not depend on it. The quiesce messages also serve as heartbeats. That does bear on safety, so the
//! [protocol](crate::engine::protocol) handles them.

mod duty;
mod follower;
pub(in crate::engine) mod host_heartbeats;
mod leader;
mod steps;

use std::time::Instant;

use crate::config::ValidConfig;
use crate::engine::protocol::log::Log;
use crate::engine::{Input, Role, fingerprint};
use crate::message::{Body, Quiesce};
use crate::types::{Term, TypeConfig};

pub(in crate::engine) use duty::{Checkpoint, Duty, QuiescedTick};
pub(in crate::engine) use follower::Readiness;
pub(in crate::engine) use leader::Ack;

/// The quiescence state of a node.
#[derive(Clone, Copy, Debug)]
pub(in crate::engine) struct Quiescence {
    /// The driver monitors the hosts of the peers.
    is_on_host: bool,
    is_quiesced: bool,
    /// The time of the last request, from a client or a peer.
    last: Instant,
    /// The time of the last local request.
    last_local: Instant,
    /// This follower has woken, and has not heard from its leader since.
    awaits_leader: bool,
    /// See [`quiescence_epoch`](crate::engine::Engine::quiescence_epoch).
    epoch: u64,
}

fingerprint!(Quiescence { value: is_on_host, is_quiesced, awaits_leader; past: last, last_local; nothing: epoch });

impl Quiescence {
    pub(in crate::engine) fn new(is_on_host: bool, now: Instant) -> Self {
        Self { is_on_host, is_quiesced: false, last: now, last_local: now, awaits_leader: false, epoch: 0 }
    }

    #[inline]
    pub(in crate::engine) fn is_quiesced(&self) -> bool {
        self.is_quiesced
    }

    #[inline]
    pub(in crate::engine) fn awaits_leader(&self) -> bool {
        self.awaits_leader
    }

    #[inline]
    pub(in crate::engine) fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Records a request, and wakes the node unless it can serve the request while quiesced.
    #[inline(always)]
    pub(in crate::engine) fn note_activity<C: TypeConfig>(
        &mut self,
        node: NodeView<'_, C>,
        now: Instant,
        input: &Input<C>,
    ) -> Option<Wake> {
        if !self.is_on_host || !is_request(input) {
            return None;
        }
        let is_local = match input {
            // A removed node must not keep the group awake.
            Input::Receive { from, message }
                if !message.body.is_from_leader_or_candidate() && !node.log.membership().is_member(*from) =>
            {
                return None;
            }
            Input::Receive { .. } => false,
            _ => true,
        };
        self.last = now;
        if is_local {
            self.last_local = now;
        }
        (!node.serves_quiesced(input)).then_some(Wake { is_local })
    }

    fn set_quiesced(&mut self, is_quiesced: bool) {
        self.epoch += u64::from(self.is_quiesced != is_quiesced);
        self.is_quiesced = is_quiesced;
    }
}

/// Whether `input` requests work, as opposed to a response, a completion or a notification.
fn is_request<C: TypeConfig>(input: &Input<C>) -> bool {
    match input {
        Input::Receive { message, .. } => message.body.rules().is_request,
        Input::Timeout
        | Input::TimeOfDay { .. }
        | Input::EndStartWait { .. }
        | Input::LeaderHostHeartbeat { .. }
        | Input::HostSilent { .. }
        | Input::HostDown { .. }
        | Input::HostUp { .. }
        | Input::CallRejected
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

/// The part of a node that decides whether a request wakes it, read-only.
#[derive(Clone, Copy)]
pub(in crate::engine) struct NodeView<'a, C: TypeConfig> {
    pub(in crate::engine) term: Term,
    pub(in crate::engine) role: &'a Role<C>,
    pub(in crate::engine) config: &'a ValidConfig,
    pub(in crate::engine) log: &'a Log<C>,
}

/// The decision to wake a node, for a local reason or for a peer.
#[must_use]
pub(in crate::engine) struct Wake {
    pub(in crate::engine) is_local: bool,
}

impl<C: TypeConfig> NodeView<'_, C> {
    #[inline(always)]
    fn serves_quiesced(self, input: &Input<C>) -> bool {
        // Only heartbeats renew a lease.
        let has_leases = self.config.lease_clock_drift_ppm_max.is_some();
        match (self.role, input) {
            (Role::Leader(_), Input::Write { .. } | Input::RequestTimestamp) => true,
            (Role::Leader(_) | Role::Follower(Some(_)), Input::Read { .. }) => true,
            (Role::Follower(Some(_)), Input::RequestTimestamp) => true,
            (Role::Leader(_) | Role::Follower(Some(_)), Input::ReadByLease { .. }) => !has_leases,
            (Role::Leader(_), Input::Receive { message, .. }) => match message.body {
                Body::ReadRequest { by_lease, .. } => message.term == self.term && !(by_lease && has_leases),
                Body::TimestampRequest => message.term == self.term,
                _ => false,
            },
            (Role::Follower(Some(contact)), Input::Receive { from, message }) => {
                let is_routine = match &message.body {
                    // A membership may remove the leader while its host stays alive.
                    Body::Append { entries, .. } => !entries.has_memberships(),
                    body => matches!(body, Body::Commit { .. } | Body::Quiesce(Quiesce::Request { .. })),
                };
                is_routine && contact.leader == *from && message.term == self.term
            }
            _ => false,
        }
    }
}
