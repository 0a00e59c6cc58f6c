//! The election priorities of a cluster, and the nodes that disagree about them.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::remarks::{Remark, Topic};
use super::report::{ClusterStatus, MemberStatus};

impl ClusterStatus {
    /// The priority of each member by id, as the leader is configured. `None` if no leader has responded.
    pub(super) fn priorities(&self) -> Option<&BTreeMap<u64, u32>> {
        Some(&self.leading()?.details.priorities)
    }

    /// The leader's priorities if it has any, and those of each member that has others.
    pub(super) fn priority_remarks(&self) -> Vec<Remark> {
        let Some(of_leader) = self.priorities() else { return Vec::new() };
        let in_effect = describe(of_leader)
            .map(|list| Remark { topic: Topic::Harmless, text: format!("election priorities: {list}") });
        let index = |one: &MemberStatus| Some(one.status.as_ref()?.membership.as_ref()?.index);
        let current = self.leader_status().and_then(|status| Some(status.membership.as_ref()?.index));
        // A node with an older membership derives other priorities from the same list.
        let others = self.members.iter().filter(|one| index(one) == current).filter_map(|one| {
            let own = Some(&one.details.priorities).filter(|own| *own != of_leader)?;
            let text = format!(
                "node {} has other election priorities ({}) than the leader: give all nodes one list",
                one.member.id,
                describe(own).as_deref().unwrap_or("none")
            );
            Some(Remark { topic: Topic::Other, text })
        });
        in_effect.into_iter().chain(others).collect()
    }
}

/// The priorities above 0, highest first.
fn describe(priorities: &BTreeMap<u64, u32>) -> Option<String> {
    let mut preferred: Vec<_> = priorities.iter().filter(|(_, priority)| 0 < **priority).collect();
    preferred.sort_by_key(|(_, priority)| Reverse(**priority));
    let list: Vec<_> = preferred.iter().map(|(id, priority)| format!("{priority} for node {id}")).collect();
    (!list.is_empty()).then(|| list.join(", "))
}
