//! The table that decides whether a node serves, waits or exits.
//!
//! This directory's README shows the same table, and gives the reasons. The table is frozen: add no finding
//! and no row. An operator resolves a history that it cannot tell apart by pinning the cluster id. The models
//! in `tests/it/discovery` compile this file too, so it imports only its siblings.

use super::proto::Report;
use super::rules::{self, Members, Probes};

/// What a node has found at other addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Finding {
    /// Before the first start of a restored node, another cluster serves in its list, or a sibling at an old
    /// member's address.
    Occupied,
    /// A cluster that serves has a member at the address of this restored node.
    AddressTaken,
    /// The new addresses have a serving node of the cluster that this one fences, or a quorum of its source.
    NewAncestor,
    /// They have fewer nodes of its source, the cluster that it was restored from without fencing, which
    /// serves.
    NewSource,
    /// They have a single node that would stop serving, with this one as its rival.
    NewRival,
    /// A cluster that was restored from this one, to take its place.
    Successor,
    /// The node that this one's directory is a copy of.
    Original,
    /// A copy of this node, which has yet to exit.
    Copy,
    /// The cluster that this one is fencing, with a leader.
    Ancestor,
    /// A rival that has the same list, and could serve. Two siblings without lists have the same.
    SharedList,
    /// A cluster that lists this one, which lacks a majority of its own list.
    Rival,
    /// Since the node's start, one other cluster has had most of its list.
    ForeignList,
    /// Any other cluster.
    Separate,
}

impl Finding {
    /// Whether a running node infers it from lists alone. A pinned node has its operator's word instead.
    pub(super) fn is_about_lists(self) -> bool {
        matches!(self, Self::SharedList | Self::Rival | Self::ForeignList)
    }
}

/// Whether a node's own cluster vouches for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Support {
    /// It is the only voter, and no learner responds.
    Alone,
    /// No other member responds, so it has no quorum.
    Unconfirmed,
    Confirmed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Action {
    Exit,
    /// Serve no clients, and probe again.
    Wait,
    Serve,
}

pub(super) fn decide(finding: Finding, support: Support) -> Action {
    use Action::{Exit, Serve, Wait};
    let by_support = match finding {
        Finding::Occupied | Finding::NewAncestor | Finding::Successor | Finding::Original => [Exit; 3],
        Finding::AddressTaken | Finding::NewSource | Finding::NewRival => [Exit, Serve, Serve],
        Finding::Copy | Finding::Ancestor | Finding::SharedList => [Wait; 3],
        Finding::Rival | Finding::ForeignList => [Wait, Wait, Serve],
        Finding::Separate => [Serve; 3],
    };
    by_support[support as usize]
}

/// A decision and its cause. The `detail` is for the operator, or the cluster id of a successor.
#[derive(Clone, Debug)]
pub(super) struct Verdict {
    pub(super) action: Action,
    pub(super) finding: Finding,
    pub(super) detail: String,
}

impl Verdict {
    pub(super) fn new(finding: Finding, support: Support, detail: String) -> Self {
        Self { action: decide(finding, support), finding, detail }
    }

    /// The first of the strictest `verdicts`, or `None` if all let the node serve.
    pub(super) fn strictest(verdicts: impl Iterator<Item = Self>) -> Option<Self> {
        verdicts.filter(|verdict| verdict.action != Action::Serve).min_by_key(|verdict| verdict.action)
    }
}

/// Another member confirms a node by responding to a probe, or as its leader or follower.
pub(super) fn support(own: &Report, members: &Members, probes: &Probes) -> Support {
    let is_follower = own.leader.is_some() && !own.is_leader;
    if is_follower || 1 < members.active.len() || other_members(own, probes).next().is_some() {
        Support::Confirmed
    } else if own.voters == [own.id] {
        Support::Alone
    } else {
        Support::Unconfirmed
    }
}

/// The other nodes of the cluster of `node` that have responded.
pub(super) fn other_members<'a>(node: &Report, probes: &'a Probes) -> impl Iterator<Item = &'a Report> {
    let reports = rules::responses(probes).map(|(_, other)| other);
    reports.filter(|other| is_member(other) && other.cluster_id == node.cluster_id && other.id != node.id)
}

/// The cluster id of an outsider may be that of an ancestor whose log it is replaying.
pub(super) fn is_member(report: &Report) -> bool {
    !report.is_empty && !report.is_outsider
}

/// Whether `other` was restored or recovered from the same cluster as `own`, for the same purpose. A
/// rehearsal differs from a replacement in that it does not fence, or else in its list.
pub(super) fn is_sibling(own: &Report, other: &Report) -> bool {
    let both_fence = own.ancestors.iter().any(|old| fences(other, &old.cluster_id));
    let have_no_lists = own.peers.is_empty() && other.peers.is_empty();
    let is_alike = both_fence || have_no_lists && own.sources.iter().any(|old| other.sources.contains(old));
    is_alike && is_member(other) && other.cluster_id != own.cluster_id && !fences(own, &other.cluster_id)
}

pub(super) fn fences(node: &Report, cluster: &str) -> bool {
    node.ancestors.iter().any(|ancestor| ancestor.cluster_id == cluster)
}
