//! What a leader may count: what is on the disks of its peers, or was acknowledged before they were lost.

use std::collections::BTreeMap;

use openconsensus::{Index, LogId, Membership};

use super::Oracle;
use crate::engines::node::Node;
use crate::engines::{Disk, Test};

/// The contents of a lost disk.
#[derive(Debug)]
pub(super) struct Lost {
    id: u64,
    disk: Disk,
    snapshot: Index,
}

impl Oracle {
    /// Records that a node's store is lost. A leader may have counted its entries, or may still do so.
    pub fn loses_store(&mut self, node: &Node) {
        self.loses_disk(node.id);
        self.lost.push(Lost { id: node.id, disk: node.disk.clone(), snapshot: node.snapshot_index() });
    }

    /// Whether the entry is durable in the store that `membership` lists for `node`, or was until that store was lost.
    pub(super) fn has_had(&self, membership: &Membership<Test>, node: &Node, id: LogId) -> bool {
        let store = membership.store(node.id).unwrap_or(node.disk.hard_state.store);
        if store == node.disk.hard_state.store {
            return node.has_durably(id);
        }
        let mut lost =
            self.lost.iter().filter(|lost| lost.id == node.id && lost.disk.hard_state.store == store);
        lost.any(|lost| id.index <= lost.snapshot || lost.disk.covers(id))
    }

    /// Checks a leader's match indexes: each is durable on the peer, and none decreases while the peer still has that
    /// entry.
    pub(super) fn check_matched(
        &self,
        leader: &Node,
        nodes: &BTreeMap<u64, Node>,
        seen: &mut BTreeMap<u64, Index>,
    ) {
        for peer in nodes.values() {
            let Some(matched) = leader.engine().matched(peer.id) else {
                seen.remove(&peer.id);
                continue;
            };
            let before = seen.insert(peer.id, matched).unwrap_or_default();
            if before == matched {
                continue;
            }
            let has_before = leader.view.id_at(before).is_some_and(|id| peer.has_durably(id));
            assert!(
                before < matched || !has_before,
                "leader {} lowers the match index of node {} from {before} to {matched}",
                leader.id,
                peer.id
            );
            // In a later term, the peer may have truncated what it acknowledged.
            let is_of_this_term = peer.disk.hard_state.term <= leader.engine().term();
            if let Some(id) = leader.view.id_at(matched).filter(|_| is_of_this_term) {
                assert!(
                    self.has_had(leader.engine().membership(), peer, id),
                    "leader {} counts {id} on node {}, which does not have it",
                    leader.id,
                    peer.id
                );
            }
        }
    }
}
