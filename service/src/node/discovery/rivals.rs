//! Decides which of several clusters, or copies of one node, serves clients.
//!
//! `openconsensus/guide/discovery.md` and this directory's README give the reasons.
//! The models in `tests/it/discovery` compile this file too, so it imports only its siblings.

use std::cmp::Reverse;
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

/// The ids of the unrelated clusters at the expected addresses, by address.
#[derive(Clone, Debug, Default)]
pub(super) struct Rivals {
    /// Those that compete for this cluster's nodes. An address that stops responding keeps its entry, since a
    /// partition must not let both clusters serve again.
    competing: BTreeMap<String, String>,
    /// The others, which only cause a warning.
    harmless: BTreeMap<String, String>,
}

impl Rivals {
    pub(super) fn harmless(&self) -> &BTreeMap<String, String> {
        &self.harmless
    }

    /// Records a round of `probes`, and decides for the node `own`. `is_majority` is the result of [`quorums_are_majorities`].
    pub(super) fn judge(&mut self, own: &Report, is_majority: bool, probes: &Probes) -> Verdict {
        if own.is_suspended
            && let Some((address, _)) = rules::responses(probes).find(|(_, other)| is_twin(own, other))
        {
            return Verdict::Suspend(format!(
                "this node serves no clients until its copy at {address} has stopped"
            ));
        }
        if !is_member(own) {
            return Verdict::Serve;
        }
        let (mut occupied, mut ancestor) = (usize::from(own.peers.contains(&own.address)), None);
        for (address, probe) in probes.iter().filter(|(at, _)| **at != own.address && own.peers.contains(at))
        {
            let Probe::Up(other) = probe else { continue };
            self.competing.remove(address);
            self.harmless.remove(address);
            // A stale name can lead to any node.
            if !is_member(other) || other.address != *address {
                continue;
            }
            if other.cluster_id == own.cluster_id {
                occupied += 1;
            } else if supersedes(other, own) {
                return Verdict::Superseded(other.cluster_id.clone());
            } else if !supersedes(own, other) {
                let seen =
                    if competes(other, own, probes) { &mut self.competing } else { &mut self.harmless };
                seen.insert(address.clone(), other.cluster_id.clone());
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
        match self.competing.first_key_value().filter(|_| is_minority) {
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

/// Whether the node `other`, of another cluster, has the list of `own`, or lists a running node of that cluster.
///
/// That `own` lists `other` proves nothing: a list keeps the address of a retired machine until the next restart.
fn competes(other: &Report, own: &Report, probes: &Probes) -> bool {
    let nodes = rules::responses(probes).map(|(_, node)| node);
    let fellows = nodes.filter(|node| is_member(node) && node.cluster_id == own.cluster_id);
    other.peers == own.peers || fellows.chain([own]).any(|node| other.peers.contains(&node.address))
}

/// Fails if `probes` show that the node `own` runs on a copy of a directory, and must exit.
pub(super) fn check_copies(own: &Report, probes: &Probes) -> Result<(), String> {
    for (address, other) in rules::responses(probes) {
        if is_twin(own, other) && yields(own, other, address) {
            return Err(format!(
                "node {} is running at {address}, and --data-dir is a copy of its directory: start this node on its own \
                 directory, or on an empty one. Keep the copy if it has served clients",
                own.id
            ));
        }
        let is_led_by_other = other.is_leader && other.cluster_id == own.cluster_id && other.id != own.id;
        // The first round may fall into an election. That leader's calls then reach only a node that has not moved.
        if is_led_by_other && (own.is_suspended || own.has_moved) && own.voters == [own.id] {
            return Err(format!(
                "this node's directory names it as the only voter, but {address} leads its cluster, so one of the two is an \
                 old copy: keep this directory, and start this node on its current one, or on an empty one"
            ));
        }
    }
    Ok(())
}

/// Whether `other` is another process with the identity of `own`. A member's store id changes when it loses data.
fn is_twin(own: &Report, other: &Report) -> bool {
    let are_members = is_member(own) && is_member(other);
    let is_same =
        if are_members { other.cluster_id == own.cluster_id } else { other.store_id == own.store_id };
    is_same && other.id == own.id && other.run_id != own.run_id
}

/// Whether `own` must make way for `twin`, which responds at `found_at`. Of two nodes that both see the other,
/// at least one does.
fn yields(own: &Report, twin: &Report, found_at: &str) -> bool {
    // Only among sole voters does no quorum say where the node belongs.
    let are_sole_voters = own.voters == [own.id] && twin.voters == [own.id];
    let rank = |node: &Report, is_reachable: bool| {
        let serves = rules::has_leader(node) && !node.is_suspended;
        let (is_quorum, is_home) =
            (serves && are_sole_voters, is_reachable && is_member(node) && !node.has_moved);
        // Two quorums tie, because the twin may not be probing this node.
        (is_quorum, is_home, serves, (!is_quorum).then(|| Reverse(node.address.clone())))
    };
    // If both claim one listed address, only the probe of that address shows which of them is there.
    let is_shared = own.address == twin.address;
    let is_elsewhere = is_shared && found_at != own.address && own.peers.contains(&own.address);
    rank(own, !is_shared) <= rank(twin, !is_elsewhere)
}

/// How a restored or recovered node knows that another cluster may be serving.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Evidence {
    /// One of its members runs, and may be in an election with others at unknown addresses.
    Member,
    /// One of its nodes knows a leader, which may have failed a moment ago.
    Leader,
    /// A majority of its voters responds, so it has a leader or will elect one.
    Quorum,
}

/// The strongest evidence that another cluster than that of `own` serves at an expected address, or an ancestor at any. It comes
/// with the address and the report that give it.
///
/// For a node that `has_served`, only the clusters count that its start could harm: it would fence an ancestor
/// or take its clients, and be the rival of one that competes.
pub(super) fn find_serving<'a>(
    own: &Report,
    has_served: bool,
    probes: &'a Probes,
) -> Option<(Evidence, &'a str, &'a Report)> {
    let is_ancestor = |node: &Report| descends_from(own, node);
    let counts = |at: &str, node: &Report| {
        node.cluster_id != own.cluster_id && own.peers.iter().any(|peer| peer == at) || is_ancestor(node)
    };
    let members = || rules::responses(probes).filter(|(at, node)| is_member(node) && counts(at, node));
    let is_at_risk = |node: &Report| !has_served || is_ancestor(node) || competes(node, own, probes);
    let found = members().filter(|(_, node)| is_at_risk(node)).map(|(address, node)| {
        let responds =
            |id: &&u64| members().any(|(_, other)| other.id == **id && other.cluster_id == node.cluster_id);
        let has_quorum = node.voters.len() < 2 * node.voters.iter().filter(responds).count();
        let weaker = if node.leader.is_some() { Evidence::Leader } else { Evidence::Member };
        (if has_quorum { Evidence::Quorum } else { weaker }, address, node)
    });
    found.max_by_key(|(evidence, ..)| *evidence)
}

/// Whether the cluster of `own` was restored or recovered from that of `other`, with or without fencing.
pub(super) fn descends_from(own: &Report, other: &Report) -> bool {
    own.ancestors.iter().map(|old| &old.cluster_id).chain(&own.sources).any(|id| *id == other.cluster_id)
}

/// Whether every quorum of `members` has a majority of the `expected` addresses. Such a cluster has no rival while it has a leader.
pub(super) fn quorums_are_majorities(members: &Members, expected: &[String]) -> bool {
    let is_voter = |address: &&String| members.voters.iter().any(|id| members.nodes.get(id) == Some(address));
    let outside_quorum = members.voters.len().saturating_sub(1) / 2;
    expected.len() < 2 * expected.iter().filter(is_voter).count().saturating_sub(outside_quorum)
}

/// The cluster id of an outsider may be that of an ancestor whose log it is replaying.
pub(super) fn is_member(report: &Report) -> bool {
    !report.is_empty && !report.is_outsider
}

/// Whether the node `new` descends from the cluster of `old`, and was started to take its place: on a list that has them both.
/// Otherwise it may be a clone or a rehearsal.
fn supersedes(new: &Report, old: &Report) -> bool {
    new.ancestors.iter().any(|ancestor| ancestor.cluster_id == old.cluster_id)
        && [new, old].iter().all(|node| new.peers.contains(&node.address))
}
