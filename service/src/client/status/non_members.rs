//! The nodes that were asked about a cluster, but were removed from it or still wait for one.

use std::fmt;

use serde::Serialize;

use super::report::{ClusterStatus, MemberStatus};
use crate::proto::{Member, NodeStatus};

/// A node that cannot speak for a cluster.
#[derive(Debug, Serialize)]
pub(crate) struct NonMember {
    id: u64,
    address: String,
    /// Otherwise it is in no cluster yet.
    is_removed: bool,
}

impl NonMember {
    pub(super) fn of(status: &NodeStatus) -> Self {
        Self { id: status.id, address: status.address.clone(), is_removed: status.cluster_id.is_some() }
    }

    /// Its entry in a table of members.
    pub(super) fn row(&self) -> Member {
        let kind = if self.is_removed { "removed" } else { "no member yet" };
        Member { id: self.id, address: self.address.clone(), kind: kind.into() }
    }
}

impl fmt::Display for NonMember {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = if self.is_removed { "was removed from the cluster" } else { "is in no cluster yet" };
        write!(f, "node {} at {} {state}", self.id, self.address)
    }
}

/// Whether the node is a member, as far as it knows.
pub(super) fn is_member(status: &NodeStatus) -> bool {
    status.cluster_id.is_some() && status.standing != "removed"
}

impl ClusterStatus {
    /// The only node of a report that says nothing about a cluster.
    pub(crate) fn only_non_member(&self) -> Option<&NonMember> {
        let [only] = &self.members[..] else { return None };
        self.non_members.iter().find(|node| node.row() == only.member)
    }

    /// Notes the `asked` nodes, unless one of them is a member or in the place of one.
    pub(super) fn add_non_members(&mut self, asked: &[NodeStatus]) {
        let is_outside = |status: &NodeStatus| {
            let is_listed =
                |one: &MemberStatus| one.member.id == status.id || one.member.address == status.address;
            !self.members.iter().any(is_listed) && (!is_member(status) || self.has_removed(status))
        };
        if asked.iter().all(is_outside) {
            self.non_members.extend(asked.iter().map(NonMember::of));
        }
    }

    /// Whether a member has committed a membership without `node` that is no older than the node's own. A
    /// node that is cut off or hangs during its removal learns of that late.
    pub(super) fn has_removed(&self, node: &NodeStatus) -> bool {
        let known = node.membership.as_ref().map_or(0, |membership| membership.index);
        let statuses = self.members.iter().filter_map(|one| one.status.as_ref());
        statuses.filter(|status| status.cluster_id == node.cluster_id).any(|status| {
            status.membership.as_ref().is_some_and(|membership| {
                (known..=status.committed_index).contains(&membership.index)
                    && membership.members.iter().all(|member| member.id != node.id)
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::Membership;

    /// Node `id`, whose membership has the entry `index` and these `members`. It has committed 10 entries.
    fn status(id: u64, index: u64, members: &[u64]) -> NodeStatus {
        let members = members.iter().map(|&id| Member { id, ..Member::default() }).collect();
        NodeStatus {
            id,
            address: format!("h:{id}"),
            cluster_id: Some("c".into()),
            committed_index: 10,
            membership: Some(Membership { index, joint: false, members }),
            ..NodeStatus::default()
        }
    }

    #[test]
    fn node_that_has_missed_its_removal_is_named_once_that_is_committed() {
        for (own_index, index, is_removed) in [(5, 10, true), (5, 11, false), (9, 5, false)] {
            let member =
                MemberStatus::new(Member { id: 1, ..Member::default() }, Some(status(1, index, &[1])));
            let mut report = ClusterStatus::new(vec![member]);
            report.add_non_members(&[status(2, own_index, &[1, 2])]);
            let said = Vec::from_iter(report.non_members.iter().map(NonMember::to_string));
            assert_eq!(
                said,
                Vec::from_iter(is_removed.then_some("node 2 at h:2 was removed from the cluster"))
            );
        }
    }
}
