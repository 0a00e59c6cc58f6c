//! Where a node is one of many on a host.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use crate::identity::Recipient;
use crate::message::{Between, Message};
use crate::sync::lock;
use crate::type_config::{GroupId, TypeConfig};

use super::monitor::Monitor;
use super::watchers::Watchers;

/// What all nodes of a host have in common.
pub(crate) struct Common<C: TypeConfig> {
    pub(crate) monitor: Mutex<Monitor<C>>,
    pub(crate) watchers: Watchers,
    /// The groups whose log write has stalled.
    pub(crate) stalled: Mutex<BTreeSet<GroupId>>,
}

/// The group of a node, and its host.
pub(crate) struct Place<C: TypeConfig> {
    pub(crate) id: C::NodeId,
    pub(crate) group: GroupId,
    pub(crate) common: Arc<Common<C>>,
}

impl<C: TypeConfig> Common<C> {
    pub(crate) fn new(monitor: Monitor<C>) -> Arc<Self> {
        Arc::new(Self {
            monitor: Mutex::new(monitor),
            watchers: Watchers::default(),
            stalled: Mutex::default(),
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

impl<C: TypeConfig> Place<C> {
    /// Adds the route to an outgoing message.
    pub(crate) fn address(&self, to: C::NodeId, message: &mut Message<C>) {
        message.between = Some(Between { from: self.id, to });
        message.recipient = self.recipient(message.recipient);
        if message.is_handshake() {
            message.tag_deployment(lock(&self.common.monitor).identity.deployment);
        }
    }

    pub(crate) fn recipient(&self, recipient: Recipient) -> Recipient {
        Recipient { group: self.group, ..recipient }
    }
}
