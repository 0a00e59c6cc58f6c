//! Finds the other clusters in a running node's list, and copies of the node. The models compile this file
//! too.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::guards::{self, Finding, Support, Verdict, fences, is_member, is_sibling, other_members};
use super::proto::Report;
use super::rules::{self, Members, Probe, Probes, responses};

/// What a node has seen since its start.
#[derive(Clone, Debug, Default)]
pub(super) struct Rivals {
    /// The other clusters, by address. An address that stops responding keeps its entry, since a partition or
    /// an outage must not let both clusters serve.
    pub(super) seen: BTreeMap<String, (String, Finding)>,
    /// The entries of a foreign list, which outlast a restart.
    pub(super) foreign: BTreeMap<String, String>,
    pub(super) has_served: bool,
    /// Whether the node had another list when it last served.
    pub(super) is_list_new: bool,
    pub(super) is_pinned: bool,
    /// An election does not end a confirmation.
    pub(super) is_confirmed: bool,
}

impl Rivals {
    /// Continues with the `foreign` entries of an earlier start that are still `listed`.
    pub(super) fn resume(foreign: BTreeMap<String, String>, listed: &[String]) -> Self {
        let seen = foreign.iter().filter(|(at, _)| listed.contains(at));
        let seen = seen.map(|(at, cluster)| (at.clone(), (cluster.clone(), Finding::Separate))).collect();
        Self { seen, foreign, ..Self::default() }
    }

    /// Records a round of `probes`, and returns why the node `own` must not serve.
    pub(super) fn judge(&mut self, own: &Report, members: &Members, probes: &Probes) -> Option<Verdict> {
        // A rival that has gone must not stop the last node of a cluster that shrinks later.
        self.seen.retain(|_, (_, finding)| !self.is_confirmed || *finding != Finding::Rival);
        let support = self.support(own, members, probes);
        self.is_confirmed = support == Support::Confirmed || self.is_confirmed && support != Support::Alone;
        let support = if self.is_confirmed { Support::Confirmed } else { support };
        let mut found = Vec::from_iter(responses(probes).filter_map(|(at, it)| find_copy(own, it, at)));
        if own.peers.is_empty() {
            found.extend(self.find_sibling(own, probes).map(|why| (Finding::SharedList, why)));
        } else if is_member(own) {
            found.extend(self.find_clusters(own, members, probes));
            found.extend(self.find_foreign_list(own, members, probes).map(|why| (Finding::ForeignList, why)));
        }
        found.retain(|(finding, _)| !(self.is_pinned && finding.is_about_lists()));
        let verdict = Verdict::strictest(found.into_iter().map(|(it, why)| Verdict::new(it, support, why)));
        if verdict.is_none() {
            self.has_served = true;
            self.foreign.clear();
        }
        verdict
    }

    /// A stale list is no reason to stop a confirmed node. But a new list without any running member of the
    /// node's cluster shows that the operator has given the machine to another.
    fn support(&self, own: &Report, members: &Members, probes: &Probes) -> Support {
        let is_given_away =
            self.is_list_new && !self.has_served && other_members(own, probes).next().is_none();
        match guards::support(own, members, probes) {
            Support::Confirmed if is_given_away => Support::Unconfirmed,
            support => support,
        }
    }

    /// For a sole voter without a list, which probes the addresses of the old members instead.
    fn find_sibling(&mut self, own: &Report, probes: &Probes) -> Option<String> {
        for (address, other) in responses(probes) {
            self.seen.remove(address);
            if other.peers.is_empty() && is_sibling(own, other) {
                self.seen.insert(address.to_owned(), (other.cluster_id.clone(), Finding::SharedList));
            }
        }
        self.seen.retain(|_, _| own.voters == [own.id]);
        let (address, (cluster, _)) = self.seen.first_key_value()?;
        Some(format!(
            "this node serves no clients: its cluster {} and cluster {cluster}, at {address}, were both restored or \
             recovered from the same cluster. Either may have writes that the other lacks, so back up both. Then choose \
             one, and restart the nodes of the other with new, empty directories. If both are meant to serve, or the other \
             is gone, restart this node with --require-cluster-id",
            own.cluster_id
        ))
    }

    fn find_clusters(&mut self, own: &Report, members: &Members, probes: &Probes) -> Vec<(Finding, String)> {
        let (mut found, mut occupied) = (Vec::new(), usize::from(own.peers.contains(&own.address)));
        for address in own.peers.iter().filter(|at| **at != own.address) {
            let Some(Probe::Up(other)) = probes.get(address) else { continue };
            // A stale name can lead to any node.
            let (cluster, is_there) = (other.cluster_id.clone(), other.address == *address);
            self.seen.remove(address);
            if !is_member(other) || cluster == own.cluster_id {
                occupied += usize::from(is_member(other) && is_there);
            } else if is_there && supersedes(other, own) {
                found.push((Finding::Successor, cluster));
            } else if is_there && supersedes(own, other) {
                let reason = format!(
                    "this node serves no clients until it has fenced {address}, which still serves the old cluster \
                     {cluster}; if that fails, stop that node"
                );
                found.extend(rules::has_leader(other).then_some((Finding::Ancestor, reason)));
            } else {
                let finding = if is_there { classify(other, own, probes) } else { Finding::Separate };
                self.seen.insert(address.clone(), (cluster, finding));
            }
        }
        let is_minority = !quorums_are_majorities(members, &own.peers) && 2 * occupied <= own.peers.len();
        for (address, (cluster, finding)) in self.seen.iter().filter(|_| is_minority) {
            let reason = format!(
                "this node serves no clients: its cluster {} lacks a majority of the addresses in --peers, and {address} is \
                 in cluster {cluster}. Either may have writes that the other lacks, so back up both. Then choose one, and restart \
                 the nodes of the other with new, empty directories",
                own.cluster_id
            );
            found.push((*finding, reason));
        }
        found
    }

