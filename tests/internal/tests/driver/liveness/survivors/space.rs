//! A survivor's disk never fills with entries that only an absent member lacks.

use std::collections::BTreeMap;

use super::cluster::{Cluster, TICK};
use super::progress::{Verdict, failure, log_bytes};
use crate::liveness::fleet::ms;

/// Returns only with a failure.
pub(super) async fn watch(cluster: &Cluster) -> Verdict {
    let plan = &cluster.plan;
    // A purge waits for its turn at the disk.
    let purge_time = ms(1000) + 4 * plan.round_of_fsyncs();
    // A member that has only just fallen silent cannot be told from one that lags.
    let noticed_at = cluster.now() + ms(5 * plan.election_timeout_ms);
    // When each disk last had room. It is forgotten once the members that are present need most of the disk.
    let mut had_room_at = BTreeMap::new();
    loop {
        let survivors = cluster.survivors.borrow().clone();
        for machine in survivors {
            let used = cluster.device(machine).used_bytes();
            let is_nearly_full = plan.disk_bytes * 3 / 4 < used;
            if is_nearly_full && plan.disk_bytes * 3 / 4 < needed_bytes(cluster, machine) {
                had_room_at.remove(&machine);
            } else if used <= plan.disk_bytes {
                had_room_at.insert(machine, cluster.now());
            } else if had_room_at
                .get(&machine)
                .is_some_and(|at| noticed_at.max(*at) + purge_time < cluster.now())
            {
                let (used, needed) = (used >> 10, needed_bytes(cluster, machine) >> 10);
                let what = format!(
                    "the disk of machine {machine} is full with {used} KiB, of which {needed} are needed"
                );
                return Err(failure(cluster, 1, &what));
            }
        }
        cluster.let_pass(TICK).await;
    }
}

/// The log that is always kept, and the entries that the node's snapshot lacks or a member that is present
/// has not applied.
fn needed_bytes(cluster: &Cluster, machine: u64) -> u64 {
    let of_group = |group| {
        let own = cluster.fleet.live(group, machine)?.metrics().latest();
        let is_present =
            |id| own.membership.membership.is_member(id) && !cluster.faults.borrow().is_absent(id);
        let present = cluster.fleet.metrics(group).filter(|node| is_present(node.id));
        let after = present.map(|node| node.applied.index).fold(own.snapshot.index, u64::min);
        let after = if cluster.hangs(group, machine) { 0 } else { after };
        Some(cluster.plan.keep_bytes + log_bytes(cluster, group, machine, after))
    };
    (1..=cluster.plan.groups).filter_map(of_group).sum()
}
