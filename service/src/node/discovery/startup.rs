//! Finds the clusters that the start of a restored or recovered node could harm. The models compile this file
//! too.

use std::collections::BTreeSet;

use super::guards::{self, Action, Finding, Verdict, fences, is_member, is_sibling, other_members};
use super::proto::Report;
use super::rivals::competes;
use super::rules::{Members, Probes, responses};

#[derive(Default)]
pub(super) struct Startup {
    pub(super) own: Report,
    pub(super) members: Members,
    /// The address and list of the last conclusive check, or `None` before the first start.
    pub(super) passed: Option<Vec<String>>,
    /// Whether a start with this address and list has been refused.
    pub(super) was_refused: bool,
    /// The old members to ask whether their cluster has a member at this node's address, and the nodes of
    /// `--init`.
    pub(super) former_members: Vec<String>,
    pub(super) is_pinned: bool,
}

impl Startup {
    /// The listed addresses and targets, except those that this cluster has checked, fences or has a member
    /// at.
    pub(super) fn new_addresses(&self, probes: &Probes) -> BTreeSet<String> {
        let targets = |node: &Report| Vec::from_iter(node.ancestors.iter().map(|old| old.address.clone()));
        let mut known = Vec::new();
        known.extend(self.members.nodes.values().filter(|_| self.passed.is_some()).cloned());
        if let Some([address, list @ ..]) = self.passed.as_deref() {
            known.extend(targets(&self.own));
            // A node that is not in its list has fenced none of it. A sole voter whose list grows may be a
            // used machine.
            let is_added = |at: &String| *at != self.own.address && !list.contains(at) && !known.contains(at);
            let is_used = self.own.voters == [self.own.id] && self.own.peers.iter().any(is_added);
            if list.contains(address) && !is_used || *address == self.own.address && list == self.own.peers {
                known.extend_from_slice(list);
            }
        }
        let vouches = |peer: &&Report| self.own.ancestors.is_empty() || !peer.ancestors.is_empty();
        for peer in other_members(&self.own, probes).filter(vouches) {
            known.extend(targets(peer));
            known.extend(peer.peers.iter().filter(|_| peer.peers.contains(&peer.address)).cloned());
        }
        self.own.peers.iter().cloned().chain(targets(&self.own)).filter(|at| !known.contains(at)).collect()
    }

    pub(super) fn addresses_to_probe(&self) -> BTreeSet<String> {
        let mut all = self.new_addresses(&Probes::new());
        let others = self.members.nodes.values().filter(|_| !all.is_empty()).chain(self.former_members());
        all.extend(Vec::from_iter(others.filter(|at| **at != self.own.address).cloned()));
        all
    }

    /// `claimants` are the addresses of the nodes whose cluster has a member at this node's address. Until
    /// the node `has_waited` for an election, fewer nodes than a quorum do not show whether their cluster
    /// serves.
    pub(super) fn judge(&self, probes: &Probes, claimants: &[&str], has_waited: bool) -> Option<Verdict> {
        let (own, new) = (&self.own, self.new_addresses(probes));
        let support = guards::support(own, &self.members, probes);
        let others = responses(probes).filter(|(_, it)| is_member(it) && it.cluster_id != own.cluster_id);
        let suspects =
            Vec::from_iter(others.filter(|(at, it)| {
                new.contains(*at) || claimants.contains(at) || self.is_preceded_by(at, it)
            }));
        let found = suspects.iter().filter_map(|(at, node)| {
            let cluster = &node.cluster_id;
            let responds = |id| suspects.iter().any(|(_, it)| it.id == id && it.cluster_id == *cluster);
            let has_quorum = node.voters.len() < 2 * node.voters.iter().filter(|id| responds(**id)).count();
            let is_listed = new.contains(*at) && own.peers.iter().any(|peer| peer == at);
            let finding = if is_listed && self.passed.is_none() || self.is_preceded_by(at, node) {
                Finding::Occupied
            } else if new.contains(*at) && fences(own, cluster) {
                Finding::NewAncestor
            } else if is_listed && own.sources.contains(cluster) {
                if has_quorum { Finding::NewAncestor } else { Finding::NewSource }
            } else if claimants.contains(at) {
                Finding::AddressTaken
            } else {
                (is_listed && node.voters.len() == 1 && competes(node, own, probes))
                    .then_some(Finding::NewRival)?
            };
            let mut verdict = Verdict::new(finding, support, format!("cluster {cluster} is serving at {at}"));
            if !has_quorum && !has_waited {
                verdict.action = verdict.action.max(Action::Wait);
            }
            (has_quorum || !has_waited || node.leader.is_some()).then_some(verdict)
        });
        // Otherwise a restart loop would start the node at the other cluster's next outage.
        let has_doubt = self.passed.is_none() || !new.is_empty() || !self.former_members().is_empty();
        let detail = "an earlier start has found that another cluster is serving at its addresses";
        let earlier =
            (self.was_refused && has_doubt).then(|| Verdict::new(Finding::Occupied, support, detail.into()));
        Verdict::strictest(earlier.into_iter().chain(found))
    }

    /// The list with which the node starts in spite of a verdict. A pinned node that has served exits for no
    /// list. But its pin is no permission to stop a cluster that serves, so it omits the new addresses, which
    /// it would fence.
    pub(super) fn list_despite_verdict(&self, probes: &Probes) -> Option<Vec<String>> {
        let (own, new) = (&self.own, self.new_addresses(probes));
        let is_harmless =
            |at: &&String| own.ancestors.is_empty() || **at == own.address || !new.contains(*at);
        let has_passed = self.passed.as_ref().is_some_and(|passed| !passed.is_empty());
        (self.is_pinned && has_passed).then(|| own.peers.iter().filter(is_harmless).cloned().collect())
    }

    /// Whether a refusal for `finding` holds even while the other cluster is down.
    pub(super) fn is_final(&self, finding: Finding) -> bool {
        let has_served_here = self.passed.iter().any(|passed| passed.first() == Some(&self.own.address));
        let is_unchanged = has_served_here && self.new_addresses(&Probes::new()).is_empty();
        finding != Finding::NewRival && !is_unchanged
    }

    /// Whether the operator has restored each old member, and has started `other` first.
    fn is_preceded_by(&self, address: &str, other: &Report) -> bool {
        let was_member = |at: &str| self.former_members.iter().any(|member| member == at);
        self.passed.is_none()
            && was_member(&self.own.address)
            && was_member(address)
            && is_sibling(&self.own, other)
    }

    /// Only a sole voter can serve unconfirmed. One that fences has replaced the old cluster at its first
    /// check.
    fn former_members(&self) -> &[String] {
        let may_be_live = !self.own.sources.is_empty() || self.passed.as_ref().is_none_or(Vec::is_empty);
        if may_be_live && self.own.voters == [self.own.id] { &self.former_members } else { &[] }
    }
}
