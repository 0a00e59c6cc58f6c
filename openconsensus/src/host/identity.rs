//! The identity of a host and its peers, and the checks on incoming traffic.

use std::collections::BTreeMap;

use crate::message::host::HostMessage;
use crate::message::{Body, Message};
use crate::sync::lock;
use crate::types::{DeploymentId, HostIdentity, StoreId, TypeConfig};

use super::{Host, PeerHost};

/// An error from [`Host::set_deployment`]: the host already belongs to another deployment. Check its data
/// directory and the addresses that it was given.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[error("this host belongs to deployment {local}, not {other}")]
#[non_exhaustive]
pub struct DeploymentMismatch {
    /// The host's deployment.
    pub local: DeploymentId,
    /// The requested deployment.
    pub other: DeploymentId,
}

impl<C: TypeConfig> Host<C> {
    /// The identity that this host sends in its heartbeats.
    pub fn identity(&self) -> HostIdentity {
        lock(&self.inner.state.monitor).identity
    }

    /// Sets the deployment id of a host that started without one. Store it first, and pass it at later
    /// starts.
    ///
    /// # Errors
    ///
    /// The host has another deployment id, which it keeps.
    pub fn set_deployment(&self, deployment: DeploymentId) -> Result<(), DeploymentMismatch> {
        let local = &mut lock(&self.inner.state.monitor).identity.deployment;
        if !local.is_none() && *local != deployment {
            return Err(DeploymentMismatch { local: *local, other: deployment });
        }
        *local = deployment;
        Ok(())
    }

    /// The hosts that have shared a group with this one or sent it a heartbeat since it started.
    pub fn peers(&self) -> BTreeMap<C::NodeId, PeerHost> {
        let now = self.inner.opener.now();
        lock(&self.inner.state.monitor).peers(now)
    }

    /// Sets the store id that `peer` should have, by default the first that it sends. Call it at start to
    /// detect a wipe that happened while this host was down, and after a repair to accept the new store.
    pub fn expect_store(&self, peer: C::NodeId, store: StoreId) {
        lock(&self.inner.state.monitor).expect_store(peer, store);
    }

    /// Handles the host heartbeats among `messages`, and retains only the group traffic of this deployment.
    pub(super) fn filter_incoming(&self, from: C::NodeId, messages: &mut Vec<Message<C>>) {
        let needs_check =
            messages.iter().any(|message| message.route.is_none() || message.body.deployment().is_some());
        let mut monitor = lock(&self.inner.state.monitor);
        let mut silent = Vec::new();
        if needs_check {
            let now = self.inner.opener.now();
            messages.retain(|message| {
                if let Some(other) =
                    message.body.deployment().filter(|it| it.conflicts_with(monitor.identity.deployment))
                {
                    monitor.reject_invitation(from, other);
                    return false;
                }
                if let (None, Some(message)) = (message.route, HostMessage::of(message)) {
                    silent.extend(monitor.receive(now, from, message));
                }
                message.route.is_some()
            });
        }
        let is_rejected = !messages.is_empty() && !monitor.admits(from);
        let local = monitor.identity.deployment;
        drop(monitor);
        if is_rejected {
            // A host whose deployment id was corrected may send no heartbeat until it has joined a group.
            messages
                .retain(|message| message.body.deployment() == Some(local) || self.concerns_fence(message));
        }
        self.inner.on_silent_hosts(silent);
    }

    /// A recovery may have created a new deployment, whose groups still fence those of the old one.
    fn concerns_fence(&self, Message { recipient, body, .. }: &Message<C>) -> bool {
        let fences = |raft: crate::Raft<C>| {
            raft.metrics().latest().membership.membership.ancestors().contains(&recipient.cluster)
        };
        matches!(body, Body::Superseded { .. }) || self.get(recipient.group).is_some_and(fences)
    }
}
