//! The context of a node that runs on a host.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, AtomicU64};
use std::sync::{Arc, Mutex};

use crate::driver::shared::retention::HostRetention;
use crate::message::{Body, Message, Route};
use crate::sync::lock;
use crate::types::{GroupId, Recipient, TypeConfig};

use super::log_budget::LogBudget;
use super::monitor::Monitor;
use super::stalls::Stalls;
use super::turns::Turns;
use super::watchers::Watchers;
use super::window::Window;

/// The state that all nodes of a host share.
pub(crate) struct HostState<C: TypeConfig> {
    pub(crate) monitor: Mutex<Monitor<C>>,
    pub(crate) watchers: Watchers,
    pub(crate) stalls: Stalls,
    pub(crate) logs: Mutex<LogBudget>,
    /// The automatic builds of snapshots.
    pub(in crate::driver) builds: Mutex<Turns<GroupId>>,
    /// The periodic comparisons that its leaders start.
    pub(in crate::driver) comparisons: Mutex<Turns<GroupId>>,
    /// By peer host.
    windows: Mutex<BTreeMap<C::NodeId, Window<C>>>,
    /// The log that the groups retain for slow peers and state machines.
    pub(crate) held_log_bytes: Arc<HostRetention>,
    /// The entries that its leaders have in memory.
    pub(in crate::driver) cached_bytes: AtomicU64,
    /// How many of its nodes work off a backlog.
    pub(crate) backlogs: AtomicI64,
}

/// A hosted node's id and group, and the state of its host.
pub(crate) struct HostContext<C: TypeConfig> {
    pub(crate) id: C::NodeId,
    pub(crate) group: GroupId,
    /// The group's application data.
    pub(crate) data: Box<[u8]>,
    pub(crate) host_state: Arc<HostState<C>>,
}

/// Whether a node with the application data `own` is left over from another creation of its group than that
/// with `offered`.
pub(crate) fn is_other_creation(own: &[u8], offered: &[u8]) -> bool {
    !own.is_empty() && own != offered
}

impl<C: TypeConfig> HostState<C> {
    pub(crate) fn new(monitor: Monitor<C>) -> Arc<Self> {
        Arc::new(Self {
            monitor: Mutex::new(monitor),
            watchers: Watchers::default(),
            stalls: Stalls::default(),
            logs: Mutex::default(),
            builds: Mutex::default(),
            comparisons: Mutex::default(),
            windows: Mutex::default(),
            held_log_bytes: Arc::default(),
            cached_bytes: AtomicU64::new(0),
            backlogs: AtomicI64::new(0),
        })
    }

    /// Calls `update` with the window of the host of `peer`.
    pub(in crate::driver) fn with_window(
        &self,
        peer: C::NodeId,
        update: impl FnOnce(&mut Window<C>) -> u64,
    ) -> u64 {
        let mut windows = lock(&self.windows);
        let window = windows.entry(C::host(peer)).or_default();
        let granted = update(window);
        if window.is_unused() {
            windows.remove(&C::host(peer));
        }
        granted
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
