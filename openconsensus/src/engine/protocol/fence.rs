//! Keeps a restored or recovered cluster, the *successor*, and its ancestors from both serving.
//!
//! The ancestor's leader and candidates keep sending to the address that the successor has taken, and stop at
//! its response. A restore by mistake would so stop a healthy cluster. Therefore a successor that has never
//! campaigned stops itself if it hears that leader.

use std::time::Instant;

use crate::config::Config;
use crate::engine::Engine;
use crate::error::Fatal;
use crate::message::{Body, Message};
use crate::types::{ClusterId, Membership, Recipient, TypeConfig};

/// Fails for a node that has stopped for the cluster `by`.
pub(super) fn check<C: TypeConfig>(
    config: &Config,
    by: ClusterId,
    membership: &Membership<C>,
) -> Result<(), String> {
    let is_ancestor = membership.ancestors().contains(&by);
    let is_lifted = if is_ancestor {
        config.unstable.replaces_live_ancestor
    } else {
        config.unstable.ignores_stored_fence
    };
    if by.is_none() || is_lifted { Ok(()) } else { Err(Fatal::Fenced(by).to_string()) }
}

impl<C: TypeConfig> Engine<C> {
    #[cold]
    pub(super) fn on_call_of_ancestor(&mut self, now: Instant, from: C::NodeId, message: &Message<C>) {
        let (membership, rules) = (self.log.membership(), message.body.rules());
        let is_first_wait = self.voted_for.is_none() && membership.stores().eq([self.store]);
        let is_first_wait = is_first_wait && !self.config.unstable.replaces_live_ancestor;
        if is_first_wait && rules.is_from_leader() {
            self.fence(now, message.recipient.cluster);
        } else if !is_first_wait && rules.is_from_leader_or_candidate {
            // Without a store, it returns by the route of the message: a member may have the sender's id.
            let recipient = Recipient { cluster: message.recipient.cluster, ..Recipient::default() };
            let body = Body::Superseded { successor: membership.cluster() };
            self.effects.messages.push((from, Message { recipient, ..Message::new(0, body) }));
        }
        self.reject_misaddressed(now, from, message);
    }

    /// A node that joins the successor may replay the ancestor's log, but that does not name it.
    pub(super) fn on_superseded(&mut self, now: Instant, recipient: Recipient, successor: ClusterId) {
        let membership = self.log.membership();
        if recipient.cluster == membership.cluster() && membership.names(self.id, self.store) {
            self.fence(now, successor);
        }
    }

    /// Stops this node, also for later starts: the other cluster may be down then, and have writes that this
    /// one lacks.
    fn fence(&mut self, now: Instant, by: ClusterId) {
        self.superseded_by = by;
        self.stop_when_saved(now, Fatal::Fenced(by));
    }
}
