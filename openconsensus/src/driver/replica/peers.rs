//! Routes the messages of a replica, and notes which of its peers are unreachable or deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use crate::driver::HostContext;
use crate::driver::monitor::UNREACHABLE_FOR;
use crate::driver::round::environment::Environment;
use crate::driver::round::outbox::Outbox;
use crate::engine::Engine;
use crate::error::JoinError;
use crate::message::{Body, Message};
use crate::network::NetworkError;
use crate::sync::lock;
use crate::types::{MembershipAt, TypeConfig};

pub(super) struct Peers<C: TypeConfig> {
    /// The membership at the previous [`update`](Self::update).
    known: MembershipAt<C>,
    /// The time until which each peer counts as unreachable.
    unreachable: BTreeMap<C::NodeId, Instant>,
    /// The members whose latest message is [`Body::Deleted`].
    deleted: BTreeSet<C::NodeId>,
}

impl<C: TypeConfig> Peers<C> {
    pub(super) fn new(known: MembershipAt<C>) -> Self {
        Self { known, unreachable: BTreeMap::new(), deleted: BTreeSet::new() }
    }

    /// The batch that `message` belongs in.
    #[inline]
    pub(super) fn route<'a>(
        &self,
        outbox: &'a mut Outbox<C>,
        now: Instant,
        engine: &Engine<C>,
        peer: C::NodeId,
        message: &Message<C>,
    ) -> &'a mut Vec<Message<C>> {
        let node = engine.address(peer).filter(|_| !message.needs_return_route());
        // An unreachable peer may have moved, so send a copy on its inbound route. For example, if node 1
        // moves while node 3 is down, node 2's vote must reach node 1, or no leader can record the new
        // address. The handshake with a new member must prove its address, though.
        if node.is_some()
            && self.unreachable.get(&peer).is_some_and(|until| now < *until)
            && (engine.membership().is_member(peer) || !matches!(message.body, Body::IdentityRequest { .. }))
        {
            outbox.batch(C::host(peer), None).push(message.clone());
        }
        outbox.batch(C::host(peer), node)
    }

    pub(super) fn unreachable(&mut self, now: Instant, peer: C::NodeId) {
        self.unreachable.retain(|_, until| now < *until);
        self.unreachable.insert(peer, now + UNREACHABLE_FOR);
    }

    /// Notes a message of `peer`. Returns whether that changes which members count as deleted: a restore can
    /// bring one back.
    #[inline]
    pub(super) fn on_message(&mut self, peer: C::NodeId, body: &Body<C>) -> bool {
        if matches!(body, Body::Deleted) {
            self.known.membership.is_member(peer) && self.deleted.insert(peer)
        } else {
            !self.deleted.is_empty() && self.deleted.remove(&peer)
        }
    }

    /// Whether the node has the fault [`PeersDeleted`](crate::HealthFault::PeersDeleted).
    pub(super) fn is_quorum_deleted(&self, engine: &Engine<C>) -> bool {
        !self.deleted.is_empty()
            && engine.leader().is_none()
            && !engine.membership().is_quorum(|id| !self.deleted.contains(&id))
    }

    /// Returns whether the membership has new nodes.
    #[inline]
    pub(super) fn update(&mut self, at: &MembershipAt<C>) -> bool {
        if self.known.log_id != at.log_id {
            let before = std::mem::replace(&mut self.known, at.clone()).membership;
            self.deleted.retain(|id| at.membership.is_member(*id));
            return at.membership.nodes().keys().any(|id| !before.is_member(*id));
        }
        false
    }
}

/// Adds the host's or the network's diagnosis to an error about unresponsive nodes, unless it already has a
/// reason.
pub(super) fn explain<C: TypeConfig>(
    error: &mut JoinError<C>,
    context: Option<&HostContext<C>>,
    environment: &dyn Environment<C>,
) {
    let JoinError::Silent { nodes, reason: reason @ None } = error else { return };
    if let Some(context) = context {
        let (now, monitor) = (environment.now(), lock(&context.host_state.monitor));
        let foreign = nodes.iter().find_map(|id| Some((*id, monitor.foreign_deployment(now, C::host(*id))?)));
        if let Some((id, other)) = foreign {
            let local = monitor.identity.deployment;
            let reason = format!("its host belongs to deployment {other}, not {local}; check its address");
            *error = JoinError::Refused { id, reason };
            return;
        }
    }
    match nodes.iter().find_map(|id| Some((*id, environment.failure(C::host(*id))?))) {
        Some((id, NetworkError::Refused(reason))) => {
            *error = JoinError::Refused { id, reason: reason.to_string() };
        }
        known => *reason = known.map(|(_, failure)| failure.to_string()),
    }
}
