//! Links that lose messages by their content.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use openconsensus::Message;
use openconsensus::wire::Body;

use super::features::Features;
use super::state::RankedKv;
use crate::network::MemNetworkNode;
use crate::sim_runtime::hosts::lock;

/// The directed links that lose entries and snapshots but carry heartbeats, as with a wrong MTU. Clones share
/// the data.
#[derive(Clone, Default)]
pub(in crate::sim_runtime) struct LinkFilter(Arc<Mutex<BTreeSet<(u64, u64)>>>);

impl LinkFilter {
    pub(in crate::sim_runtime) fn lose_entries(&self, from: u64, to: u64) {
        lock(&self.0).insert((from, to));
    }

    pub(in crate::sim_runtime) fn clear(&self) {
        lock(&self.0).clear();
    }
}

/// A machine's endpoint, subject to a [`LinkFilter`].
pub(super) struct Filtered {
    pub(super) host: u64,
    pub(super) inner: MemNetworkNode<RankedKv>,
    pub(super) filter: LinkFilter,
    pub(super) features: Arc<Features>,
}

impl Filtered {
    pub(super) fn loses_entries(&self, peer: u64) -> bool {
        lock(&self.filter.0).contains(&(self.host, peer))
    }

    /// Keeps what the link to `peer` carries.
    pub(super) fn retain(&self, peer: u64, messages: &mut Vec<Message<RankedKv>>) {
        if self.loses_entries(peer) {
            messages
                .retain(|sent| !matches!(&sent.body, Body::Append { entries, .. } if !entries.is_empty()));
        }
    }
}
