//! `Identity`: the cluster and node that own a store.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The owner of a store: recorded when it is created, and checked whenever it is opened.
///
/// A node that started on another node's data directory could vote twice in one term, or lose acknowledged
/// entries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The name of the cluster, the same on all its nodes.
    pub cluster: String,
    /// The node id, in its `Display` form.
    pub node: String,
}

impl Identity {
    /// The identity of `node` in `cluster`.
    pub fn new(cluster: impl Into<String>, node: impl fmt::Display) -> Self {
        Self { cluster: cluster.into(), node: node.to_string() }
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {} of cluster {:?}", self.node, self.cluster)
    }
}
