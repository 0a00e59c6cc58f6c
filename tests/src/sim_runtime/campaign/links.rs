//! Links that lose messages by their content.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use openconsensus::{
    AnyError, Body, BoxFuture, InstallSnapshot, InstallSnapshotResponse, MaybeSend, Message, NetworkError,
    RaftNetwork, Schema, SnapshotStream,
};

use super::state::RankedKv;
use crate::network::MemNetworkNode;
use crate::sim_runtime::hosts::lock;

/// The directed links that lose entries and snapshots but carry heartbeats, as with a wrong MTU. Clones share the data.
#[derive(Clone, Default)]
pub(in crate::sim_runtime) struct LinkFilter(Arc<Mutex<BTreeSet<(u64, u64)>>>);

impl LinkFilter {
    pub(in crate::sim_runtime) fn lose_entries(&self, from: u64, to: u64) {
        lock(&self.0).insert((from, to));
    }

    pub(in crate::sim_runtime) fn clear(&self) {
        lock(&self.0).clear();
    }

    fn loses_entries(&self, from: u64, to: u64) -> bool {
        lock(&self.0).contains(&(from, to))
    }
}

/// A machine's endpoint, subject to a [`LinkFilter`].
pub(super) struct Filtered {
    pub(super) host: u64,
    pub(super) inner: MemNetworkNode<RankedKv>,
    pub(super) filter: LinkFilter,
}

impl RaftNetwork<RankedKv> for Filtered {
    fn send(&self, peer: u64, node: Option<&u32>, mut messages: Vec<Message<RankedKv>>) {
        if self.filter.loses_entries(self.host, peer) {
            messages
                .retain(|sent| !matches!(&sent.body, Body::Append { entries, .. } if !entries.is_empty()));
        }
        if !messages.is_empty() {
            self.inner.send(peer, node, messages);
        }
    }

    fn send_snapshot(
        &self,
        peer: u64,
        node: &u32,
        request: InstallSnapshot<RankedKv>,
        data: SnapshotStream,
    ) -> impl Future<Output = Result<InstallSnapshotResponse, NetworkError>> + MaybeSend + 'static {
        let is_open = !self.filter.loses_entries(self.host, peer);
        let transfer = is_open.then(|| self.inner.send_snapshot(peer, node, request, data));
        async {
            transfer.ok_or_else(|| NetworkError::Aborted(AnyError::error("the link loses snapshots")))?.await
        }
    }

    fn peer_schema(&self, peer: u64, node: &u32) -> BoxFuture<'static, Result<Schema, NetworkError>> {
        self.inner.peer_schema(peer, node)
    }
}
