//! Where a node is one of many on a host.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};

use crate::config::ValidConfig;
use crate::identity::Recipient;
use crate::message::{Between, Message};
use crate::type_config::{GroupId, TypeConfig};

use super::backlog::Backlog;
use super::monitor::Monitor;
use super::sync::lock;
use super::turns::Traffic;
use super::watchers::Watchers;

/// What all nodes of a host have in common.
pub(crate) struct Common<C: TypeConfig> {
    pub(crate) monitor: Mutex<Monitor<C>>,
    pub(crate) watchers: Watchers,
    pub(super) traffic: Arc<Traffic<C>>,
    /// Messages that no node has seen.
    pub(crate) received: Arc<Backlog>,
    /// Bytes of commands that nodes have taken and not answered.
    pub(super) under_way: Arc<AtomicU64>,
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
    pub(crate) fn new(config: &ValidConfig, monitor: Monitor<C>) -> Arc<Self> {
        Arc::new(Self {
            monitor: Mutex::new(monitor),
            watchers: Watchers::default(),
            traffic: Arc::default(),
            received: Arc::new(Backlog::new(config.tuning.receive_bytes_max)),
            under_way: Arc::default(),
            stalled: Mutex::default(),
        })
    }

    pub(super) fn set_stalled(&self, group: GroupId, is_stalled: bool) {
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
    pub(super) fn address(&self, to: C::NodeId, message: &mut Message<C>) {
        message.between = Some(Between { from: self.id, to });
        message.recipient = self.recipient(message.recipient);
        if message.is_handshake() {
            message.tag_deployment(lock(&self.common.monitor).identity.deployment);
        }
    }

    pub(super) fn recipient(&self, recipient: Recipient) -> Recipient {
        Recipient { group: self.group, ..recipient }
    }
}
