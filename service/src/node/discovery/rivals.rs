//! Decides which of several clusters at the expected addresses serves clients. `openconsensus/guide/discovery.md` gives the reasons.
//!
//! The models in `tests/it/discovery` compile this file too, so it imports only its siblings.

use std::collections::BTreeMap;

use super::proto::Report;
use super::rules::{self, Members, Probe, Probes};

/// What a node does about the other clusters that it sees.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Serve,
    /// Reject clients, for this reason.
    Suspend(String),
    /// Stop for good: the cluster with this id was restored or recovered from the node's.
    Superseded(String),
}

/// The unrelated cluster that was last seen at each address. An address that stops responding keeps its entry, since a partition
/// must not let both clusters serve again.
#[derive(Clone, Debug, Default)]
pub(super) struct Rivals(BTreeMap<String, String>);

impl Rivals {
    /// Records a round of `probes`, and decides for the node `own`. `is_majority` is the result of [`quorums_are_majorities`].
    pub(super) fn judge(&mut self, own: &Report, is_majority: bool, probes: &Probes) -> Verdict {
        if !is_member(own) {
            return Verdict::Serve;
        }
        let (mut occupied, mut ancestor) = (usize::from(own.peers.contains(&own.address)), None);
        for (address, probe) in probes.iter().filter(|(address, _)| **address != own.address) {
            let Probe::Up(other) = probe else { continue };
            self.0.remove(address);
            // A stale name can lead to any node.
            if !is_member(other) || other.address != *address {
                continue;
            }
            if other.cluster_id == own.cluster_id {
                occupied += 1;
            } else if supersedes(other, own) {
                return Verdict::Superseded(other.cluster_id.clone());
            } else if !supersedes(own, other) {
                self.0.insert(address.clone(), other.cluster_id.clone());
            } else if rules::has_leader(other) {
                ancestor = Some((address, &other.cluster_id));
            }
        }
        if let Some((address, cluster)) = ancestor {
            return Verdict::Suspend(format!(
                "this node serves no clients until it has fenced {address}, which still serves the old cluster {cluster}; if that \
                 fails, stop that node"
            ));
        }
        let is_minority = !is_majority && 2 * occupied <= own.peers.len();
        match self.0.first_key_value().filter(|_| is_minority) {
            Some((address, cluster)) if !own.peers.contains(&own.address) => Verdict::Suspend(format!(
                "this node serves no clients: its --peers lacks its own address, and has {address}, which is in another \
                 cluster, {cluster}. Correct --peers. For a rehearsal, list none of the live nodes: adding a restored or recovered \
                 node to their list would stop them"
            )),
            Some((address, cluster)) => Verdict::Suspend(format!(
                "this node serves no clients: its cluster {} lacks a majority of the addresses in --peers, and {address} is \
                 in cluster {cluster}. Either may have writes that the other lacks, so back up both. Then choose one, and restart \
                 the nodes of the other with new, empty directories",
                own.cluster_id
            )),
            None => Verdict::Serve,
        }
    }
}

/// Whether every quorum of `members` has a majority of the `expected` addresses. Such a cluster has no rival while it has a leader.
pub(super) fn quorums_are_majorities(members: &Members, expected: &[String]) -> bool {
    let is_voter = |address: &&String| members.voters.iter().any(|id| members.nodes.get(id) == Some(address));
    let outside_quorum = members.voters.len().saturating_sub(1) / 2;
    expected.len() < 2 * expected.iter().filter(is_voter).count().saturating_sub(outside_quorum)
}

/// The cluster id of an outsider may be that of an ancestor whose log it is replaying.
fn is_member(report: &Report) -> bool {
    !report.is_empty && !report.is_outsider
}

/// Whether the node `new` descends from the cluster of `old`, and was started to take its place: on a list that has them both.
/// Otherwise it may be a clone or a rehearsal.
fn supersedes(new: &Report, old: &Report) -> bool {
    new.ancestors.iter().any(|ancestor| ancestor.cluster_id == old.cluster_id)
        && [new, old].iter().all(|node| new.peers.contains(&node.address))
}
