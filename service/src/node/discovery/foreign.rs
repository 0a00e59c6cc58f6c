//! Keeps a node from serving if it starts with one cluster's directory and another cluster's list.
//!
//! The models in `tests/it/discovery` compile this file too, so it imports only its siblings.

use std::collections::BTreeMap;

use super::proto::Report;
use super::rivals::is_member;
use super::rules::{self, Members, Probe, Probes};

/// The other clusters in the list of a node that has not served since its start.
///
/// A node that has served makes no such check: a new cluster on retired machines must not stop it.
#[derive(Debug, Default)]
pub(super) struct ForeignClusters {
    /// Their ids, by address. An address that stops responding keeps its entry, or the node would begin to
    /// serve at that cluster's next outage.
    ids: BTreeMap<String, String>,
}

impl ForeignClusters {
    /// Continues with the [`lasting`](Self::lasting) entries of an earlier start that are still `listed`.
    pub(super) fn resume(mut ids: BTreeMap<String, String>, listed: &[String]) -> Self {
        ids.retain(|address, _| listed.contains(address));
        Self { ids }
    }

    /// The entries that outlast a restart. At a member's address, that member may be about to return.
    pub(super) fn lasting(&self, members: &Members) -> BTreeMap<String, String> {
        let mut ids = self.ids.clone();
        ids.retain(|address, _| members.nodes.values().all(|member| member != address));
        ids
    }

    /// Records a round of `probes`. Fails if one other cluster has most of the other expected addresses, and
    /// nothing shows that the list is that of the node's own cluster.
    pub(super) fn check(&mut self, own: &Report, members: &Members, probes: &Probes) -> Result<(), String> {
        if !is_member(own) {
            return Ok(());
        }
        let is_listed = |address: &String| *address != own.address && own.peers.contains(address);
        for (address, probe) in probes.iter().filter(|(address, _)| is_listed(address)) {
            let Probe::Up(other) = probe else { continue };
            // Fencing stops an ancestor, whose entry would then stay for good.
            let is_ancestor = own.ancestors.iter().any(|old| old.cluster_id == other.cluster_id);
            if is_member(other) && other.cluster_id != own.cluster_id && !is_ancestor {
                self.ids.insert(address.clone(), other.cluster_id.clone());
            } else {
                self.ids.remove(address);
            }
        }
        let listed = own.peers.iter().filter(|address| is_listed(address)).count();
        let Some(cluster) = self.ids.values().find(|id| listed < 2 * self.addresses_of(id).len()) else {
            return Ok(());
        };
        if self.has_running_peer(own, probes) || self.awaits_listed_voter(own, members, probes) {
            return Ok(());
        }
        Err(format!(
            "this node serves no clients: its directory belongs to cluster {}, but its --peers leads to cluster \
             {cluster}, at {}. To join that cluster, move the directory aside, and restart the node with an empty \
             one. To serve this directory's data instead, restart the node without those addresses in --peers",
            own.cluster_id,
            self.addresses_of(cluster).join(", ")
        ))
    }

    fn addresses_of(&self, cluster: &str) -> Vec<&str> {
        self.ids.iter().filter(|(_, id)| *id == cluster).map(|(address, _)| address.as_str()).collect()
    }

    /// Whether another node of this cluster is in the list, or lists the other cluster's machines too. After a
    /// move, the first new node has only retired machines in its list, and the later nodes list those as well.
    fn has_running_peer(&self, own: &Report, probes: &Probes) -> bool {
        rules::responses(probes).any(|(address, other)| {
            let is_peer = is_member(other) && other.cluster_id == own.cluster_id && other.id != own.id;
            let is_listed = own.peers.iter().any(|peer| peer == address);
            is_peer && (is_listed || other.peers.iter().any(|peer| self.ids.contains_key(peer)))
        })
    }

    /// Whether the list has another voter of this cluster, which may have yet to start. An orchestrator that
    /// starts one node at a time would otherwise never get past this one.
    fn awaits_listed_voter(&self, own: &Report, members: &Members, probes: &Probes) -> bool {
        let others = members.voters.iter().filter(|id| **id != own.id);
        others.filter_map(|id| members.nodes.get(id)).any(|address| {
            let is_taken =
                self.ids.contains_key(address) || matches!(probes.get(address), Some(Probe::Up(_)));
            own.peers.contains(address) && !is_taken
        })
    }
}