    /// A node that has served finds none: a new cluster on retired machines must not stop it. Nor does one
    /// that lists a voter that may have yet to start, or an ordered start would never get past this node.
    fn find_foreign_list(&mut self, own: &Report, members: &Members, probes: &Probes) -> Option<String> {
        let listed = Vec::from_iter(own.peers.iter().filter(|at| **at != own.address));
        let is_down = |at| !self.seen.contains_key(at) && !matches!(probes.get(at), Some(Probe::Up(_)));
        let mut voters = members.nodes.iter().filter(|(id, _)| **id != own.id && members.voters.contains(id));
        if self.has_served || voters.any(|(_, at)| listed.contains(&at) && is_down(at)) {
            return None;
        }
        // Fencing stops an ancestor, whose entry would then stay for good.
        let others = self.seen.iter().filter(|(_, (id, _))| !fences(own, id));
        let ids = others.map(|(at, (id, _))| (at.clone(), id.clone()));
        let addresses = |id: &str| Vec::from_iter(ids.clone().filter(|(_, it)| it == id).map(|(at, _)| at));
        let (_, cluster) = ids.clone().find(|(_, id)| listed.len() < 2 * addresses(id).len())?;
        let reason = format!(
            "this node serves no clients: its directory belongs to cluster {}, but its --peers leads to cluster {cluster}, \
             at {}, and to no other member. To serve this directory's data, start and list the other members, or restart the \
             node with --require-cluster-id or without those addresses in --peers. To join that cluster instead, move the directory \
             aside, and restart the node with an empty one",
            own.cluster_id,
            addresses(&cluster).join(", ")
        );
        // Two single nodes that list each other both wait. Once the operator has stopped one, the other must
        // restart.
        let is_single_rival =
            matches!(&addresses(&cluster)[..], [at] if self.seen[at].1 != Finding::Separate);
        if !is_single_rival {
            // At a member's address, that member may be about to return.
            self.foreign = ids.filter(|(at, _)| members.nodes.values().all(|member| member != at)).collect();
        }
        Some(reason)
    }
}

/// A cluster of several voters need not yield to an unconfirmed node, which yields itself.
fn classify(other: &Report, own: &Report, probes: &Probes) -> Finding {
    let has_quorum = 1 < other.voters.len() && rules::has_leader(other);
    let is_confirmed = has_quorum || other_members(other, probes).next().is_some();
    if other.peers == own.peers && (own.voters.len() == 1 || is_confirmed) {
        return Finding::SharedList;
    }
    if competes(other, own, probes) { Finding::Rival } else { Finding::Separate }
}

/// Whether the node `other`, of another cluster, has the list of `own`, or lists a running node of that
/// cluster.
///
/// That `own` lists `other` proves nothing: a list keeps the address of a retired machine until the next
/// restart.
pub(super) fn competes(other: &Report, own: &Report, probes: &Probes) -> bool {
    let mut nodes = other_members(own, probes).chain([own]);
    other.peers == own.peers || nodes.any(|node| other.peers.contains(&node.address))
}

/// Whether `other`, which responds at `address`, shows that one of the two runs on a copy of a directory.
pub(super) fn find_copy(own: &Report, other: &Report, address: &str) -> Option<(Finding, String)> {
    let is_led_by_other = other.is_leader && other.cluster_id == own.cluster_id && other.id != own.id;
    let reason = if is_twin(own, other) && yields(own, other, address) {
        format!(
            "node {} is running at {address}, and --data-dir is a copy of its directory: start this node on its own \
             directory, or on an empty one. Keep the copy if it has served clients",
            own.id
        )
    } else if is_led_by_other && (own.is_suspended || own.has_moved) && own.voters == [own.id] {
        // The first round may fall into an election. That leader's messages then reach only a node that has
        // not moved.
        format!(
            "this node's directory names it as the only voter, but {address} leads its cluster, so one of the two is an \
             old copy: keep this directory, and start this node on its current one, or on an empty one"
        )
    } else {
        let reason = || format!("this node serves no clients until its copy at {address} has stopped");
        return (own.is_suspended && is_twin(own, other)).then(|| (Finding::Copy, reason()));
    };
    Some((Finding::Original, reason))
}

/// Whether `other` is another process with the identity of `own`. A member's store id changes when it loses
/// data.
fn is_twin(own: &Report, other: &Report) -> bool {
    let are_members = is_member(own) && is_member(other);
    let is_same =
        if are_members { other.cluster_id == own.cluster_id } else { other.store_id == own.store_id };
    is_same && other.id == own.id && other.run_id != own.run_id
}

/// Whether `own` must make way for `twin`, which responds at `found_at`. Of two nodes that both see the
/// other, at least one does.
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

/// Whether every quorum of `members` has a majority of the `expected` addresses. Such a cluster has no rival
/// while it has a leader.
pub(super) fn quorums_are_majorities(members: &Members, expected: &[String]) -> bool {
    let is_voter = |address: &&String| members.voters.iter().any(|id| members.nodes.get(id) == Some(address));
    let outside_quorum = members.voters.len().saturating_sub(1) / 2;
    expected.len() < 2 * expected.iter().filter(is_voter).count().saturating_sub(outside_quorum)
}

/// Whether the node `new` descends from the cluster of `old`, and was started to take its place: on a list
/// that has them both. Otherwise it may be a clone or a rehearsal.
fn supersedes(new: &Report, old: &Report) -> bool {
    fences(new, &old.cluster_id) && [new, old].iter().all(|node| new.peers.contains(&node.address))
}
