//! The settings that only the service and the simulators need.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Fixed when a node starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnstableSettings {
    /// Takes the place of [`TypeConfig::election_priority`](crate::TypeConfig::election_priority) if `Node`
    /// is `String`. Other addresses get 0. The service needs it, because the application owns the
    /// `TypeConfig`.
    pub priorities_by_address: Option<Arc<BTreeMap<String, u32>>>,
    /// How many former members a membership records. All nodes need the same value. With 64-bit ids, the
    /// default takes under 4 KiB.
    pub former_members_max: usize,
    /// Lets an empty store start without an id, in tests whose memberships record none.
    pub allows_missing_store_id: bool,
    /// Ignores a stored fence of a successor, because the service keeps it in a file that the operator can
    /// delete.
    pub ignores_stored_fence: bool,
    /// Whether a restored or recovered node fences an ancestor that has a leader, as after
    /// [`lift_fence`](crate::lift_fence).
    pub replaces_live_ancestor: bool,
}

impl Default for UnstableSettings {
    fn default() -> Self {
        Self {
            priorities_by_address: None,
            former_members_max: 128,
            allows_missing_store_id: false,
            ignores_stored_fence: false,
            replaces_live_ancestor: false,
        }
    }
}

impl UnstableSettings {
    /// The election priority of `node`, if these settings decide it.
    pub(crate) fn priority_of(&self, node: &dyn Any) -> Option<u32> {
        let priorities = self.priorities_by_address.as_ref()?;
        Some(priorities.get(node.downcast_ref::<String>()?).copied().unwrap_or(0))
    }
}
