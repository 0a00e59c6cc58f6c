//! Forms a group, and assigns its members to zones.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openconsensus::{GroupId, Membership, MembershipChange};

use super::state::RankedKv;
use super::{Group, Hosts, Site};
use crate::sim_runtime::group::RECOVERY_MAX;
use crate::sim_runtime::program::Process;

/// Bootstraps group `id` on a random one of `voters`, which may be a witness.
pub(in crate::sim_runtime) async fn form(
    hosts: &Hosts,
    site: &Site,
    id: GroupId,
    voters: &BTreeSet<u64>,
    learners: &BTreeSet<u64>,
) -> Group {
    let first = *hosts.world().generator().choice(voters).expect("a group has voters");
    let raft = match hosts.running_host(first).expect("all machines run").process {
        Process::Node(raft) => raft,
        Process::Host(host) => host.open(id, first).await.expect("a node can be opened"),
    };
    raft.initialize(nodes(site, voters)).await.expect("a fresh node can be initialized");
    let group = hosts.group(id);
    change_until_done(&group, |membership| {
        let is_done = learners.iter().all(|id| membership.is_member(*id));
        (!is_done).then(|| MembershipChange::AddLearners(nodes(site, learners)))
    })
    .await;
    assign_zones(&group, site).await;
    group
}

/// Gives each member the zone of its machine, and requires the drawn number of zones, or all that there are.
pub(super) async fn assign_zones(group: &Group, site: &Site) {
    let features = &site.features;
    change_until_done(group, |membership| {
        let members = || membership.nodes().keys().copied();
        let misplaced = members().filter(|id| membership.zone(*id) != features.zone(*id));
        let misplaced: BTreeMap<_, _> =
            misplaced.filter_map(|id| Some((id, features.zone(id)?.to_owned()))).collect();
        let counted = members().filter(|id| !membership.is_witness(*id)).filter_map(|id| features.zone(id));
        let required = features.commit_zones.min(counted.collect::<BTreeSet<_>>().len() as u32).max(1);
        let current = membership.commit_zones();
        if misplaced.is_empty() || required < current {
            (current != required).then_some(MembershipChange::SetCommitZones(required))
        } else {
            Some(MembershipChange::SetZones(misplaced))
        }
    })
    .await;
}

/// Requests the `next` change until there is none. A request may fail because leadership moves or a new
/// member still lags.
async fn change_until_done(
    group: &Group,
    next: impl Fn(&Membership<RankedKv>) -> Option<MembershipChange<RankedKv>>,
) {
    let deadline = group.world().elapsed() + RECOVERY_MAX;
    loop {
        let raft = group.raft(group.leader().await);
        let Some(change) = next(&raft.metrics().latest().membership.membership) else { return };
        if let Err(error) = raft.change_membership(change.clone(), None).await {
            assert!(group.world().elapsed() < deadline, "{change:?} fails without a fault: {error}");
        }
        group.world().let_pass(Duration::from_millis(50)).await;
    }
}

fn nodes(site: &Site, ids: &BTreeSet<u64>) -> BTreeMap<u64, u32> {
    ids.iter().map(|id| (*id, site.features.priority(*id))).collect()
}
