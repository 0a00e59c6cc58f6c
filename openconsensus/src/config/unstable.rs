//! The settings that only the service and the simulators need.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Fixed when a node starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnstableSettings {
    /// Takes the place of [`TypeConfig::election_priority`](crate::TypeConfig::election_priority) if `Node` is `String`.
    /// Other addresses get 0. The service needs it, because the application owns the `TypeConfig`.
    pub priorities_by_address: Option<Arc<BTreeMap<String, u32>>>,
    /// How many former members a membership records. All nodes need the same value. With 64-bit ids, the default takes under 4 KiB.
    pub former_members_max: usize,
}

impl Default for UnstableSettings {
    fn default() -> Self {
        Self { priorities_by_address: None, former_members_max: 128 }
    }
}

impl UnstableSettings {
    /// The election priority of `node`, if these settings decide it.
    pub(crate) fn priority_of(&self, node: &dyn Any) -> Option<u32> {
        let priorities = self.priorities_by_address.as_ref()?;
        Some(priorities.get(node.downcast_ref::<String>()?).copied().unwrap_or(0))
    }
}
