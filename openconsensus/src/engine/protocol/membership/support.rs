//! Whether nodes support witnesses and zones.
//!
//! Every identity request probes for that. Before the first witness or zone, the leader sends one to all members. From then on, it suffices
//! to check each new one.

use std::collections::BTreeSet;

use crate::engine::{Fingerprint, Fingerprinted};
use crate::types::TypeConfig;

/// What one handshake has found.
#[derive(Clone, Debug)]
pub(super) struct Support<C: TypeConfig> {
    /// The nodes that run an earlier release.
    lacking: BTreeSet<C::NodeId>,
    /// The handshake has moved on from the new nodes to the members.
    pub(super) asks_members: bool,
}

impl<C: TypeConfig> Fingerprinted<C> for Support<C> {
    fn fingerprint(&self, to: &mut Fingerprint<'_, C>) {
        to.node_set(&self.lacking);
        to.value(self.asks_members);
    }
}

impl<C: TypeConfig> Support<C> {
    pub(super) fn new() -> Self {
        Self { lacking: BTreeSet::new(), asks_members: false }
    }

    pub(super) fn record(&mut self, from: C::NodeId, has_support: bool) {
        self.lacking.extend((!has_support).then_some(from));
    }

    /// Fails if a node has responded without support.
    pub(super) fn check(&self) -> Result<(), String> {
        if self.lacking.is_empty() {
            return Ok(());
        }
        Err(format!("nodes {:?} run a release without witnesses and zones; upgrade them first", self.lacking))
    }
}

/// The reason to reject the first witness or zone while the members `silent` do not respond.
pub(super) fn unknown<I: std::fmt::Debug>(silent: &BTreeSet<I>) -> String {
    format!(
        "all members must confirm that they support witnesses and zones, but nodes {silent:?} do not respond; start or remove them first"
    )
}
