//! The context of a node that runs on a host.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use crate::driver::state::log_hold::HostHold;
use crate::message::{Body, Message, Route};
use crate::sync::lock;
use crate::types::{GroupId, Recipient, TypeConfig};

use super::monitor::Monitor;
use super::watchers::Watchers;

/// The state that all nodes of a host share.
pub(crate) struct HostState<C: TypeConfig> {
    pub(crate) monitor: Mutex<Monitor<C>>,
    pub(crate) watchers: Watchers,
    /// The groups whose log write has stalled.
    pub(crate) stalled: Mutex<BTreeSet<GroupId>>,
    /// The log that the groups hold for slow peers and state machines.
    pub(crate) held_log_bytes: Arc<HostHold>,
}

/// A hosted node's id and group, and the state of its host.
pub(crate) struct HostContext<C: TypeConfig> {
    pub(crate) id: C::NodeId,
    pub(crate) group: GroupId,
    /// The group's application data.
    pub(crate) data: Box<[u8]>,
    pub(crate) host_state: Arc<HostState<C>>,
}

impl<C: TypeConfig> HostState<C> {
    pub(crate) fn new(monitor: Monitor<C>) -> Arc<Self> {
        Arc::new(Self {
            monitor: Mutex::new(monitor),
            watchers: Watchers::default(),
            stalled: Mutex::default(),
            held_log_bytes: Arc::default(),
        })
    }

    pub(crate) fn set_stalled(&self, group: GroupId, is_stalled: bool) {
        let mut stalled = lock(&self.stalled);
        if is_stalled {
            stalled.insert(group);
        } else {
            stalled.remove(&group);
        }
    }
}

impl<C: TypeConfig> HostContext<C> {
    /// Adds the route to an outgoing message.
    pub(crate) fn address(&self, to: C::NodeId, message: &mut Message<C>) {
        message.route = Some(Route { from: self.id, to });
        message.recipient = self.recipient(message.recipient);
        if let Body::IdentityRequest { deployment, .. } | Body::IdentityResponse { deployment, .. } =
            &mut message.body
        {
            *deployment = lock(&self.host_state.monitor).identity.deployment;
        }
        if let Body::IdentityRequest { application_data, .. } = &mut message.body {
            *application_data = self.data.to_vec();
        }
    }

    pub(crate) fn recipient(&self, recipient: Recipient) -> Recipient {
        Recipient { group: self.group, ..recipient }
    }
}
